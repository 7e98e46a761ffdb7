//! The template lexer: text between actions, and the tokens inside actions.

use std::sync::Arc;

use super::tree::TextPosition;

/// A token and its position.
#[derive(Clone, Debug, PartialEq)]
pub struct Token {
    pub place: TextPosition,
    pub kind: TokenKind,
}

#[derive(Clone, Debug, PartialEq)]
pub enum TokenKind {
    /// Text outside of actions, trimmed.
    Text(Arc<str>),
    /// `{{`
    Open,
    /// `}}`
    Close,
    /// Separates arguments.
    Space,
    Identifier(Arc<str>),
    /// `.name`
    Field(Arc<str>),
    /// `$name` or `$`
    Variable(Arc<str>),
    Dot,
    String(Arc<str>),
    Integer(i64),
    Number(f64),
    Pipe,
    LeftParenthesis,
    RightParenthesis,
    Comma,
    Assign,
    Declare,
    End,
}

/// An error and its position.
pub type SyntaxError = (TextPosition, String);

/// Splits a template into tokens.
pub fn tokens(text: &str) -> Result<Vec<Token>, SyntaxError> {
    let mut lexer = Lexer { text, at: 0, place: TextPosition { line: 1, column: 1 }, tokens: Vec::new() };
    lexer.run()?;
    lexer.push(lexer.place, TokenKind::End);
    Ok(lexer.tokens)
}

struct Lexer<'t> {
    text: &'t str,
    at: usize,
    place: TextPosition,
    tokens: Vec<Token>,
}

impl<'t> Lexer<'t> {
    fn run(&mut self) -> Result<(), SyntaxError> {
        let mut trim_start = false;
        loop {
            let rest = self.rest();
            let open = rest.find("{{");
            let text = &rest[..open.unwrap_or(rest.len())];
            let trims_end = open.is_some_and(|at| begins_with_trim(&rest[at + 2..]));
            let place = self.place;
            self.advance(text.len());
            let shown = if trim_start { text.trim_start_matches(is_space) } else { text };
            let shown = if trims_end { shown.trim_end_matches(is_space) } else { shown };
            if !shown.is_empty() {
                self.push(place, TokenKind::Text(shown.into()));
            }
            if open.is_none() {
                return Ok(());
            }
            trim_start = self.action(trims_end)?;
        }
    }

    /// Lexes from `{{` to `}}`. Returns whether the following text has its leading space trimmed.
    fn action(&mut self, trimmed: bool) -> Result<bool, SyntaxError> {
        let open = self.place;
        self.advance(if trimmed { 4 } else { 2 });
        if self.rest().starts_with("/*") {
            return self.comment(open);
        }
        self.push(open, TokenKind::Open);
        let mut parentheses = 0usize;
        loop {
            let rest = self.rest();
            let place = self.place;
            let spaces = rest.len() - rest.trim_start_matches(is_space).len();
            if spaces > 0 && rest[spaces..].starts_with("-}}") {
                self.advance(spaces + 3);
                return self.close(place, parentheses, true);
            }
            if rest.starts_with("}}") {
                self.advance(2);
                return self.close(place, parentheses, false);
            }
            if rest.is_empty() {
                return Err((open, "unclosed action".to_owned()));
            }
            if spaces > 0 {
                self.advance(spaces);
                self.push(place, TokenKind::Space);
                continue;
            }
            let (length, kind) = word(rest).map_err(|why| (place, why))?;
            match kind {
                TokenKind::LeftParenthesis => parentheses += 1,
                TokenKind::RightParenthesis if parentheses == 0 => return Err((place, "unexpected right paren".to_owned())),
                TokenKind::RightParenthesis => parentheses -= 1,
                _ => {}
            }
            self.advance(length);
            self.push(place, kind);
        }
    }

    fn close(&mut self, place: TextPosition, parentheses: usize, trims: bool) -> Result<bool, SyntaxError> {
        if parentheses > 0 {
            return Err((place, "unclosed left paren".to_owned()));
        }
        self.push(place, TokenKind::Close);
        Ok(trims)
    }

    fn comment(&mut self, open: TextPosition) -> Result<bool, SyntaxError> {
        let Some(end) = self.rest().find("*/") else { return Err((open, "unclosed comment".to_owned())) };
        self.advance(end + 2);
        let rest = self.rest();
        let behind = rest.trim_start_matches(is_space);
        let (length, trims) = match () {
            () if behind.len() < rest.len() && behind.starts_with("-}}") => (rest.len() - behind.len() + 3, true),
            () if rest.starts_with("}}") => (2, false),
            () => return Err((self.place, "comment ends before closing delimiter".to_owned())),
        };
        self.advance(length);
        Ok(trims)
    }

    fn rest(&self) -> &'t str {
        &self.text[self.at..]
    }

    fn advance(&mut self, bytes: usize) {
        for character in self.rest()[..bytes].chars() {
            if character == '\n' {
                self.place = TextPosition { line: self.place.line + 1, column: 1 };
            } else {
                self.place.column += 1;
            }
        }
        self.at += bytes;
    }

    fn push(&mut self, place: TextPosition, kind: TokenKind) {
        self.tokens.push(Token { place, kind });
    }
}

fn is_space(character: char) -> bool {
    matches!(character, ' ' | '\t' | '\r' | '\n')
}

