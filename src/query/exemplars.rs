//! Exemplars and metadata over all shards, for `/api/v1/query_exemplars` and `/api/v1/metadata`.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::labels::Label;
use model::matcher::Matcher;
use promql::source::SourceError;
use proto::query as wire;
use storage::{Exemplar, Metadata, MetricType, SeriesExemplars, Shard};

use crate::config::Consistency;
use crate::fairness::{FairBudget, Lease};
use crate::query::admission::{Admitted, Cancel, QueryDeadline};
use crate::query::failure::QueryFailure;
use crate::query::label_queries::Found;
use crate::query::runner::Runner;
use crate::query::shards::convert::{labels_from_canonical, labels_to_canonical, matchers_to_wire};
use crate::query::shards::label_memory::{LABEL_MEMORY, hold_labels};
use crate::query::shards::local::select_any_until;
use crate::query::shards::source::ClusterSource;
use crate::system::blocking::spawn_blocking;

/// Selects the exemplars of all series that match any selector.
#[derive(Clone, Debug)]
pub struct ExemplarScope {
    pub selectors: Vec<Vec<Matcher>>,
    /// Both inclusive.
    pub start_ms: i64,
    pub end_ms: i64,
    pub consistency: Consistency,
}

/// Entries sorted by metric, and for each metric the latest first. Their texts are shared with the local replicas.
pub struct MetadataByMetric {
    entries: Vec<Arc<Metadata>>,
    /// Local entries count too, because a writer can replace them meanwhile. Only those of peers count against its own limit.
    memory: ResultMemory,
}

impl Default for MetadataByMetric {
    fn default() -> MetadataByMetric {
        MetadataByMetric::new(0)
    }
}

impl MetadataByMetric {
    fn new(bytes_max: usize) -> MetadataByMetric {
        MetadataByMetric { entries: Vec::new(), memory: ResultMemory::new(&LABEL_MEMORY, bytes_max) }
    }

    pub fn all(&self) -> &[Arc<Metadata>] {
        &self.entries
    }

    /// The entries of one metric.
    pub fn get(&self, metric: &str) -> &[Arc<Metadata>] {
        let rest = &self.entries[self.entries.partition_point(|entry| entry.metric.as_str() < metric)..];
        &rest[..rest.iter().take_while(|entry| entry.metric == metric).count()]
    }
}

/// Series with their exemplars. The list counts against [`LABEL_MEMORY`] until it is dropped.
pub struct ExemplarList {
    series: Vec<SeriesExemplars>,
    memory: ResultMemory,
}

/// What a result has copied. It counts against a limit of its own, and against a budget that it shares with other reads.
struct ResultMemory {
    lease: Lease,
    bytes: usize,
    bytes_max: usize,
}

impl ResultMemory {
    fn new(budget: &Arc<FairBudget>, bytes_max: usize) -> ResultMemory {
        ResultMemory { lease: budget.share_of_read().lease(), bytes: 0, bytes_max }
    }

    fn grow(&mut self, bytes: usize) -> Result<(), SourceError> {
        self.bytes += bytes;
        if self.bytes > self.bytes_max {
            let limit = format!("{} bytes (query.memory_bytes, or the limit for a shard on another node)", self.bytes_max);
            return Err(SourceError::TooLarge(format!("the result takes more than {limit}; select fewer series or one metric")));
        }
        hold_labels(&mut self.lease, bytes)
    }
}

impl ExemplarList {
    /// An empty list that may grow to `bytes_max`.
    pub fn new(bytes_max: usize) -> ExemplarList {
        ExemplarList { series: Vec::new(), memory: ResultMemory::new(&LABEL_MEMORY, bytes_max) }
    }

    pub fn series(&self) -> &[SeriesExemplars] {
        &self.series
    }

    /// The memory of a copy of the list.
    pub fn bytes(&self) -> usize {
        self.memory.bytes
    }

    /// Adds the series of a local replica that match any selector. Both ends of the range are inclusive.
    ///
    /// Errors: `TooLarge` beyond the list's limit, `Unavailable` when other reads use the memory, `Timeout` or `Canceled`.
    pub fn add_replica(
        &mut self,
        replica: &Shard,
        selectors: &[Vec<Matcher>],
        (start_ms, end_ms): (i64, i64),
        deadline: &QueryDeadline,
    ) -> Result<(), SourceError> {
        select_any_until(selectors, deadline, |selectors| replica.exemplars(selectors, start_ms, end_ms))?.try_for_each(|series| {
            deadline.check("reading the labels of exemplars")?;
            self.push(series)
        })
    }

    fn push(&mut self, series: SeriesExemplars) -> Result<(), SourceError> {
        self.memory.grow(series_bytes(&series))?;
        self.series.push(series);
        Ok(())
    }
}

