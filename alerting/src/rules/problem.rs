//! What is wrong with a rule file.

use std::fmt;

use yaml::{Position, YamlError};

/// One error. Prints `LINE:COLUMN: group "G", rule N, "NAME": CAUSE`, as Prometheus' tools do; the file's name goes in front.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub position: Position,
    /// None when the error is not inside a rule.
    pub rule: Option<RuleLocation>,
    pub cause: String,
}

/// Which rule of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuleLocation {
    pub group: String,
    /// Counted from one.
    pub number: usize,
    /// Empty when the rule has no name.
    pub name: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}: ", self.position)?;
        if let Some(RuleLocation { group, number, name }) = &self.rule {
            write!(out, "group {group:?}, rule {number}, {name:?}: ")?;
        }
        out.write_str(&self.cause)
    }
}

impl std::error::Error for Problem {}

impl From<YamlError> for Problem {
    fn from(error: YamlError) -> Problem {
        Problem { position: error.position, rule: None, cause: error.message }
    }
}
