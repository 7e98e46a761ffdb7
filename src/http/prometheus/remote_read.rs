//! `POST /api/v1/read`: Prometheus remote read, plain and streamed.

use std::io::Write;
use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use formats::compression;
use formats::remote_read::chunked_answer::FrameWriter;
use formats::remote_read::request::{AnswerKind, ReadQuery, decode};
use formats::remote_read::samples_answer::{AnswerLimits, AnswerTooLarge, SamplesAnswer};
use model::matcher::Matcher;

use crate::config::BulkReadSettings;
use crate::http::App;
use crate::http::admission::Read;
use crate::http::enforced_matchers;
use crate::http::failure::plain::PlainFailure;
use crate::http::failure::{Failure, Kind};
use crate::http::params::Params;
use crate::http::request;
use crate::http::transport::answer;
use crate::http::transport::body::Received;
use crate::http::transport::encoding::Encoding;
use crate::query::admission::{Cancel, QueryDeadline};
use crate::query::whole_series::{Held, WholeSeries};
use crate::system::blocking::spawn_blocking;

/// The queries of a request, and the matchers that are enforced on each.
struct Selections {
    queries: Vec<ReadQuery>,
    conditions: Vec<Matcher>,
    settings: BulkReadSettings,
}

impl Selections {
    fn selectors(&self, query: &ReadQuery) -> Vec<Vec<Matcher>> {
        vec![[&self.conditions[..], &query.inner_matchers(&self.settings.external_labels)].concat()]
    }
}

/// May block: admission runs this handler on a blocking thread.
pub async fn read(
    State(app): State<Arc<App>>,
    read: Read,
    headers: HeaderMap,
    params: Params,
    body: Received,
) -> Result<Response, PlainFailure> {
    let mut held = read.delivery.budget.held(&read.delivery.client);
    let reserve = |bytes: usize| held.grow(bytes).map_err(|error| Failure::new(Kind::Unavailable, error.to_string()));
    // Limited like any other query: its matchers are copied, sent to peers and quoted in errors, and none of that is counted.
    let body = compression::decompress_counted("snappy", body.bytes().clone(), app.settings.query.text_bytes, reserve).map_err(advised)?;
    let request = decode(&body).map_err(PlainFailure::bad_request)?;
    drop((body, held));
    let consistency = request::consistency(&app, &params, &headers)?;
    let conditions = enforced_matchers::enforced(&app, &params)?;
    let selections = Selections { queries: request.queries, conditions, settings: app.bulk_read_settings() };
    let series = app.queries.whole_series(consistency, read.admitted.clone()).await?;
    let warnings = series.warnings.clone();
    let mut response = match request.answer_kind {
        AnswerKind::Samples => samples(read, series, selections).await?,
        AnswerKind::StreamedChunks => chunks(read, series, selections).await?,
    };
    answer::add_warnings(&mut response, &warnings);
    Ok(response)
}

fn advised(failure: Failure) -> Failure {
    match failure.kind {
        Kind::TooLarge => {
            Failure::new(Kind::TooLarge, format!("{}; send fewer or shorter matchers, or raise query.text_bytes", failure.text))
        }
        _ => failure,
    }
}

async fn samples(read: Read, series: WholeSeries, selections: Selections) -> Result<Response, PlainFailure> {
    let cancel = Cancel::default();
    let deadline = cancel.deadline(read.admitted.deadline());
    let job = spawn_blocking(move || (collect_samples(&series, &selections, &deadline), series));
    let (joined, series) = job.await.map_err(|error| PlainFailure::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    let pieces = joined?.finish().map_err(PlainFailure::bad_request)?;
    let length: usize = pieces.iter().map(|piece| piece.len()).sum();
    let mut head = [(header::CONTENT_TYPE, "application/x-protobuf"), (header::CONTENT_ENCODING, "snappy")].into_response();
    head.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from(length));
    let mut delivery = read.delivery;
    // It is compressed already.
    delivery.encoding = Encoding::Identity;
    let written = answer::respond(delivery, head, move |out| {
        let _held = series;
        // Each piece is freed as soon as it is written.
        pieces.into_iter().try_for_each(|piece| Ok(out.write_all(&piece)?))
    });
    Ok(written.await?)
}

fn collect_samples(series: &WholeSeries, selections: &Selections, deadline: &QueryDeadline) -> Result<SamplesAnswer, PlainFailure> {
    let too_large = |problem: AnswerTooLarge| PlainFailure::bad_request(problem);
    let settings = &selections.settings;
    let limits = AnswerLimits { samples: settings.samples_max, bytes: settings.answer_bytes };
    let mut answer = SamplesAnswer::new(limits);
    for query in &selections.queries {
        answer.begin_query().map_err(too_large)?;
        let mut selected = series.select(&selections.selectors(query), query.start_ms, query.end_ms, deadline)?;
        while let Some(pieces) = selected.next_pieces(series, settings.answer_bytes)? {
            answer.add_pieces(pieces, &settings.external_labels).map_err(too_large)?;
            series.hold(Held::Pieces, 0, deadline)?;
            series.hold(Held::Response, answer.packed_bytes(), deadline)?;
        }
    }
    Ok(answer)
}

async fn chunks(read: Read, series: WholeSeries, selections: Selections) -> Result<Response, PlainFailure> {
    let head = [(header::CONTENT_TYPE, "application/x-streamed-protobuf; proto=prometheus.ChunkedReadResponse")].into_response();
    let mut delivery = read.delivery;
    delivery.encoding = Encoding::Identity;
    let written = answer::respond(delivery, head, move |out| {
        let settings = &selections.settings;
        let mut buffer = Vec::new();
        for (position, query) in selections.queries.iter().enumerate() {
            let mut frames = FrameWriter::new(position, settings.frame_bytes);
            let mut selected = series.select(&selections.selectors(query), query.start_ms, query.end_ms, &out.deadline)?;
            while let Some(series) = selected.next()? {
                match selected.continues(&series) {
                    true => frames.write_piece(&series, &settings.external_labels, &mut buffer),
                    false => frames.write(&series, &settings.external_labels, &mut buffer),
                }
                out.write_all(&buffer)?;
                buffer.clear();
            }
        }
        Ok(())
    });
    Ok(written.await?)
}
