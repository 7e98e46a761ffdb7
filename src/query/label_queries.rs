//! Series and label lookups over all shards, for `/api/v1/series`, `/labels`, `/label/<name>/values` and the status pages.

mod series_list;

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use model::matcher::Matcher;
use promql::source::SourceError;
use proto::query as wire;
use storage::Shard;

use crate::config::Consistency;
use crate::fairness::{FairBudget, Lease};
use crate::query::admission::{Admitted, Cancel};
use crate::query::failure::QueryFailure;
use crate::query::runner::Runner;
use crate::query::shards::convert::matchers_to_wire;
use crate::query::shards::label_memory::{LABEL_MEMORY, hold_labels};
use crate::query::shards::local::select_until;
use crate::query::shards::source::ClusterSource;
use crate::system::blocking::spawn_blocking;

pub use series_list::SeriesList;

/// Below this many strings, duplicates are removed only at the end.
const UNITED_FROM: usize = 100_000;
/// A list counts three times, for its spare capacity, the part that is being added, and the buffer of a sort.
const LIST_COPIES: usize = 3;

/// Selects the series that match any selector, or all series if there is none.
#[derive(Clone, Debug)]
pub struct Scope {
    pub selectors: Vec<Vec<Matcher>>,
    /// Both inclusive.
    pub start_ms: i64,
    pub end_ms: i64,
    pub consistency: Consistency,
}

/// Whether to list label names, or the values of one label.
#[derive(Clone, Debug)]
pub enum LabelQuery {
    Names,
    Values(String),
}

/// A result, with warnings about its freshness.
pub struct Found<T> {
    pub answer: T,
    pub warnings: Vec<String>,
}

/// Names or values. The list counts against [`LABEL_MEMORY`] until it is dropped.
pub struct LabelList<T> {
    items: Vec<T>,
    memory: Lease,
}

impl<T> Deref for LabelList<T> {
    type Target = Vec<T>;

    fn deref(&self) -> &Vec<T> {
        &self.items
    }
}

impl<T> DerefMut for LabelList<T> {
    fn deref_mut(&mut self) -> &mut Vec<T> {
        &mut self.items
    }
}

impl Runner {
    /// All series in the scope; at most `limit` of them are collected for each selector from each shard.
    pub async fn series(&self, scope: Scope, admitted: &Admitted, limit: usize) -> Result<Found<SeriesList>, QueryFailure> {
        self.query_index(scope, admitted, move |lookup| lookup.series(limit)).await
    }

    /// Sorted names or values, the first `limit` of them.
    pub async fn labels(
        &self,
        scope: Scope,
        admitted: &Admitted,
        question: LabelQuery,
        limit: usize,
    ) -> Result<Found<LabelList<Arc<str>>>, QueryFailure> {
        self.query_index(scope, admitted, move |lookup| lookup.labels(&question, limit)).await
    }

    /// How many series there are in the scope. Its selectors must not overlap.
    pub async fn series_count(&self, scope: Scope, admitted: &Admitted) -> Result<Found<u64>, QueryFailure> {
        self.query_index(scope, admitted, |lookup| lookup.series_count()).await
    }

    /// Runs `answer` over the shards; it should stop soon after the client disconnects. It never runs on an async worker, because the listing
    /// of one shard cannot be interrupted.
    pub async fn query_index<T, F>(&self, mut scope: Scope, admitted: &Admitted, answer: F) -> Result<Found<T>, QueryFailure>
    where
        T: Send + 'static,
        F: Fn(&LabelLookup<'_>) -> Result<T, SourceError> + Send + 'static,
    {
        let deadline = admitted.deadline();
        let cancel = Cancel::default();
        let (replicas, warnings) = self.read_barrier(scope.consistency, deadline).await?;
        let source = self.source(replicas, scope.consistency, admitted, cancel.deadline(deadline));
        scope.start_ms = scope.start_ms.max(source.oldest_ms);
        if scope.selectors.is_empty() {
            scope.selectors.push(Vec::new());
        }
        let (admitted, bytes_max) = (admitted.clone(), self.memory_bytes_max());
        let job = spawn_blocking(move || {
            let _held = admitted;
            answer(&LabelLookup { source: &source, scope: &scope, bytes_max })
        });
        Ok(Found { answer: job.await.map_err(|error| QueryFailure::Internal(format!("look up labels: {error}")))??, warnings })
    }
}

/// One series or label lookup, on a thread that may block.
pub struct LabelLookup<'a> {
    source: &'a ClusterSource,
    scope: &'a Scope,
    /// `query.memory_bytes`.
    bytes_max: usize,
}

