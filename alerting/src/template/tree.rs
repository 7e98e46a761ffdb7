//! A template as a tree.

use std::sync::Arc;

use super::value::Value;

/// Where a node begins; both counted from one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TextPosition {
    pub line: u32,
    pub column: u32,
}

/// A template with the name of the text that contains it.
#[derive(Debug)]
pub struct Definition {
    pub file: Arc<str>,
    pub body: Vec<Node>,
}

#[derive(Debug)]
pub enum Node {
    Text(Arc<str>),
    /// Prints its value, unless it sets variables.
    Action(Pipeline),
    If(Choice),
    /// As `If`, and the value becomes the dot.
    With(Choice),
    Range {
        list: Pipeline,
        body: Vec<Node>,
        /// For a list without elements.
        otherwise: Vec<Node>,
    },
    Template {
        place: TextPosition,
        name: Arc<str>,
        data: Option<Pipeline>,
    },
    Break,
    Continue,
}

/// `if … else if … else`: the first case whose value is true.
#[derive(Debug)]
pub struct Choice {
    pub cases: Vec<(Pipeline, Vec<Node>)>,
    pub otherwise: Vec<Node>,
}

/// `$x := a | b`: each command gets the value of the one before as its last argument.
#[derive(Debug)]
pub struct Pipeline {
    pub place: TextPosition,
    /// With the dollar sign. Two are possible in `range` only.
    pub variables: Vec<Arc<str>>,
    /// `=` instead of `:=`.
    pub assigns: bool,
    pub commands: Vec<Command>,
}

/// Something to evaluate with its arguments.
#[derive(Debug)]
pub struct Command {
    pub place: TextPosition,
    pub first: Operand,
    pub arguments: Vec<Operand>,
}

#[derive(Debug)]
pub struct Operand {
    pub place: TextPosition,
    pub kind: OperandKind,
    /// The fields `.a.b` that follow it.
    pub fields: Vec<Arc<str>>,
}

#[derive(Debug)]
pub enum OperandKind {
    /// `.`; with fields also `.a.b`
    Dot,
    /// `$x`, and `$` itself
    Variable(Arc<str>),
    Function(Arc<str>),
    Constant(Value),
    Pipeline(Box<Pipeline>),
}
