//! Series and label lookups over all shards, for `/api/v1/series`, `/labels`, `/label/<name>/values` and the status pages.

mod series_list;

use std::hash::Hash;
use std::sync::Arc;

use model::matcher::{MatchOp, Matcher};
use promql::source::SourceError;
use proto::query as wire;
use storage::Shard;
use storage::index::DAY_MS;

use crate::config::Consistency;
use crate::query::admission::{Admitted, Cancel};
use crate::query::failure::QueryFailure;
use crate::query::runner::Runner;
use crate::query::shards::convert::matchers_to_wire;
use crate::query::shards::local::select_until;
use crate::query::shards::source::ClusterSource;

pub use series_list::SeriesList;

/// Below this many strings, duplicates are removed only at the end.
const UNITED_FROM: usize = 100_000;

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
#[derive(Clone, Debug, Hash)]
pub enum LabelQuery {
    Names,
    Values(String),
}

/// A result, with warnings about its freshness.
pub struct Found<T> {
    pub answer: T,
    pub warnings: Vec<String>,
}

impl Scope {
    /// A key that identifies the selectors, independent of the time range.
    fn name(&self) -> Vec<(&str, MatchOp, &str)> {
        let matchers = self.selectors.iter().flatten();
        matchers.map(|matcher| (&*matcher.name, matcher.op, &*matcher.value)).collect()
    }
}

impl Runner {
    /// All series in the scope; at most `limit` of them are collected for each selector from each shard.
    pub async fn series(&self, scope: Scope, admitted: &Admitted, limit: usize) -> Result<Found<SeriesList>, QueryFailure> {
        self.query_index(scope, admitted, ("series", limit), move |lookup| lookup.series(limit)).await
    }

    /// Sorted names or values, the first `limit` of them.
    pub async fn labels(
        &self,
        scope: Scope,
        admitted: &Admitted,
        question: LabelQuery,
        limit: usize,
    ) -> Result<Found<Vec<Arc<str>>>, QueryFailure> {
        let asked = ("labels", question.clone(), limit);
        let answer = move |lookup: &LabelLookup<'_>| {
            let mut texts = lookup.unite(|selector, shard| lookup.labels_of_shard(selector, shard, &question, limit))?;
            texts.truncate(limit);
            Ok(texts)
        };
        self.query_index(scope, admitted, asked, answer).await
    }

    /// How many series there are in the scope. Its selectors must not overlap.
    pub async fn series_count(&self, scope: Scope, admitted: &Admitted) -> Result<Found<u64>, QueryFailure> {
        self.query_index(scope, admitted, "series count", |lookup| lookup.series_count()).await
    }

    /// Runs `answer` over the shards; it should stop soon after the client disconnects. `asked` and the scope identify the work for
    /// [`crate::query::inline_execution`].
    pub async fn query_index<T, F>(
        &self,
        mut scope: Scope,
        admitted: &Admitted,
        asked: impl Hash,
        answer: F,
    ) -> Result<Found<T>, QueryFailure>
    where
        T: Send + 'static,
        F: Fn(&LabelLookup<'_>) -> Result<T, SourceError> + Send + 'static,
    {
        let deadline = admitted.deadline();
        let cancel = Cancel::default();
        let (replicas, warnings) = self.read_barrier(scope.consistency, deadline).await?;
        let mut source = self.source(replicas, scope.consistency, admitted, cancel.deadline(deadline));
        scope.start_ms = scope.start_ms.max(source.oldest_ms);
        if scope.selectors.is_empty() {
            scope.selectors.push(Vec::new());
        }
        // The index selects by whole days.
        let name = self.inline().hash((asked, scope.name(), scope.start_ms / DAY_MS, scope.end_ms / DAY_MS));
        let is_local = source.replicas.are_all_local();
        let admitted = admitted.clone();
        let work = move |deadline, _| {
            let _held = &admitted;
            source.deadline.at = deadline;
            Ok(answer(&LabelLookup { source: &source, scope: &scope })?)
        };
        Ok(Found { answer: self.inline().run(name, is_local, deadline, work).await?, warnings })
    }
}

