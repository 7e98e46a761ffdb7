//! The default notification templates.
//!
//! They have Alertmanager's names, because users' templates call them and may redefine any of them.

use crate::template::{FunctionTable, TemplateError, Templates};

const TEXT: &str = include_str!("default_templates.tmpl");

/// The default templates with those of `files`: names and texts, in order. Later definitions replace earlier ones.
pub fn default_templates<'a>(files: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Templates, TemplateError> {
    let mut templates = Templates::new(FunctionTable::notifications());
    templates.add("default templates", TEXT)?;
    for (name, text) in files {
        templates.add(name, text)?;
    }
    Ok(templates)
}