/// Whether an action begins with `{{- `.
fn begins_with_trim(behind: &str) -> bool {
    behind.strip_prefix('-').is_some_and(|behind| behind.starts_with(is_space))
}

/// The token at the start of `rest`, which is not empty, and its length.
fn word(rest: &str) -> Result<(usize, TokenKind), String> {
    let first = rest.chars().next().unwrap_or_default();
    let second = rest[first.len_utf8()..].chars().next();
    let single = |kind| Ok((1, kind));
    match first {
        '|' => single(TokenKind::Pipe),
        '(' => single(TokenKind::LeftParenthesis),
        ')' => single(TokenKind::RightParenthesis),
        ',' => single(TokenKind::Comma),
        '=' => single(TokenKind::Assign),
        ':' if second == Some('=') => Ok((2, TokenKind::Declare)),
        ':' => Err("expected :=".to_owned()),
        '"' | '`' | '\'' => quoted(rest, first),
        '.' if second.is_none_or(|second| !is_name(second)) => single(TokenKind::Dot),
        '.' if !second.is_some_and(|second| second.is_ascii_digit()) => {
            let name = name_at(&rest[1..]);
            ends_word(&rest[1 + name.len()..])?;
            Ok((1 + name.len(), TokenKind::Field(name.into())))
        }
        '$' => {
            let name = name_at(&rest[1..]);
            ends_word(&rest[1 + name.len()..])?;
            Ok((1 + name.len(), TokenKind::Variable(rest[..1 + name.len()].into())))
        }
        '+' | '-' | '.' | '0'..='9' => number(rest),
        _ if is_name(first) => {
            let name = name_at(rest);
            ends_word(&rest[name.len()..])?;
            Ok((name.len(), TokenKind::Identifier(name.into())))
        }
        _ => Err(format!("unexpected {first:?} in action")),
    }
}

fn is_name(character: char) -> bool {
    character == '_' || character.is_alphanumeric()
}

fn name_at(text: &str) -> &str {
    &text[..text.find(|character| !is_name(character)).unwrap_or(text.len())]
}

/// Checks that a name is followed by a delimiter.
fn ends_word(rest: &str) -> Result<(), String> {
    match rest.chars().next() {
        None | Some(' ' | '\t' | '\r' | '\n' | '.' | ',' | '|' | ':' | '=' | ')' | '(' | '}') => Ok(()),
        Some(character) => Err(format!("bad character {character:?}")),
    }
}

/// A quoted string. A character in single quotes is a number.
fn quoted(rest: &str, delimiter: char) -> Result<(usize, TokenKind), String> {
    let unterminated = || match delimiter {
        '`' => "unterminated raw quoted string".to_owned(),
        '\'' => "unterminated character constant".to_owned(),
        _ => "unterminated quoted string".to_owned(),
    };
    let mut escaped = false;
    let end = rest[1..].char_indices().find(|(_, character)| {
        let ends = *character == delimiter && !escaped || *character == '\n' && delimiter != '`';
        escaped = *character == '\\' && !escaped && delimiter != '`';
        ends
    });
    let (end, last) = end.ok_or_else(unterminated)?;
    if last == '\n' && delimiter != '`' {
        return Err(unterminated());
    }
    let literal = &rest[..end + 2];
    let text = promql::literal::unquote(literal).map_err(|_| format!("invalid syntax: {literal}"))?;
    if delimiter != '\'' {
        return Ok((literal.len(), TokenKind::String(text.into())));
    }
    let mut characters = text.chars();
    match (characters.next(), characters.next()) {
        (Some(character), None) => Ok((literal.len(), TokenKind::Integer(i64::from(u32::from(character))))),
        _ => Err(format!("malformed character constant: {literal}")),
    }
}

fn number(rest: &str) -> Result<(usize, TokenKind), String> {
    let unsigned = rest.trim_start_matches(['+', '-']);
    let is_hex = unsigned.starts_with("0x") || unsigned.starts_with("0X");
    let mut before = ' ';
    let end = rest.char_indices().find(|&(at, character)| {
        let is_sign = matches!(character, '+' | '-') && (at == 0 || !is_hex && matches!(before, 'e' | 'E'));
        before = character;
        !(is_sign || character == '.' || is_name(character))
    });
    let text = &rest[..end.map_or(rest.len(), |(at, _)| at)];
    let refusal = || format!("bad number syntax: {text:?}");
    let (negative, digits) = match text.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    if !digits.starts_with(|first: char| first.is_ascii_digit() || first == '.') {
        return Err(refusal());
    }
    let value = promql::literal::parse_number(digits).map_err(|_| refusal())?;
    let is_whole = is_hex || !digits.contains(['.', 'e', 'E']);
    let kind = if is_whole {
        let whole = integer(digits).ok_or_else(refusal)?;
        TokenKind::Integer(if negative { -whole } else { whole })
    } else {
        TokenKind::Number(if negative { -value } else { value })
    };
    Ok((text.len(), kind))
}

fn integer(digits: &str) -> Option<i64> {
    let digits = digits.replace('_', "").to_lowercase();
    let (radix, digits) = match digits.as_bytes() {
        [b'0', b'x', ..] => (16, &digits[2..]),
        [b'0', b'b', ..] => (2, &digits[2..]),
        [b'0', b'o', ..] => (8, &digits[2..]),
        [b'0', _, ..] => (8, &digits[1..]),
        _ => (10, &digits[..]),
    };
    i64::from_str_radix(digits, radix).ok()
}
