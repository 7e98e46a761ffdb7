//! The templates of labels and annotations, with their predefined variables.

use std::sync::LazyLock;

use crate::template::{FunctionTable, Template, TemplateError, Templates};

static TEMPLATES: LazyLock<Templates> = LazyLock::new(|| {
    Templates::new(FunctionTable::rules())
        .with_variable("$labels", "Labels")
        .with_variable("$externalLabels", "ExternalLabels")
        .with_variable("$externalURL", "ExternalURL")
        .with_variable("$value", "Value")
});

/// The parser and renderer for the templates of all rules.
pub fn templates() -> &'static Templates {
    &TEMPLATES
}

/// Reads the text of a label or annotation.
pub fn parse(name: &str, text: &str) -> Result<Template, TemplateError> {
    TEMPLATES.parse(name, text)
}
