//! Durations in brackets and after `offset`: literals, or calculations with them.
//!
//! After `offset` the first complete duration ends the offset, so that `a offset 5m + b` is a sum. Only a duration that starts with a
//! parenthesis may continue as a calculation.

use super::cursor::{Failure, Parsed, Parser, too_deep};
use super::error::ParseError;
use super::literals::sign;
use crate::ast::{DurationExpr, DurationKind, NumberLiteral, TimeSpan};
use crate::literal::seconds_to_millis;
use crate::operator::{BinaryOp, UnaryOp};
use crate::position::PositionRange;
use crate::token::{Preprocessor, TokenKind};

/// A duration: known, or to be calculated when the query runs.
pub(super) enum Duration {
    Literal(NumberLiteral),
    Expr(DurationExpr),
}

impl Duration {
    fn position(&self) -> PositionRange {
        match self {
            Self::Literal(number) => number.position,
            Self::Expr(expr) => expr.position,
        }
    }

    /// The position after the duration's last token.
    pub(super) fn end(&self) -> usize {
        self.position().end
    }

    /// The length for the tree.
    pub(super) fn into_span(self) -> TimeSpan {
        match self {
            Self::Literal(number) => TimeSpan::Millis(seconds_to_millis(number.value)),
            Self::Expr(expr) => TimeSpan::Expr(Box::new(expr)),
        }
    }

    /// The duration as a part of a calculation.
    fn into_expr(self) -> DurationExpr {
        match self {
            Self::Literal(number) => {
                let position = number.position;
                DurationExpr { kind: DurationKind::Literal(number), wrapped: false, position }
            }
            Self::Expr(expr) => expr,
        }
    }

    fn is_literal_zero(&self) -> bool {
        matches!(self, Self::Literal(number) if number.value == 0.0)
    }

    /// In parentheses of its own.
    fn wrapped(self, parentheses: PositionRange) -> Self {
        match self {
            Self::Expr(expr) => Self::Expr(DurationExpr { wrapped: true, ..expr }),
            literal @ Self::Literal(_) => {
                let position = PositionRange::new(parentheses.start, literal.end());
                let kind = DurationKind::Plus(Box::new(literal.into_expr()));
                Self::Expr(DurationExpr { kind, wrapped: true, position })
            }
        }
    }
}

impl<'a> Parser<'a> {
    /// A duration in brackets.
    pub(super) fn positive_duration(&mut self) -> Parsed<Duration> {
        self.calculations = 0;
        let duration = self.duration(0)?;
        match &duration {
            Duration::Literal(number) if number.value <= 0.0 => {
                Err(ParseError::new(number.position, "duration must be greater than 0").into())
            }
            _ => Ok(duration),
        }
    }

    /// A duration after `offset`.
    pub(super) fn offset_duration(&mut self) -> Parsed<Duration> {
        self.calculations = 0;
        let token = self.peek()?;
        if let Some(op) = sign(token.kind) {
            return self.signed_offset(op);
        }
        match token.kind {
            TokenKind::LeftParen => self.duration(0),
            _ => self.duration_operand(),
        }
    }

    fn signed_offset(&mut self, op: UnaryOp) -> Parsed<Duration> {
        let start = self.take()?.start;
        let token = self.peek()?;
        match token.kind {
            TokenKind::LeftParen => {
                // Unlike elsewhere, these parentheses need no experimental switch.
                let wrapped = self.parenthesised_duration()?;
                self.signed_duration(op, start, wrapped)
            }
            // More than one sign makes it a calculation.
            kind if sign(kind).is_some() => {
                let inner = self.duration(BinaryOp::Mul.precedence() + 1)?;
                let first = self.signed_duration(op, start, inner)?;
                self.duration_operations(first, 0)
            }
            TokenKind::Preprocessor(preprocessor) => {
                let operand = self.duration_call(preprocessor)?.into_expr();
                let position = PositionRange::new(start, operand.position.end);
                let kind = match op {
                    UnaryOp::Plus => DurationKind::Plus(Box::new(operand)),
                    UnaryOp::Minus => DurationKind::Minus(Box::new(operand)),
                };
                self.duration_expr(kind, position)
            }
            _ => {
                let operand = self.duration_operand()?;
                self.signed_duration(op, start, operand)
            }
        }
    }

    /// A calculation whose operators all bind at least as tightly as `precedence_min`.
    fn duration(&mut self, precedence_min: u8) -> Parsed<Duration> {
        self.deeper(|parser| {
            let token = parser.peek()?;
            let first = match sign(token.kind) {
                Some(op) => {
                    parser.take()?;
                    let operand = parser.duration(BinaryOp::Mul.precedence() + 1)?;
                    parser.signed_duration(op, token.start, operand)?
                }
                None => parser.duration_operand()?,
            };
            parser.duration_operations(first, precedence_min)
        })
    }

