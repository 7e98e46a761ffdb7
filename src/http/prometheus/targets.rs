//! The scrape targets of the whole cluster: `/api/v1/targets` and related endpoints, in Prometheus' format.
//!
//! Every node knows all targets. Their health is fetched from the nodes that scrape them.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::{Arc, Weak};

use axum::extract::State;
use axum::response::Response;
use model::heap::ReadMemory;
use model::labels::LabelSet;
use model::time_text::rfc3339;
use proto::scrape as wire;
use scraping::scrape_target::Target;
use scraping::scrape_target::api::{Health, active_target, dropped_target, steps};
use serde_json::{Map, Value, json};

use crate::http::App;
use crate::http::admission::Read;
use crate::http::failure::{Failure, Kind};
use crate::http::params::Params;
use crate::http::prometheus::envelope::{self, ResponseAnnotations, small};
use crate::query::patterns::PatternBudget;
use crate::scrape::{ClusterHealth, Pool, TargetHealth, metadata_bytes};

/// Estimated number of JSON values per target.
const TARGET_VALUES: usize = 40;

/// `GET /api/v1/targets`: any `state=` is allowed, an unknown one shows nothing.
pub async fn targets(State(app): State<Arc<App>>, read: Read, params: Params) -> Result<Response, Failure> {
    let (state, wanted) = (params.get("state").unwrap_or("").to_lowercase(), params.get("scrapePool").unwrap_or("").to_owned());
    let (shows_active, shows_dropped) = (matches!(&*state, "" | "any" | "active"), matches!(&*state, "" | "any" | "dropped"));
    let cluster_health = if shows_active { Some(app.scraper.cluster_health().await) } else { None };
    let is_shown = move |job: &String| wanted.is_empty() || *job == wanted;
    let count: usize = app.scraper.pools().iter().filter(|(job, _)| is_shown(job)).map(|(_, pool)| pool.discovered_count()).sum();
    let values = count * TARGET_VALUES;
    // No pool is held during a write, or slow readers would keep old ones alive. So targets that change meanwhile may be missing.
    let write = move |out: &mut dyn Write| {
        let jobs = Vec::from_iter(app.scraper.pools().keys().filter(|job| is_shown(job)).cloned());
        let (app, health) = (&*app, cluster_health.as_ref());
        let pool_of = |job: &str| app.scraper.pools().get(job).cloned();
        let scraped = jobs.iter().filter(|_| shows_active).flat_map(|job| {
            let targets = pool_of(job).into_iter().flat_map(|pool| pool.active_as_discovered());
            targets.filter_map(move |(target, discovered)| Some(active(app, job, &*target.upgrade()?, &discovered, health?)))
        });
        out.write_all(b"{\"activeTargets\":")?;
        envelope::write_array(out, scraped)?;
        let dropped = jobs.iter().filter(|_| shows_dropped);
        let dropped =
            dropped.flat_map(|job| pool_of(job).into_iter().flat_map(|pool| pool.dropped()).map(|labels| dropped_target(job, &labels)));
        out.write_all(b",\"droppedTargets\":")?;
        envelope::write_array(out, dropped)?;
        let count = |(job, pool): (&String, &Arc<Pool>)| (job.clone(), json!(pool.dropped_count));
        let counts = Value::from(app.scraper.pools().iter().filter(|_| shows_dropped).map(count).collect::<Map<_, _>>());
        write!(out, ",\"droppedTargetCounts\":{counts}}}")
    };
    envelope::success(read, ResponseAnnotations::default(), values, write).await
}

/// Prometheus' fields, plus the node that scrapes the target.
fn active(app: &App, job: &str, target: &Target, discovered: &LabelSet, cluster_health: &ClusterHealth) -> Value {
    let (scraper, state) = cluster_health.of(job, target.hash);
    let health = match state {
        TargetHealth::Unknown => Health::default(),
        TargetHealth::NodeUnavailable => {
            let node = scraper.unwrap_or_default();
            Health { last_error: format!("node {node}, which scrapes this target, does not answer"), ..Health::default() }
        }
        TargetHealth::Scraped(outcome) => Health {
            is_up: Some(outcome.failure.is_none()),
            last_error: outcome.failure.or(outcome.warning).unwrap_or_default(),
            last_scrape: Some(rfc3339(outcome.began_ms)),
            last_duration: outcome.duration,
        },
    };
    let mut shown = active_target(job, target, discovered, &health, &app.settings.advertise_http, app.settings.http.port());
    shown["scraper"] = json!(scraper);
    shown
}

