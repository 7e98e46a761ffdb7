//! Why a template cannot be read or rendered.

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
    pub(super) fn new(template: &str, place: TextPosition, message: String) -> TemplateError {
        TemplateError { template: template.to_owned(), line: place.line as usize, column: place.column as usize, message }
    }
}
