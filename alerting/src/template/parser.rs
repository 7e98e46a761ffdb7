//! Parses tokens into a tree, like Go's `text/template/parse`.

use std::sync::Arc;

use super::lexer::{SyntaxError, Token, TokenKind, tokens};
use super::tree::{Choice, Command, Definition, Node, Operand, OperandKind, Pipeline, TextPosition};
use super::value::Value;

/// Limit on the size of a template.
const TEXT_BYTES_MAX: usize = 1 << 20;
/// Limit on the nesting of blocks and parentheses.
const NESTING_MAX: usize = 50;
/// How many variables may be in scope. Each use of one searches them all.
const VARIABLES_MAX: usize = 500;

/// The result of parsing a text.
pub struct Parsed {
    /// The content outside of definitions.
    pub main: Definition,
    /// `define` and `block`, in the order of the text.
    pub definitions: Vec<(Arc<str>, Definition)>,
}

/// Reads a text. `variables` (with dollar signs) exist from the start; `is_function` knows the names of
/// functions.
pub fn parse(file: &str, text: &str, variables: &[&str], is_function: &dyn Fn(&str) -> bool) -> Result<Parsed, SyntaxError> {
    if text.len() > TEXT_BYTES_MAX {
        return Err((TextPosition { line: 1, column: 1 }, format!("the template is longer than {TEXT_BYTES_MAX} bytes")));
    }
    let tokens = tokens(text)?;
    let variables = std::iter::once("$").chain(variables.iter().copied()).map(Arc::from).collect();
    let mut parser =
        Parser { file: file.into(), tokens: &tokens, at: 0, is_function, variables, definitions: Vec::new(), nesting: 0, ranges: 0 };
    let (body, end) = parser.nodes()?;
    match end {
        Ending::OfText => Ok(Parsed { main: Definition { file: parser.file.clone(), body }, definitions: parser.definitions }),
        Ending::Else(place) => Err((place, "unexpected {{else}}".to_owned())),
        Ending::End(place) => Err((place, "unexpected {{end}}".to_owned())),
    }
}

/// What ended a list of nodes.
enum Ending {
    /// The parser has just consumed the keyword `else`.
    Else(TextPosition),
    End(TextPosition),
    OfText,
}

struct Parser<'t> {
    file: Arc<str>,
    tokens: &'t [Token],
    at: usize,
    is_function: &'t dyn Fn(&str) -> bool,
    /// The variables in scope.
    variables: Vec<Arc<str>>,
    definitions: Vec<(Arc<str>, Definition)>,
    nesting: usize,
    /// How many `range`s are open, for `break` and `continue`.
    ranges: usize,
}

impl<'t> Parser<'t> {
    fn nodes(&mut self) -> Result<(Vec<Node>, Ending), SyntaxError> {
        let mut nodes = Vec::new();
        loop {
            let token = self.take();
            match &token.kind {
                TokenKind::Text(text) => nodes.push(Node::Text(text.clone())),
                TokenKind::End => return Ok((nodes, Ending::OfText)),
                // Outside of texts only actions begin here.
                _ => match self.keyword() {
                    Some("end") => {
                        self.close("end")?;
                        return Ok((nodes, Ending::End(token.place)));
                    }
                    Some("else") => return Ok((nodes, Ending::Else(token.place))),
                    Some("define") => self.define(token.place)?,
                    Some(keyword) => nodes.push(self.statement(keyword, token.place)?),
                    None => {
                        let pipeline = self.pipeline("command")?;
                        self.close("command")?;
                        nodes.push(Node::Action(pipeline));
                    }
                },
            }
        }
    }