/// `GET /api/v1/targets/metadata`
pub async fn metadata(State(app): State<Arc<App>>, read: Read, params: Params) -> Result<Response, Failure> {
    let limit = params.get("limit").filter(|text| !text.is_empty()).map(str::parse::<i64>).transpose();
    let limit = limit.map_err(|_| Failure::bad_data("limit must be a number"))?.and_then(|limit| u32::try_from(limit).ok());
    let metric = params.get("metric").unwrap_or("").to_owned();
    let mut wanted: BTreeMap<(String, u64), Weak<Target>> = BTreeMap::new();
    let selector = params.get("match_target").filter(|text| !text.is_empty());
    let selector = selector.map(|text| app.queries.parse_selector(text, &mut PatternBudget::default())).transpose();
    let selector = selector.map_err(|failure| Failure::parameter("match_target", failure))?;
    let filter = read.admitted.list_filter();
    let is_wanted = |target: &&Arc<Target>| filter.all_match(selector.as_deref().unwrap_or_default(), |name| target.labels.get(name));
    for (job, pool) in app.scraper.pools().iter() {
        let found = filter.select(pool.active.iter(), is_wanted)?;
        wanted.extend(found.into_iter().map(|target| ((job.clone(), target.hash), Arc::downgrade(target))));
    }
    if wanted.is_empty() || limit == Some(0) {
        return Ok(small(&json!([])));
    }
    let targets = match selector {
        Some(_) => wanted.keys().map(|(job, hash)| wire::TargetId { job: job.clone(), hash: *hash }).collect(),
        None => Vec::new(),
    };
    let shows_metric = metric.is_empty();
    let request = wire::MetadataRequest { targets, metric, limit: limit.unwrap_or(0) };
    let (found, warnings) = app.scraper.metadata(request).await.map_err(Failure::internal)?;
    if !read.admitted.memory.grow_to(found.iter().map(|of_target| metadata_bytes(&of_target.metrics)).sum()) {
        return Err(Failure::new(Kind::Unavailable, ReadMemory::REFUSAL));
    }
    let annotations = ResponseAnnotations { warnings, ..ResponseAnnotations::default() };
    let values = found.iter().map(|of_target| of_target.metrics.len() * TARGET_VALUES).sum();
    envelope::success(read, annotations, values, move |out| {
        let known = found.iter().filter_map(|of_target| {
            let id = of_target.target.as_ref()?;
            Some((wanted.get(&(id.job.clone(), id.hash))?.upgrade()?, &of_target.metrics))
        });
        // As in Prometheus, whole targets are taken until there are `limit` entries.
        let mut left = limit.map_or(usize::MAX, |limit| limit as usize);
        let known = known.take_while(move |(_, metrics)| {
            let is_wanted = left > 0;
            left = left.saturating_sub(metrics.len());
            is_wanted
        });
        let entries = known.flat_map(|(target, metrics)| metrics.iter().map(move |entry| (Arc::clone(&target), entry)));
        let shown = entries.map(|(target, entry)| {
            let mut shown = json!({"target": target.labels, "type": entry.r#type, "help": entry.help, "unit": entry.unit});
            if shows_metric {
                shown["metric"] = entry.metric.as_str().into();
            }
            shown
        });
        envelope::write_array(out, shown)
    })
    .await
}

/// `GET /api/v1/targets/relabel_steps`
pub async fn relabel_steps(State(app): State<Arc<App>>, read: Read, params: Params) -> Result<Response, Failure> {
    let name = scrape_pool(&params)?;
    let labels = params.get("labels").ok_or_else(|| Failure::bad_data("no labels parameter provided"))?;
    let labels: LabelSet = serde_json::from_str(labels).map_err(|error| Failure::bad_data(format!("error parsing labels: {error}")))?;
    let job = Arc::clone(&app.scraper.pools().get(name).ok_or_else(|| no_such_pool(name))?.job);
    let values = job.config.relabel_configs.len() * TARGET_VALUES;
    envelope::success(read, ResponseAnnotations::default(), values, move |out| {
        out.write_all(b"{\"steps\":")?;
        envelope::write_array(out, steps(&job.config.relabel_configs, &labels))?;
        out.write_all(b"}")
    })
    .await
}

/// `GET /api/v1/scrape_pools`
pub async fn scrape_pools(State(app): State<Arc<App>>) -> Response {
    small(&json!({"scrapePools": app.scraper.pools().keys().collect::<Vec<_>>()}))
}

/// `GET /api/v1/scrape_pools/config`
pub async fn scrape_pool_config(State(app): State<Arc<App>>, params: Params) -> Result<Response, Failure> {
    let name = scrape_pool(&params)?;
    let pools = app.scraper.pools();
    let pool = pools.get(name).ok_or_else(|| no_such_pool(name))?;
    Ok(small(&json!({"yaml": pool.job.config.to_yaml()})))
}

fn scrape_pool(params: &Params) -> Result<&str, Failure> {
    params.get("scrapePool").ok_or_else(|| Failure::bad_data("no scrapePool parameter provided"))
}

fn no_such_pool(pool: &str) -> Failure {
    Failure::bad_data(format!("error retrieving scrape config: scrape pool {pool:?} not found"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_written_element_by_element() {
        let mut out = b"{\"a\":".to_vec();
        envelope::write_array(&mut out, [json!(1), json!("b")]).expect("written");
        out.extend_from_slice(b",\"c\":");
        envelope::write_array(&mut out, Vec::<Value>::new()).expect("written");
        assert_eq!(String::from_utf8(out).expect("text"), "{\"a\":[1,\"b\"],\"c\":[]");
    }

    #[test]
    fn a_pool_must_be_named() {
        assert_eq!(scrape_pool(&Params::from_query("")).expect_err("none").text, "no scrapePool parameter provided");
    }
}
