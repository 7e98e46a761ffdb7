//! Renders a parsed template with data.

use std::cell::Cell;

use super::context::{Context, Escaping, SharedBudget, Work, is_too_large};
use super::error::TemplateError;
use super::evaluator::Evaluator;
use super::templates::{Template, Templates};
use super::tree::Node;
use super::value::Value;

impl Templates {
    /// Renders a text that [`Templates::parse`] read. `data` is what `.` and `$` mean.
    pub fn render(&self, template: &Template, data: &Value, context: &Context<'_>) -> Result<String, TemplateError> {
        self.render_with(template, data, context, &Work::new(context.limits))
    }

    fn render_with(&self, template: &Template, data: &Value, context: &Context<'_>, work: &Work) -> Result<String, TemplateError> {
        if let ([Node::Text(text)], Escaping::None) = (&template.main.body[..], context.escaping) {
            // Most labels and many annotations are plain texts.
            return Ok(text.to_string());
        }
        let (depth, levels) = (Cell::new(0), Cell::new(0));
        let variables = self.variables.iter().map(|(name, member)| match data {
            Value::Record(record) => (*name, record.get(member).cloned().unwrap_or_default()),
            _ => (*name, Value::Nothing),
        });
        Evaluator { templates: self, template, context, data, work, depth, levels }.run(variables)
    }

    /// Parses and renders a text.
    pub fn expand(&self, name: &str, text: &str, data: &Value, context: &Context<'_>) -> Result<String, TemplateError> {
        self.render(&self.parse(name, text)?, data, context)
    }

    /// Like [`Templates::expand`], for one of many texts that share a budget.
    pub fn expand_within(
        &self,
        budget: &SharedBudget,
        name: &str,
        text: &str,
        data: &Value,
        context: &Context<'_>,
    ) -> Result<String, TemplateError> {
        let failure = |message: String| TemplateError { template: name.to_owned(), line: 1, column: 1, message };
        budget.check_template(text).map_err(failure)?;
        let template = self.parse(name, text)?;
        let rendered = budget.run(text.len(), context.limits, |work| self.render_with(&template, data, context, work));
        let rendered = rendered.unwrap_or_else(|message| Err(failure(message)));
        match &rendered {
            Ok(output) => budget.hold_text(output).map_err(failure)?,
            Err(error) if is_too_large(&error.message) => budget.record_too_large(),
            Err(_) => {}
        }
        rendered
    }
}
