//! The commands of a script.

use super::eval::Eval;
use super::load::Load;

/// One command and its first line, counted from one.
#[derive(Clone, Debug)]
pub struct Command {
    pub line: usize,
    pub kind: CommandKind,
}

#[derive(Clone, Debug)]
pub enum CommandKind {
    /// Forget all samples.
    Clear,
    Load(Load),
    Eval(Box<Eval>),
}
