//! Writes the samples of rules through the normal write path.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use alerting::rules::NOTIFY_LABEL;
use bytes::Bytes;
use formats::columns::SampleColumns;
use formats::decode_error::DecodeError;
use futures::future::join_all;
use model::histogram::Histogram;
use model::labels::{Labels, METRIC_NAME};
use model::sample::{STALE_MARKER_BITS, SampleValue};
use promql::value::Sample;
use storage::batch::ConflictPolicy;

use crate::coordination::batcher::Batcher;
use crate::fairness::Client;
use crate::ingest::origin::{Origin, Origins, Protocol};
use crate::ingest::raw_body::RawBody;
use crate::ingest::refusals::RefusalCause;
use crate::ingest::write_report::WriteFailure;
use crate::ingest::writer::{WriteRules, Writer};

/// Evaluating an iteration again gives the same samples, or better ones because more data has arrived.
const RULES: WriteRules =
    WriteRules { conflicts: ConflictPolicy::LastWriteWins, reports_conflicts: false, may_be_ha_pair: false, has_linear_cost: false };
/// The size of a staged sample without its labels and buckets.
const SAMPLE_BYTES: usize = 32;

/// The size limit of a write that several groups share.
const BATCH_BYTES: usize = 256 << 10;
/// The longest time for which a shared write delays the next one.
const BATCH_WAIT_MAX: Duration = Duration::from_millis(100);
/// A larger result is split into several writes. Series share their labels in memory, but a write copies them.
const WRITE_BYTES: usize = 8 << 20;

/// `Ok(Some(_))` describes samples that were rejected.
type Written = Result<Option<String>, WriteFailure>;

/// Batches the samples of concurrent groups.
pub struct SampleWriter {
    writer: Arc<Writer>,
    batcher: Batcher<Part, Written>,
}

/// A range of a list of samples.
#[derive(Clone)]
struct Part {
    all: Arc<Vec<Sample>>,
    range: Range<usize>,
    /// The size when staged.
    bytes: usize,
}

impl Part {
    /// As many samples from `start` on as fit into one write.
    fn of(all: &Arc<Vec<Sample>>, start: usize) -> Part {
        let mut part = Part { all: Arc::clone(all), range: start..start, bytes: 0 };
        while let Some(sample) = all.get(part.range.end).filter(|_| part.bytes < WRITE_BYTES) {
            part.bytes += staged_bytes(sample);
            part.range.end += 1;
        }
        part
    }

    fn samples(&self) -> &[Sample] {
        &self.all[self.range.clone()]
    }
}

/// The size of a sample in a write.
pub fn staged_bytes(sample: &Sample) -> usize {
    SAMPLE_BYTES + bucket_bytes(sample) + sample.labels.iter().map(|label| label.name.len() + label.value.len() + 2).sum::<usize>()
}

/// The size of a sample's histogram; 0 for a float.
pub fn bucket_bytes(sample: &Sample) -> usize {
    sample.value.histogram().map_or(0, |histogram| histogram.size_in_samples() * 16)
}

impl SampleWriter {
    pub fn new(writer: Arc<Writer>) -> SampleWriter {
        let shared = Arc::clone(&writer);
        SampleWriter { writer, batcher: Batcher::new(BATCH_BYTES, BATCH_WAIT_MAX, move |parts| write_together(Arc::clone(&shared), parts)) }
    }

    /// Returns when the samples are replicated, so that the next query sees them. Unlike [`Self::write_alone`], it does not record
    /// rejections.
    pub async fn write(&self, samples: Arc<Vec<Sample>>) -> Written {
        let part = Part::of(&samples, 0);
        if part.bytes > BATCH_BYTES {
            // A large write would delay the other groups.
            return self.write_alone(samples, Origins::of_rules()).await;
        }
        let bytes = part.bytes;
        self.batcher.submit(part, bytes).await.unwrap_or_else(|| Err(WriteFailure::Unavailable("the write was aborted".to_owned())))
    }

