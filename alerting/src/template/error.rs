//! Why a template cannot be read or rendered.

use super::tree::TextPosition;

/// So much is kept of each end of a long name or message: there may be an error for each label or alert.
const KEPT_END_BYTES: usize = 1 << 10;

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
        TemplateError {
            template: shortened(template),
            line: place.line as usize,
            column: place.column as usize,
            message: shortened(&message),
        }
    }
}

/// Leaves out the middle, because the cause of a nested error is at its end.
fn shortened(text: &str) -> String {
    if text.len() <= 2 * KEPT_END_BYTES {
        return text.to_owned();
    }
    let (head, tail) = (text.floor_char_boundary(KEPT_END_BYTES), text.floor_char_boundary(text.len() - KEPT_END_BYTES));
    format!("{}…{}", &text[..head], &text[tail..])
}