    /// The operators and operands that follow `first`.
    fn duration_operations(&mut self, first: Duration, precedence_min: u8) -> Parsed<Duration> {
        let mut left = first;
        while let TokenKind::Operator(op) = self.peek()?.kind {
            if !calculates(op) || op.precedence() < precedence_min {
                break;
            }
            let token = self.take()?;
            let next = if op.is_right_associative() { op.precedence() } else { op.precedence() + 1 };
            let right = self.duration(next)?;
            if right.is_literal_zero() && matches!(op, BinaryOp::Div | BinaryOp::Mod) {
                let message = if op == BinaryOp::Div { "division by zero" } else { "modulo by zero" };
                return Err(ParseError::new(token.position(), message).into());
            }
            let position = left.position().to(right.position());
            let kind = DurationKind::Binary(op, Box::new(left.into_expr()), Box::new(right.into_expr()));
            left = self.duration_expr(kind, position)?;
        }
        Ok(left)
    }

    fn duration_operand(&mut self) -> Parsed<Duration> {
        let token = self.peek()?;
        match token.kind {
            TokenKind::Number | TokenKind::Duration => {
                let number = self.number()?;
                in_range(number, token.position()).map(Duration::Literal)
            }
            TokenKind::LeftParen => self.parenthesised_duration(),
            TokenKind::Preprocessor(preprocessor) => self.duration_call(preprocessor),
            _ => Err(Failure::Unexpected),
        }
    }

    fn parenthesised_duration(&mut self) -> Parsed<Duration> {
        let open = self.expect(TokenKind::LeftParen)?;
        let inner = self.duration(0)?;
        let close = self.expect(TokenKind::RightParen)?;
        Ok(inner.wrapped(open.position().to(close.position())))
    }

    /// `step()`, `range()`, `max_of(a, b)`, `min_of(a, b)`.
    fn duration_call(&mut self, preprocessor: Preprocessor) -> Parsed<Duration> {
        if matches!(preprocessor, Preprocessor::Start | Preprocessor::End) {
            return Err(Failure::Unexpected);
        }
        let name = self.take()?;
        self.expect(TokenKind::LeftParen)?;
        let (kind, position) = match preprocessor {
            Preprocessor::MaxOf | Preprocessor::MinOf => {
                let left = self.duration(0)?.into_expr();
                self.expect(TokenKind::Comma)?;
                let right = self.duration(0)?.into_expr();
                // Prometheus uses the two operands as the position of the call.
                let position = left.position.to(right.position);
                let (left, right) = (Box::new(left), Box::new(right));
                let kind = match preprocessor {
                    Preprocessor::MaxOf => DurationKind::MaxOf(left, right),
                    _ => DurationKind::MinOf(left, right),
                };
                (kind, Some(position))
            }
            Preprocessor::Step => (DurationKind::Step, None),
            _ => (DurationKind::Range, None),
        };
        let close = self.expect(TokenKind::RightParen)?;
        let position = position.unwrap_or_else(|| name.position().to(close.position()));
        self.duration_expr(kind, position)
    }

    /// A sign becomes part of a number; a plus before anything else is dropped.
    fn signed_duration(&mut self, op: UnaryOp, start: usize, operand: Duration) -> Parsed<Duration> {
        match (operand, op) {
            (Duration::Literal(number), _) => {
                let sign = PositionRange::new(start, start + 1);
                let position = PositionRange::new(start, number.position.end);
                let number = NumberLiteral { value: op.apply(number.value), position, ..number };
                in_range(number, sign).map(Duration::Literal)
            }
            (operand, UnaryOp::Plus) => Ok(operand),
            (operand, UnaryOp::Minus) => {
                let position = PositionRange::new(start, operand.end());
                self.duration_expr(DurationKind::Minus(Box::new(operand.into_expr())), position)
            }
        }
    }

    /// Counts a new calculation. One duration may have as many as the depth limit, so that its tree never exceeds that limit.
    fn duration_expr(&mut self, kind: DurationKind, position: PositionRange) -> Parsed<Duration> {
        self.calculations += 1;
        if self.calculations > self.options.depth_max {
            return Err(ParseError::new(position, too_deep(self.options)).into());
        }
        Ok(Duration::Expr(DurationExpr { kind, wrapped: false, position }))
    }
}

const fn calculates(op: BinaryOp) -> bool {
    matches!(op, BinaryOp::Add | BinaryOp::Sub | BinaryOp::Mul | BinaryOp::Div | BinaryOp::Mod | BinaryOp::Pow)
}

/// Rejects what Go's durations, 64-bit nanoseconds, cannot hold.
fn in_range(number: NumberLiteral, position: PositionRange) -> Parsed<NumberLiteral> {
    const SECONDS_MAX: f64 = 9_223_372_036.854_775;
    if number.value.abs() <= SECONDS_MAX {
        return Ok(number);
    }
    Err(ParseError::new(position, "duration out of range").into())
}
