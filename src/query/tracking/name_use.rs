//! Counts how often each metric is queried on this node, to find unused metrics: `/api/v1/status/metric_names_stats`.

use std::collections::HashMap;
use std::sync::Arc;

use model::labels::METRIC_NAME;
use model::matcher::MatchOp;
use promql::ast::{Expr, VectorSelector};

use crate::system::memory_limiter;
use crate::system::mutex::Mutex;

/// Names beyond this many are not counted: queries may name metrics that do not exist.
const NAMES_MAX: usize = 100_000;
/// Nor are longer names, so that the table stays below 32 MiB.
const NAME_BYTES_MAX: usize = 256;
/// On a small node it stays below a 64th of `memory_limit`.
const LIMIT_BYTES_PER_NAME: usize = 64 * (NAME_BYTES_MAX + 64);

/// How often a metric was queried, and when last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Use {
    pub requests: u64,
    pub last_ms: i64,
}

/// All names since the node's start.
#[derive(Default)]
pub struct NameUse {
    names: Mutex<HashMap<Arc<str>, Use>>,
}

impl NameUse {
    /// Counts the metric names that the query's selectors give literally.
    pub fn record(&self, query: &Expr, now_ms: i64) {
        let mut names = self.names.lock();
        for name in query.selectors().into_iter().filter_map(name_of) {
            if let Some(known) = names.get_mut(name) {
                *known = Use { requests: known.requests + 1, last_ms: now_ms };
            } else if names.len() < memory_limiter::capped(NAMES_MAX, LIMIT_BYTES_PER_NAME) && name.len() <= NAME_BYTES_MAX {
                names.insert(name.into(), Use { requests: 1, last_ms: now_ms });
            }
        }
    }

    pub fn of(&self, name: &str) -> Use {
        self.names.lock().get(name).copied().unwrap_or_default()
    }
}

fn name_of(selector: &VectorSelector) -> Option<&str> {
    let named = selector.matchers.iter().find(|matcher| &*matcher.name == METRIC_NAME && matcher.op == MatchOp::Equal);
    named.map(|matcher| &*matcher.value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use promql::{ParserOptions, parse};

    #[test]
    fn names_are_counted_once_a_selector() {
        let uses = NameUse::default();
        for query in ["up + rate(up[5m])", "{__name__=\"down\"}", "{__name__=~\"u.*\"}", "1"] {
            uses.record(&parse(query, ParserOptions::default()).expect(query), 7);
        }
        assert_eq!(uses.of("up"), Use { requests: 2, last_ms: 7 });
        assert_eq!(uses.of("down").requests, 1);
        let long = "m".repeat(NAME_BYTES_MAX + 1);
        uses.record(&parse(&long, ParserOptions::default()).expect("a name"), 7);
        assert_eq!((uses.of("never"), uses.of(&long)), (Use::default(), Use::default()));
    }
}
