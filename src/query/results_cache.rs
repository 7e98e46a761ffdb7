//! The results cache for range queries: a dashboard that shows an hour repeats its query every minute with one new step.
//!
//! A result is cached with a change mark from each shard. When the query is repeated, the shards report the earliest timestamp that has
//! changed since ([`storage::Shard::changed_since`]). Earlier steps come from the cache and only the rest is evaluated. So late samples and
//! deletions are visible at once, and results are bit-identical with and without the cache.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use promql::ast::Expr;
use promql::engine::QueryOutput;
use promql::value::{Series, Value};
use storage::ChangeMark;

use crate::query::replicas::Replicas;
use crate::query::split::{self, bytes_of};
use crate::query::tracking::times::Times;
use crate::system::mutex::Mutex;

/// One result may use at most one part in this many of the cache.
const SHARE_MAX: usize = 8;
/// Memory overhead of a result, apart from its query text and series.
const RESULT_BYTES: usize = 1024;

/// Everything about a query that its result depends on.
pub struct CacheRequest<'a> {
    pub text: &'a str,
    pub expression: &'a Expr,
    pub times: Times,
    pub lookback_ms: i64,
    pub subquery_step_ms: i64,
    /// Samples before this time are hidden, even if they are still stored.
    pub oldest_ms: i64,
}

/// The cache key: queries with the same key have aligned steps.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct CacheKey {
    text: Arc<str>,
    step_ms: i64,
    /// The first step modulo the step size. Steps align when this is equal.
    phase_ms: i64,
    /// The length of the range, so that panels with the same query over an hour and over a day do not evict each other.
    span_ms: i64,
    lookback_ms: i64,
    subquery_step_ms: i64,
}

struct CachedResult {
    /// The first and the last step.
    start_ms: i64,
    end_ms: i64,
    /// One mark per shard, taken before the evaluation.
    marks: Vec<ChangeMark>,
    series: Vec<Series>,
    bytes: usize,
}

#[derive(Default)]
struct Entries {
    /// Each result with the value of `uses` at its last use.
    results: HashMap<CacheKey, (Arc<CachedResult>, u64)>,
    by_use: BTreeMap<u64, CacheKey>,
    bytes: usize,
    uses: u64,
}

/// The results cache; one per node.
pub struct ResultsCache {
    entries: Mutex<Entries>,
    bytes_max: usize,
    /// Results that took less time to evaluate are not worth caching.
    took_min: Duration,
}

/// The cache state of one running query: the cached part of its result, and what is needed to cache the new result.
pub struct CacheLookup {
    key: CacheKey,
    times: (i64, i64),
    marks: Vec<ChangeMark>,
    /// The cached result, and its last step that is still valid.
    cached: Option<(Arc<CachedResult>, i64)>,
}

impl ResultsCache {
    /// A `bytes_max` of 0 disables the cache.
    pub fn new(bytes_max: usize, took_min: Duration) -> ResultsCache {
        ResultsCache { entries: Mutex::default(), bytes_max, took_min }
    }