/// One series or label lookup, on a thread that may block.
pub struct LabelLookup<'a> {
    source: &'a ClusterSource,
    scope: &'a Scope,
}

impl LabelLookup<'_> {
    /// The sorted, deduplicated union of what `of_shard` returns for every selector and shard.
    fn unite(&self, of_shard: impl Fn(&[Matcher], u32) -> Result<Vec<Arc<str>>, SourceError>) -> Result<Vec<Arc<str>>, SourceError> {
        let mut united = Vec::new();
        let mut sorted = 0;
        self.of_shards(of_shard, |texts| {
            united.extend(texts);
            // Sort each time the size has doubled, so that the total cost is little more than one sort.
            if united.len() > UNITED_FROM.max(2 * sorted) {
                sort_and_dedup(&mut united);
                sorted = united.len();
            }
        })?;
        sort_and_dedup(&mut united);
        Ok(united)
    }

    fn of_shards<T>(
        &self,
        of_shard: impl Fn(&[Matcher], u32) -> Result<T, SourceError>,
        mut take: impl FnMut(T),
    ) -> Result<(), SourceError> {
        if self.scope.start_ms > self.scope.end_ms {
            return Ok(());
        }
        for selector in &self.scope.selectors {
            for shard in 0..self.source.replicas.shards() {
                self.check()?;
                take(of_shard(selector, shard)?);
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

    /// Sorted names of labels.
    pub fn names(&self) -> Result<Vec<Arc<str>>, SourceError> {
        self.unite(|selector, shard| self.labels_of_shard(selector, shard, &LabelQuery::Names, usize::MAX))
    }

    /// Sorted values of a label, each with how many series have it. Selectors must not overlap.
    pub fn value_counts(&self, name: &str) -> Result<Vec<(Arc<str>, u64)>, SourceError> {
        let mut counts = Vec::new();
        self.of_shards(|selector, shard| self.value_counts_of_shard(selector, shard, name), |found| counts.extend(found))?;
        Ok(sum_by_text(counts))
    }

    pub fn series_count(&self) -> Result<u64, SourceError> {
        let mut total = 0;
        self.of_shards(|selector, shard| self.series_count_of_shard(selector, shard), |series| total += series)?;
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
        let answer = self.source.ask_peers(shard, |mut client| {
            let request = request.clone();
            async move { client.count(request).await }
        });
        Ok(answer?.into_inner().series)
    }

    fn selection(&self, selector: &[Matcher], shard: u32) -> wire::Selection {
        self.source.selection(shard, matchers_to_wire(selector), self.scope.start_ms, self.scope.end_ms)
    }

    fn ask_labels(&self, shard: u32, request: wire::LabelsRequest) -> Result<wire::LabelsAnswer, SourceError> {
        let answer = self.source.ask_peers(shard, |mut client| {
            let request = request.clone();
            async move { client.labels(request).await }
        });
        Ok(answer?.into_inner())
    }
}

fn sort_and_dedup(texts: &mut Vec<Arc<str>>) {
    // A stable sort, because it exploits the sorted run of each shard.
    texts.sort();
    texts.dedup();
}

/// On the wire 0 is no limit.
fn wire_limit(limit: usize) -> u64 {
    if limit == usize::MAX { 0 } else { limit as u64 }
}

/// Sums the counts of equal strings from several shards.
fn sum_by_text(mut counts: Vec<(Arc<str>, u64)>) -> Vec<(Arc<str>, u64)> {
    counts.sort_unstable();
    counts.dedup_by(|next, kept| {
        let is_same = next.0 == kept.0;
        if is_same {
            kept.1 += next.1;
        }
        is_same
    });
    counts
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
        LabelQuery::Names => {
            let mut names = replica.label_names(matchers, start_ms, end_ms);
            names.truncate(limit);
            names
        }
        LabelQuery::Values(name) => replica.label_values(name, matchers, start_ms, end_ms, limit),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_of_several_shards_add_up() {
        let count = |text: &str, series| (Arc::<str>::from(text), series);
        let summed = sum_by_text(vec![count("b", 2), count("a", 1), count("b", 3), count("c", 1)]);
        assert_eq!(summed, [count("a", 1), count("b", 5), count("c", 1)]);
    }
}
