//! `GET /api/v1/series/moved`: which series moved most around a time, grouped by metric and direction.

use std::sync::Arc;

use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use model::labels::Label;
use serde_json::{Map, Value, json};

use crate::clock;
use crate::http::App;
use crate::http::admission::Read;
use crate::http::enforced_matchers;
use crate::http::failure::Failure;
use crate::http::params::Params;
use crate::http::prometheus::envelope::{self, ResponseAnnotations};
use crate::http::prometheus::freshness;
use crate::http::request;
use crate::query::movement::compare::{Direction, Movement, Window};
use crate::query::movement::ranking::{GROUPS_MAX, Group};

const GROUPS_DEFAULT: usize = 100;
/// All samples of one series in the range are in memory at once, up to `query.memory_bytes`.
const RANGE_MS_MAX: i64 = 48 * 3_600_000;
/// Estimated number of JSON values per group.
const VALUES_PER_GROUP: usize = 32;

pub async fn moved(State(app): State<Arc<App>>, read: Read, headers: HeaderMap, params: Params) -> Result<Response, Failure> {
    let window = window(&params)?;
    let limit = params.limit("limit")?.unwrap_or(GROUPS_DEFAULT).min(GROUPS_MAX);
    let matchers = enforced_matchers::enforced(&app, &params)?;
    let consistency = request::consistency(&app, &params, &headers)?;
    let found = app.queries.movements(matchers, window, consistency, read.admitted.clone()).await?;
    let (compared, moved) = (found.answer.compared, found.answer.moved);
    let groups = found.answer.ranking.into_strongest(limit);
    let annotations = ResponseAnnotations { warnings: found.warnings, infos: Vec::new() };
    let written = envelope::success(read, annotations, groups.len() * VALUES_PER_GROUP, move |out| {
        write!(out, "{{\"compared\":{compared},\"moved\":{moved},\"groups\":")?;
        envelope::write_array(out, groups.iter().map(group_json))?;
        out.write_all(b"}")
    });
    let mut response = written.await?;
    freshness::set_header(&mut response, &app, consistency).await;
    Ok(response)
}

fn window(params: &Params) -> Result<Window, Failure> {
    let (start_ms, time_ms, end_ms) = (params.required_time("start")?, params.required_time("time")?, params.required_time("end")?);
    if time_ms <= start_ms || end_ms <= time_ms {
        return Err(Failure::parameter("time", "must be after start and before end"));
    }
    if end_ms.saturating_sub(start_ms) > RANGE_MS_MAX {
        return Err(Failure::parameter("end", "must be at most 48 hours after start"));
    }
    // Otherwise every series would seem to have ended.
    Ok(Window { start_ms, time_ms, end_ms: end_ms.min(clock::now_ms().max(time_ms)) })
}

fn group_json(group: &Group) -> Value {
    let Movement { direction, score, is_rate, before, after } = group.movement;
    let direction = match direction {
        Direction::Rose => "rose",
        Direction::Fell => "fell",
        Direction::Began => "began",
        Direction::Ended => "ended",
        Direction::Restarted => "restarted",
    };
    let mut strongest = json!({"labels": labels_json(group.labels.iter()), "isRate": is_rate});
    for (name, mean) in [("before", before), ("after", after)] {
        if let Some(mean) = mean.filter(|mean| mean.is_finite()) {
            strongest[name] = mean.into();
        }
    }
    let shared = labels_json(group.shared());
    json!({"metric": &*group.metric, "direction": direction, "score": score, "series": group.series, "shared": shared, "strongest": strongest})
}

fn labels_json<'a>(labels: impl Iterator<Item = &'a Label>) -> Map<String, Value> {
    labels.map(|label| (label.name.to_string(), Value::from(&*label.value))).collect()
}