    /// Looks up a query after its read barrier. `None` if the query cannot be cached.
    pub fn look_up(&self, request: &CacheRequest, replicas: &Replicas) -> Option<CacheLookup> {
        let Times::Range { start_ms, end_ms, step_ms } = request.times else { return None };
        if self.bytes_max == 0 || step_ms <= 0 {
            return None;
        }
        let first_ms = start_ms.checked_sub(split::reach_ms(request.expression, request.lookback_ms)?)?;
        let shards = (0..replicas.shards()).map(|shard| replicas.local(shard).filter(|replica| !replica.skips_damage()));
        let shards: Vec<_> = shards.collect::<Option<_>>()?;
        // Where samples are expiring or have been downsampled, a step depends on its neighbours and on the time of the query.
        if first_ms < request.oldest_ms || shards.iter().any(|shard| shard.has_rollups_since(first_ms)) {
            return None;
        }
        let marks = shards.iter().map(|shard| shard.change_mark()).collect();
        let phase_ms = start_ms.rem_euclid(step_ms);
        let span_ms = end_ms - start_ms;
        let key = CacheKey {
            text: request.text.into(),
            step_ms,
            phase_ms,
            span_ms,
            lookback_ms: request.lookback_ms,
            subquery_step_ms: request.subquery_step_ms,
        };
        let result =
            self.get(&key).filter(|result| (result.start_ms..=result.end_ms).contains(&start_ms) && result.marks.len() == shards.len());
        let cached = result.and_then(|result| {
            let changed = shards.iter().zip(&result.marks).filter_map(|(shard, mark)| shard.changed_since(*mark)).min();
            let last_ms = result.end_ms.min(changed.map_or(i64::MAX, |changed| changed.saturating_sub(1))).min(end_ms);
            let last_step_ms = start_ms + (last_ms.checked_sub(start_ms)?.div_euclid(step_ms)) * step_ms;
            (last_step_ms >= start_ms).then_some((result, last_step_ms))
        });
        Some(CacheLookup { key, times: (start_ms, end_ms), marks, cached })
    }

    fn get(&self, key: &CacheKey) -> Option<Arc<CachedResult>> {
        let mut entries = self.entries.lock();
        let Entries { results, by_use, uses, .. } = &mut *entries;
        let (result, used) = results.get_mut(key)?;
        *uses += 1;
        by_use.remove(used);
        by_use.insert(*uses, key.clone());
        *used = *uses;
        Some(Arc::clone(result))
    }

    /// Puts the cached steps before the evaluated ones in `output`, and caches the result.
    pub fn complete(&self, lookup: CacheLookup, mut output: QueryOutput, took: Duration) -> QueryOutput {
        let is_whole = lookup.missing_steps().is_none();
        let CacheLookup { key, times: (start_ms, end_ms), marks, cached } = lookup;
        let Value::Matrix(series) = &mut output.value else { return output };
        let is_hit = cached.is_some();
        if let Some((result, last_ms)) = cached {
            *series = extended(&result.series, (start_ms, last_ms), std::mem::take(series));
        }
        // Results with annotations are not cached: it is unknown which steps caused them.
        if !is_whole && output.annotations.is_empty() && (is_hit || took >= self.took_min) {
            self.insert(key, (start_ms, end_ms), marks, series);
        }
        output
    }

    fn insert(&self, key: CacheKey, (start_ms, end_ms): (i64, i64), marks: Vec<ChangeMark>, series: &[Series]) {
        let bytes = RESULT_BYTES + 2 * key.text.len() + series.iter().map(bytes_of).sum::<usize>();
        if bytes > self.bytes_max / SHARE_MAX {
            return;
        }
        let result = Arc::new(CachedResult { start_ms, end_ms, marks, series: series.to_vec(), bytes });
        // Freed after unlocking, because HTTP threads wait for the lock.
        let _replaced;
        let mut entries = self.entries.lock();
        let Entries { results, by_use, bytes: all_bytes, uses } = &mut *entries;
        *uses += 1;
        by_use.insert(*uses, key.clone());
        *all_bytes += bytes;
        if let Some((replaced, used)) = results.insert(key, (result, *uses)) {
            by_use.remove(&used);
            *all_bytes -= replaced.bytes;
            _replaced = replaced;
        }
        drop(entries);
        self.shrink();
    }

    /// Evicts the least recently used results until the rest fits the memory that the cache may have now.
    pub fn shrink(&self) {
        // Freed after unlocking too.
        let mut evicted = Vec::new();
        let mut entries = self.entries.lock();
        let Entries { results, by_use, bytes: all_bytes, .. } = &mut *entries;
        while *all_bytes > model::heap::reduced_if_scarce(self.bytes_max)
            && let Some((result, _)) = by_use.pop_first().and_then(|(_, key)| results.remove(&key))
        {
            *all_bytes -= result.bytes;
            evicted.push(result);
        }
    }
}

