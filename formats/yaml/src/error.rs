//! Positions and errors.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A position in a text; both counted from one. Zero in a tree that was built for writing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    pub line: usize,
    pub column: usize,
}

impl Position {
    /// Of the byte at `offset`.
    pub(super) fn of_offset(text: &[u8], offset: usize) -> Position {
        let before = &text[..offset.min(text.len())];
        let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
        Position { line, column: 1 + before.iter().rev().take_while(|byte| **byte != b'\n').count() }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}:{}", self.line, self.column)
    }
}

/// Why a text is rejected. Prints `LINE:COLUMN: MESSAGE`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{position}: {message}")]
pub struct YamlError {
    pub position: Position,
    pub message: String,
}

impl YamlError {
    pub fn new(position: Position, message: impl Into<String>) -> YamlError {
        YamlError { position, message: message.into() }
    }

    /// The error with this position if it has none yet.
    pub(super) fn or_at(self, position: Position) -> YamlError {
        if self.position == Position::default() { YamlError { position, ..self } } else { self }
    }
}

impl serde::de::Error for YamlError {
    fn custom<T: fmt::Display>(message: T) -> YamlError {
        YamlError::new(Position::default(), message.to_string())
    }
}
