//! Walks a template's tree and writes its text.

use std::cell::Cell;

use super::context::{Context, Escaping, Work};
use super::error::TemplateError;
use super::functions::Call;
use super::html::Page;
use super::methods::field;
use super::print::{Bounded, write_value};
use super::templates::{Template, Templates};
use super::tree::{Choice, Command, Definition, Node, Operand, OperandKind, Pipeline, TextPosition};
use super::value::Value;

/// Limit on nested blocks and parentheses across all nested templates, to protect the stack.
const LEVELS_MAX: usize = 400;
/// Limit on the nesting of lists and maps in a value.
const VALUE_DEPTH_MAX: u32 = 50;
/// Functions that pass on lists and maps, or one part of them, without reading the rest. All others are charged for their whole arguments.
const SHALLOW_FUNCTIONS: [&str; 12] =
    ["append", "args", "dict", "first", "index", "label", "len", "list", "not", "slice", "strvalue", "value"];
/// Functions that only copy or compare their arguments, or charge for the rest themselves. Any other pays for every character.
const COPYING_FUNCTIONS: [&str; 17] = [
    "eq",
    "ge",
    "gt",
    "join",
    "le",
    "lt",
    "match",
    "ne",
    "print",
    "printf",
    "println",
    "reReplaceAll",
    "safeHtml",
    "safeUrl",
    "sortByLabel",
    "stringSlice",
    "toJson",
];

/// Renders one text.
pub struct Evaluator<'a> {
    pub templates: &'a Templates,
    /// Its definitions override those of the set.
    pub template: &'a Template,
    pub context: &'a Context<'a>,
    pub data: &'a Value,
    pub work: &'a Work,
    /// How many templates are open.
    pub depth: Cell<usize>,
    pub levels: Cell<usize>,
}

/// How a list of nodes ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Flow {
    On,
    Break,
    Continue,
}

/// The scope of a template during rendering.
struct Scope<'a> {
    definition: &'a Definition,
    /// Later ones hide earlier ones of the same name.
    variables: Vec<(&'a str, Value)>,
}

impl Scope<'_> {
    /// The cost of finding a variable.
    fn search_steps(&self, name: &str) -> usize {
        self.variables.len() * (name.len() + 16) / 512
    }
}

/// The text so far.
struct Output {
    text: Bounded,
    /// Set if escaping is contextual.
    page: Option<Page>,
}

type Outcome<T> = Result<T, TemplateError>;

