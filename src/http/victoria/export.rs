//! `GET`, `POST /api/v1/export` and `/api/v1/export/csv`: exports whole series in VictoriaMetrics' formats.

use std::io::Write;
use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use formats::csv::encode::RowFields;
use formats::json_lines::encode::{ROWS_DEFAULT, write_series};
use formats::stored_series::StoredSeries;
use formats::time_text::EARLIEST_MS;

use crate::clock;
use crate::http::App;
use crate::http::admission::Read;
use crate::http::enforced_matchers;
use crate::http::failure::Failure;
use crate::http::params::Params;
use crate::http::request;
use crate::http::transport::answer;
use crate::query::failure::QueryFailure;

/// `match[]`, `start`, `end`, `max_rows_per_line`. (`reduce_mem_usage` changes nothing: memory is always bounded.)
pub async fn json_lines(State(app): State<Arc<App>>, read: Read, headers: HeaderMap, params: Params) -> Result<Response, Failure> {
    let rows_max = params.limit("max_rows_per_line")?.unwrap_or(ROWS_DEFAULT);
    export(&app, read, &headers, &params, "application/stream+json", move |out, series| Ok(write_series(out, series, rows_max)?)).await
}

/// The same parameters, and `format`: the fields of a row.
pub async fn csv(State(app): State<Arc<App>>, read: Read, headers: HeaderMap, params: Params) -> Result<Response, Failure> {
    let format =
        params.get("format").ok_or_else(|| Failure::parameter("format", "is missing, e.g. __name__,job,__value__,__timestamp__"))?;
    let fields = RowFields::parse(format).map_err(|problem| Failure::parameter("format", problem))?;
    export(&app, read, &headers, &params, "text/csv; charset=utf-8", move |out, series| {
        series.require_floats("CSV").map_err(|problem| QueryFailure::Execution(problem.to_string()))?;
        Ok(fields.write_series(out, series)?)
    })
    .await
}

async fn export(
    app: &App,
    read: Read,
    headers: &HeaderMap,
    params: &Params,
    content_type: &'static str,
    write: impl Fn(&mut dyn Write, &StoredSeries) -> Result<(), QueryFailure> + Send + 'static,
) -> Result<Response, Failure> {
    let mut selectors = request::selectors(app, params)?;
    if selectors.is_empty() {
        return Err(Failure::bad_data("no match[] parameter provided"));
    }
    let start_ms = params.time("start")?.unwrap_or(EARLIEST_MS);
    let end_ms = params.time("end")?.unwrap_or_else(clock::now_ms);
    if end_ms < start_ms {
        return Err(Failure::parameter("end", "end timestamp must not be before start time"));
    }
    enforced_matchers::enforce(&mut selectors, app, params)?;
    let consistency = request::consistency(app, params, headers)?;
    let series = app.queries.whole_series(consistency, read.admitted).await?;
    let mut head = [(header::CONTENT_TYPE, content_type)].into_response();
    answer::add_warnings(&mut head, &series.warnings);
    let written = answer::respond(read.delivery, head, move |out| {
        let mut selected = series.select(&selectors, start_ms, end_ms)?;
        while let Some(series) = selected.next()? {
            write(out, &series)?;
        }
        Ok(())
    });
    Ok(written.await?)
}