impl CacheLookup {
    pub fn is_hit(&self) -> bool {
        self.cached.is_some()
    }

    /// Whether the cached part and `output` together are copied in a fraction of a millisecond.
    pub fn is_small_with(&self, output: &QueryOutput) -> bool {
        const SMALL_BYTES: usize = 512 << 10;
        let Value::Matrix(series) = &output.value else { return true };
        let mut sizes = self.cached.iter().map(|(result, _)| result.bytes).chain(series.iter().map(bytes_of));
        sizes.try_fold(SMALL_BYTES, usize::checked_sub).is_some()
    }

    /// The steps that still have to be evaluated; `None` if all are cached.
    pub fn missing_steps(&self) -> Option<Times> {
        let (start_ms, end_ms) = self.times;
        let step_ms = self.key.step_ms;
        let start_ms = self.cached.as_ref().map_or(start_ms, |(_, last_ms)| last_ms + step_ms);
        (start_ms <= end_ms).then_some(Times::Range { start_ms, end_ms, step_ms })
    }
}

/// The steps of `before` from `first_ms` to `last_ms`, followed by `after`.
fn extended(before: &[Series], (first_ms, last_ms): (i64, i64), after: Vec<Series>) -> Vec<Series> {
    let cut = before.iter().map(|one| Series {
        labels: one.labels.clone(),
        floats: between(&one.floats, first_ms, last_ms).to_vec(),
        histograms: between(&one.histograms, first_ms, last_ms).to_vec(),
    });
    let kept = cut.filter(|series| !series.floats.is_empty() || !series.histograms.is_empty());
    split::concat(kept.collect(), after)
}

fn between<T>(points: &[(i64, T)], first_ms: i64, last_ms: i64) -> &[(i64, T)] {
    let start = points.partition_point(|(time, _)| *time < first_ms);
    let end = points.partition_point(|(time, _)| *time <= last_ms);
    &points[start..end.max(start)]
}

#[cfg(test)]
mod tests {
    use model::labels::{Label, Labels};

    use super::*;

    #[test]
    fn the_results_used_last_stay_within_the_bound() {
        let cache = ResultsCache::new(400_000, Duration::ZERO);
        let key =
            |number: i64| CacheKey { text: "q".into(), step_ms: 1, phase_ms: number, span_ms: 5, lookback_ms: 5, subquery_step_ms: 5 };
        for number in 0..1000 {
            cache.insert(key(number), (0, 5), Vec::new(), &[series(&"x".repeat(1000), 0..5)]);
            assert!(cache.get(&key(0)).is_some());
        }
        assert!(cache.get(&key(999)).is_some() && cache.get(&key(500)).is_none());
        cache.insert(key(7), (0, 5), Vec::new(), &[series(&"x".repeat(60_000), 0..5)]);
        assert!(cache.get(&key(7)).is_none(), "more than its share");
        let entries = cache.entries.lock();
        assert!((100..200).contains(&entries.results.len()) && entries.bytes <= 400_000, "{}", entries.results.len());
        assert_eq!(entries.results.len(), entries.by_use.len());
    }

    fn series(name: &str, times: std::ops::Range<i64>) -> Series {
        let labels: Labels = [Label { name: "a".into(), value: name.into() }].into_iter().collect();
        Series { labels, floats: times.map(|time| (time, time as f64)).collect(), histograms: Vec::new() }
    }

    #[test]
    fn new_steps_stand_behind_the_known_ones() {
        let before = [series("b", 0..10), series("c", 0..3), series("d", 5..10)];
        let extended = extended(&before, (4, 8), vec![series("a", 9..11), series("b", 9..11), series("e", 9..10)]);
        let shape: Vec<_> = extended.iter().map(|one| (one.labels.get("a").to_owned(), one.floats[0].0, one.floats.len())).collect();
        let expected = [("a", 9, 2), ("b", 4, 7), ("d", 5, 4), ("e", 9, 1)];
        assert_eq!(shape, expected.map(|(name, first, count)| (name.to_owned(), first, count)));
    }
}