impl<'a> Evaluator<'a> {
    /// The text of the whole template. `variables` are there from the start.
    pub fn run(&self, variables: impl Iterator<Item = (&'a str, Value)>) -> Outcome<String> {
        let page = (self.context.escaping == Escaping::Html).then(Page::default);
        let mut out = Output { text: Bounded::new(self.work.limits().output_bytes_max), page };
        let variables = std::iter::once(("$", self.data.clone())).chain(variables).collect();
        let mut scope = Scope { definition: &self.template.main, variables };
        self.nodes(&mut scope, &self.template.main.body, self.data, &mut out)?;
        Ok(out.text.text)
    }

    fn nodes(&self, scope: &mut Scope<'a>, nodes: &'a [Node], dot: &Value, out: &mut Output) -> Outcome<Flow> {
        if let Some(checkpoint) = self.context.checkpoint.filter(|_| self.work.is_checkpoint_due()) {
            checkpoint(0).map_err(|why| failure(scope, TextPosition { line: 1, column: 1 }, why))?;
        }
        let variables = scope.variables.len();
        let mut flow = Flow::On;
        for node in nodes {
            flow = self.node(scope, node, dot, out)?;
            if flow != Flow::On {
                break;
            }
        }
        scope.variables.truncate(variables);
        Ok(flow)
    }

    fn node(&self, scope: &mut Scope<'a>, node: &'a Node, dot: &Value, out: &mut Output) -> Outcome<Flow> {
        match node {
            Node::Text(text) => {
                let page = out.page.as_mut().map(|page| page.text(text));
                let written = out.text.push(page.as_deref().unwrap_or(text)).map_err(|_| self.work.too_long());
                // Comments of a page are read, but not written.
                let written = written.and_then(|()| self.work.spend(1 + text.len() / 64));
                written.map_err(|why| failure(scope, TextPosition { line: 1, column: 1 }, why))?;
                Ok(Flow::On)
            }
            Node::Action(pipeline) => {
                let value = self.pipeline(scope, pipeline, dot)?;
                if pipeline.variables.is_empty() {
                    self.print(&value, out).map_err(|why| failure(scope, pipeline.place, why))?;
                }
                Ok(Flow::On)
            }
            Node::If(choice) => self.choice(scope, choice, dot, out, |_| None),
            Node::With(choice) => self.choice(scope, choice, dot, out, Some),
            Node::Range { list, body, otherwise } => self.range(scope, (list, body, otherwise), dot, out),
            Node::Template { place, name, data } => {
                let data = data.as_ref().map(|data| self.pipeline(scope, data, dot)).transpose()?.unwrap_or_default();
                self.call_template(name, data, out, |why| failure(scope, *place, why))?;
                Ok(Flow::On)
            }
            Node::Break => Ok(Flow::Break),
            Node::Continue => Ok(Flow::Continue),
        }
    }

    fn print(&self, value: &Value, out: &mut Output) -> Result<(), String> {
        let mut shown = Bounded::new(self.work.limits().output_bytes_max);
        let written = match value {
            Value::Nothing if out.page.is_some() => Ok(()),
            Value::Nothing => shown.push("<no value>"),
            _ => write_value(&mut shown, value),
        };
        written.map_err(|_| self.work.too_long())?;
        self.work.read(value)?;
        self.work.spend_bytes(out.page.as_ref().map_or(0, Page::attribute_bytes))?;
        let text = match &mut out.page {
            Some(page) => page.value(value, &shown.text),
            None => shown.text,
        };
        out.text.push(&text).map_err(|_| self.work.too_long())
    }

    /// `if` and `with`: `new_dot` says what the dot becomes in the chosen case.
    fn choice(
        &self,
        scope: &mut Scope<'a>,
        choice: &'a Choice,
        dot: &Value,
        out: &mut Output,
        new_dot: fn(Value) -> Option<Value>,
    ) -> Outcome<Flow> {
        let variables = scope.variables.len();
        let mut flow = None;
        for (pipeline, body) in &choice.cases {
            let value = self.pipeline(scope, pipeline, dot)?;
            if value.is_true() {
                let new_dot = new_dot(value);
                flow = Some(self.level(scope, pipeline.place, |scope| self.nodes(scope, body, new_dot.as_ref().unwrap_or(dot), out))?);
                break;
            }
        }
        let flow = match (flow, choice.cases.first()) {
            (None, Some((first, _))) => self.level(scope, first.place, |scope| self.nodes(scope, &choice.otherwise, dot, out))?,
            (flow, _) => flow.unwrap_or(Flow::On),
        };
        scope.variables.truncate(variables);
        Ok(flow)
    }

    fn range(
        &self,
        scope: &mut Scope<'a>,
        (list, body, otherwise): (&'a Pipeline, &'a [Node], &'a [Node]),
        dot: &Value,
        out: &mut Output,
    ) -> Outcome<Flow> {
        let value = self.commands(scope, list, dot)?;
        let outside = scope.variables.len();
        let mut elements = elements(&value).map_err(|why| failure(scope, list.place, why))?.peekable();
        if elements.peek().is_none() {
            return self.level(scope, list.place, |scope| self.nodes(scope, otherwise, dot, out));
        }
        for (key, element) in elements {
            self.work.spend(1).map_err(|why| failure(scope, list.place, why))?;
            let values = if list.variables.len() == 2 { vec![key, element.clone()] } else { vec![element.clone()] };
            self.set_variables(scope, list, values)?;
            let flow = self.level(scope, list.place, |scope| self.nodes(scope, body, &element, out))?;
            scope.variables.truncate(outside);
            if flow == Flow::Break {
                break;
            }
        }
        Ok(Flow::On)
    }

    fn call_template(&self, name: &str, data: Value, out: &mut Output, failure: impl Fn(String) -> TemplateError) -> Outcome<()> {
        self.work.spend(1 + name.len() / 64).map_err(&failure)?;
        let Some(definition) = self.template.definitions.get(name).or_else(|| self.templates.definitions.get(name)) else {
            return Err(failure(format!("template \"{name}\" not defined")));
        };
        if self.depth.get() >= self.work.limits().depth_max {
            return Err(failure(format!("more than {} templates inside each other; does \"{name}\" call itself?", self.depth.get())));
        }
        self.depth.set(self.depth.get() + 1);
        let mut scope = Scope { definition, variables: vec![("$", data.clone())] };
        self.nodes(&mut scope, &definition.body, &data, out)?;
        self.depth.set(self.depth.get() - 1);
        Ok(())
    }

    /// Evaluates a pipeline and sets its variables.
    fn pipeline(&self, scope: &mut Scope<'a>, pipeline: &'a Pipeline, dot: &Value) -> Outcome<Value> {
        let value = self.commands(scope, pipeline, dot)?;
        if !pipeline.variables.is_empty() {
            self.set_variables(scope, pipeline, vec![value.clone()])?;
        }
        Ok(value)
    }

    fn set_variables(&self, scope: &mut Scope<'a>, pipeline: &'a Pipeline, values: Vec<Value>) -> Outcome<()> {
        for (name, value) in pipeline.variables.iter().zip(values) {
            self.work.spend(scope.search_steps(name)).map_err(|why| failure(scope, pipeline.place, why))?;
            let known = scope.variables.iter_mut().rev().find(|(known, _)| pipeline.assigns && *known == &**name);
            match known {
                Some((_, old)) => *old = value,
                None => scope.variables.push((name, value)),
            }
        }
        Ok(())
    }

    fn commands(&self, scope: &mut Scope<'a>, pipeline: &'a Pipeline, dot: &Value) -> Outcome<Value> {
        let mut value = None;
        for command in &pipeline.commands {
            self.work.spend(1 + command.arguments.len() / 4).map_err(|why| failure(scope, command.place, why))?;
            value = Some(self.command(scope, command, dot, value)?);
        }
        Ok(value.unwrap_or_default())
    }

    /// `piped` is the value of the command before, which becomes the last argument.
    fn command(&self, scope: &mut Scope<'a>, command: &'a Command, dot: &Value, piped: Option<Value>) -> Outcome<Value> {
        let first = &command.first;
        match &first.kind {
            OperandKind::Function(name) if matches!(&**name, "and" | "or") => self.and_or(scope, command, dot, piped, &**name == "or"),
            OperandKind::Function(name) if first.fields.is_empty() => {
                let arguments = self.arguments(scope, &command.arguments, dot, piped)?;
                self.call(name, &arguments).map_err(|why| failure(scope, first.place, why))
            }
            _ => {
                let Some((last, fields)) = first.fields.split_last() else {
                    if command.arguments.is_empty() && piped.is_none() {
                        return self.operand(scope, first, dot);
                    }
                    return Err(failure(scope, first.place, "can't give argument to non-function".to_owned()));
                };
                let owner = self.owner(scope, first, fields, dot)?;
                let arguments = self.arguments(scope, &command.arguments, dot, piped)?;
                self.field(&owner, last, &arguments).map_err(|why| failure(scope, first.place, why))
            }
        }
    }

    /// Evaluates `and` or `or` with short-circuiting.
    fn and_or(&self, scope: &mut Scope<'a>, command: &'a Command, dot: &Value, piped: Option<Value>, or: bool) -> Outcome<Value> {
        let mut value = None;
        for argument in &command.arguments {
            let next = self.operand(scope, argument, dot)?;
            if next.is_true() == or {
                return Ok(next);
            }
            value = Some(next);
        }
        piped.or(value).ok_or_else(|| {
            let name = if or { "or" } else { "and" };
            failure(scope, command.place, format!("wrong number of args for {name}: want at least 1 got 0"))
        })
    }

    fn arguments(&self, scope: &mut Scope<'a>, operands: &'a [Operand], dot: &Value, piped: Option<Value>) -> Outcome<Vec<Value>> {
        let mut arguments = Vec::with_capacity(operands.len() + 1);
        for operand in operands {
            arguments.push(self.operand(scope, operand, dot)?);
        }
        arguments.extend(piped);
        Ok(arguments)
    }

    fn operand(&self, scope: &mut Scope<'a>, operand: &'a Operand, dot: &Value) -> Outcome<Value> {
        self.owner(scope, operand, &operand.fields, dot)
    }

    /// The value of an operand with only these of its fields.
    fn owner(&self, scope: &mut Scope<'a>, operand: &'a Operand, fields: &'a [std::sync::Arc<str>], dot: &Value) -> Outcome<Value> {
        let mut value = match &operand.kind {
            OperandKind::Dot => dot.clone(),
            OperandKind::Constant(value) => value.clone(),
            OperandKind::Variable(name) => {
                self.work.spend(scope.search_steps(name)).map_err(|why| failure(scope, operand.place, why))?;
                let known = scope.variables.iter().rev().find(|(known, _)| *known == &**name);
                known.map(|(_, value)| value.clone()).ok_or_else(|| failure(scope, operand.place, format!("undefined variable: {name}")))?
            }
            OperandKind::Function(name) => self.call(name, &[]).map_err(|why| failure(scope, operand.place, why))?,
            OperandKind::Pipeline(inner) => self.level(scope, operand.place, |scope| self.pipeline(scope, inner, dot))?,
        };
        self.work.spend(fields.len() / 4).map_err(|why| failure(scope, operand.place, why))?;
        for name in fields {
            value = self.field(&value, name, &[]).map_err(|why| failure(scope, operand.place, why))?;
        }
        Ok(value)
    }

    fn call(&self, name: &str, arguments: &[Value]) -> Result<Value, String> {
        let function = self.templates.functions.get(name).ok_or_else(|| format!("function \"{name}\" not defined"))?;
        let is_shallow = SHALLOW_FUNCTIONS.contains(&name);
        let charge = if is_shallow || COPYING_FUNCTIONS.contains(&name) { Work::read } else { Work::scan };
        let mut charged = arguments.iter().filter(|argument| argument.as_text().is_some() || !is_shallow);
        let bytes = self.work.bytes_for(|| charged.try_for_each(|argument| charge(self.work, argument)))?;
        self.check_memory(bytes)?;
        let expand = |text: &str| self.expand(text);
        let call = Call { name, arguments, context: self.context, data: self.data, work: self.work, expand: &expand };
        self.counted(function(&call).map_err(|why| format!("error calling {name}: {why}"))?)
    }

    /// A field shares its value; a method with arguments, and these without, make a new one.
    fn field(&self, owner: &Value, name: &str, arguments: &[Value]) -> Result<Value, String> {
        self.work.spend_bytes(name.len())?;
        if !arguments.is_empty() {
            self.check_memory(self.work.bytes_for(|| arguments.iter().try_for_each(|argument| self.work.scan(argument)))?)?;
        }
        let value = field(owner, name, arguments, self.work)?;
        let is_new = !arguments.is_empty() || matches!(name, "String" | "Firing" | "Resolved" | "SortedPairs" | "Names" | "Values");
        if is_new { self.work.spend_bytes(owner.own_bytes()).and_then(|()| self.counted(value)) } else { Ok(value) }
    }

    /// Checks a value that was just made against the limits, and charges it.
    fn counted(&self, value: Value) -> Result<Value, String> {
        if value.depth() > VALUE_DEPTH_MAX {
            return Err(format!("more than {VALUE_DEPTH_MAX} lists and maps inside each other"));
        }
        let length = value.as_text().map_or(0, |text| text.len());
        if length > self.work.limits().output_bytes_max {
            return Err(self.work.too_long());
        }
        self.work.spend_bytes(value.own_bytes())?;
        self.check_memory(0)?;
        Ok(value)
    }

    /// Checks what the rendering has allocated, before it allocates up to `more` bytes.
    fn check_memory(&self, more: usize) -> Result<(), String> {
        self.context.checkpoint.map_or_else(|| self.work.check_allocated(), |checkpoint| checkpoint(more))
    }

    /// Renders another template with the same data, for a route label that uses others. The result is plain text; it is escaped where it is
    /// inserted.
    fn expand(&self, text: &str) -> Result<String, String> {
        if self.depth.get() >= self.work.limits().depth_max {
            return Err("the labels of the route use each other in a circle".to_owned());
        }
        // Each level keeps its parsed template, which can take a hundred times the text.
        if text.len() * (self.depth.get() + 1) > 128 << 10 {
            return Err("a label of the route is too long to be used by another one; shorten it".to_owned());
        }
        self.work.spend(text.len())?;
        let template = self.templates.parse("route label", text).map_err(|error| error.to_string())?;
        let context = Context { escaping: Escaping::None, ..*self.context };
        let (depth, levels) = (Cell::new(self.depth.get() + 1), self.levels.clone());
        Evaluator { template: &template, context: &context, depth, levels, ..*self }
            .run(std::iter::empty())
            .map_err(|error| error.to_string())
    }

    /// Goes one level deeper.
    fn level<T>(&self, scope: &mut Scope<'a>, place: TextPosition, run: impl FnOnce(&mut Scope<'a>) -> Outcome<T>) -> Outcome<T> {
        if self.levels.get() >= LEVELS_MAX {
            return Err(failure(scope, place, format!("more than {LEVELS_MAX} blocks inside each other")));
        }
        self.levels.set(self.levels.get() + 1);
        let outcome = run(scope);
        self.levels.set(self.levels.get() - 1);
        outcome
    }
}

fn failure(scope: &Scope<'_>, place: TextPosition, message: String) -> TemplateError {
    TemplateError::new(&scope.definition.file, place, message)
}

/// The elements that `range` iterates over, with their keys or indexes.
fn elements(value: &Value) -> Result<Box<dyn Iterator<Item = (Value, Value)> + '_>, String> {
    fn numbered<'v>(elements: impl Iterator<Item = Value> + 'v) -> Box<dyn Iterator<Item = (Value, Value)> + 'v> {
        Box::new((0i64..).map(Value::Integer).zip(elements))
    }
    Ok(match value {
        Value::Nothing => Box::new(std::iter::empty()),
        Value::Integer(count) => Box::new((0..*count).map(|number| (number.into(), number.into()))),
        Value::List(list) => numbered(list.elements().iter().cloned()),
        Value::Pairs(pairs) => numbered(pairs.iter().cloned().map(Value::Pair)),
        Value::Alerts(alerts) => numbered(alerts.iter().cloned().map(Value::Alert)),
        Value::Map(map) => Box::new(map.entries().iter().map(|(key, value)| (key.clone().into(), value.clone()))),
        Value::TextMap(set) | Value::LabelSet(set) => {
            Box::new(set.iter().map(|pair| (pair.name.clone().into(), pair.value.clone().into())))
        }
        _ => return Err(format!("range can't iterate over {}", value.type_name())),
    })
}