impl Runner {
    /// Series with exemplars in the scope, sorted by labels. Fails as [`ExemplarList::add_replica`], the limit being `query.memory_bytes`.
    pub async fn exemplars(&self, scope: ExemplarScope, admitted: &Admitted) -> Result<Found<ExemplarList>, QueryFailure> {
        let (consistency, list) = (scope.consistency, ExemplarList::new(self.memory_bytes_max()));
        let add_shard = move |list: &mut ExemplarList, source: &ClusterSource, shard| match source.replicas.local(shard) {
            Some(replica) => list.add_replica(replica, &scope.selectors, (scope.start_ms, scope.end_ms), &source.deadline),
            None => remote_exemplars(source, &scope, shard)?.try_for_each(|series| list.push(series)),
        };
        let (mut answer, warnings) = self.of_all_shards(consistency, admitted, list, add_shard).await?;
        answer.series.sort_by(|left, right| left.0.cmp(&right.0));
        Ok(Found { answer, warnings })
    }

    /// The metadata of one metric or of all, grouped by metric, latest first.
    pub async fn metadata(
        &self,
        metric: Option<String>,
        consistency: Consistency,
        admitted: &Admitted,
    ) -> Result<(MetadataByMetric, Vec<String>), QueryFailure> {
        let found = MetadataByMetric::new(self.memory_bytes_max());
        let mut lists = Vec::new();
        let add_shard = move |found: &mut MetadataByMetric, source: &ClusterSource, shard| {
            if let Some(replica) = source.replicas.local(shard) {
                let entries = replica.metadata(metric.as_deref());
                hold_labels(&mut found.memory.lease, metadata_bytes(&entries))?;
                lists.push(entries);
            } else {
                let entries = remote_metadata(source, metric.as_deref(), shard)?;
                found.memory.grow(metadata_bytes(&entries))?;
                lists.push(entries);
            }
            if shard + 1 == source.replicas.shards() {
                found.entries = merge_by_metric(&lists, || source.deadline.check("sorting metadata"))?;
            }
            Ok(())
        };
        self.of_all_shards(consistency, admitted, found, add_shard).await
    }

    /// Adds every shard to `result` on a blocking thread. Returns it with the warnings of the read barrier.
    async fn of_all_shards<T, F>(
        &self,
        consistency: Consistency,
        admitted: &Admitted,
        mut result: T,
        mut add_shard: F,
    ) -> Result<(T, Vec<String>), QueryFailure>
    where
        T: Send + 'static,
        F: FnMut(&mut T, &ClusterSource, u32) -> Result<(), SourceError> + Send + 'static,
    {
        let deadline = admitted.deadline();
        let admitted = admitted.clone();
        let (replicas, warnings) = self.read_barrier(consistency, deadline).await?;
        let cancel = Cancel::default();
        let source = self.source(replicas, consistency, &admitted, cancel.deadline(deadline));
        let job = spawn_blocking(move || {
            let _held = admitted;
            for shard in 0..source.replicas.shards() {
                source.deadline.check("asking the shards")?;
                add_shard(&mut result, &source, shard)?;
            }
            Ok::<_, SourceError>(result)
        });
        let result = job.await.map_err(|error| QueryFailure::Internal(format!("ask the shards: {error}")))??;
        Ok((result, warnings))
    }
}

/// Merges lists that are sorted by metric. They can have a million entries, so `check` is called for each metric.
fn merge_by_metric<E>(lists: &[Vec<Arc<Metadata>>], check: impl Fn() -> Result<(), E>) -> Result<Vec<Arc<Metadata>>, E> {
    let mut metrics = Vec::from_iter(lists.iter().map(|list| list.chunk_by(|left, right| left.metric == right.metric)));
    let mut next_of = |list: usize| metrics[list].next().map(|entries| ((&entries[0].metric, list), entries));
    let mut next = BTreeMap::from_iter((0..lists.len()).filter_map(&mut next_of));
    let mut merged = Vec::with_capacity(lists.iter().map(Vec::len).sum());
    while let Some(((_, list), entries)) = next.pop_first() {
        check()?;
        merged.extend_from_slice(entries);
        next.extend(next_of(list));
    }
    Ok(merged)
}

/// The memory of a copy of a series. Texts count for every series that has them, as they do when they are sent to a peer.
fn series_bytes((labels, exemplars): &SeriesExemplars) -> usize {
    let pair = |(name, value): &(String, String)| 2 * size_of::<String>() + name.len() + value.len();
    let exemplars = exemplars.iter().map(|exemplar| size_of::<Exemplar>() + exemplar.labels.iter().map(pair).sum::<usize>());
    labels.iter().map(|label| size_of::<Label>() + label.name.len() + label.value.len()).chain(exemplars).sum()
}

/// The memory of a copy of the entries.
pub fn metadata_bytes(entries: &[Arc<Metadata>]) -> usize {
    entries.iter().map(|entry| size_of::<Metadata>() + entry.metric.len() + entry.help.len() + entry.unit.len()).sum()
}

