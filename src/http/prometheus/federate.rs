//! `GET /federate`: the newest sample of each selected series, for another Prometheus to scrape.

use std::io::{BufWriter, IntoInnerError, Write};
use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use formats::federation::family::{Newest, families, sort_by_family};
use formats::federation::format::{Format, Page};
use formats::federation::text::TextFormat;
use formats::federation::{protobuf, text};
use formats::stored_series::StoredSeries;

use crate::clock;
use crate::config::BulkReadSettings;
use crate::http::App;
use crate::http::admission::Read;
use crate::http::enforced_matchers;
use crate::http::failure::plain::PlainFailure;
use crate::http::params::Params;
use crate::http::request;
use crate::http::transport::answer::{self, AnswerWriter};
use crate::query::failure::QueryFailure;
use crate::query::whole_series::{Held, SeriesStream};

pub async fn federate(State(app): State<Arc<App>>, read: Read, headers: HeaderMap, params: Params) -> Result<Response, PlainFailure> {
    let mut selectors = request::any_selectors(&app, &params)?;
    if !selectors.is_empty() {
        enforced_matchers::enforce(&mut selectors, &app, &params)?;
    }
    let consistency = request::consistency(&app, &params, &headers)?;
    let accept: Vec<&str> = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok()).collect();
    let format = Format::negotiate(&accept.join(","));
    let content_type = HeaderValue::from_str(&format.content_type());
    let content_type = content_type.map_err(|error| PlainFailure::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    let mut series = app.queries.whole_series(consistency, read.admitted).await?;
    series.only_newest = true;
    let (settings, bytes_max) = (app.bulk_read_settings(), app.settings.query.memory_bytes);
    let now_ms = clock::now_ms();
    // A sample exactly as old as the lookback delta is excluded.
    let start_ms = now_ms - app.settings.query.lookback.as_millis() as i64 + 1;
    let mut head = [(header::CONTENT_TYPE, content_type)].into_response();
    answer::add_warnings(&mut head, &series.warnings);
    let written = answer::respond(read.delivery, head, move |out| {
        let mut selected = series.select(&selectors, start_ms, now_ms, &out.deadline)?;
        let deadline = out.deadline.clone();
        let last_pieces = std::iter::from_fn(move || next_last_piece(&mut selected).transpose());
        let mut samples = newest(last_pieces, &settings, bytes_max, |bytes| series.hold(Held::Response, bytes, &deadline))?;
        sort_by_family(&mut samples);
        write(out, &samples, format)
    });
    Ok(written.await?)
}

/// The next series; of a large one, only its last piece.
fn next_last_piece(selected: &mut SeriesStream) -> Result<Option<StoredSeries>, QueryFailure> {
    while let Some(series) = selected.next()? {
        if !selected.continues(&series) {
            return Ok(Some(series));
        }
    }
    Ok(None)
}

/// Families are sorted by name, so all samples are held until the last one is read: at most `bytes_max` of them. `hold` gets their memory
/// as it grows, and may block.
fn newest(
    selected: impl Iterator<Item = Result<StoredSeries, QueryFailure>>,
    settings: &BulkReadSettings,
    bytes_max: usize,
    mut hold: impl FnMut(usize) -> Result<(), QueryFailure>,
) -> Result<Vec<Newest>, QueryFailure> {
    let (mut samples, mut bytes) = (Vec::new(), 0);
    for series in selected {
        let series = series?;
        let mut copied_bytes = copied_bytes(&series);
        for sample in Newest::of(&series, &settings.external_labels) {
            bytes += sample.bytes() + std::mem::take(&mut copied_bytes);
            samples.push(sample);
            if samples.len() > settings.federate_series_max {
                let most = settings.federate_series_max;
                return Err(QueryFailure::Execution(format!("more than {most} series (bulk_read.federate_series_max); select fewer")));
            }
            if bytes > bytes_max {
                let problem = format!("the samples take more than {bytes_max} bytes (query.memory_bytes); select fewer");
                return Err(QueryFailure::Execution(problem));
            }
            hold(bytes)?;
        }
    }
    Ok(samples)
}

/// The memory of the texts that only this series has. A local series shares its texts with the index; one from another node does not.
fn copied_bytes(series: &StoredSeries) -> usize {
    let texts = series.labels.iter().flat_map(|label| [&label.name, &label.value]);
    texts.filter(|text| Arc::strong_count(text) == 1).map(|text| size_of::<Arc<str>>() + text.len()).sum()
}