    /// Takes the keyword at the start of an action.
    fn keyword(&mut self) -> Option<&'t str> {
        self.skip_space();
        const KEYWORDS: [&str; 10] = ["if", "else", "end", "range", "with", "define", "template", "block", "break", "continue"];
        match &self.peek().kind {
            TokenKind::Identifier(name) if KEYWORDS.contains(&&**name) => {
                self.at += 1;
                Some(name)
            }
            _ => None,
        }
    }

    fn statement(&mut self, keyword: &str, place: TextPosition) -> Result<Node, SyntaxError> {
        self.nested(place, |parser| match keyword {
            "if" => Ok(Node::If(parser.choice("if", place)?)),
            "with" => Ok(Node::With(parser.choice("with", place)?)),
            "range" => parser.range(place),
            "template" => parser.call_template(place),
            "block" => parser.block(place),
            _ if parser.ranges == 0 => Err((place, format!("{{{{{keyword}}}}} outside {{{{range}}}}"))),
            _ => {
                parser.close(keyword)?;
                Ok(if keyword == "break" { Node::Break } else { Node::Continue })
            }
        })
    }

    fn choice(&mut self, keyword: &'static str, place: TextPosition) -> Result<Choice, SyntaxError> {
        let outside = self.variables.len();
        let mut cases = Vec::new();
        loop {
            let pipeline = self.pipeline(keyword)?;
            self.close(keyword)?;
            let (body, end) = self.scope(Self::nodes)?;
            cases.push((pipeline, body));
            let otherwise = match end {
                Ending::OfText => return Err((place, format!("unclosed {{{{{keyword}}}}}: {{{{end}}}} is missing"))),
                Ending::End(_) => Vec::new(),
                Ending::Else(_) if self.take_word(keyword) => continue,
                Ending::Else(_) => self.last_else(keyword, place)?,
            };
            self.variables.truncate(outside);
            return Ok(Choice { cases, otherwise });
        }
    }

    /// Parses from after `else` to `end`.
    fn last_else(&mut self, keyword: &str, place: TextPosition) -> Result<Vec<Node>, SyntaxError> {
        self.close("else")?;
        match self.scope(Self::nodes)? {
            (nodes, Ending::End(_)) => Ok(nodes),
            (_, Ending::Else(place)) => Err((place, "expected {{end}}; found {{else}}".to_owned())),
            (_, Ending::OfText) => Err((place, format!("unclosed {{{{{keyword}}}}}: {{{{end}}}} is missing"))),
        }
    }

    fn range(&mut self, place: TextPosition) -> Result<Node, SyntaxError> {
        let outside = self.variables.len();
        let list = self.pipeline("range")?;
        self.close("range")?;
        self.ranges += 1;
        let (body, end) = self.scope(Self::nodes)?;
        self.ranges -= 1;
        let otherwise = match end {
            Ending::End(_) => Vec::new(),
            Ending::Else(_) => self.last_else("range", place)?,
            Ending::OfText => return Err((place, "unclosed {{range}}: {{end}} is missing".to_owned())),
        };
        self.variables.truncate(outside);
        Ok(Node::Range { list, body, otherwise })
    }

    fn call_template(&mut self, place: TextPosition) -> Result<Node, SyntaxError> {
        let name = self.template_name("template")?;
        self.skip_space();
        let data = if self.peek().kind == TokenKind::Close { None } else { Some(self.pipeline("template")?) };
        self.close("template")?;
        Ok(Node::Template { place, name, data })
    }

    fn block(&mut self, place: TextPosition) -> Result<Node, SyntaxError> {
        let name = self.template_name("block")?;
        let data = self.pipeline("block")?;
        self.close("block")?;
        self.definition(name.clone(), "block", place)?;
        Ok(Node::Template { place, name, data: Some(data) })
    }

    fn define(&mut self, place: TextPosition) -> Result<(), SyntaxError> {
        if self.nesting > 0 {
            return Err((place, "unexpected {{define}}: templates are defined outside of other blocks".to_owned()));
        }
        let name = self.template_name("define")?;
        self.close("define")?;
        self.nested(place, |parser| parser.definition(name, "define", place))
    }

    /// The body of `define` or `block`: it sees no variables from outside.
    fn definition(&mut self, name: Arc<str>, keyword: &str, place: TextPosition) -> Result<(), SyntaxError> {
        let outside = std::mem::replace(&mut self.variables, vec!["$".into()]);
        let ranges = std::mem::take(&mut self.ranges);
        let (body, end) = self.nodes()?;
        (self.variables, self.ranges) = (outside, ranges);
        match end {
            Ending::End(_) => self.definitions.push((name, Definition { file: self.file.clone(), body })),
            Ending::Else(place) => return Err((place, format!("unexpected {{{{else}}}} in {keyword} clause"))),
            Ending::OfText => return Err((place, format!("unclosed {{{{{keyword}}}}}: {{{{end}}}} is missing"))),
        }
        Ok(())
    }

    fn template_name(&mut self, keyword: &str) -> Result<Arc<str>, SyntaxError> {
        self.skip_space();
        match &self.peek().kind {
            TokenKind::String(name) => {
                self.at += 1;
                Ok(name.clone())
            }
            _ => Err(self.unexpected(&format!("{keyword} clause, expected a name in quotes"))),
        }
    }

    /// `$x := command | command`, up to the end of the action or parenthesis.
    fn pipeline(&mut self, context: &str) -> Result<Pipeline, SyntaxError> {
        self.skip_space();
        let place = self.peek().place;
        let (variables, assigns) = self.variables_set(context)?;
        let mut commands = Vec::new();
        loop {
            self.skip_space();
            match &self.peek().kind {
                TokenKind::Close | TokenKind::RightParenthesis | TokenKind::Pipe if commands.is_empty() => {
                    return Err((place, format!("missing value for {context}")));
                }
                TokenKind::Close | TokenKind::RightParenthesis => return Err((self.peek().place, "missing command behind |".to_owned())),
                _ => {}
            }
            let command = self.command(context)?;
            let is_constant = matches!(command.first.kind, OperandKind::Constant(_) | OperandKind::Dot) && command.first.fields.is_empty();
            if is_constant && !commands.is_empty() {
                return Err((command.place, format!("non executable command in pipeline stage {}", commands.len() + 1)));
            }
            commands.push(command);
            if self.peek().kind != TokenKind::Pipe {
                break;
            }
            self.at += 1;
        }
        if !assigns {
            self.variables.extend(variables.iter().cloned());
        }
        if self.variables.len() > VARIABLES_MAX {
            return Err((place, format!("more than {VARIABLES_MAX} variables; assign to existing ones with =")));
        }
        // Most have one command, and each pair of parentheses is a pipeline.
        commands.shrink_to_fit();
        Ok(Pipeline { place, variables, assigns, commands })
    }

    /// `$x :=`, `$x =` or, in `range`, `$i, $x :=` at the start of a pipeline.
    fn variables_set(&mut self, context: &str) -> Result<(Vec<Arc<str>>, bool), SyntaxError> {
        let begin = self.at;
        let mut variables = Vec::new();
        while let TokenKind::Variable(name) = &self.peek().kind {
            let place = self.peek().place;
            self.at += 1;
            self.skip_space();
            variables.push((name.clone(), place));
            match self.peek().kind {
                TokenKind::Declare => {
                    self.at += 1;
                    return Ok((variables.into_iter().map(|(name, _)| name).collect(), false));
                }
                TokenKind::Assign => {
                    self.at += 1;
                    for (name, place) in &variables {
                        self.check_variable(name, *place)?;
                    }
                    return Ok((variables.into_iter().map(|(name, _)| name).collect(), true));
                }
                TokenKind::Comma if context == "range" && variables.len() == 1 => {
                    self.at += 1;
                    self.skip_space();
                }
                TokenKind::Comma => return Err((place, format!("too many declarations in {context}"))),
                _ => break,
            }
        }
        self.at = begin;
        Ok((Vec::new(), false))
    }

    fn command(&mut self, context: &str) -> Result<Command, SyntaxError> {
        let place = self.peek().place;
        let first = self.operand(context)?;
        let mut arguments = Vec::new();
        loop {
            let spaced = self.skip_space();
            match self.peek().kind {
                TokenKind::Pipe | TokenKind::Close | TokenKind::RightParenthesis => return Ok(Command { place, first, arguments }),
                _ if spaced => arguments.push(self.operand(context)?),
                _ => return Err(self.unexpected("operand, expected a space")),
            }
        }
    }

    fn operand(&mut self, context: &str) -> Result<Operand, SyntaxError> {
        let token = self.take();
        let place = token.place;
        let mut fields = Vec::new();
        let kind = match &token.kind {
            TokenKind::Dot => OperandKind::Dot,
            TokenKind::Field(name) => {
                fields.push(name.clone());
                OperandKind::Dot
            }
            TokenKind::Variable(name) => {
                self.check_variable(name, place)?;
                OperandKind::Variable(name.clone())
            }
            TokenKind::Identifier(name) => self.identifier(name, place)?,
            TokenKind::String(text) => OperandKind::Constant(Value::Text(text.clone())),
            TokenKind::Integer(number) => OperandKind::Constant(Value::Integer(*number)),
            TokenKind::Number(number) => OperandKind::Constant(Value::Number(*number)),
            TokenKind::LeftParenthesis => {
                let inner = self.nested(place, |parser| parser.pipeline("parenthesized pipeline"))?;
                self.skip_space();
                if self.take().kind != TokenKind::RightParenthesis {
                    return Err((place, "unclosed left paren".to_owned()));
                }
                OperandKind::Pipeline(Box::new(inner))
            }
            _ => {
                self.at -= 1;
                return Err(self.unexpected(context));
            }
        };
        while let TokenKind::Field(name) = &self.peek().kind {
            if matches!(kind, OperandKind::Constant(_)) {
                return Err(self.unexpected(&format!("constant: it has no field {name}")));
            }
            fields.push(name.clone());
            self.at += 1;
        }
        Ok(Operand { place, kind, fields })
    }

    fn identifier(&self, name: &Arc<str>, place: TextPosition) -> Result<OperandKind, SyntaxError> {
        match &**name {
            "true" => Ok(OperandKind::Constant(Value::Boolean(true))),
            "false" => Ok(OperandKind::Constant(Value::Boolean(false))),
            "nil" => Ok(OperandKind::Constant(Value::Nothing)),
            _ if (self.is_function)(name) => Ok(OperandKind::Function(name.clone())),
            _ => Err((place, format!("function \"{name}\" not defined"))),
        }
    }

    fn check_variable(&self, name: &Arc<str>, place: TextPosition) -> Result<(), SyntaxError> {
        if self.variables.contains(name) { Ok(()) } else { Err((place, format!("undefined variable \"{name}\""))) }
    }

    /// Runs `read` in a scope of its own: variables that it declares are gone afterwards.
    fn scope<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T, SyntaxError>) -> Result<T, SyntaxError> {
        let outside = self.variables.len();
        let read = read(self);
        self.variables.truncate(outside);
        read
    }

    fn nested<T>(&mut self, place: TextPosition, read: impl FnOnce(&mut Self) -> Result<T, SyntaxError>) -> Result<T, SyntaxError> {
        if self.nesting >= NESTING_MAX {
            return Err((place, format!("more than {NESTING_MAX} blocks and parentheses inside each other")));
        }
        self.nesting += 1;
        let read = read(self);
        self.nesting -= 1;
        read
    }

    fn close(&mut self, context: &str) -> Result<(), SyntaxError> {
        self.skip_space();
        if self.peek().kind != TokenKind::Close {
            return Err(self.unexpected(context));
        }
        self.at += 1;
        Ok(())
    }

    /// Takes an identifier if it is this word.
    fn take_word(&mut self, word: &str) -> bool {
        self.skip_space();
        let found = matches!(&self.peek().kind, TokenKind::Identifier(name) if &**name == word);
        self.at += usize::from(found);
        found
    }

    fn skip_space(&mut self) -> bool {
        let found = self.peek().kind == TokenKind::Space;
        self.at += usize::from(found);
        found
    }

    fn peek(&self) -> &'t Token {
        // The last token is `End`, which is never passed.
        &self.tokens[self.at.min(self.tokens.len() - 1)]
    }

    fn take(&mut self) -> &'t Token {
        let token = self.peek();
        self.at += 1;
        token
    }

    fn unexpected(&self, context: &str) -> SyntaxError {
        let token = self.peek();
        let shown = match &token.kind {
            TokenKind::Identifier(name) | TokenKind::Variable(name) => format!("<{name}>"),
            TokenKind::Field(name) => format!("<.{name}>"),
            TokenKind::String(text) => format!("{text:?}"),
            TokenKind::Integer(number) => format!("{number}"),
            TokenKind::Number(number) => format!("{number}"),
            TokenKind::Close => "}}".to_owned(),
            TokenKind::Pipe => "|".to_owned(),
            TokenKind::Comma => ",".to_owned(),
            TokenKind::Declare => ":=".to_owned(),
            TokenKind::Assign => "=".to_owned(),
            TokenKind::RightParenthesis => ")".to_owned(),
            TokenKind::End | TokenKind::Text(_) => "end of action".to_owned(),
            _ => "word".to_owned(),
        };
        (token.place, format!("unexpected {shown} in {context}"))
    }
}
