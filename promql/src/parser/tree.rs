//! Parsed expressions, counted against the limits.

use super::cursor::{Parsed, Parser, too_deep};
use super::error::ParseError;
use crate::ast::Expr;

/// An expression and the height of its tree.
pub(super) struct Tree {
    pub(super) expr: Expr,
    pub(super) height: usize,
}

impl Parser<'_> {
    /// Counts a new expression over others of `height_below`, within the limits.
    #[inline(never)]
    pub(super) fn tree(&mut self, expr: Expr, height_below: usize) -> Parsed<Tree> {
        self.nodes += 1;
        let height = height_below + 1;
        if height > self.options.depth_max {
            return Err(ParseError::new(expr.position(), too_deep(self.options)).into());
        }
        if self.nodes > self.options.nodes_max {
            let message = format!("query has more than {} expressions", self.options.nodes_max);
            return Err(ParseError::new(expr.position(), message).into());
        }
        Ok(Tree { expr, height })
    }
}