fn remote_exemplars(
    source: &ClusterSource,
    scope: &ExemplarScope,
    shard: u32,
) -> Result<impl Iterator<Item = SeriesExemplars>, SourceError> {
    let selection = source.selection(shard, Vec::new(), scope.start_ms, scope.end_ms);
    let selectors = scope.selectors.iter().map(|selector| wire::MatcherSet { matchers: matchers_to_wire(selector) }).collect();
    let request = wire::ExemplarsRequest { selection: Some(selection), selectors };
    let answer = source.ask_peers(shard, request, |mut client, request| async move { client.exemplars(request).await })?;
    Ok(answer.into_inner().series.into_iter().map(series_from_wire))
}

fn series_from_wire(series: wire::SeriesExemplars) -> SeriesExemplars {
    let exemplar = |exemplar: wire::Exemplar| {
        let pairs = exemplar.labels.as_chunks::<2>().0.iter().map(|pair| (pair[0].clone(), pair[1].clone()));
        Exemplar { timestamp_ms: exemplar.timestamp_ms, value: exemplar.value, labels: pairs.collect() }
    };
    (labels_from_canonical(&series.labels), series.exemplars.into_iter().map(exemplar).map(Arc::new).collect())
}

/// Converts for a response to a peer.
pub fn series_to_wire((labels, exemplars): &SeriesExemplars) -> wire::SeriesExemplars {
    let exemplar = |exemplar: &Arc<Exemplar>| wire::Exemplar {
        timestamp_ms: exemplar.timestamp_ms,
        value: exemplar.value,
        labels: exemplar.labels.iter().flat_map(|(name, value)| [name.clone(), value.clone()]).collect(),
    };
    wire::SeriesExemplars { labels: labels_to_canonical(labels).into(), exemplars: exemplars.iter().map(exemplar).collect() }
}

fn remote_metadata(source: &ClusterSource, metric: Option<&str>, shard: u32) -> Result<Vec<Arc<Metadata>>, SourceError> {
    let selection = source.selection(shard, Vec::new(), i64::MIN, i64::MAX);
    let request = wire::MetadataRequest { selection: Some(selection), metric: metric.map(str::to_string) };
    let answer = source.ask_peers(shard, request, |mut client, request| async move { client.metadata(request).await })?;
    Ok(answer.into_inner().entries.into_iter().map(metadata_from_wire).map(Arc::new).collect())
}

fn metadata_from_wire(entry: wire::MetricMetadata) -> Metadata {
    let metric_type = MetricType::from_number(entry.metric_type.into());
    Metadata { metric: entry.metric, metric_type, help: entry.help, unit: entry.unit }
}

/// Converts for a response to a peer.
pub fn metadata_to_wire(entry: Arc<Metadata>) -> wire::MetricMetadata {
    let entry = Arc::unwrap_or_clone(entry);
    wire::MetricMetadata { metric: entry.metric, metric_type: entry.metric_type as u32, help: entry.help, unit: entry.unit }
}

#[cfg(test)]
mod tests {
    use model::labels::Labels;

    use super::*;

    #[test]
    fn what_a_peer_answers_reads_as_it_was() {
        let exemplar = Exemplar { timestamp_ms: -5, value: 2.5, labels: vec![("trace_id".into(), "a".into())] };
        let series = (Labels::from_pairs([("__name__", "up")]), vec![exemplar.into()]);
        assert_eq!(series_from_wire(series_to_wire(&series)), series);
        let entry = Metadata { metric: "up".into(), metric_type: MetricType::StateSet, help: "h".into(), unit: "u".into() };
        assert_eq!(metadata_from_wire(metadata_to_wire(entry.clone().into())), entry);
    }

    /// A list of as many series with a shared label of 100 kB as fit, and why the next does not.
    fn filled(budget: &Arc<FairBudget>, bytes_max: usize) -> (ExemplarList, SourceError) {
        let mut list = ExemplarList { series: Vec::new(), memory: ResultMemory::new(budget, bytes_max) };
        let labels = Labels::from_pairs([("long", "x".repeat(100_000))]);
        let error = (0..100).try_for_each(|_| list.push((labels.clone(), Vec::new()))).unwrap_err();
        (list, error)
    }

    #[test]
    fn lists_count_against_their_own_limit_and_together_against_the_budget() {
        let budget = FairBudget::new(2_500_000, "the budget");
        let (first, error) = filled(&budget, 1_550_000);
        assert!(first.series().len() == 15 && matches!(error, SourceError::TooLarge(_)), "{error}");
        let (second, error) = filled(&budget, 1_550_000);
        assert!(second.series().len() < 10 && matches!(error, SourceError::Unavailable(_)), "{error}");
        drop((first, second));
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn the_metadata_of_shards_is_merged_in_order_until_the_deadline() {
        let entry = |text: &str| Arc::new(Metadata { metric: text[..1].into(), help: text.into(), ..Metadata::default() });
        let list = |texts: &str| Vec::from_iter(texts.split_whitespace().map(entry));
        let lists = ["b2 b1 d", "", "a b0 c e"].map(list);
        assert_eq!(merge_by_metric(&lists, || Ok::<(), ()>(())), Ok(list("a b2 b1 b0 c d e")));
        assert_eq!(merge_by_metric(&lists, || Err("timeout")), Err("timeout"));
    }
}
