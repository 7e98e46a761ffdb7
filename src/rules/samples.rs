//! What rules write: through the same way as every other write.

use std::sync::Arc;

use bytes::Bytes;
use formats::columns::SampleColumns;
use formats::decode_error::DecodeError;
use promql::histogram::{CounterResetHint, FloatHistogram, Span};
use promql::sample::SampleValue;
use promql::value::Sample;
use storage::Histogram;
use storage::batch::ConflictPolicy;
use storage::histogram::{Counts, ResetHint, Span as DiskSpan};
use tokio::sync::oneshot;

use super::joint_queue::JointQueue;
use super::native_rule::NOTIFY_LABEL;
use crate::fairness::Client;
use crate::ingest::refusals::Tolerance;
use crate::ingest::write_report::WriteFailure;
use crate::ingest::writer::{WriteRules, Writer};

/// A slot that is evaluated again gives the same, and where it does not, the later evaluation knew more.
const RULES: WriteRules = WriteRules { tolerance: Tolerance::LabelsAndBounds, conflicts: ConflictPolicy::LastWriteWins, has_pairs: false };
/// What a sample with its labels takes, about: many are staged on a thread of their own.
const SAMPLE_BYTES: usize = 200;

/// Samples of several groups that are written together.
const TOGETHER_MAX: usize = 1000;

/// What cannot be stored is told as an error's text.
type Written = Result<Option<String>, WriteFailure>;

/// One a node.
pub struct SampleWriter {
    writer: Arc<Writer>,
    queue: JointQueue<Waiting>,
}

struct Waiting {
    samples: Arc<Vec<Sample>>,
    answer: oneshot::Sender<Written>,
}

impl SampleWriter {
    pub fn new(writer: Arc<Writer>) -> Arc<SampleWriter> {
        Arc::new(SampleWriter { writer, queue: JointQueue::default() })
    }

    /// Returns when the samples are replicated, so that the next query sees them.
    pub async fn write(self: &Arc<Self>, samples: Arc<Vec<Sample>>) -> Written {
        if samples.len() > TOGETHER_MAX {
            // Others would have to wait for them.
            return write(&self.writer, vec![samples]).await;
        }
        let (answer, written) = oneshot::channel();
        if self.queue.enter(Waiting { samples, answer }) {
            tokio::spawn(Arc::clone(self).serve());
        }
        written.await.unwrap_or_else(|_| Err(WriteFailure::Unavailable("this node is stopping".to_owned())))
    }

    async fn serve(self: Arc<Self>) {
        loop {
            let together = self.queue.next(TOGETHER_MAX, |waiting| waiting.samples.len());
            if together.is_empty() {
                return;
            }
            self.write_together(together).await;
        }
    }

    async fn write_together(&self, together: Vec<Waiting>) {
        let written = write(&self.writer, together.iter().map(|waiting| Arc::clone(&waiting.samples)).collect()).await;
        for Waiting { samples, answer } in together {
            let written = match &written {
                Ok(None) => Ok(None),
                Err(WriteFailure::Unavailable(error)) => Err(WriteFailure::Unavailable(error.clone())),
                // Alone it is known whose fault it is. Writing the others again is harmless.
                _ => write(&self.writer, vec![samples]).await,
            };
            // Who does not wait any more has lost its group.
            let _ = answer.send(written);
        }
    }
}

async fn write(writer: &Arc<Writer>, samples: Vec<Arc<Vec<Sample>>>) -> Written {
    let bytes = samples.iter().map(|samples| samples.len()).sum::<usize>() * SAMPLE_BYTES;
    let broken = samples.iter().flat_map(|samples| samples.iter()).find_map(|sample| histogram(sample)?.err());
    let stage = move |body: Bytes, columns: &mut SampleColumns| {
        samples.iter().flat_map(|samples| samples.iter()).try_for_each(|sample| stage(sample, columns))?;
        Ok(body)
    };
    let report = writer.write(&Client::Node, Bytes::new(), Some(bytes), RULES, stage).await?;
    if broken.is_some() {
        return Ok(broken);
    }
    Ok((report.refusals.sample_count() > 0).then(|| format!("some samples cannot be stored: {}", report.refusals)))
}

/// In the form of the disk. A difference of histograms can have negative counts, which cannot be stored.
fn histogram(sample: &Sample) -> Option<Result<Histogram, String>> {
    let SampleValue::Histogram(histogram) = &sample.value else { return None };
    let histogram = to_disk(histogram).reduced();
    let problem = histogram.validate().err().map(|problem| format!("{}: the histogram cannot be stored: {problem}", sample.labels));
    Some(problem.map_or(Ok(histogram), Err))
}

fn stage(sample: &Sample, columns: &mut SampleColumns) -> Result<(), DecodeError> {
    let histogram = match histogram(sample) {
        Some(Err(_)) => return Ok(()),
        Some(Ok(histogram)) => Some(histogram),
        None => None,
    };
    let mark = columns.arena_mark();
    // Who is told is nobody's business who reads series, and may be a secret address.
    for label in sample.labels.iter().filter(|label| &*label.name != NOTIFY_LABEL) {
        columns.push_pair(label.name.as_bytes(), label.value.as_bytes());
    }
    columns.begin_series_from_arena(mark)?;
    match (&sample.value, histogram) {
        (_, Some(histogram)) => columns.push_histogram(sample.time_ms, &histogram),
        (SampleValue::Float(value), None) => columns.push_sample(sample.time_ms, *value),
        (SampleValue::Histogram(_), None) => {}
    }
    Ok(())
}

fn to_disk(histogram: &FloatHistogram) -> Histogram {
    let spans = |spans: &[Span]| spans.iter().map(|span| DiskSpan { offset: span.offset, length: span.length }).collect();
    Histogram {
        reset_hint: match histogram.counter_reset_hint {
            CounterResetHint::Unknown => ResetHint::Unknown,
            CounterResetHint::Reset => ResetHint::Reset,
            CounterResetHint::NotReset => ResetHint::NotReset,
            CounterResetHint::Gauge => ResetHint::Gauge,
        },
        schema: histogram.schema,
        zero_threshold: histogram.zero_threshold,
        sum: histogram.sum,
        counts: Counts::Float {
            count: histogram.count,
            zero_count: histogram.zero_count,
            positive: histogram.positive_buckets.clone(),
            negative: histogram.negative_buckets.clone(),
        },
        positive_spans: spans(&histogram.positive_spans),
        negative_spans: spans(&histogram.negative_spans),
        custom_values: histogram.custom_values.to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use promql::labels::Labels;
    use promql::sample::{STALE_MARKER, is_stale};

    #[test]
    fn samples_are_staged_with_their_labels_and_markers() {
        let sample = |value| Sample { labels: Labels::from_pairs([("__name__", "a"), ("__notify__", "x"), ("b", "c")]), time_ms: 7, value };
        let mut columns = SampleColumns::new();
        stage(&sample(SampleValue::Float(STALE_MARKER)), &mut columns).expect("room");
        let whole = FloatHistogram { count: 1.0, zero_count: 1.0, ..FloatHistogram::default() };
        let negative = FloatHistogram { zero_count: -1.0, ..whole.clone() };
        for histogram in [whole, negative] {
            stage(&sample(SampleValue::Histogram(Arc::new(histogram))), &mut columns).expect("room");
        }
        let mut labels = Vec::new();
        columns.labels(b"", 0, &mut labels).expect("valid");
        assert_eq!(labels, [("__name__", "a"), ("b", "c")]);
        assert!(is_stale(columns.values[0]) && columns.timestamps == [7, 7]);
        assert_eq!(columns.histogram_count(), 1);
    }
}
