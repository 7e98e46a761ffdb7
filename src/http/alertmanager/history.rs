//! `GET /api/v1/alerts/history`: each time an alert fired in the last weeks, which receivers were notified, the result, and when the next
//! notification is due.
//!
//! `start=` and `end=` set the time range, `filter=` (repeated) takes matchers as Alertmanager's API does, `limit=` limits the number of
//! firing episodes.

use std::sync::Arc;

use axum::extract::{Extension, State};
use axum::response::Response;
use model::time_text::rfc3339;
use serde_json::{Value, json};

use crate::alertmanager::{Attempt, Episode, HistoryQuery, read_matchers};
use crate::fairness::Client;
use crate::http::App;
use crate::http::admission::Read;
use crate::http::failure::{Failure, Kind};
use crate::http::params::Params;
use crate::http::prometheus::envelope::{ResponseAnnotations, success, write_array};

const LIMIT: usize = 1000;

/// `GET /api/v1/alerts/history`
pub async fn history(
    State(app): State<Arc<App>>,
    Extension(client): Extension<Client>,
    read: Read,
    params: Params,
) -> Result<Response, Failure> {
    let filters = params.all("filter").filter(|text| !text.is_empty()).map(str::to_owned).collect();
    let matchers = read_matchers(filters, &client).await.map_err(|cause| Failure::new(Kind::Unavailable, cause))?;
    let query = HistoryQuery {
        start_ms: params.time("start")?.unwrap_or(0),
        end_ms: params.time("end")?.unwrap_or(i64::MAX),
        matchers: matchers.map_err(|error| Failure::parameter("filter", error))?,
        limit: params.limit("limit")?.unwrap_or(LIMIT).min(LIMIT),
    };
    let episodes = app.alertmanager.history(query, &client).await.map_err(|cause| Failure::new(Kind::Unavailable, cause))?;
    let episodes = episodes.map_err(|error| Failure::parameter("filter", error))?;
    success(read, ResponseAnnotations::default(), episodes.len(), move |out| {
        out.write_all(b"{\"episodes\":")?;
        write_array(out, episodes.iter().map(episode_json))?;
        out.write_all(b"}")
    })
    .await
}

fn episode_json(episode: &Episode) -> Value {
    let notification = |(firing, attempt): &(bool, Arc<Attempt>)| {
        json!({
            "at": rfc3339(attempt.at_ms),
            "status": if *firing { "firing" } else { "resolved" },
            "route": attempt.route,
            "receiver": attempt.receiver,
            "integration": attempt.integration,
            "reason": attempt.reason,
            "result": attempt.result,
            "error": attempt.error,
            "attempts": attempt.attempts,
            "key": attempt.key,
            "nextAt": attempt.next_ms.map(rfc3339),
        })
    };
    json!({
        "fingerprint": format!("{:016x}", episode.alert),
        "labels": serde_json::from_str::<Value>(&episode.labels).unwrap_or_default(),
        "startsAt": rfc3339(episode.began_ms),
        "endsAt": episode.ended_ms.map(rfc3339),
        "notifications": episode.notifications.iter().map(notification).collect::<Vec<_>>(),
    })
}
