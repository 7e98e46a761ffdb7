//! Exemplars and metadata over all shards, for `/api/v1/query_exemplars` and `/api/v1/metadata`.

use std::sync::Arc;

use model::labels::{Label, Labels};
use model::matcher::Matcher;
use promql::source::SourceError;
use proto::query as wire;
use storage::{Exemplar, Metadata, MetricType};

use crate::config::Consistency;
use crate::query::admission::{Admitted, Cancel};
use crate::query::failure::QueryFailure;
use crate::query::label_queries::Found;
use crate::query::runner::Runner;
use crate::query::shards::convert::{labels_from_canonical, matchers_to_wire};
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

/// The exemplars of one series, in the order of time.
pub type SeriesExemplars = (Labels, Vec<Arc<Exemplar>>);

/// Entries sorted by metric, and for each metric the latest first. Their texts are shared with the local replicas.
#[derive(Debug, Default)]
pub struct MetadataByMetric(Vec<Arc<Metadata>>);

impl MetadataByMetric {
    pub fn all(&self) -> &[Arc<Metadata>] {
        &self.0
    }

    /// The entries of one metric.
    pub fn get(&self, metric: &str) -> &[Arc<Metadata>] {
        let rest = &self.0[self.0.partition_point(|entry| entry.metric.as_str() < metric)..];
        &rest[..rest.iter().take_while(|entry| entry.metric == metric).count()]
    }
}

impl Runner {
    /// Series with exemplars in the scope, sorted by labels. Fails if their labels take more than `query.memory_bytes`.
    pub async fn exemplars(&self, scope: ExemplarScope, admitted: &Admitted) -> Result<Found<Vec<SeriesExemplars>>, QueryFailure> {
        let (consistency, mut bytes_left) = (scope.consistency, self.memory_bytes_max());
        let of_shard = move |source: &ClusterSource, shard| {
            let Some(replica) = source.replicas.local(shard) else {
                let series = remote_exemplars(source, &scope, shard)?;
                return charge(label_bytes(&series) + exemplar_bytes(&series), &mut bytes_left).map(|()| series);
            };
            let select = |selectors: &[Vec<Matcher>]| replica.exemplars(selectors, scope.start_ms, scope.end_ms);
            let mut found = Vec::new();
            for series in select_any_until(&scope.selectors, &source.deadline, select)? {
                source.deadline.check("reading the labels of exemplars")?;
                charge(label_bytes(std::slice::from_ref(&series)), &mut bytes_left)?;
                found.push(series);
            }
            Ok(found)
        };
        let (mut answer, warnings) = self.of_all_shards(consistency, admitted, of_shard).await?;
        answer.sort_by(|left: &SeriesExemplars, right| left.0.cmp(&right.0));
        Ok(Found { answer, warnings })
    }

    /// The metadata of one metric or of all, grouped by metric, latest first.
    pub async fn metadata(
        &self,
        metric: Option<String>,
        consistency: Consistency,
        admitted: &Admitted,
    ) -> Result<(MetadataByMetric, Vec<String>), QueryFailure> {
        let mut bytes_left = self.memory_bytes_max();
        let of_shard = move |source: &ClusterSource, shard| match source.replicas.local(shard) {
            Some(replica) => Ok(replica.metadata(metric.as_deref())),
            None => {
                let entries = remote_metadata(source, metric.as_deref(), shard)?;
                charge(metadata_bytes(&entries), &mut bytes_left).map(|()| entries)
            }
        };
        let (mut entries, warnings) = self.of_all_shards(consistency, admitted, of_shard).await?;
        entries.sort_by(|left: &Arc<Metadata>, right| left.metric.cmp(&right.metric));
        Ok((MetadataByMetric(entries), warnings))
    }

    /// Runs `of_shard` for every shard on a blocking thread and concatenates the results.
    async fn of_all_shards<T, F>(
        &self,
        consistency: Consistency,
        admitted: &Admitted,
        mut of_shard: F,
    ) -> Result<(Vec<T>, Vec<String>), QueryFailure>
    where
        T: Send + 'static,
        F: FnMut(&ClusterSource, u32) -> Result<Vec<T>, SourceError> + Send + 'static,
    {
        let deadline = admitted.deadline();
        let admitted = admitted.clone();
        let (replicas, warnings) = self.read_barrier(consistency, deadline).await?;
        let cancel = Cancel::default();
        let source = self.source(replicas, consistency, &admitted, cancel.deadline(deadline));
        let job = spawn_blocking(move || {
            let _held = admitted;
            let mut items = Vec::new();
            for shard in 0..source.replicas.shards() {
                source.deadline.check("asking the shards")?;
                items.extend(of_shard(&source, shard)?);
            }
            Ok::<_, SourceError>(items)
        });
        let items = job.await.map_err(|error| QueryFailure::Internal(format!("ask the shards: {error}")))??;
        Ok((items, warnings))
    }
}

