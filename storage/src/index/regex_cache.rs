//! Caches the label values that a regular expression matches.
//!
//! Dashboards repeat their patterns, and pairs are only ever added. So the pairs found last time stay valid, and only newer values have to
//! be tried.

use std::sync::Arc;

use hashbrown::HashMap;
use model::matcher::Matcher;
use parking_lot::Mutex;

use super::pairs::{LabelPairs, NameId, PairId};

/// Patterns cached in a shard, and their bytes with those of their results. When either limit is reached, the cache is emptied.
const ENTRIES_MAX: usize = 256;
const BYTES_MAX: usize = 16 << 20;

/// Accepted pairs by name and pattern.
#[derive(Default)]
pub(crate) struct RegexCache {
    entries: Mutex<HashMap<(NameId, String), Accepted>>,
}

#[derive(Clone, Default)]
struct Accepted {
    /// How many of the name's pairs were tried.
    tried: usize,
    pairs: Arc<Vec<PairId>>,
}

impl RegexCache {
    /// The pairs of `name` whose values the matcher's pattern accepts (whatever its negation).
    pub fn accepted(&self, matcher: &Matcher, name: NameId, pairs: &LabelPairs) -> Arc<Vec<PairId>> {
        let key = (name, matcher.value.to_string());
        let known = self.entries.lock().get(&key).cloned().unwrap_or_default();
        let all = &pairs.name(name).pairs;
        if known.tried == all.len() {
            return known.pairs;
        }
        let mut accepted = (*known.pairs).clone();
        let mut tried = known.tried;
        for &pair in &all[known.tried..] {
            let accepts = matcher.accepts(&pairs.pair(pair).value);
            if matcher.has_missed_deadline() {
                break;
            }
            accepted.extend(accepts.then_some(pair));
            tried += 1;
        }
        let found = Accepted { tried, pairs: Arc::new(accepted) };
        let mut entries = self.entries.lock();
        entries.remove(&key);
        let bytes_max = if model::heap::is_scarce() { BYTES_MAX / 8 } else { BYTES_MAX };
        if entries.len() >= ENTRIES_MAX || bytes_of(&entries) >= bytes_max {
            entries.clear();
        }
        entries.insert(key, found.clone());
        found.pairs
    }
}

fn bytes_of(entries: &HashMap<(NameId, String), Accepted>) -> usize {
    entries.iter().map(|((_, pattern), accepted)| pattern.len() + size_of_val(&accepted.pairs[..])).sum()
}
