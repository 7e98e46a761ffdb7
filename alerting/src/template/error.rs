//! Why a template cannot be read or rendered.

use super::tree::TextPosition;

/// The name and the message are cut to this length: errors are kept, one for each label or alert.
const TEXT_BYTES_MAX: usize = 2 << 10;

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
        let cut = |text: &str| text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned();
        TemplateError { template: cut(template), line: place.line as usize, column: place.column as usize, message: cut(&message) }
    }
}
