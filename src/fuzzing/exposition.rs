//! Imports of the text format and OpenMetrics: every series that is staged can be read back.

use formats::columns::SampleColumns;
use formats::text_import::decode;
use scraping::exposition::Format;

const NOW_MS: i64 = 1_700_000_000_000;

/// Imports the text format, or OpenMetrics if the first byte is odd. Its second bit adds labels as if from the URL.
pub fn exposition(bytes: &[u8]) {
    let Some((way, body)) = bytes.split_first() else { return };
    let mut columns = SampleColumns::default();
    let format = if way % 2 == 0 { Format::Text } else { Format::OpenMetrics };
    if decode(format, body, NOW_MS, &mut columns).is_err()
        || (way & 2 != 0 && columns.set_labels(body, &[("job".to_string(), "a".to_string())]).is_err())
    {
        return;
    }
    let mut pairs = Vec::new();
    for series in 0..columns.series_count() {
        let _ = (columns.labels(body, series, &mut pairs), columns.line(body, series));
        assert!(columns.samples(series).end <= columns.sample_count());
    }
}
