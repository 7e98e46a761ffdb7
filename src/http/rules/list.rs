//! `/api/v1/rules`, `/api/v1/alerts`, `/api/v1/alertmanagers`: Prometheus' rule endpoints.

use std::collections::BTreeSet;
use std::collections::HashSet;
use std::io::{self, Write};
use std::sync::Arc;

use alerting::rules::{Alert, Rule, RuleState, alert_json, rule_json};
use axum::extract::State;
use axum::response::Response;
use model::matcher::Matcher;
use model::time_text::rfc3339;
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_128;

use super::shown;
use crate::http::App;
use crate::http::admission::Read;
use crate::http::failure::Failure;
use crate::http::params::Params;
use crate::http::prometheus::envelope::{ResponseAnnotations, small, success, write_array};
use crate::http::request;
use crate::query::admission::{Admitted, ListFilter};
use crate::query::failure::QueryFailure;
use crate::rules::GroupView;

/// Estimated number of JSON values per rule. Large responses are serialized on a blocking thread.
const VALUES_A_RULE: usize = 20;

/// `GET /api/v1/rules`
pub async fn rules(State(app): State<Arc<App>>, read: Read, params: Params) -> Result<Response, Failure> {
    params.all_readable()?;
    let selectors = request::plain_selectors(&app, &params).map_err(Failure::bad_data)?;
    let filter = Filter::read(&params, selectors)?;
    let page = Page::read(&params)?;
    let (groups, next_token) = page.cut(shown::groups(&app).await?, &filter, &read.admitted)?;
    let values = groups.iter().map(|(view, rules)| (rules.len() + active_alerts(std::slice::from_ref(view)).count()) * VALUES_A_RULE).sum();
    success(read, ResponseAnnotations::default(), values, move |out| {
        out.write_all(b"{\"groups\":[")?;
        for (index, (view, rules)) in groups.iter().enumerate() {
            out.write_all(if index > 0 { b"," } else { b"" })?;
            write_group(out, view, rules, filter.excludes_alerts)?;
        }
        out.write_all(b"]")?;
        if let Some(token) = &next_token {
            write!(out, ",\"groupNextToken\":\"{token}\"")?;
        }
        out.write_all(b"}")
    })
    .await
}

/// Writes one alert at a time. `rules` holds the indexes of the rules to include.
fn write_group(out: &mut dyn Write, view: &GroupView, rules: &[usize], excludes_alerts: bool) -> io::Result<()> {
    let (group, unevaluated) = (&view.group().map_err(io::Error::other)?.group, RuleState::default());
    let fields = json!({
        "name": &*group.name,
        "file": &*group.file,
        "interval": group.interval_ms as f64 / 1000.0,
        "limit": group.limit,
        "evaluationTime": view.stored.seconds,
        "lastEvaluation": view.stored.state.done_ms.map_or_else(|| "0001-01-01T00:00:00Z".to_owned(), rfc3339),
    });
    write!(out, "{},\"rules\":[", unclosed(&fields))?;
    for (number, index) in rules.iter().enumerate() {
        // Cannot fail: `rules` are positions in this list.
        let (rule, state) = (&group.rules[*index], view.stored.state.rules.get(*index).unwrap_or(&unevaluated));
        let fields = shown::without_address(rule_json(rule, state, view.stored.rule_seconds.get(*index).copied().unwrap_or_default()));
        write!(out, "{}{}", if number > 0 { "," } else { "" }, unclosed(&fields))?;
        if rule.definition.is_alert() {
            out.write_all(b",\"alerts\":")?;
            write_alerts(out, state.alerts.iter().filter(|alert| !excludes_alerts && alert.is_active()))?;
        }
        out.write_all(b"}")?;
    }
    out.write_all(b"]}")
}

/// The text of an object without its closing brace, so that more members can follow.
fn unclosed(object: &Value) -> String {
    let mut text = object.to_string();
    text.pop();
    text
}

fn write_alerts<'a>(out: &mut dyn Write, alerts: impl Iterator<Item = &'a Alert>) -> io::Result<()> {
    write_array(out, alerts.map(alert_json).map(shown::without_address))
}