/// Unites the names or values of several shards. Those of local replicas belong to the index; those that peers sent are limited.
struct Union<T, M> {
    items: LabelList<T>,
    text_of: fn(&T) -> &Arc<str>,
    /// Sorts the items and joins those of the same text.
    merge: M,
    /// How many items were left after the last merge.
    merged: usize,
    copied_bytes: usize,
    bytes_max: usize,
}

impl<T, M: Fn(&mut Vec<T>)> Union<T, M> {
    fn new(budget: &Arc<FairBudget>, bytes_max: usize, text_of: fn(&T) -> &Arc<str>, merge: M) -> Self {
        let items = LabelList { items: Vec::new(), memory: budget.share_of_read().lease() };
        Union { items, text_of, merge, merged: 0, copied_bytes: 0, bytes_max }
    }

    fn add(&mut self, items: Vec<T>, is_remote: bool) -> Result<(), SourceError> {
        if is_remote {
            self.copied_bytes += self.unshared_bytes(&items);
        }
        let bytes = (self.items.len() + items.len()) * LIST_COPIES * size_of::<T>() + self.copied_bytes;
        let more = bytes.saturating_sub(self.items.memory.bytes());
        hold_labels(&mut self.items.memory, more)?;
        self.items.extend(items);
        // Merge each time the size has doubled, so that the total cost is little more than one sort.
        if self.items.len() > UNITED_FROM.max(2 * self.merged) || self.copied_bytes > self.bytes_max {
            (self.merge)(&mut self.items);
            self.merged = self.items.len();
            if self.copied_bytes > 0 {
                self.copied_bytes = self.unshared_bytes(&self.items);
            }
        }
        if self.copied_bytes > self.bytes_max {
            let text = "the labels from other nodes take more than query.memory_bytes; use a narrower match[] or a limit";
            return Err(SourceError::TooLarge(text.to_owned()));
        }
        Ok(())
    }

    fn unshared_bytes(&self, items: &[T]) -> usize {
        items.iter().map(self.text_of).filter(|text| Arc::strong_count(text) == 1).map(|text| copy_bytes(text)).sum()
    }
}

/// The memory of a new `Arc<str>`.
fn copy_bytes(text: &str) -> usize {
    2 * size_of::<usize>() + text.len()
}

