//! `prometheus.Histogram`, as non-streamed responses carry it alongside float samples.
//!
//! ```text
//! Histogram  { oneof { uint64 count_int = 1; double count_float = 2; }  double sum = 3; sint32 schema = 4; double zero_threshold = 5;
//!              oneof { uint64 zero_count_int = 6; double zero_count_float = 7; }
//!              repeated BucketSpan negative_spans = 8; repeated sint64 negative_deltas = 9; repeated double negative_counts = 10;
//!              repeated BucketSpan positive_spans = 11; repeated sint64 positive_deltas = 12; repeated double positive_counts = 13;
//!              CounterResetHint reset_hint = 14; int64 timestamp = 15; repeated double custom_values = 16; }
//! BucketSpan { sint32 offset = 1; uint32 length = 2; }
//! ```

use model::histogram::{CounterResetHint, Counts, Histogram};

use crate::remote_read::message::{
    put_differences, put_double, put_float, put_floats, put_integer, put_signed, put_spans, put_unsigned, put_whole,
};

/// Appends the content of the message.
pub fn put_histogram(out: &mut Vec<u8>, timestamp_ms: i64, histogram: &Histogram) {
    // The member of the `oneof` shows whether the counts are integers, so it is written even if it is zero.
    match &histogram.counts {
        Counts::Integer { count, .. } => put_whole(out, 1, *count),
        Counts::Float { count, .. } => put_float(out, 2, *count),
    }
    put_double(out, 3, histogram.sum);
    put_signed(out, 4, i64::from(histogram.schema));
    put_double(out, 5, histogram.zero_threshold);
    match &histogram.counts {
        Counts::Integer { zero_count, positive, negative, .. } => {
            put_whole(out, 6, *zero_count);
            put_spans(out, 8, &histogram.negative_spans);
            put_differences(out, 9, negative);
            put_spans(out, 11, &histogram.positive_spans);
            put_differences(out, 12, positive);
        }
        Counts::Float { zero_count, positive, negative, .. } => {
            put_float(out, 7, *zero_count);
            put_spans(out, 8, &histogram.negative_spans);
            put_floats(out, 10, negative);
            put_spans(out, 11, &histogram.positive_spans);
            put_floats(out, 13, positive);
        }
    }
    put_unsigned(out, 14, reset_hint(histogram.reset_hint));
    put_integer(out, 15, timestamp_ms);
    put_floats(out, 16, &histogram.custom_values);
}

/// The sender's hint refers to the previous sample that it sent, which need not be the previous one here.
fn reset_hint(hint: CounterResetHint) -> u64 {
    match hint {
        CounterResetHint::Unknown | CounterResetHint::NotReset => 0,
        CounterResetHint::Reset => 1,
        CounterResetHint::Gauge => 3,
    }
}
