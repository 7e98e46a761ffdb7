//! `GET /federate`: the newest sample of each selected series, for another Prometheus to scrape.

use std::io::Write;
use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use formats::federation::family::{Newest, families, sort_by_family};
use formats::federation::format::{Format, Page};
use formats::federation::text::TextFormat;
use formats::federation::{protobuf, text};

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
use crate::query::whole_series::SeriesStream;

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
    let series = app.queries.whole_series(consistency, read.admitted).await?;
    let settings = app.bulk_read_settings();
    let now_ms = clock::now_ms();
    // A sample exactly as old as the lookback delta is excluded.
    let start_ms = now_ms - app.settings.query.lookback.as_millis() as i64 + 1;
    let mut head = [(header::CONTENT_TYPE, content_type)].into_response();
    answer::add_warnings(&mut head, &series.warnings);
    let written = answer::respond(read.delivery, head, move |out| {
        let mut samples = newest(series.select(&selectors, start_ms, now_ms)?, &settings)?;
        sort_by_family(&mut samples);
        write(out, &samples, format)
    });
    Ok(written.await?)
}

fn newest(mut selected: SeriesStream, settings: &BulkReadSettings) -> Result<Vec<Newest>, QueryFailure> {
    let mut samples = Vec::new();
    while let Some(series) = selected.next()? {
        samples.append(&mut Newest::of(&series, &settings.external_labels));
        if samples.len() > settings.federate_series_max {
            let most = settings.federate_series_max;
            return Err(QueryFailure::Execution(format!("more than {most} series (bulk_read.federate_series_max); select fewer")));
        }
    }
    Ok(samples)
}

fn write(out: &mut AnswerWriter, samples: &[Newest], format: Format) -> Result<(), QueryFailure> {
    let mut buffer = Vec::new();
    let as_text = match format.page {
        Page::Text => Some(TextFormat::Prometheus),
        Page::OpenMetrics(_) => Some(TextFormat::OpenMetrics),
        Page::Protobuf => None,
    };
    for family in families(samples) {
        match as_text {
            Some(text_format) => text::put_family(&mut buffer, family, text_format, format.escaping),
            None => protobuf::put_family(&mut buffer, family, format.escaping),
        }
        out.write_all(&buffer)?;
        buffer.clear();
    }
    if let Some(text_format) = as_text {
        text::put_end(&mut buffer, text_format);
    }
    Ok(out.write_all(&buffer)?)
}

#[cfg(test)]
mod tests {
    use formats::columns::SampleColumns;
    use formats::federation::family::NewestValue;
    use promql::labels::Label;
    use scraping::exposition::Escaping;
    use scraping::exposition::Format;

    use super::*;
    use crate::ingest::text_import::decode;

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
            text::put_family(&mut page, &samples, format, Escaping::AllowUtf8);
            text::put_end(&mut page, format);
            let mut columns = SampleColumns::new();
            let format = if format == TextFormat::Prometheus { Format::Text } else { Format::OpenMetrics };
            decode(format, &page, 0, &mut columns).expect("a page of our own");
            let bits = |values: &[f64]| values.iter().map(|value| value.to_bits()).collect::<Vec<_>>();
            assert_eq!(bits(&columns.values), bits(&values));
            assert!(columns.timestamps.iter().all(|&timestamp| timestamp == 1_700_000_000_123));
        }
    }
}
