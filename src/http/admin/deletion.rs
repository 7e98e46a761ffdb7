//! Writes the selectors of `delete_series` to the Raft log.
//!
//! Every replica compiles and matches a logged deletion to the end while the shard's writes wait, and again when it replays the log. Trying
//! it first is not enough, because values can be written in between. So regular expressions are logged only if they cost about as much as
//! reading the values. The others run in a query, and the log gets the values that they have matched.

use std::collections::BTreeSet;
use std::sync::Arc;

use formats::time_text::{EARLIEST_MS, LATEST_MS};
use go_regex::{AnchoredRegex, RegexError, quote_meta};
use model::matcher::{MatchOp, Matcher};
use storage::Deletion;

use crate::config::Consistency;
use crate::http::App;
use crate::http::failure::{Failure, Kind};
use crate::query::admission::Admitted;
use crate::query::failure::QueryFailure;
use crate::query::label_queries::{LabelQuery, Scope};
use crate::query::runner::Runner;
use crate::system::blocking::spawn_blocking;
use crate::system::memory_limiter;

/// The most regular expressions that a logged selector runs on one label.
const PATTERNS_PER_LABEL_MAX: usize = 2;
/// The [`AnchoredRegex::cost_bytes`] of a logged selector: about ten milliseconds of compiling.
const COST_BYTES_MAX: usize = 1 << 20;
/// The size of the values in one log entry, unless a single one is longer. Each replica compiles them.
const ENTRY_BYTES: usize = 16 << 10;
/// The size of all entries that list values, for one request.
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// Deletions are refused while a local replica has so many tombstones. Reads and seals compare each deleted series with all of them.
const TOMBSTONES_MAX: usize = 1000;
/// Or while they take `memory_limit` divided by this. Every seal writes all of them.
const TOMBSTONE_BYTES_DIVISOR: usize = 256;
/// What a value counts beyond its length.
const VALUE_BYTES: usize = 16;

/// The selector of one log entry.
#[derive(Clone)]
struct LoggedSelector {
    matchers: Arc<[Matcher]>,
    /// Labels that must have one of these values. Kept as text until the entry is sent: a compiled list takes far more memory.
    lists: Vec<(Arc<str>, Vec<Arc<str>>)>,
}

impl LoggedSelector {
    /// Also returns [`Deletion::may_be_slow`].
    async fn compile(self) -> Result<(Vec<Matcher>, bool), Failure> {
        let one_of = |(name, values): (Arc<str>, Vec<Arc<str>>)| match &values[..] {
            [only] => Ok(Matcher::equal(name, Arc::clone(only))),
            _ => Matcher::new(MatchOp::Regex, name, Vec::from_iter(values.iter().map(|value| quote_meta(value))).join("|")),
        };
        let compile = move || -> Result<_, RegexError> {
            let lists = self.lists.into_iter().map(one_of);
            let matchers: Vec<Matcher> = self.matchers.iter().cloned().map(Ok).chain(lists).collect::<Result<_, _>>()?;
            let may_be_slow = Deletion::may_be_slow(&matchers);
            Ok((matchers, may_be_slow))
        };
        spawn_blocking(compile).await.map_err(Failure::internal)?.map_err(Failure::internal)
    }

    fn bytes(&self) -> usize {
        let matchers = self.matchers.iter().map(|matcher| bytes_of(&matcher.name) + matcher.value.len());
        let lists = self.lists.iter().flat_map(|(name, values)| values.iter().chain([name]));
        matchers.chain(lists.map(|text| bytes_of(text))).sum()
    }
}

/// Deletes `start_ms..=end_ms` of the series that match any selector. After a failure some may be deleted already.
pub async fn delete(app: &App, admitted: &Admitted, selectors: Vec<Vec<Matcher>>, start_ms: i64, end_ms: i64) -> Result<(), Failure> {
    let with_deadline = || admitted.for_at_most(app.settings.ingest.timeout / 2);
    for (done, selector) in prepare(&app.queries, &with_deadline(), selectors).await?.into_iter().enumerate() {
        let (matchers, may_be_slow) = selector.compile().await?;
        // Taken before the trial, so that little can be written between that and the entry.
        let turn = app.writer.deletion_turn().await;
        check_tombstones(app, done)?;
        if may_be_slow {
            app.queries.series_count(scope_of(&matchers), &with_deadline()).await.map_err(|failure| explain(failure, done))?;
        }
        app.writer.delete(turn, &Deletion { matchers, start_ms, end_ms }).await?;
    }
    Ok(())
}

fn check_tombstones(app: &App, done: usize) -> Result<(), Failure> {
    let replicas = (0..app.node.shard_map().shard_count()).filter_map(|shard| app.node.replica_for_estimates(shard));
    let bytes_max = memory_limiter::limit() / TOMBSTONE_BYTES_DIVISOR;
    if replicas.map(|replica| replica.tombstone_usage()).all(|(count, bytes)| count < TOMBSTONES_MAX && bytes < bytes_max) {
        return Ok(());
    }
    let partly = if done > 0 { ", and only some of these series were deleted" } else { "" };
    let cure = "try again in a few hours, or after clean_tombstones on each node";
    Err(Failure::new(Kind::Unavailable, format!("a shard has {TOMBSTONES_MAX} tombstones, or {bytes_max} bytes of them{partly}; {cure}")))
}

fn scope_of(selector: &[Matcher]) -> Scope {
    Scope { selectors: vec![selector.to_vec()], start_ms: EARLIEST_MS, end_ms: LATEST_MS, consistency: Consistency::Strong }
}

