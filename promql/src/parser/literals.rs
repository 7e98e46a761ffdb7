//! Numbers, strings and signs.

use model::quote::quote_bytes;
use model::time_text::parse_duration_seconds;

use super::cursor::{Failure, Parsed, Parser};
use super::error::ParseError;
use crate::ast::{Notation, NumberLiteral, StringLiteral};
use crate::literal::{parse_number, unquote, unquote_bytes};
use crate::operator::{BinaryOp, UnaryOp};
use crate::token::{Token, TokenKind};

impl<'a> Parser<'a> {
    /// A number, or a duration as its seconds.
    #[inline(never)]
    pub(super) fn number(&mut self) -> Parsed<NumberLiteral> {
        let token = self.take()?;
        let position = token.position();
        let (value, notation) = match token.kind {
            TokenKind::Number => {
                let value = parse_number(token.text).map_err(|why| ParseError::new(position, format!("error parsing number: {why}")))?;
                (value, Notation::Number)
            }
            TokenKind::Duration => {
                let seconds = parse_duration_seconds(token.text).map_err(|why| ParseError::new(position, why))?;
                (seconds, Notation::Duration)
            }
            _ => return Err(Failure::Unexpected),
        };
        Ok(NumberLiteral { value, notation, position })
    }

    /// Takes a sign, if there is one. Without one, a plus.
    pub(super) fn optional_sign(&mut self) -> Parsed<UnaryOp> {
        let Some(op) = sign(self.peek()?.kind) else { return Ok(UnaryOp::Plus) };
        self.take()?;
        Ok(op)
    }

    /// A [`Self::number`] that may follow a sign. The position is that of the number alone.
    pub(super) fn signed_number(&mut self) -> Parsed<NumberLiteral> {
        let op = self.optional_sign()?;
        if !matches!(self.peek()?.kind, TokenKind::Number | TokenKind::Duration) {
            return Err(Failure::Unexpected);
        }
        let number = self.number()?;
        Ok(NumberLiteral { value: op.apply(number.value), ..number })
    }

    #[inline(never)]
    pub(super) fn string(&mut self) -> Parsed<StringLiteral> {
        let token = self.take()?;
        let position = token.position();
        let bytes = unquote_bytes(token.text).map_err(|why| ParseError::new(position, why))?;
        let (value, invalid_utf8) = match String::from_utf8(bytes) {
            Ok(value) => (value, None),
            Err(error) => (String::from_utf8_lossy(error.as_bytes()).into_owned(), Some(quote_bytes(error.as_bytes()).into())),
        };
        Ok(StringLiteral { value, invalid_utf8, position })
    }

    /// The text of a string.
    pub(super) fn unquoted(&self, token: Token<'a>) -> Parsed<String> {
        unquote(token.text).map_err(|why| ParseError::new(token.position(), why).into())
    }
}

/// The unary operator of a token, if it is a sign.
pub(super) fn sign(kind: TokenKind) -> Option<UnaryOp> {
    match kind {
        TokenKind::Operator(BinaryOp::Add) => Some(UnaryOp::Plus),
        TokenKind::Operator(BinaryOp::Sub) => Some(UnaryOp::Minus),
        _ => None,
    }
}

pub(super) fn begins_expression(kind: TokenKind) -> bool {
    let literal = matches!(kind, TokenKind::Number | TokenKind::Duration | TokenKind::String | TokenKind::LeftParen | TokenKind::LeftBrace);
    literal || sign(kind).is_some() || kind.may_name_metric()
}
