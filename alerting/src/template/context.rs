//! The context and resource limits of a rendering.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;

use go_regex::SearchRegex;

use super::value::{Pair, TemplateSample, Value};

/// Runs a query at the time of the rendering. An error is reported as the error of the `query` function.
pub type Query<'a> = dyn Fn(&str) -> Result<Vec<TemplateSample>, String> + 'a;

/// The environment of a rendering.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// What `now` gives: Unix milliseconds.
    pub now_ms: i64,
    /// Has no trailing slash.
    pub external_url: &'a str,
    /// Runs `query "expr"`; if `None`, that function fails.
    pub query: Option<&'a Query<'a>>,
    pub escaping: Escaping,
    /// What the member `RouteLabels` of the data holds.
    pub route_labels: RouteLabels,
    pub limits: Limits,
}

impl Context<'_> {
    /// Plain text, nothing to query, the usual limits.
    pub fn new(now_ms: i64, external_url: &str) -> Context<'_> {
        Context {
            now_ms,
            external_url,
            query: None,
            escaping: Escaping::None,
            route_labels: RouteLabels::Rendered,
            limits: Limits::default(),
        }
    }
}

/// How values are escaped in the output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Escaping {
    /// No escaping.
    #[default]
    None,
    /// The text is HTML: values are escaped by context (element, attribute, URL, script, style).
    Html,
}

/// Whether the labels of a route are already rendered. The function `routeLabels` renders those that are not, and they may call it too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RouteLabels {
    #[default]
    Rendered,
    Templates,
}

const TEXT_TOO_LONG: &str = "the text is longer than";
const TOO_MANY_STEPS: &str = "the template takes more than";

/// Whether a template failed because of the size of its data, and so may succeed with less.
pub fn is_too_large(error: &str) -> bool {
    error.contains(TEXT_TOO_LONG) || error.contains(TOO_MANY_STEPS)
}

/// Bounds on one rendering.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The step limit: about one step per value visited.
    pub steps_max: usize,
    /// The maximum output size in bytes. It also applies to each intermediate string.
    pub output_bytes_max: usize,
    /// The maximum nesting depth of templates.
    pub depth_max: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { steps_max: 2_000_000, output_bytes_max: 4 << 20, depth_max: 50 }
    }
}

/// The resources used so far, and a cache of compiled regular expressions.
pub struct Work {
    limits: Limits,
    steps: Cell<usize>,
    expressions: RefCell<HashMap<String, SearchRegex>>,
}

/// A compiled expression costs as much time as this many steps, and a byte of it as a few more.
const EXPRESSION_STEPS: usize = 500;
/// Of a compiled expression, and of a text that is searched.
const BYTES_PER_STEP: usize = 16;
/// A search may follow every state of the expression for every byte, so it is charged again for each so many bytes of expression.
const USUAL_EXPRESSION_BYTES: usize = 4 << 10;
/// How many compiled expressions are kept.
const EXPRESSIONS_MAX: usize = 100;

impl Work {
    pub fn new(limits: Limits) -> Work {
        Work { limits, steps: Cell::new(0), expressions: RefCell::default() }
    }

    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Charges steps, and fails beyond the limit.
    pub fn spend(&self, steps: usize) -> Result<(), String> {
        self.steps.set(self.steps.get().saturating_add(steps));
        if self.steps.get() > self.limits.steps_max {
            return Err(format!("{TOO_MANY_STEPS} {} steps", self.limits.steps_max));
        }
        Ok(())
    }

    /// Charges for reading or copying so many bytes.
    pub fn spend_bytes(&self, bytes: usize) -> Result<(), String> {
        self.spend(bytes / 64)
    }

    /// Charges for reading all of a value. A part that it holds several times counts each time.
    pub fn read(&self, value: &Value) -> Result<(), String> {
        let pair_bytes = |pairs: &[Pair]| pairs.iter().map(|pair| size_of::<Pair>() + pair.name.len() + pair.value.len()).sum::<usize>();
        let part = |bytes: usize, part: &Value| self.spend(1 + bytes / 64).and_then(|()| self.read(part));
        match value {
            Value::List(list) => list.elements().iter().try_for_each(|element| part(0, element)),
            Value::Map(map) => map.entries().iter().try_for_each(|(key, element)| part(key.len(), element)),
            Value::Record(record) => record.values().try_for_each(|member| part(0, member)),
            Value::Alerts(alerts) => alerts.iter().try_for_each(|alert| part(0, &Value::Alert(alert.clone()))),
            Value::Alert(alert) => {
                self.spend_bytes(pair_bytes(alert.labels.pairs()) + pair_bytes(alert.annotations.pairs()) + alert.generator_url.len())
            }
            Value::Sample(sample) => part(pair_bytes(sample.labels.pairs()), &sample.value),
            Value::TextMap(set) | Value::LabelSet(set) => self.spend_bytes(pair_bytes(set.pairs())),
            Value::Pairs(pairs) => self.spend_bytes(pair_bytes(pairs)),
            Value::Pair(pair) => self.spend_bytes(pair.name.len() + pair.value.len()),
            _ => self.spend_bytes(value.own_bytes()),
        }
    }

    /// The compiled regular expression of a pattern. It charges for one search in `text`.
    pub fn expression(&self, pattern: &str, text: &str) -> Result<SearchRegex, String> {
        let expression = self.compiled(pattern)?;
        self.spend(text.len() / BYTES_PER_STEP * (1 + expression.cost_bytes() / USUAL_EXPRESSION_BYTES))?;
        Ok(expression)
    }

    /// Charges for one replacement that reads `read` bytes and makes the text `length` bytes long.
    pub fn replace(&self, length: usize, read: usize) -> Result<(), String> {
        if length > self.limits.output_bytes_max { Err(self.too_long()) } else { self.spend(read / BYTES_PER_STEP) }
    }

    fn compiled(&self, pattern: &str) -> Result<SearchRegex, String> {
        let mut known = self.expressions.borrow_mut();
        if let Some(expression) = known.get(pattern) {
            return Ok(expression.clone());
        }
        self.spend(EXPRESSION_STEPS + 20 * pattern.len())?;
        let expression = SearchRegex::new(pattern).map_err(|error| error.to_string())?;
        self.spend(expression.cost_bytes().max(expression.search_bytes()) / BYTES_PER_STEP)?;
        if known.len() >= EXPRESSIONS_MAX {
            known.clear();
        }
        known.insert(pattern.to_owned(), expression.clone());
        Ok(expression)
    }

    /// The error for output that is too long.
    pub fn too_long(&self) -> String {
        format!("{TEXT_TOO_LONG} {} bytes", self.limits.output_bytes_max)
    }
}
