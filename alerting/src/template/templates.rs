//! Named templates and the texts that use them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::error::TemplateError;
use super::functions::FunctionTable;
use super::parser::parse;
use super::tree::{Definition, Node};

/// Named templates (`{{ define "x" }}`) that share one name space, and the functions that all of them may
/// call.
#[derive(Clone, Default)]
pub struct Templates {
    pub(super) functions: FunctionTable,
    pub(super) definitions: BTreeMap<Arc<str>, Arc<Definition>>,
    /// Variables that are predefined in every text, each with the data field that it holds.
    pub(super) variables: Vec<(&'static str, &'static str)>,
}

/// A parsed text. It may define its own templates, which override those of the set.
#[derive(Clone, Debug)]
pub struct Template {
    pub(super) main: Arc<Definition>,
    pub(super) definitions: BTreeMap<Arc<str>, Arc<Definition>>,
}

impl Templates {
    /// An empty set.
    pub fn new(functions: FunctionTable) -> Templates {
        Templates { functions, ..Templates::default() }
    }

    /// Gives every text (but no `define`) a variable, such as `$labels`, that holds a member of the data,
    /// such as `Labels`.
    pub fn with_variable(mut self, name: &'static str, member: &'static str) -> Templates {
        self.variables.push((name, member));
        self
    }

    /// Reads the definitions of a file; they replace those of the same name. The content outside of them becomes the template `name`.
    pub fn add(&mut self, name: &str, text: &str) -> Result<(), TemplateError> {
        let template = self.parse(name, text)?;
        let main = std::iter::once((Arc::from(name), template.main));
        for (name, definition) in main.chain(template.definitions) {
            // An empty one replaces nothing, as in Go.
            if !is_empty(&definition) || !self.definitions.contains_key(&name) {
                self.definitions.insert(name, definition);
            }
        }
        Ok(())
    }

    /// The templates that `template` calls, directly or through others, and that are not defined. Names in `seen` are skipped and the
    /// others are added to it, so that many texts are checked in linear time.
    pub fn undefined(&self, template: &Template, seen: &mut BTreeSet<Arc<str>>) -> Vec<Arc<str>> {
        let mut undefined = Vec::new();
        let mut nodes: Vec<&Node> = template.definitions.values().chain([&template.main]).flat_map(|tree| &tree.body).collect();
        while let Some(node) = nodes.pop() {
            match node {
                Node::If(choice) | Node::With(choice) => {
                    nodes.extend(choice.cases.iter().flat_map(|(_, body)| body).chain(&choice.otherwise));
                }
                Node::Range { body, otherwise, .. } => nodes.extend(body.iter().chain(otherwise)),
                Node::Template { name, .. } if !template.definitions.contains_key(name) && seen.insert(Arc::clone(name)) => {
                    match self.definitions.get(name) {
                        Some(definition) => nodes.extend(&definition.body),
                        None => undefined.push(Arc::clone(name)),
                    }
                }
                _ => {}
            }
        }
        undefined
    }

    /// Reads a text. `name` is for messages.
    pub fn parse(&self, name: &str, text: &str) -> Result<Template, TemplateError> {
        let variables: Vec<&str> = self.variables.iter().map(|(name, _)| *name).collect();
        let is_function = |name: &str| matches!(name, "and" | "or") || self.functions.get(name).is_some();
        let parsed = parse(name, text, &variables, &is_function).map_err(|(place, message)| TemplateError::new(name, place, message))?;
        let definitions = parsed.definitions.into_iter().map(|(name, definition)| (name, Arc::new(definition))).collect();
        Ok(Template { main: Arc::new(parsed.main), definitions })
    }
}

fn is_empty(definition: &Definition) -> bool {
    definition.body.iter().all(|node| matches!(node, Node::Text(text) if text.trim().is_empty()))
}
