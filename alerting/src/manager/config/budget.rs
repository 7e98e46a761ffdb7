//! Limits what a configuration expands to: aliases and inherited settings are copies, and a short pattern can compile to megabytes.
//!
//! Sizes are computed from the text, not measured, so that all nodes decide alike.

use std::collections::HashMap;

use model::matcher::{MatchOp, Matcher};
use yaml::{Node, YamlError};

use crate::manager::matcher::{cache_bytes, new_matcher, pattern_bytes};

const BYTES_MAX: usize = 128 << 20;
/// A value or a key, without its text.
pub const VALUE_BYTES: usize = 64;
/// A control character is printed as an escape, or followed by indentation.
const CONTROL_BYTES: usize = 16;
/// Each value is held several times: as a setting, in the routing tree, printed, or in an error about an unknown field.
const COPIES: usize = 4;
/// An integration with its defaults, and a node of the routing tree.
const INTEGRATION_BYTES: usize = 4 << 10;
const ROUTE_BYTES: usize = 512;

/// The memory that a configuration has taken so far.
#[derive(Clone, Debug, Default)]
pub struct Budget {
    spent: usize,
    /// The most that the search caches of patterns may grow to. Counted separately against the same limit, because few patterns fill them.
    search_bytes: usize,
    /// The most that an integration inherits.
    global_bytes: usize,
    /// By pattern: equal ones are compiled once.
    compiled: HashMap<String, Matcher>,
}

impl Budget {
    /// Charges a document as it is written.
    pub fn of(root: &Node) -> Result<Budget, YamlError> {
        let mut budget = Budget { global_bytes: root.get("global").map_or(0, node_bytes), ..Budget::default() };
        budget.spend(COPIES * node_bytes(root), "write fewer values; an alias counts in full").map_err(|message| root.error(message))?;
        Ok(budget)
    }

    /// Charges an integration, before it is read. Returns the size of what it sets and inherits.
    pub fn integration(&mut self, node: &Node) -> Result<usize, String> {
        let cure = "every integration has a copy of `global`, so move long values to the integrations that need them, or use fewer";
        self.spend(INTEGRATION_BYTES + self.global_bytes, cure)?;
        Ok(node_bytes(node) + self.global_bytes)
    }

    /// Charges a node of the routing tree that holds `bytes`.
    pub fn route(&mut self, bytes: usize) -> Result<(), String> {
        let cure =
            "every route and receiver has a copy of the matchers, labels, receiver and group_by above it, so shorten those or use fewer";
        self.spend(ROUTE_BYTES + bytes, cure)
    }

    /// Creates a matcher and charges it.
    pub fn matcher(&mut self, name: &str, operator: MatchOp, value: &str) -> Result<Matcher, String> {
        self.matcher_bytes(COPIES * VALUE_BYTES)?;
        if !operator.is_regex() {
            return new_matcher(name, operator, value);
        }
        if let Some(mut matcher) = self.compiled.get(value).cloned() {
            (matcher.name, matcher.op) = (name.into(), operator);
            return Ok(matcher);
        }
        let matcher = new_matcher(name, operator, value)?;
        let usual_bytes = matcher.regex().map_or(0, |regex| regex.parse_steps() + regex.usual_cache_bytes());
        self.search_bytes += cache_bytes(&matcher).max(usual_bytes);
        self.matcher_bytes(pattern_bytes(&matcher))?;
        self.compiled.insert(value.to_owned(), matcher.clone());
        Ok(matcher)
    }

    /// The budget without its cache of compiled patterns, which makes it cheap to clone.
    pub fn without_patterns(self) -> Budget {
        Budget { compiled: HashMap::new(), ..self }
    }

    pub fn spent(&self) -> usize {
        self.spent
    }

    pub fn has_compiled(&self, pattern: &str) -> bool {
        self.compiled.contains_key(pattern)
    }

    /// Charges memory of matchers. After one failure every call fails, even for 0 bytes.
    pub fn matcher_bytes(&mut self, bytes: usize) -> Result<(), String> {
        self.spend(bytes, "use fewer matchers, or simpler regular expressions")
    }

    fn spend(&mut self, bytes: usize, cure: &str) -> Result<(), String> {
        self.spent = self.spent.saturating_add(bytes);
        if self.spent.max(self.search_bytes) > BYTES_MAX {
            return Err(format!("the configuration takes more than {} MiB of memory; {cure}", BYTES_MAX >> 20));
        }
        Ok(())
    }
}

/// The size of a value and all below it, aliases counted in full.
fn node_bytes(node: &Node) -> usize {
    let text_bytes = |text: &str| VALUE_BYTES + text.len() + CONTROL_BYTES * text.bytes().filter(u8::is_ascii_control).count();
    let elements = node.elements().unwrap_or_default().iter().map(node_bytes);
    let entries = node.entries().unwrap_or_default().iter().map(|(key, value)| text_bytes(&key.name) + node_bytes(value));
    text_bytes(node.as_text().unwrap_or_default()) + elements.chain(entries).sum::<usize>()
}
