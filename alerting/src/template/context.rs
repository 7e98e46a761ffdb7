//! The context and resource limits of a rendering.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;

use go_regex::SearchRegex;
use model::heap;
use model::labels::Label;

use super::value::{TemplateSample, Value};

/// Runs a query at the time of the rendering. An error is reported as the error of the `query` function.
pub type Query<'a> = dyn Fn(&str) -> Result<Vec<TemplateSample>, String> + 'a;

/// Lets the caller count a template's memory: with 0 whenever it has made a value and regularly in loops, and before a function runs with
/// the bytes that it may allocate. An error ends the rendering.
pub type Checkpoint<'a> = dyn Fn(usize) -> Result<(), String> + 'a;

/// The environment of a rendering.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// What `now` gives: Unix milliseconds.
    pub now_ms: i64,
    /// Has no trailing slash.
    pub external_url: &'a str,
    /// Runs `query "expr"`; if `None`, that function fails.
    pub query: Option<&'a Query<'a>>,
    pub checkpoint: Option<&'a Checkpoint<'a>>,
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
            checkpoint: None,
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
const OVER_LIMIT: &str = "the template takes more than";

/// Whether a template failed because of the size of its data, and so may succeed with less.
pub fn is_too_large(error: &str) -> bool {
    error.contains(TEXT_TOO_LONG) || error.contains(OVER_LIMIT)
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

/// A budget for all renderings of one message or API response. [`Limits`] alone applies to each rendering separately.
pub struct SharedBudget {
    steps_left: Cell<usize>,
    /// For the texts, and for what is made of them.
    bytes_left: Cell<usize>,
    /// The size of a budget for a smaller message. Once exceeded it refuses everything, because the message is rendered again.
    smaller_bytes: Option<usize>,
    is_exceeded: Cell<bool>,
}

/// The memory limit for rendering a message.
const LARGE_MESSAGE_BYTES: usize = 256 << 20;
/// The fixed overhead of a text in a message, and a factor on its length for its plain and escaped copies.
const TEXT_BYTES: usize = 512;
const TEXT_COPIES: usize = 8;
/// The memory of a parsed template per byte of its source.
pub const PARSED_BYTES_PER_BYTE: usize = 128;

/// Five renderings at their limit. A message has two or three texts that list all of its alerts.
const SHARED_STEPS: usize = 10_000_000;
/// Enough for a regular expression or two in the route labels of each group.
const GROUP_STEPS: usize = 5_000;
/// Enough for the templates and the texts of a few route labels.
const GROUP_BYTES: usize = 4 << 10;
/// A template has these steps for each of its bytes even if the budget is used up, so that addresses and default texts still render.
const OWN_STEPS_PER_BYTE: usize = 10;

impl SharedBudget {
    /// The budget for the route labels of this many alert groups.
    pub fn for_groups(groups: usize) -> SharedBudget {
        let steps_left = Cell::new(SHARED_STEPS + GROUP_STEPS * groups);
        let bytes_left = Cell::new(LARGE_MESSAGE_BYTES + GROUP_BYTES * groups);
        SharedBudget { steps_left, bytes_left, smaller_bytes: None, is_exceeded: Cell::new(false) }
    }

    /// The most that a message may take: `bytes`, up to 256 MiB.
    pub fn for_large_message(bytes: usize) -> SharedBudget {
        SharedBudget { bytes_left: Cell::new(bytes.min(LARGE_MESSAGE_BYTES)), ..SharedBudget::for_groups(1) }
    }

    /// Unless it [is exceeded](Self::is_exceeded), the results are the same as with [`Self::for_large_message`].
    pub fn for_smaller_message(bytes: usize) -> SharedBudget {
        SharedBudget { bytes_left: Cell::new(bytes), smaller_bytes: Some(bytes), ..SharedBudget::for_groups(1) }
    }

    /// Whether a budget for a smaller message has refused anything.
    pub fn is_exceeded(&self) -> bool {
        self.is_exceeded.get()
    }

    /// Charges memory that is held until the message is made.
    pub fn hold(&self, bytes: usize) -> Result<(), String> {
        self.check_fits(bytes)?;
        self.bytes_left.set(self.bytes_left.get() - bytes);
        Ok(())
    }

    /// Charges a text of the message.
    pub fn hold_text(&self, text: &str) -> Result<(), String> {
        self.hold(TEXT_BYTES + TEXT_COPIES * text.len())
    }

    /// Fails if there is not enough memory to parse a template. Nothing is charged, because the tree is dropped after the rendering.
    pub(super) fn check_template(&self, text: &str) -> Result<(), String> {
        self.check_fits(PARSED_BYTES_PER_BYTE * text.len())
    }

    fn check_fits(&self, bytes: usize) -> Result<(), String> {
        if bytes <= self.bytes_left.get() && !self.is_exceeded() {
            return Ok(());
        }
        self.record_too_large();
        Err(format!("{TEXT_TOO_LONG} the memory for one message allows; shorten the templates or what they list"))
    }

    pub(super) fn record_too_large(&self) {
        self.is_exceeded.set(self.smaller_bytes.is_some());
    }

    /// Renders a template of `bytes` bytes within the remaining budget, and charges it. The outer error means that the budget ran out.
    pub(super) fn run<E>(
        &self,
        bytes: usize,
        limits: Limits,
        render: impl FnOnce(&Work) -> Result<String, E>,
    ) -> Result<Result<String, E>, String> {
        let allowed = self.steps_left.get() + OWN_STEPS_PER_BYTE * bytes;
        let mut limits = Limits { steps_max: limits.steps_max.min(allowed), ..limits };
        if let Some(bytes_max) = self.smaller_bytes {
            limits.steps_max = limits.steps_max.min(bytes_max / COPIED_BYTES_PER_STEP);
            limits.output_bytes_max = limits.output_bytes_max.min(bytes_max / TEXT_COPIES);
        }
        let allocated_max = self.smaller_bytes.map_or(ALLOCATED_BYTES_MAX, |bytes| bytes.clamp(1 << 20, ALLOCATED_BYTES_MAX));
        let work = Work { is_overdrawn: self.steps_left.get() == 0, allocated_max, ..Work::new(limits) };
        let rendered = render(&work);
        // Steps beyond the limit were not run, so they are not charged. The output is, because the caller keeps it in memory.
        let steps = work.steps.get().min(work.limits.steps_max + 1) + rendered.as_ref().map_or(0, String::len) / SCANNED_BYTES_PER_STEP;
        self.steps_left.set(self.steps_left.get().min(allowed.saturating_sub(steps.max(work.compile_steps.get()))));
        if steps > allowed {
            return Err(format!("{OVER_LIMIT} is left of the steps for all templates together; use fewer or simpler ones"));
        }
        Ok(rendered)
    }
}

/// The resources used so far, and a cache of compiled regular expressions.
pub struct Work {
    limits: Limits,
    steps: Cell<usize>,
    /// What `steps` was when [`Self::is_checkpoint_due`] last returned true.
    checked_steps: Cell<usize>,
    /// The steps of compiling regular expressions. They are known only afterwards, so they may far exceed the limit.
    compile_steps: Cell<usize>,
    /// Whether a [`SharedBudget`] is used up. Then only patterns that are sure to be small are compiled.
    is_overdrawn: bool,
    expressions: RefCell<HashMap<String, SearchRegex>>,
    /// [`heap::held_by_thread`] at the beginning, and how many bytes it may grow.
    held_before: isize,
    allocated_max: usize,
}

/// What a rendering without a [`Checkpoint`] may allocate. Steps do not bound that well: a map of one entry takes 700 bytes.
const ALLOCATED_BYTES_MAX: usize = 32 << 20;
/// A compiled expression costs as much time as this many steps, and a byte of it as a few more.
const EXPRESSION_STEPS: usize = 500;
/// Bytes per step for a compiled expression, and for [`SearchRegex::search_cost`].
const BYTES_PER_STEP: usize = 16;
/// Bytes per step for text that is copied or compared.
const COPIED_BYTES_PER_STEP: usize = 64;
/// Bytes per step for text that is converted or parsed character by character.
const SCANNED_BYTES_PER_STEP: usize = 4;
/// The cost of printing a time, and a number of usual magnitude.
const TIME_STEPS: usize = 8;
const NUMBER_STEPS: usize = 6;
/// Loops call the [`Checkpoint`] after so many steps: well under a millisecond.
const CHECKPOINT_STEPS: usize = 4096;
/// How many compiled expressions are kept.
const EXPRESSIONS_MAX: usize = 100;

impl Work {
    pub fn new(limits: Limits) -> Work {
        let (steps, checked_steps, compile_steps, is_overdrawn, expressions) = Default::default();
        let (held_before, allocated_max) = (heap::held_by_thread(), ALLOCATED_BYTES_MAX);
        Work { limits, steps, checked_steps, compile_steps, is_overdrawn, expressions, held_before, allocated_max }
    }

    /// Fails if the rendering holds too much memory, as measured.
    pub fn check_allocated(&self) -> Result<(), String> {
        match usize::try_from(heap::held_by_thread().wrapping_sub(self.held_before)) {
            Ok(bytes) if bytes > self.allocated_max => Err(format!("{OVER_LIMIT} {} bytes of memory", self.allocated_max)),
            _ => Ok(()),
        }
    }

    /// True once for every [`CHECKPOINT_STEPS`].
    pub fn is_checkpoint_due(&self) -> bool {
        let is_due = self.steps.get().abs_diff(self.checked_steps.get()) >= CHECKPOINT_STEPS;
        if is_due {
            self.checked_steps.set(self.steps.get());
        }
        is_due
    }

    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Charges steps, and fails beyond the limit.
    pub fn spend(&self, steps: usize) -> Result<(), String> {
        self.steps.set(self.steps.get().saturating_add(steps));
        if self.steps.get() > self.limits.steps_max {
            return Err(format!("{OVER_LIMIT} {} steps", self.limits.steps_max));
        }
        Ok(())
    }

    /// Runs `charge` for the arguments of a function, and returns about the most that the function may allocate: a copy of what it reads,
    /// or sixteen times what it scans. Escapes take up to six bytes for one, and the result is copied.
    pub fn bytes_for(&self, charge: impl FnOnce() -> Result<(), String>) -> Result<usize, String> {
        let before = self.steps.get();
        charge().map(|()| (self.steps.get() - before) * COPIED_BYTES_PER_STEP)
    }

    /// Charges for reading or copying so many bytes.
    pub fn spend_bytes(&self, bytes: usize) -> Result<(), String> {
        self.spend(bytes / COPIED_BYTES_PER_STEP)
    }

    /// Charges for reading or printing all of a value. A part that it holds several times counts each time.
    pub fn read(&self, value: &Value) -> Result<(), String> {
        self.visit(value, COPIED_BYTES_PER_STEP)
    }

    /// Like [`Self::read`], for work that looks at every character.
    pub fn scan(&self, value: &Value) -> Result<(), String> {
        self.visit(value, SCANNED_BYTES_PER_STEP)
    }

    fn visit(&self, value: &Value, bytes_per_step: usize) -> Result<(), String> {
        let pair_bytes = |pairs: &[Label]| pairs.iter().map(|pair| size_of::<Label>() + pair.name.len() + pair.value.len()).sum::<usize>();
        let text = |bytes: usize| self.spend(bytes / bytes_per_step);
        let part = |bytes: usize, part: &Value| self.spend(1 + bytes / bytes_per_step).and_then(|()| self.visit(part, bytes_per_step));
        match value {
            Value::List(list) => list.elements().iter().try_for_each(|element| part(0, element)),
            Value::Map(map) => map.entries().iter().try_for_each(|(key, element)| part(key.len(), element)),
            Value::Record(record) => record.values().try_for_each(|member| part(0, member)),
            Value::Alerts(alerts) => alerts.iter().try_for_each(|alert| part(0, &Value::Alert(alert.clone()))),
            Value::Alert(alert) => {
                self.spend(2 * TIME_STEPS)?;
                text(pair_bytes(alert.labels.as_slice()) + pair_bytes(alert.annotations.as_slice()) + alert.generator_url.len())
            }
            Value::Sample(sample) => part(pair_bytes(sample.labels.as_slice()), &sample.value),
            Value::TextMap(set) | Value::LabelSet(set) => text(pair_bytes(set.as_slice())),
            Value::Pairs(pairs) => text(pair_bytes(pairs)),
            Value::Pair(pair) => text(pair.name.len() + pair.value.len()),
            Value::Time(_) => self.spend(TIME_STEPS),
            // A number has about as many exact digits as its binary exponent says, and `printf` can ask for all of them.
            Value::Number(number) if number.is_finite() && *number != 0.0 => {
                self.spend(NUMBER_STEPS + number.abs().log2().abs() as usize / 4)
            }
            _ => text(value.own_bytes()),
        }
    }

    /// The compiled regular expression of a pattern. It charges for one search in `text`. Only rules have a `checkpoint`.
    pub fn expression(&self, pattern: &str, text: &str, checkpoint: Option<&Checkpoint<'_>>) -> Result<SearchRegex, String> {
        let expression = self.compiled(pattern, checkpoint)?;
        self.spend(expression.search_cost(text.len()) / BYTES_PER_STEP)?;
        Ok(expression)
    }

    /// Charges for one replacement that has this `cost` and makes the text `length` bytes long.
    pub fn replace(&self, length: usize, cost: usize) -> Result<(), String> {
        if length > self.limits.output_bytes_max { Err(self.too_long()) } else { self.spend(cost / BYTES_PER_STEP) }
    }

    fn compiled(&self, pattern: &str, checkpoint: Option<&Checkpoint<'_>>) -> Result<SearchRegex, String> {
        let mut known = self.expressions.borrow_mut();
        if let Some(expression) = known.get(pattern) {
            return Ok(expression.clone());
        }
        self.spend(EXPRESSION_STEPS + 20 * pattern.len())?;
        let may_be_large = ["{", "\\p", "\\P", "(?"].iter().any(|part| pattern.contains(part));
        if may_be_large && self.is_overdrawn {
            self.spend(self.limits.steps_max + 1)?;
        }
        let expression = checkpoint.map_or_else(|| SearchRegex::new(pattern), |check| SearchRegex::for_rule(pattern, &|| check(0)));
        let of_failure = if may_be_large { go_regex::COMPILED_BYTES_MAX } else { 0 };
        let steps = expression.as_ref().map_or(of_failure, |it| it.cost_bytes().max(it.search_bytes())) / BYTES_PER_STEP;
        self.compile_steps.set(self.compile_steps.get() + steps);
        let spent = self.spend(steps);
        let expression = expression.map_err(|error| error.to_string())?;
        spent?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_ends_loops_that_make_no_values() {
        let context = Context { checkpoint: Some(&|_| Err("ended".to_owned())), ..Context::new(0, "") };
        let templates = crate::template::Templates::new(Default::default());
        let calls = r#"{{ template "a" }}"#.repeat(10_000);
        for text in ["{{ range 10000 }}{{ end }}".to_owned(), format!(r#"{{{{ define "a" }}}}{{{{ end }}}}{calls}"#)] {
            let expanded = templates.expand("loop", &text, &Value::default(), &context);
            assert!(expanded.is_err_and(|error| error.to_string().contains("ended")));
        }
    }

    #[test]
    fn patterns_that_fail_to_compile_use_up_a_shared_budget() {
        let budget = SharedBudget::for_smaller_message(4 << 20);
        let compile = |pattern: &str| budget.run(1000, Limits::default(), |work| work.compiled(pattern, None).map(|_| String::new()));
        assert!(compile("a{2}").is_ok_and(|compiled| compiled.is_ok()));
        (0..20).for_each(|_| drop(compile("a{1001}")));
        assert!(compile("a{2}").is_err() && compile("a+").is_ok_and(|compiled| compiled.is_ok()));
    }
}