    /// Records the values of `earlier` that these samples are about to replace.
    pub fn record_replaced<'s>(&self, earlier: &WrittenSeries, samples: impl Iterator<Item = &'s Sample>) {
        if !earlier.0.is_empty() {
            record_replaced(&self.writer, samples.filter(|sample| earlier.has_other_value(sample)));
        }
    }

    /// Records the samples that a recording rule discarded because it failed after its query.
    pub fn record_discarded(&self, rule: &str, samples: usize, error: &str) {
        let cause = if error.contains("same labelset") { RefusalCause::Conflict } else { RefusalCause::TooLarge };
        let origin = Origin::new(Protocol::Rule, Client::Node, format!("rule {rule}"));
        self.writer.refusals().record_samples(&origin, cause, samples as u64, error);
    }

    /// Writes the samples in parts, and records rejected ones under `origins`.
    pub async fn write_alone(&self, samples: Arc<Vec<Sample>>, origins: Origins) -> Written {
        let (mut part, mut refused) = (Part::of(&samples, 0), None);
        while !part.range.is_empty() {
            refused = refused.or(write(&self.writer, origins.clone(), vec![part.clone()]).await?);
            part = Part::of(&part.all, part.range.end);
        }
        Ok(refused)
    }
}

async fn write_together(writer: Arc<Writer>, parts: Vec<Part>) -> Vec<Written> {
    match write(&writer, Origins::of_rules(), parts.clone()).await {
        Ok(None) => parts.iter().map(|_| Ok(None)).collect(),
        Err(WriteFailure::Unavailable(error)) => parts.iter().map(|_| Err(WriteFailure::Unavailable(error.clone()))).collect(),
        // Separate writes show which part is at fault. Writing the others again is harmless.
        _ => join_all(parts.into_iter().map(|part| write(&writer, Origins::of_rules(), vec![part]))).await,
    }
}

async fn write(writer: &Arc<Writer>, origins: Origins, parts: Vec<Part>) -> Written {
    let bytes = parts.iter().map(|part| part.bytes).sum();
    let staged = parts.clone();
    let stage = move |body: Bytes, columns: &mut SampleColumns| {
        staged.iter().flat_map(Part::samples).try_for_each(|sample| stage(sample, columns))?;
        Ok(body)
    };
    let report = writer.write(origins, RawBody::staged(bytes), RULES, stage).await?;
    if report.outcome.replaced > 0 {
        record_duplicates(writer, &parts);
    }
    Ok(report.refusals.errors().map(|errors| errors.to_string()))
}

/// Records the values that another rule of the same write has replaced. Values replaced by a repeated evaluation are not a loss.
fn record_duplicates(writer: &Writer, parts: &[Part]) {
    let (mut last, samples) = (HashMap::new(), parts.iter().flat_map(Part::samples).filter(|sample| !is_marker(sample)));
    record_replaced(writer, samples.filter_map(|sample| last.insert((&sample.labels, sample.time_ms), sample)));
}

fn record_replaced<'s>(writer: &Writer, mut replaced: impl Iterator<Item = &'s Sample>) {
    if let Some(first) = replaced.next() {
        let origin = Origin::new(Protocol::Rule, Client::Node, format!("rule {}", first.labels.metric_name()));
        let example = format!("two rules write {} at one time, and the later one counts", shown(first));
        writer.refusals().record_samples(&origin, RefusalCause::Replaced, 1 + replaced.count() as u64, &example);
    }
}

/// A sample's labels for messages, without `__notify__`, which may be a secret URL.
fn shown(sample: &Sample) -> Labels {
    sample.labels.without(NOTIFY_LABEL)
}

fn is_marker(sample: &Sample) -> bool {
    matches!(sample.value, SampleValue::Float(value) if value.to_bits() == STALE_MARKER_BITS)
}

/// The values that one evaluation has already written, by series hash. A histogram is represented by its sum.
#[derive(Default)]
pub struct WrittenSeries(HashMap<u64, u64>);