/// Which rules are asked for.
struct Filter {
    is_alert: Option<bool>,
    names: HashSet<String>,
    groups: HashSet<String>,
    files: HashSet<String>,
    selectors: Vec<Vec<Matcher>>,
    excludes_alerts: bool,
}

impl Filter {
    fn read(params: &Params, selectors: Vec<Vec<Matcher>>) -> Result<Filter, Failure> {
        let kind = params.get("type").unwrap_or("").to_lowercase();
        let is_alert = match kind.as_str() {
            "" => None,
            "alert" => Some(true),
            "record" => Some(false),
            _ => return Err(Failure::parameter("type", format!("not supported value {kind:?}"))),
        };
        let not_a_flag = |text: &str| {
            let text = text.to_lowercase();
            let cause = format!("error converting exclude_alerts: strconv.ParseBool: parsing {text:?}: invalid syntax");
            Failure::parameter("exclude_alerts", cause)
        };
        let all = |name: &str| params.all(name).map(str::to_owned).collect();
        Ok(Filter {
            is_alert,
            names: all("rule_name[]"),
            groups: all("rule_group[]"),
            files: all("file[]"),
            selectors,
            excludes_alerts: params.flag("exclude_alerts").map_err(not_a_flag)?.unwrap_or(false),
        })
    }

    /// The indexes of the group's rules that pass the filter.
    fn rules_of(&self, view: &GroupView, limits: &ListFilter) -> Result<Vec<usize>, Failure> {
        let group = &view.group()?.group;
        let is_named = |names: &HashSet<String>, name: &str| names.is_empty() || names.contains(name);
        if !is_named(&self.groups, &group.name) || !is_named(&self.files, &group.file) {
            return Ok(Vec::new());
        }
        let passes = |rule: &Rule| {
            let is_of_kind = self.is_alert.is_none_or(|is_alert| is_alert == rule.definition.is_alert());
            Ok(is_of_kind
                && is_named(&self.names, &rule.definition.name)
                && (self.selectors.is_empty() || has_labels(rule, &self.selectors, limits)?))
        };
        Ok(limits.select(0..group.rules.len(), |index| passes(&group.rules[*index]))?)
    }
}

fn has_labels(rule: &Rule, selectors: &[Vec<Matcher>], limits: &ListFilter) -> Result<bool, QueryFailure> {
    // Match the redacted labels, or a client could guess a secret one character at a time.
    let mut labels = rule.definition.labels.clone();
    shown::hide_address(&mut labels);
    selectors.iter().try_fold(false, |found, selector| Ok(found || limits.all_match(selector, |name| labels.get(name))?))
}

/// Pagination of rule groups.
struct Page {
    limit: Option<usize>,
    token: Option<String>,
}

type Cut = (Vec<(GroupView, Vec<usize>)>, Option<String>);

impl Page {
    fn read(params: &Params) -> Result<Page, Failure> {
        let limit = params.get("group_limit").map(group_limit).transpose()?;
        let token = params.get("group_next_token").map(str::to_owned);
        if limit.is_none() && token.is_some() {
            return Err(Failure::parameter("group_next_token", "group_limit needs to be present in order to paginate over the groups"));
        }
        Ok(Page { limit, token })
    }

    /// The groups of this page that have rules to show, and the token of the next page.
    fn cut(&self, groups: Vec<GroupView>, filter: &Filter, admitted: &Admitted) -> Result<Cut, Failure> {
        let start = match &self.token {
            None => 0,
            Some(token) => groups.iter().position(|view| token_of(view).is_ok_and(|own| own == *token)).ok_or_else(|| {
                Failure::parameter("group_next_token", format!("invalid group_next_token '{token}'. were rule groups changed?"))
            })?,
        };
        let (mut shown, limits) = (Vec::new(), admitted.list_filter());
        for view in groups.into_iter().skip(start) {
            let rules = filter.rules_of(&view, &limits)?;
            if rules.is_empty() {
                continue;
            }
            if self.limit == Some(shown.len()) {
                return Ok((shown, Some(token_of(&view)?)));
            }
            shown.push((view, rules));
        }
        Ok((shown, None))
    }
}