fn write(out: &mut AnswerWriter, samples: &[Newest], format: Format) -> Result<(), QueryFailure> {
    let as_text = match format.page {
        Page::Text => Some(TextFormat::Prometheus),
        Page::OpenMetrics(_) => Some(TextFormat::OpenMetrics),
        Page::Protobuf => None,
    };
    let deadline = out.deadline.clone();
    let check = || deadline.check("federating").map_err(QueryFailure::from);
    let mut out = BufWriter::new(out);
    for family in families(samples) {
        match as_text {
            Some(text_format) => text::write_family(&mut out, family, text_format, format.escaping)?,
            None => protobuf::write_family(&mut out, family, format.escaping, check)?,
        }
    }
    let mut end = Vec::new();
    if let Some(text_format) = as_text {
        text::put_end(&mut end, text_format);
    }
    // `flush` would also flush the compressor.
    Ok(out.into_inner().map_err(IntoInnerError::into_error)?.write_all(&end)?)
}

#[cfg(test)]
mod tests {
    use formats::columns::SampleColumns;
    use formats::federation::family::NewestValue;
    use formats::text_import::decode;
    use model::labels::{Label, Labels};
    use scraping::exposition::Escaping;
    use scraping::exposition::Format;

    use super::*;
    use crate::config::{Layers, Manual};

    #[test]
    fn the_memory_of_the_samples_is_reported_as_it_grows() {
        let settings = BulkReadSettings::read(&Layers::defaults(Manual::read())).expect("the defaults");
        let labels = Labels::from_pairs([("__name__", "up")]);
        let _index = labels.as_slice().to_vec();
        let series = StoredSeries { labels, timestamps: vec![1], values: vec![1.0], histograms: Vec::new() };
        let mut held = Vec::new();
        let hold = |bytes: usize| {
            held.push(bytes);
            Ok(())
        };
        let samples = newest([Ok(series.clone()), Ok(series)].into_iter(), &settings, usize::MAX, hold).expect("no limit");
        assert_eq!(held, [samples[0].bytes(), samples[0].bytes() + samples[1].bytes()]);
    }

    /// Another Tern can import the output of federation without loss.
    #[test]
    fn pages_read_back_to_the_same_bits() {
        let values = [0.0, -0.0, 0.1, 1e-5, 1e300, 5e-324, 123_456_789.0, f64::INFINITY];
        let sample = |value: &f64| Newest {
            name: "a.b".into(),
            labels: vec![Label::new("l", "\"\\\n")],
            timestamp_ms: 1_700_000_000_123,
            value: NewestValue::Float(*value),
        };
        let samples: Vec<Newest> = values.iter().map(sample).collect();
        for format in [TextFormat::Prometheus, TextFormat::OpenMetrics] {
            let mut page = Vec::new();
            text::write_family(&mut page, &samples, format, Escaping::AllowUtf8).expect("memory");
            text::put_end(&mut page, format);
            let mut columns = SampleColumns::new();
            let format = if format == TextFormat::Prometheus { Format::Text } else { Format::OpenMetrics };
            decode(format, &page, 0, &mut columns).expect("a page of our own");
            let bits = |values: &[f64]| values.iter().map(|value| value.to_bits()).collect::<Vec<_>>();
            assert_eq!(bits(&columns.values), bits(&values));
            assert!(columns.timestamps.iter().all(|&timestamp| timestamp == 1_700_000_000_123));
        }
    }

    /// Remembers the length of the longest write.
    struct Longest(usize);

    impl Write for Longest {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0 = self.0.max(bytes.len());
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    /// The series of one histogram with thousands of bounds share their labels in memory, but not in the response.
    #[test]
    fn a_family_is_not_held_in_one_buffer() {
        let labels = vec![Label::new("long", "x".repeat(1000))];
        let family = vec![Newest { name: "h_bucket".into(), labels, timestamp_ms: 0, value: NewestValue::Float(1.0) }; 100];
        let mut longest = Longest(0);
        text::write_family(&mut longest, &family, TextFormat::Prometheus, Escaping::AllowUtf8).expect("no errors");
        protobuf::write_family(&mut longest, &family, Escaping::AllowUtf8, || std::io::Result::Ok(())).expect("no errors");
        assert!((1000..1100).contains(&longest.0), "{}", longest.0);
    }

    #[test]
    fn labels_from_another_node_count_with_their_texts() {
        let settings = BulkReadSettings::read(&Layers::defaults(Manual::read())).expect("the defaults");
        let received = |_| {
            let labels = Labels::from_pairs([("__name__", "up"), ("long", "x".repeat(16_000).as_str())]);
            Ok(StoredSeries { labels, timestamps: vec![1], values: vec![1.0], histograms: Vec::new() })
        };
        assert_eq!([60, 70].map(|count| newest((0..count).map(received), &settings, 1 << 20, |_| Ok(())).is_ok()), [true, false]);
    }
}