impl LabelLookup<'_> {
    /// The sorted union of what `of_shard` returns for every selector and shard.
    fn unite<T>(
        &self,
        mut union: Union<T, impl Fn(&mut Vec<T>)>,
        of_shard: impl Fn(&[Matcher], u32) -> Result<Vec<T>, SourceError>,
    ) -> Result<LabelList<T>, SourceError> {
        self.each_shard(|selector, shard| union.add(of_shard(selector, shard)?, self.source.replicas.local(shard).is_none()))?;
        (union.merge)(&mut union.items);
        Ok(union.items)
    }

    fn each_shard(&self, mut visit: impl FnMut(&[Matcher], u32) -> Result<(), SourceError>) -> Result<(), SourceError> {
        if self.scope.start_ms > self.scope.end_ms {
            return Ok(());
        }
        for selector in &self.scope.selectors {
            for shard in 0..self.source.replicas.shards() {
                self.check()?;
                visit(selector, shard)?;
            }
        }
        Ok(())
    }

    /// Reads the index of a local replica within the deadline.
    fn select<R>(&self, selector: &[Matcher], select: impl FnOnce(&[Matcher]) -> R) -> Result<R, SourceError> {
        select_until(selector, &self.source.deadline, select)
    }

    fn check(&self) -> Result<(), SourceError> {
        self.source.deadline.check("collecting labels")
    }

    /// Whether this node reads all shards itself, so that all names and values belong to its index.
    pub fn is_local(&self) -> bool {
        self.source.replicas.are_all_local()
    }

    /// Sorted names of labels.
    pub fn names(&self) -> Result<LabelList<Arc<str>>, SourceError> {
        self.labels(&LabelQuery::Names, usize::MAX)
    }

    fn labels(&self, question: &LabelQuery, limit: usize) -> Result<LabelList<Arc<str>>, SourceError> {
        let union = Union::new(&LABEL_MEMORY, self.bytes_max, |text| text, |texts: &mut Vec<Arc<str>>| keep_first(texts, limit));
        self.unite(union, |selector, shard| self.labels_of_shard(selector, shard, question, limit))
    }

    /// Sorted values of a label, each with how many series have it. Selectors must not overlap.
    pub fn value_counts(&self, name: &str) -> Result<LabelList<(Arc<str>, u64)>, SourceError> {
        let union = Union::new(&LABEL_MEMORY, self.bytes_max, |count: &(Arc<str>, u64)| &count.0, sum_by_text);
        self.unite(union, |selector, shard| self.value_counts_of_shard(selector, shard, name))
    }

    pub fn series_count(&self) -> Result<u64, SourceError> {
        let mut total = 0;
        self.each_shard(|selector, shard| self.series_count_of_shard(selector, shard).map(|series| total += series))?;
        Ok(total)
    }

    fn labels_of_shard(&self, selector: &[Matcher], shard: u32, question: &LabelQuery, limit: usize) -> Result<Vec<Arc<str>>, SourceError> {
        if let Some(replica) = self.source.replicas.local(shard) {
            return self.select(selector, |matchers| {
                labels_of_replica(replica, matchers, self.scope.start_ms, self.scope.end_ms, question, limit)
            });
        }
        let name = match question {
            LabelQuery::Names => String::new(),
            LabelQuery::Values(name) => name.clone(),
        };
        let selection = Some(self.selection(selector, shard));
        let request = wire::LabelsRequest { selection, name, limit: wire_limit(limit), with_counts: false };
        let answer = self.ask_labels(shard, request)?;
        Ok(answer.texts.into_iter().map(Arc::from).collect())
    }

    fn value_counts_of_shard(&self, selector: &[Matcher], shard: u32, name: &str) -> Result<Vec<(Arc<str>, u64)>, SourceError> {
        if let Some(replica) = self.source.replicas.local(shard) {
            return self.select(selector, |matchers| replica.label_value_counts(name, matchers, self.scope.start_ms, self.scope.end_ms));
        }
        let selection = Some(self.selection(selector, shard));
        let request = wire::LabelsRequest { selection, name: name.to_string(), limit: 0, with_counts: true };
        let answer = self.ask_labels(shard, request)?;
        Ok(answer.texts.into_iter().map(Arc::from).zip(answer.counts).collect())
    }

    fn series_count_of_shard(&self, selector: &[Matcher], shard: u32) -> Result<u64, SourceError> {
        if let Some(replica) = self.source.replicas.local(shard) {
            return self.select(selector, |matchers| replica.count(matchers, self.scope.start_ms, self.scope.end_ms));
        }
        let request = wire::CountRequest { selection: Some(self.selection(selector, shard)) };
        let answer = self.source.ask_peers(shard, request, |mut client, request| async move { client.count(request).await });
        Ok(answer?.into_inner().series)
    }

    fn selection(&self, selector: &[Matcher], shard: u32) -> wire::Selection {
        self.source.selection(shard, matchers_to_wire(selector), self.scope.start_ms, self.scope.end_ms)
    }

    fn ask_labels(&self, shard: u32, request: wire::LabelsRequest) -> Result<wire::LabelsAnswer, SourceError> {
        let answer = self.source.ask_peers(shard, request, |mut client, request| async move { client.labels(request).await });
        Ok(answer?.into_inner())
    }
}