fn token_of(view: &GroupView) -> Result<String, QueryFailure> {
    let group = &view.group()?.group;
    Ok(format!("{:032x}", xxh3_128(format!("{};{}", group.file, group.name).as_bytes())))
}

fn group_limit(text: &str) -> Result<usize, Failure> {
    let wrong = |reason| {
        Failure::parameter("group_limit", format!("group_limit needs to be a valid number: strconv.ParseInt: parsing {text:?}: {reason}"))
    };
    match text.parse::<i64>() {
        Ok(limit) if i32::try_from(limit).is_err() => Err(wrong("value out of range")),
        Ok(limit) if limit <= 0 => Err(Failure::parameter("group_limit", "group_limit needs to be greater than 0")),
        Ok(limit) => Ok(usize::try_from(limit).unwrap_or(usize::MAX)),
        Err(_) => Err(wrong("invalid syntax")),
    }
}

/// `GET /api/v1/alerts`: those that are pending or firing.
pub async fn alerts(State(app): State<Arc<App>>, read: Read) -> Result<Response, Failure> {
    let groups = shown::groups(&app).await?;
    let warning = "the alerts of some groups are left out: they do not fit into rules.memory_bytes; /api/v1/rules shows which";
    let warnings = groups.iter().any(|view| view.lacks_alerts).then(|| warning.to_owned()).into_iter().collect();
    success(read, ResponseAnnotations { warnings, infos: Vec::new() }, active_alerts(&groups).count() * VALUES_A_RULE, move |out| {
        out.write_all(b"{\"alerts\":")?;
        write_alerts(out, active_alerts(&groups))?;
        out.write_all(b"}")
    })
    .await
}

fn active_alerts(groups: &[GroupView]) -> impl Iterator<Item = &Alert> {
    groups.iter().flat_map(|view| &view.stored.state.rules).flat_map(|rule| &rule.alerts).filter(|alert| alert.is_active())
}

/// `GET /api/v1/alertmanagers`: the external Alertmanagers.
pub async fn alertmanagers(State(app): State<Arc<App>>) -> Response {
    let shown = |urls: BTreeSet<String>| urls.into_iter().map(|url| json!({"url": url})).collect::<Vec<_>>();
    small(&json!({"activeAlertmanagers": shown(app.notifier.urls()), "droppedAlertmanagers": shown(app.notifier.dropped_urls())}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn parameters_are_checked_as_upstream() {
        let read = Read::of_test().await;
        let check = |query: &str| {
            let params = Params::from_query(query);
            Filter::read(&params, Vec::new())?;
            Page::read(&params)?.cut(Vec::new(), &Filter::read(&params, Vec::new())?, &read.admitted).map(drop)
        };
        let failure = |query| check(query).expect_err(query).text;
        assert_eq!(failure("type=Other"), "invalid parameter \"type\": not supported value \"other\"");
        assert_eq!(
            failure("exclude_alerts=maybe"),
            "invalid parameter \"exclude_alerts\": error converting exclude_alerts: strconv.ParseBool: parsing \"maybe\": invalid syntax"
        );
        assert!(failure("group_next_token=abc").contains("group_limit needs to be present in order to paginate over the groups"));
        assert!(failure("group_limit=5&group_next_token=abc").contains("invalid group_next_token 'abc'. were rule groups changed?"));
        assert!(failure("group_limit=0").ends_with("group_limit needs to be greater than 0"));
        assert!(failure("group_limit=x").ends_with("needs to be a valid number: strconv.ParseInt: parsing \"x\": invalid syntax"));
        assert!(failure("group_limit=99999999999").ends_with("value out of range"));
        for fine in ["", "type=ALERT", "type=record&exclude_alerts=true", "group_limit=3"] {
            assert!(check(fine).is_ok(), "{fine}");
        }
    }
}