/// Returns selectors that match every series which a query for `selectors` finds now, and none that `selectors` would not match.
///
/// Fails if matching misses the deadline of `admitted`, or if too many values would have to be logged.
async fn prepare(queries: &Runner, admitted: &Admitted, selectors: Vec<Vec<Matcher>>) -> Result<Vec<LoggedSelector>, Failure> {
    let (mut all, mut bytes_left) = (Vec::new(), REQUEST_BYTES_MAX);
    for selector in selectors {
        let (names, selector) = spawn_blocking(move || (labels_to_list(&selector), selector)).await.map_err(Failure::internal)?;
        let matchers = selector.iter().filter(|matcher| !names.contains(&matcher.name)).cloned().collect();
        let (mut entries, mut bytes) = (vec![LoggedSelector { matchers, lists: Vec::new() }], 0);
        for name in &names {
            // A list that reaches this limit is too large, so none is ever cut off unnoticed.
            let limit = bytes_left / VALUE_BYTES + 1;
            let found = queries.labels(scope_of(&selector), admitted, LabelQuery::Values(name.to_string()), limit).await;
            let mut values = found.map_err(|failure| explain(failure, 0))?.answer;
            if selector.iter().all(|matcher| matcher.name != *name || matcher.matches("")) {
                values.push(Arc::default());
            }
            (entries, bytes) = with_list(&entries, name, &split(&values, ENTRY_BYTES / names.len()), bytes_left)?;
        }
        bytes_left -= bytes;
        all.append(&mut entries);
    }
    Ok(all)
}

/// The labels whose matchers must not be logged.
fn labels_to_list(selector: &[Matcher]) -> BTreeSet<Arc<str>> {
    let patterns = selector.iter().filter_map(Matcher::regex).count();
    let patterns_on = |name: &str| selector.iter().filter(|matcher| &*matcher.name == name && matcher.runs_pattern()).count();
    let is_slow = |matcher: &Matcher, regex: &AnchoredRegex| {
        Matcher::are_many(selector)
            || regex.cost_bytes() > COST_BYTES_MAX / patterns
            || matcher.runs_pattern() && (patterns_on(&matcher.name) > PATTERNS_PER_LABEL_MAX || !regex.has_small_dfa())
    };
    let listed = selector.iter().filter(|it| it.value.len() > ENTRY_BYTES || it.regex().is_some_and(|regex| is_slow(it, regex)));
    listed.map(|matcher| Arc::clone(&matcher.name)).collect()
}

/// Each of `entries` with each part of a label's values, and their size.
fn with_list(
    entries: &[LoggedSelector],
    name: &Arc<str>,
    parts: &[&[Arc<str>]],
    bytes_max: usize,
) -> Result<(Vec<LoggedSelector>, usize), Failure> {
    let (mut combined, mut bytes) = (Vec::new(), 0);
    for (mut entry, part) in entries.iter().flat_map(|entry| parts.iter().map(|part| (entry.clone(), part))) {
        entry.lists.push((Arc::clone(name), part.to_vec()));
        bytes += entry.bytes();
        if bytes > bytes_max {
            return Err(Failure::bad_data(format!(
                "nothing was deleted: the regular expressions match too many values of the label {name:.100}; \
                 use fewer or simpler ones, such as \"prefix.*\", or delete in several calls"
            )));
        }
        combined.push(entry);
    }
    Ok((combined, bytes))
}

/// Parts of at most `bytes_max`, or of one value.
fn split(values: &[Arc<str>], bytes_max: usize) -> Vec<&[Arc<str>]> {
    let mut bytes = 0;
    let is_same_part = |last: &Arc<str>, next: &Arc<str>| {
        bytes += bytes_of(last);
        let fits = bytes + bytes_of(next) <= bytes_max;
        if !fits {
            bytes = 0;
        }
        fits
    };
    values.chunk_by(is_same_part).collect()
}

fn bytes_of(text: &str) -> usize {
    text.len() + VALUE_BYTES
}

fn explain(failure: QueryFailure, entries_done: usize) -> Failure {
    let QueryFailure::Timeout(_) = failure else { return failure.into() };
    let deleted = if entries_done == 0 { "nothing" } else { "only a part" };
    let cause = "matching takes more than half of ingest.timeout, or the call more than query.timeout";
    Failure::new(Kind::Timeout, format!("{deleted} was deleted: {cause}; use fewer or simpler regular expressions, or raise these"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(patterns: &[(&str, &str)]) -> String {
        let selector = patterns.iter().map(|(name, pattern)| Matcher::new(MatchOp::Regex, *name, *pattern).expect("valid"));
        Vec::from_iter(labels_to_list(&Vec::from_iter(selector))).join(",")
    }

    #[test]
    fn only_patterns_that_are_quick_to_compile_and_to_run_are_logged() {
        assert_eq!(listed(&[("a", "/api/.*"), ("a", ".*[0-9]+"), ("b", ".+"), ("c", "x|y"), ("d", "(?i).*test.*")]), "");
        assert_eq!(listed(&[("a", ".*x.*"), ("a", ".*y.*"), ("a", ".*z.*"), ("b", ".*x.*")]), "a");
        assert_eq!(listed(&[("a", ".+"), ("b", "[xy]*x[xy]{12}")]), "b");
        assert_eq!(listed(&[("a", ".+"), ("b", r"(?i:[\x{100}-\x{10ffff}]){0}x")]), "b");
    }
}
