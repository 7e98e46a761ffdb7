//! The parser's token cursor: one token of lookahead, and the errors for unexpected tokens.

use super::error::ParseError;
use super::options::ParserOptions;
use crate::lexer::{Language, Lexer};
use crate::token::{Token, TokenKind};

/// Why a grammar rule failed.
#[derive(Debug)]
pub(super) enum Failure {
    /// The next token is unexpected. The nearest enclosing rule with its own message for this case turns it into an error (see
    /// [`Parser::within`]).
    Unexpected,
    /// A final error.
    Refused(Box<ParseError>),
}

pub(super) type Parsed<T> = Result<T, Failure>;

impl From<ParseError> for Failure {
    fn from(error: ParseError) -> Self {
        Self::Refused(Box::new(error))
    }
}

/// A parser of one text. It looks exactly one token ahead, because the order in which errors are found decides which one is reported.
pub(super) struct Parser<'a> {
    pub(super) options: &'a ParserOptions,
    lexer: Lexer<'a>,
    ahead: Option<Token<'a>>,
    /// How many rules are open right now.
    pub(super) depth: usize,
    /// How many expressions were made.
    pub(super) nodes: usize,
    /// How many calculations the duration being read has.
    pub(super) calculations: usize,
}

impl<'a> Parser<'a> {
    pub(super) fn new(input: &'a str, language: Language, options: &'a ParserOptions) -> Self {
        Self { options, lexer: Lexer::new(input, language), ahead: None, depth: 0, nodes: 0, calculations: 0 }
    }

    /// The next token, without consuming it.
    pub(super) fn peek(&mut self) -> Parsed<Token<'a>> {
        if let Some(token) = self.ahead {
            return Ok(token);
        }
        let token = self.lexer.next_token().map_err(|error| ParseError::new(error.position, error.message))?;
        self.ahead = Some(token);
        Ok(token)
    }

    /// Whether the next token is of this kind.
    pub(super) fn at(&mut self, kind: TokenKind) -> Parsed<bool> {
        Ok(self.peek()?.kind == kind)
    }

    /// Consumes the next token.
    pub(super) fn take(&mut self) -> Parsed<Token<'a>> {
        let token = self.peek()?;
        // The end of input is never consumed, so it stays the next token.
        if token.kind != TokenKind::EndOfInput {
            self.ahead = None;
        }
        Ok(token)
    }

    /// Consumes the next token if it is of this kind.
    pub(super) fn take_if(&mut self, kind: TokenKind) -> Parsed<Option<Token<'a>>> {
        if self.at(kind)? { self.take().map(Some) } else { Ok(None) }
    }

    /// Consumes a token that must be of this kind.
    pub(super) fn expect(&mut self, kind: TokenKind) -> Parsed<Token<'a>> {
        self.take_if(kind)?.ok_or(Failure::Unexpected)
    }

    /// Runs a rule. An unexpected token is reported with `context` and with what was `expected` (empty: nothing in particular).
    pub(super) fn within<T>(&mut self, context: &str, expected: &str, rule: impl FnOnce(&mut Self) -> Parsed<T>) -> Parsed<T> {
        match rule(self) {
            Err(Failure::Unexpected) => Err(self.unexpected(context, expected)),
            other => other,
        }
    }

    /// Parses the rest of a list in braces, starting at its first element. A trailing comma is allowed. Returns the closing brace.
    pub(super) fn list_in_braces(&mut self, context: &str, mut element: impl FnMut(&mut Self) -> Parsed<()>) -> Parsed<Token<'a>> {
        loop {
            self.within(context, "identifier or \"}\"", &mut element)?;
            let comma = self.take_if(TokenKind::Comma)?;
            if let Some(close) = self.take_if(TokenKind::RightBrace)? {
                return Ok(close);
            }
            if comma.is_none() {
                return Err(self.unexpected(context, "\",\" or \"}\""));
            }
        }
    }

    /// The error for an unexpected next token.
    pub(super) fn unexpected(&mut self, context: &str, expected: &str) -> Failure {
        let token = match self.peek() {
            Ok(token) => token,
            Err(failure) => return failure,
        };
        let mut message = format!("unexpected {}", token.describe());
        if !context.is_empty() {
            message = format!("{message} in {context}");
        }
        if !expected.is_empty() {
            message = format!("{message}, expected {expected}");
        }
        ParseError::new(token.position(), message).into()
    }

    /// Runs a rule that can contain itself, one level deeper.
    pub(super) fn deeper<T>(&mut self, rule: impl FnOnce(&mut Self) -> Parsed<T>) -> Parsed<T> {
        if self.depth >= self.options.depth_max {
            let position = self.peek()?.position();
            return Err(ParseError::new(position, too_deep(self.options)).into());
        }
        self.depth += 1;
        let parsed = rule(self);
        self.depth -= 1;
        parsed
    }
}

pub(super) fn too_deep(options: &ParserOptions) -> String {
    format!("expression is nested deeper than {} levels", options.depth_max)
}
