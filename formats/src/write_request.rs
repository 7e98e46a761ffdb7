//! Requests of remote write 1.0 as Tern sends them, in snappy's block format:
//! `WriteRequest { repeated TimeSeries timeseries = 1; repeated MetricMetadata metadata = 3; }`.

use model::labels::Labels;
use storage::Metadata;

use crate::remote_read::message::{put_bytes, put_message, put_unsigned};
use crate::remote_read::samples_answer::put_series;
use crate::stored_series::StoredSeries;

/// The body of a metadata request.
pub fn encode_metadata<'a>(entries: impl IntoIterator<Item = &'a Metadata>) -> Vec<u8> {
    let mut plain = Vec::new();
    for entry in entries {
        put_message(&mut plain, 3, |out| {
            put_unsigned(out, 1, entry.metric_type.number());
            for (field, text) in [(2, &entry.metric), (4, &entry.help), (5, &entry.unit)] {
                put_bytes(out, field, text.as_bytes());
            }
        });
    }
    packed(&plain)
}

/// The body of a request with samples.
pub fn encode<'s>(series: impl IntoIterator<Item = &'s StoredSeries>) -> Vec<u8> {
    let mut plain = Vec::new();
    series.into_iter().for_each(|series| put_message(&mut plain, 1, |out| put_series(out, series, &Labels::empty())));
    packed(&plain)
}

fn packed(plain: &[u8]) -> Vec<u8> {
    // Cannot fail: only inputs of 4 GiB and more do.
    snap::raw::Encoder::new().compress_vec(plain).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::columns::SampleColumns;
    use crate::remote_write::v1;
    use storage::MetricType;

    #[test]
    fn metadata_comes_back() {
        let entry = |metric: &str, metric_type| Metadata { metric: metric.into(), metric_type, help: "Why.".into(), unit: "s".into() };
        let sent = [entry("a", MetricType::Counter), entry("b", MetricType::Unknown)];
        let plain = snap::raw::Decoder::new().decompress_vec(&encode_metadata(&sent)).expect("snappy");
        let mut columns = SampleColumns::default();
        v1::decode(&plain, &mut columns).expect("a request");
        assert_eq!(columns.metadata, sent);
    }

    #[test]
    fn what_is_sent_is_what_the_decoder_takes() {
        let series = |name: &str, values: &[f64]| StoredSeries {
            labels: Labels::from_pairs([("__name__", name), ("job", "a")]),
            timestamps: (0..values.len() as i64).map(|at| 1_000 + at * 15_000).collect(),
            values: values.to_vec(),
            histograms: Vec::new(),
        };
        let sent = [series("one", &[1.5, -0.0]), series("two", &[f64::INFINITY])];
        let packed = encode(&sent);
        let plain = snap::raw::Decoder::new().decompress_vec(&packed).expect("snappy");
        let mut columns = SampleColumns::default();
        v1::decode(&plain, &mut columns).expect("a request");
        assert_eq!((columns.series_count(), columns.timestamps.as_slice()), (2, &[1_000, 16_000, 1_000][..]));
        assert_eq!(columns.values.iter().map(|value| value.to_bits()).collect::<Vec<_>>(), [1.5, -0.0, f64::INFINITY].map(f64::to_bits));
    }
}