/// Keeps the first `limit` distinct texts, sorted.
fn keep_first(texts: &mut Vec<Arc<str>>, limit: usize) {
    // A stable sort, because it exploits the sorted run of each shard.
    texts.sort();
    texts.dedup();
    texts.truncate(limit);
}

/// On the wire 0 is no limit.
fn wire_limit(limit: usize) -> u64 {
    if limit == usize::MAX { 0 } else { limit as u64 }
}

/// Sums the counts of equal strings from several shards.
fn sum_by_text(counts: &mut Vec<(Arc<str>, u64)>) {
    // Stable, as in `keep_first`.
    counts.sort();
    counts.dedup_by(|next, kept| {
        let is_same = next.0 == kept.0;
        if is_same {
            kept.1 += next.1;
        }
        is_same
    });
}

/// The first `limit` names or values of one replica, sorted. Also serves peers.
pub fn labels_of_replica(
    replica: &Shard,
    matchers: &[Matcher],
    start_ms: i64,
    end_ms: i64,
    question: &LabelQuery,
    limit: usize,
) -> Vec<Arc<str>> {
    match question {
        LabelQuery::Names => replica.label_names(matchers, start_ms, end_ms, limit),
        LabelQuery::Values(name) => replica.label_values(name, matchers, start_ms, end_ms, limit),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_of_several_shards_add_up() {
        let count = |text: &str, series| (Arc::<str>::from(text), series);
        let mut summed = vec![count("b", 2), count("a", 1), count("b", 3), count("c", 1)];
        sum_by_text(&mut summed);
        assert_eq!(summed, [count("a", 1), count("b", 5), count("c", 1)]);
    }

    #[test]
    fn lists_of_all_lookups_share_a_budget_until_they_are_dropped() {
        let (budget, of_index) = (FairBudget::new(100_000, "test"), vec![Arc::<str>::from("a"); 1000]);
        let list = || {
            let mut union = Union::new(&budget, usize::MAX, |text| text, |_: &mut Vec<Arc<str>>| {});
            union.add(of_index.clone(), false).map(|()| union.items)
        };
        let first = list().expect("fits");
        assert!(matches!(list(), Err(SourceError::Unavailable(_))));
        drop(first);
        assert!(list().is_ok());
    }

    #[test]
    fn texts_of_peers_count_against_the_shared_budget() {
        let mut union = Union::new(&FairBudget::new(100_000, "test"), usize::MAX, |text| text, |_: &mut Vec<Arc<str>>| {});
        assert!(matches!(union.add(vec!["a".repeat(100_000).into()], true), Err(SourceError::Unavailable(_))));
    }

    #[test]
    fn distinct_texts_of_peers_are_limited_over_all_shards() {
        let long = |letter: &str| vec![Arc::<str>::from(letter.repeat(1000))];
        let budget = FairBudget::new(1 << 20, "test");
        let union = |limit| Union::new(&budget, 2500, |text| text, move |texts: &mut Vec<Arc<str>>| keep_first(texts, limit));
        let (mut all, mut first, of_index) = (union(usize::MAX), union(1), long("i"));
        all.add(of_index.clone(), false).expect("shared");
        for letter in ["a", "b", "a", "b", "a"] {
            all.add(long(letter), true).expect("repetitions do not count");
        }
        assert!(matches!(all.add(long("c"), true), Err(SourceError::TooLarge(_))));
        assert!(["d", "c", "b", "a"].into_iter().all(|letter| first.add(long(letter), true).is_ok()));
    }
}
