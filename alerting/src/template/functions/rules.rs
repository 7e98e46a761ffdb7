//! Functions for labels and annotations of rules, those of Prometheus.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use model::time_text::parse_duration_seconds;

use super::call::{Call, Function, text, wrong_type};
use super::numbers;
use super::text::{Rest, matches, replace_all, safe_html, title, to_lower, to_upper};
use crate::template::escape::url_query;
use crate::template::value::{TemplateSample, Value};

pub const FUNCTIONS: [(&str, Function); 29] = [
    ("args", args),
    ("externalURL", |call| Ok(call.context.external_url.into())),
    ("first", first),
    ("graphLink", |call| link(call, 0)),
    ("humanize", numbers::humanize),
    ("humanize1024", numbers::humanize_1024),
    ("humanizeDuration", numbers::humanize_duration),
    ("humanizePercentage", numbers::humanize_percentage),
    ("humanizeTimestamp", numbers::humanize_timestamp),
    ("label", label),
    ("match", matches),
    ("now", now),
    ("parseDuration", parse_duration),
    ("pathPrefix", |call| Ok(path_of(call.context.external_url).into())),
    ("query", query),
    ("reReplaceAll", replace_all),
    ("safeHtml", safe_html),
    ("sortByLabel", sort_by_label),
    ("stripDomain", |call| Ok(strip_domain(text(&call.exactly::<1>()?[0])?).into())),
    ("stripPort", |call| {
        let address = text(&call.exactly::<1>()?[0])?;
        Ok(split_host_port(address).map_or(&**address, |(host, _)| host).into())
    }),
    ("strvalue", |call| Ok(sample(&call.exactly::<1>()?[0])?.labels.get_shared("__value__").cloned().unwrap_or_default().into())),
    ("tableLink", |call| link(call, 1)),
    ("title", |call| Ok(title(text(&call.exactly::<1>()?[0])?, Rest::Stays).into())),
    ("toDuration", numbers::to_duration),
    ("toLower", to_lower),
    ("toTime", numbers::to_time),
    ("toUpper", to_upper),
    ("urlQueryEscape", |call| Ok(url_query(text(&call.exactly::<1>()?[0])?).into())),
    ("value", |call| Ok(sample(&call.exactly::<1>()?[0])?.value.clone())),
];

fn args(call: &Call<'_>) -> Result<Value, String> {
    let entries = call.arguments.iter().enumerate().map(|(index, value)| (Arc::from(format!("arg{index}")), value.clone()));
    Ok(entries.collect::<BTreeMap<Arc<str>, Value>>().into())
}

/// Returns seconds; in notification templates `now` returns a time.
#[allow(clippy::cast_precision_loss)]
fn now(call: &Call<'_>) -> Result<Value, String> {
    call.exactly::<0>()?;
    Ok((call.context.now_ms as f64 / 1000.0).into())
}

fn parse_duration(call: &Call<'_>) -> Result<Value, String> {
    let duration = text(&call.exactly::<1>()?[0])?;
    match duration.strip_prefix('-') {
        Some(positive) => Ok((-parse_duration_seconds(positive)?).into()),
        None => Ok(parse_duration_seconds(duration)?.into()),
    }
}

fn query(call: &Call<'_>) -> Result<Value, String> {
    // Costs far more than any step of the template itself.
    call.work.spend(call.work.limits().steps_max / 100)?;
    let expr = text(&call.exactly::<1>()?[0])?;
    let run = call.context.query.ok_or("there is nothing to query here")?;
    let samples = run(expr)?.into_iter().map(|sample| Value::Sample(Arc::new(sample)));
    Ok(samples.collect::<Vec<Value>>().into())
}

fn sample(value: &Value) -> Result<&TemplateSample, String> {
    match value {
        Value::Sample(sample) => Ok(sample),
        _ => Err(wrong_type("*template.sample", value)),
    }
}

fn samples(value: &Value) -> Result<&[Value], String> {
    match value {
        Value::List(list) => Ok(list.elements()),
        _ => Err(wrong_type("template.queryResult", value)),
    }
}

fn first(call: &Call<'_>) -> Result<Value, String> {
    let [list] = call.exactly()?;
    samples(list)?.first().cloned().ok_or_else(|| "first() called on vector with no elements".to_owned())
}

fn label(call: &Call<'_>) -> Result<Value, String> {
    let [name, of] = call.exactly()?;
    Ok(sample(of)?.labels.get_shared(text(name)?).cloned().unwrap_or_default().into())
}

fn sort_by_label(call: &Call<'_>) -> Result<Value, String> {
    let [name, list] = call.exactly()?;
    let name = text(name)?;
    let mut sorted =
        samples(list)?.iter().map(|value| Ok((sample(value)?.labels.get_shared(name), value))).collect::<Result<Vec<_>, String>>()?;
    sorted.sort_by_key(|(label, _)| label.map_or("", |label| label));
    Ok(sorted.into_iter().map(|(_, value)| value.clone()).collect::<Vec<Value>>().into())
}

fn link(call: &Call<'_>, tab: u8) -> Result<Value, String> {
    Ok(page_of(text(&call.exactly::<1>()?[0])?, tab).into())
}

fn page_of(expr: &str, tab: u8) -> String {
    format!("/graph?g0.expr={}&g0.tab={tab}", url_query(expr))
}

/// The link to an expression's table view, relative to the external URL.
pub fn table_link(expr: &str) -> String {
    page_of(expr, 1)
}

/// The path of a URL, without its scheme and host.
fn path_of(url: &str) -> &str {
    let behind = url.split_once("://").map_or(url, |(_, behind)| behind);
    let path = behind.find('/').map_or("", |at| &behind[at..]);
    &path[..path.find(['?', '#']).unwrap_or(path.len())]
}

/// `a:80`, `[::1]:80` into host and port; `None` without a port.
fn split_host_port(address: &str) -> Option<(&str, &str)> {
    let (host, port) = address.rsplit_once(':')?;
    match host.strip_prefix('[') {
        Some(inner) => Some((inner.strip_suffix(']').filter(|inner| !inner.contains([']', '[']))?, port)),
        None => (!host.contains([':', '[', ']'])).then_some((host, port)),
    }
}

/// `a.b.example:80` → `a:80`; IP addresses are unchanged.
fn strip_domain(address: &str) -> String {
    let (host, port) = split_host_port(address).unwrap_or((address, ""));
    if host.parse::<IpAddr>().is_ok() {
        return address.to_owned();
    }
    let first = host.split('.').next().unwrap_or(host);
    if port.is_empty() { first.to_owned() } else { format!("{first}:{port}") }
}
