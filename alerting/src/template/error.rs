//! Why a template cannot be read or rendered.

use model::quote::without_middle;

use super::tree::TextPosition;

/// Prints `NAME:LINE:COLUMN: MESSAGE`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{template}:{line}:{column}: {message}")]
pub struct TemplateError {
    /// The name under which the text was given.
    pub template: String,
    /// Counted from one.
    pub line: usize,
    /// Counted from one, in characters.
    pub column: usize,
    pub message: String,
}

impl TemplateError {
    /// A long name or message is shortened: there may be an error for each label or alert.
    pub(super) fn new(template: &str, place: TextPosition, message: String) -> TemplateError {
        TemplateError {
            template: without_middle(template).unwrap_or_else(|| template.to_owned()),
            line: place.line as usize,
            column: place.column as usize,
            message: without_middle(&message).unwrap_or(message),
        }
    }
}
