//! Converts native histograms from storage to the engine's form, on this node and between nodes.

use std::sync::Arc;

use model::histogram::{CounterResetHint, FloatHistogram, Histogram};
use model::sample::is_stale;
use promql::source::{SeriesBuffer, SourceError};
use storage::StorageError;
use storage::chunk::Encoder;
use storage::histogram::chunk::{HistogramSample, encode_first};

use crate::query::admission::QueryDeadline;

/// Converts the histograms of one series, each with its ascending position among the series' samples.
///
/// The counter reset hints are those that Prometheus' storage would give: "no reset" for a counter sample that continues the previous one,
/// otherwise "unknown", which functions resolve by comparison. Prometheus' storage never says "reset", because `a + b` has no result where
/// the hints contradict each other. Here that hint is kept only where the sender reports a reset that no comparison would find.
pub fn to_engine(histograms: impl Iterator<Item = (u32, Histogram)>, into: &mut Vec<(u32, Arc<FloatHistogram>)>) {
    for (position, histogram) in histograms {
        let mut float = FloatHistogram::from(histogram);
        let is_reported = float.counter_reset_hint == CounterResetHint::Reset;
        // The sender's "no reset" refers to the previous sample that it sent, which need not be the previous one here.
        if float.counter_reset_hint != CounterResetHint::Gauge {
            float.counter_reset_hint = CounterResetHint::Unknown;
        }
        let before = into.last().filter(|(before, _)| before + 1 == position).map(|(_, before)| before);
        if let Some(before) = before.filter(|before| !is_stale(before.sum)) {
            if float.custom_values == before.custom_values {
                float.custom_values = Arc::clone(&before.custom_values);
            }
            let comparable = before.counter_reset_hint != CounterResetHint::Gauge && !is_stale(float.sum);
            if comparable && float.counter_reset_hint == CounterResetHint::Unknown && !float.detect_reset(before) {
                float.counter_reset_hint = if is_reported { CounterResetHint::Reset } else { CounterResetHint::NotReset };
            }
        }
        into.push((position, Arc::new(float)));
    }
}

/// Takes the histograms at these positions out of the columns of a series, so that only floats stay.
pub fn take_out(histograms: &mut Vec<(u32, Histogram)>, timestamps: &mut Vec<i64>, values: &mut Vec<f64>) -> Vec<HistogramSample> {
    let positions: Vec<u32> = histograms.iter().map(|(position, _)| *position).collect();
    let taken = histograms.drain(..).map(|(position, histogram)| (timestamps[position as usize], histogram)).collect();
    let mut next = positions.iter().peekable();
    let mut kept = 0;
    for at in 0..timestamps.len() {
        if next.next_if(|position| **position as usize == at).is_some() {
            continue;
        }
        (timestamps[kept], values[kept]) = (timestamps[at], values[at]);
        kept += 1;
    }
    timestamps.truncate(kept);
    values.truncate(kept);
    taken
}

/// Encodes the histograms of a series for another node. Fails beyond `bytes_max`, or at the deadline.
pub fn encode(
    encoder: &mut Encoder,
    base_ms: i64,
    mut samples: &[HistogramSample],
    bytes_max: usize,
    deadline: &QueryDeadline,
) -> Result<Vec<u8>, SourceError> {
    let mut out = Vec::new();
    while !samples.is_empty() {
        deadline.check("encoding histograms")?;
        samples = encode_first(encoder, base_ms, samples, &mut out);
        if out.len() > bytes_max {
            return Err(SourceError::TooLarge(StorageError::SeriesTooLarge(bytes_max).to_string()));
        }
    }
    Ok(out)
}

/// Merges time-ordered histograms into the floats of a series.
pub fn put_in(samples: Vec<HistogramSample>, buffer: &mut SeriesBuffer) {
    if samples.is_empty() {
        return;
    }
    let (timestamps, values) = (std::mem::take(&mut buffer.timestamps), std::mem::take(&mut buffer.values));
    let mut floats = timestamps.into_iter().zip(values).peekable();
    let mut placed = Vec::with_capacity(samples.len());
    for (time, histogram) in samples {
        while let Some((float_time, value)) = floats.next_if(|float| float.0 < time) {
            buffer.timestamps.push(float_time);
            buffer.values.push(value);
        }
        placed.push((buffer.timestamps.len() as u32, histogram));
        buffer.timestamps.push(time);
        buffer.values.push(f64::NAN);
    }
    for (float_time, value) in floats {
        buffer.timestamps.push(float_time);
        buffer.values.push(value);
    }
    to_engine(placed.into_iter(), &mut buffer.histograms);
}

#[cfg(test)]
mod tests {
    use model::histogram::Counts;

    use super::*;

    fn counter(count: u64) -> Histogram {
        Histogram {
            reset_hint: CounterResetHint::NotReset,
            schema: 0,
            zero_threshold: 0.0,
            sum: count as f64,
            counts: Counts::Integer { count, zero_count: 0, positive: vec![count], negative: vec![] },
            positive_spans: vec![model::histogram::Span { offset: 1, length: 1 }],
            negative_spans: vec![],
            custom_values: vec![],
        }
    }

    #[test]
    fn resets_are_found_by_comparison() {
        let reported = Histogram { reset_hint: CounterResetHint::Reset, ..counter(20) };
        let gauge = Histogram { reset_hint: CounterResetHint::Gauge, ..counter(1) };
        let samples = [(0, counter(5)), (1, counter(7)), (2, counter(6)), (3, reported), (5, counter(30)), (6, gauge), (7, counter(40))];
        let mut converted = Vec::new();
        to_engine(samples.into_iter(), &mut converted);
        let hints: Vec<CounterResetHint> = converted.iter().map(|(_, histogram)| histogram.counter_reset_hint).collect();
        use CounterResetHint::{Gauge, NotReset, Reset, Unknown};
        assert_eq!(hints, [Unknown, NotReset, Unknown, Reset, Unknown, Gauge, Unknown]);
    }

    #[test]
    fn what_is_taken_out_is_put_in_again() {
        let mut histograms = vec![(0, counter(1)), (3, counter(2))];
        let (mut timestamps, mut values) = (vec![10, 20, 30, 40, 50], vec![f64::NAN, 2.0, 3.0, f64::NAN, 5.0]);
        let taken = take_out(&mut histograms, &mut timestamps, &mut values);
        assert_eq!((&timestamps[..], &values[..]), (&[20, 30, 50][..], &[2.0, 3.0, 5.0][..]));
        let mut buffer = SeriesBuffer { timestamps, values, ..SeriesBuffer::default() };
        put_in(taken, &mut buffer);
        assert_eq!(buffer.timestamps, [10, 20, 30, 40, 50]);
        assert_eq!(
            buffer.histograms.iter().map(|(position, histogram)| (*position, histogram.count)).collect::<Vec<_>>(),
            [(0, 1.0), (3, 2.0)]
        );
        assert_eq!(buffer.values[4], 5.0);
    }

    #[test]
    fn encoding_for_another_node_ends_at_its_limit_or_deadline() {
        let encoded = |bytes_max, seconds| {
            let deadline = QueryDeadline::at(std::time::Instant::now() + std::time::Duration::from_secs(seconds));
            encode(&mut Encoder::new(), 0, &[(0, Histogram::stale())], bytes_max, &deadline)
        };
        assert!(matches!(
            [encoded(1000, 3600), encoded(1, 3600), encoded(1000, 0)],
            [Ok(_), Err(SourceError::TooLarge(_)), Err(SourceError::Timeout(_))]
        ));
    }
}