/// The memory of the series' labels. Texts count for every series that has them, as they do when they are sent to a peer.
pub fn label_bytes(series: &[SeriesExemplars]) -> usize {
    let labels = series.iter().flat_map(|(labels, _)| labels.iter());
    labels.map(|label| size_of::<Label>() + label.name.len() + label.value.len()).sum()
}

/// The memory of a copy of the series' exemplars.
pub fn exemplar_bytes(series: &[SeriesExemplars]) -> usize {
    let label = |(name, value): &(String, String)| 2 * size_of::<String>() + name.len() + value.len();
    let exemplars = series.iter().flat_map(|(_, exemplars)| exemplars);
    exemplars.map(|exemplar| size_of::<Exemplar>() + exemplar.labels.iter().map(label).sum::<usize>()).sum()
}

/// The memory of a copy of the entries.
pub fn metadata_bytes(entries: &[Arc<Metadata>]) -> usize {
    entries.iter().map(|entry| size_of::<Metadata>() + entry.metric.len() + entry.help.len() + entry.unit.len()).sum()
}

/// Subtracts what was read from `bytes_left`.
fn charge(bytes: usize, bytes_left: &mut usize) -> Result<(), SourceError> {
    let text = "the result takes more than query.memory_bytes; select fewer series or one metric";
    *bytes_left = bytes_left.checked_sub(bytes).ok_or_else(|| SourceError::TooLarge(text.to_owned()))?;
    Ok(())
}

fn remote_exemplars(source: &ClusterSource, scope: &ExemplarScope, shard: u32) -> Result<Vec<SeriesExemplars>, SourceError> {
    let selection = source.selection(shard, Vec::new(), scope.start_ms, scope.end_ms);
    let selectors = scope.selectors.iter().map(|selector| wire::MatcherSet { matchers: matchers_to_wire(selector) }).collect();
    let request = wire::ExemplarsRequest { selection: Some(selection), selectors };
    let answer = source.ask_peers(shard, |mut client| {
        let request = request.clone();
        async move { client.exemplars(request).await }
    })?;
    Ok(answer.into_inner().series.into_iter().map(series_from_wire).collect())
}

fn series_from_wire(series: wire::SeriesExemplars) -> SeriesExemplars {
    let exemplar = |exemplar: wire::Exemplar| {
        let pairs = exemplar.labels.chunks_exact(2).map(|pair| (pair[0].clone(), pair[1].clone()));
        Exemplar { timestamp_ms: exemplar.timestamp_ms, value: exemplar.value, labels: pairs.collect() }
    };
    (labels_from_canonical(&series.labels), series.exemplars.into_iter().map(exemplar).map(Arc::new).collect())
}

/// Converts for a response to a peer; `labels` are the canonical bytes of the series.
pub fn series_to_wire(labels: Vec<u8>, exemplars: Vec<Arc<Exemplar>>) -> wire::SeriesExemplars {
    let exemplar = |exemplar: Exemplar| wire::Exemplar {
        timestamp_ms: exemplar.timestamp_ms,
        value: exemplar.value,
        labels: exemplar.labels.into_iter().flat_map(|(name, value)| [name, value]).collect(),
    };
    wire::SeriesExemplars { labels: labels.into(), exemplars: exemplars.into_iter().map(Arc::unwrap_or_clone).map(exemplar).collect() }
}

fn remote_metadata(source: &ClusterSource, metric: Option<&str>, shard: u32) -> Result<Vec<Arc<Metadata>>, SourceError> {
    let selection = source.selection(shard, Vec::new(), i64::MIN, i64::MAX);
    let request = wire::MetadataRequest { selection: Some(selection), metric: metric.map(str::to_string) };
    let answer = source.ask_peers(shard, |mut client| {
        let request = request.clone();
        async move { client.metadata(request).await }
    })?;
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
    use super::*;

    #[test]
    fn what_a_peer_answers_reads_as_it_was() {
        let exemplar = Exemplar { timestamp_ms: -5, value: 2.5, labels: vec![("trace_id".into(), "a".into())] };
        let mut canonical = Vec::new();
        storage::labels::canonicalize(&mut vec![("__name__", "up")], &mut canonical).expect("valid");
        let series = series_from_wire(series_to_wire(canonical, vec![exemplar.clone().into()]));
        assert_eq!(series, (Labels::from_pairs([("__name__", "up")]), vec![exemplar.into()]));
        let entry = Metadata { metric: "up".into(), metric_type: MetricType::StateSet, help: "h".into(), unit: "u".into() };
        assert_eq!(metadata_from_wire(metadata_to_wire(entry.clone().into())), entry);
    }

    #[test]
    fn shared_labels_count_for_every_series_of_every_shard() {
        let of_shard = vec![(Labels::from_pairs([("long", "x".repeat(1000))]), Vec::new()); 10];
        let mut bytes_left = 15_000;
        assert!(charge(label_bytes(&of_shard), &mut bytes_left).is_ok());
        assert!(matches!(charge(label_bytes(&of_shard), &mut bytes_left), Err(SourceError::TooLarge(_))));
    }
}