impl WrittenSeries {
    pub fn add<'s>(&mut self, samples: impl Iterator<Item = &'s Sample>) {
        for sample in samples.filter(|sample| !is_marker(sample)) {
            let (series, bits) = self.entry(sample);
            self.0.insert(series, bits);
        }
    }

    fn has_other_value(&self, sample: &Sample) -> bool {
        let (series, bits) = self.entry(sample);
        !is_marker(sample) && self.0.get(&series).is_some_and(|known| *known != bits)
    }

    fn entry(&self, sample: &Sample) -> (u64, u64) {
        let value = match &sample.value {
            SampleValue::Float(value) => *value,
            SampleValue::Histogram(histogram) => histogram.sum,
        };
        (self.0.hasher().hash_one(&sample.labels), value.to_bits())
    }
}

/// Converts a histogram for storage. The difference of two histograms can have negative counts, which cannot be stored.
fn histogram(sample: &Sample) -> Option<Result<Histogram, String>> {
    let SampleValue::Histogram(histogram) = &sample.value else { return None };
    let histogram = Histogram::from(&**histogram).reduced();
    let problem = histogram.validate().err().map(|problem| format!("{}: the histogram cannot be stored: {problem}", shown(sample)));
    Some(problem.map_or(Ok(histogram), Err))
}

fn stage(sample: &Sample, columns: &mut SampleColumns) -> Result<(), DecodeError> {
    let histogram = match histogram(sample) {
        Some(Err(problem)) => {
            columns.refuse(RefusalCause::InvalidValue, 1, || problem);
            return Ok(());
        }
        Some(Ok(histogram)) => Some(histogram),
        None => None,
    };
    let mark = columns.arena_mark();
    // `__notify__` may be a secret URL, so it must not appear in series.
    for label in sample.labels.iter().filter(|label| &*label.name != NOTIFY_LABEL) {
        columns.push_pair(label.name.as_bytes(), label.value.as_bytes());
    }
    columns.begin_series_from_arena(mark)?;
    // Alerts must be visible, so they are exempt from series limits while the node has a reserve of memory.
    if sample.labels.iter().any(|label| &*label.name == METRIC_NAME && matches!(&*label.value, "ALERTS" | "ALERTS_FOR_STATE")) {
        columns.exempt_from_limits();
    }
    match (&sample.value, histogram) {
        (_, Some(histogram)) => columns.push_histogram(sample.time_ms, &histogram),
        (SampleValue::Float(value), None) => columns.push_sample(sample.time_ms, *value),
        (SampleValue::Histogram(_), None) => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use model::histogram::FloatHistogram;
    use model::labels::Labels;
    use model::sample::{STALE_MARKER, is_stale};

    use super::*;

    #[test]
    fn samples_are_staged_with_their_labels_and_markers() {
        let sample = |value| Sample { labels: Labels::from_pairs([("__name__", "a"), ("__notify__", "x"), ("b", "c")]), time_ms: 7, value };
        let mut columns = SampleColumns::new();
        stage(&sample(SampleValue::Float(STALE_MARKER)), &mut columns).expect("fits");
        let whole = FloatHistogram { count: 1.0, zero_count: 1.0, ..FloatHistogram::default() };
        let negative = FloatHistogram { zero_count: -1.0, ..whole.clone() };
        for histogram in [whole, negative] {
            stage(&sample(SampleValue::Histogram(Arc::new(histogram))), &mut columns).expect("fits");
        }
        let mut labels = Vec::new();
        columns.labels(b"", 0, &mut labels).expect("valid");
        assert_eq!(labels, [("__name__", "a"), ("b", "c")]);
        assert!(is_stale(columns.values[0]) && columns.timestamps == [7, 7]);
        assert_eq!(columns.histogram_count(), 1);
    }

    #[test]
    fn series_that_share_a_long_label_are_written_in_parts() {
        let labels = model::labels::Labels::from_pairs([("long", "a".repeat(10_000))]);
        let all = Arc::new(vec![Sample { labels, time_ms: 0, value: SampleValue::Float(1.0) }; 1000]);
        let first = Part::of(&all, 0);
        assert!(first.bytes < WRITE_BYTES + 20_000 && first.range.end < 1000);
        assert_eq!(Part::of(&all, first.range.end).range, first.range.end..1000);
    }
}
