//! `GET /api/v1/status/refused_samples`: the samples that the cluster rejected in the last day, by sender and cause.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use model::time_text::rfc3339;
use serde_json::json;

use crate::clock;
use crate::http::App;
use crate::http::admission::Read;
use crate::http::failure::Failure;
use crate::http::prometheus::envelope::{self, ResponseAnnotations};

/// A sender is reported as losing samples for this long after its last rejected sample.
const ONGOING_MS: i64 = 5 * 60_000;
/// Estimated number of JSON values in one entry of the response.
const ENTRY_VALUES: usize = 60;

pub async fn list(State(app): State<Arc<App>>, read: Read) -> Result<Response, Failure> {
    let (entries, silent) = app.writer.refusals().of_cluster(&app.node).await;
    let now_ms = clock::now_ms();
    envelope::success(read, ResponseAnnotations::default(), entries.len() * ENTRY_VALUES, move |out| {
        let shown = entries.iter().map(|entry| {
            json!({
                "protocol": entry.protocol,
                "sender": entry.sender,
                "cause": entry.cause,
                "samples": entry.samples,
                "requests": entry.requests,
                "firstSeen": rfc3339(entry.first_ms),
                "lastSeen": rfc3339(entry.last_ms),
                "ongoing": now_ms - entry.last_ms <= ONGOING_MS,
                "example": entry.example,
                "advice": entry.advice,
            })
        });
        write!(out, "{{\"silentNodes\":{},\"refusals\":", json!(silent))?;
        envelope::write_array(out, shown)?;
        out.write_all(b"}")
    })
    .await
}
