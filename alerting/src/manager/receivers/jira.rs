//! Jira: one issue per group, identified by a label.

use serde_json::{Map, Value, json};

use crate::manager::config::services::Jira;
use crate::manager::config::url::Url;
use crate::manager::flush::Outcome;
use crate::template::path_escape;

use super::exchange::{HttpResponse, ReceiverResponse, Request, Step, cut_characters, done, refused};
use super::texts::Texts;

const SUMMARY_CHARACTERS_MAX: usize = 255;
const DESCRIPTION_CHARACTERS_MAX: usize = 32_767;

/// Search for the issue, create or update it, then look up the transition by name and apply it.
pub fn step(jira: &Jira, texts: &Texts, answers: &[ReceiverResponse]) -> Result<Step, Outcome> {
    let url = jira.api_url.as_ref().ok_or_else(|| refused("api_url missing"))?;
    let is_firing = texts.notification.is_firing();
    let Some((search, answers)) = answers.split_first() else {
        let body = json!({"jql": query(jira, texts)?, "maxResults": 2, "fields": ["status"]});
        return Ok(request("POST", &search_url(jira, url), &body));
    };
    // Taking a proxy's page for "no issue" would create a second one.
    let found = success(search)?.json().ok_or_else(|| refused("the response to the search for the issue is no JSON; check api_url"))?;
    let issue = found.pointer("/issues/0").cloned().unwrap_or_default();
    let key = issue["key"].as_str();
    let Some((changed, answers)) = answers.split_first() else {
        return match key {
            // No issue is created for resolved alerts.
            None if !is_firing => Ok(done()),
            None => Ok(request("POST", url.join("issue").as_str(), &fields(jira, url, texts, false)?)),
            Some(key) => Ok(request("PUT", url.join(&format!("issue/{}", path_escape(key))).as_str(), &fields(jira, url, texts, true)?)),
        };
    };
    success(changed)?;

    let is_done = issue["fields"]["status"]["statusCategory"]["key"] == "done";
    let wanted = if is_firing { &jira.reopen_transition } else { &jira.resolve_transition };
    let Some(key) = key.filter(|_| is_firing == is_done && !wanted.is_empty()) else { return Ok(done()) };
    let url = url.join(&format!("issue/{}/transitions", path_escape(key)));
    let Some((list, answers)) = answers.split_first() else {
        return Ok(Step::Request(Request::new("GET", url.as_str()).with_header("Accept-Language", "en")));
    };
    if let Some(moved) = answers.first() {
        return success(moved).map(|_| done());
    }
    let list = success(list)?.json().unwrap_or_default();
    let found = list["transitions"].as_array().into_iter().flatten().find(|transition| transition["name"] == wanted.as_str());
    let id = found.ok_or_else(|| refused(format!("can't find transition {wanted} for issue {key}")))?["id"].clone();
    Ok(request("POST", url.as_str(), &json!({"transition": {"id": id}})))
}

fn request(method: &'static str, url: &str, body: &Value) -> Step {
    Step::Request(Request::json(method, url, body).with_header("Accept-Language", "en"))
}

/// Without a response it is unknown whether the issue was created, and a retry could create a second one. The next flush searches again.
fn success(answer: &ReceiverResponse) -> Result<&HttpResponse, Outcome> {
    if let ReceiverResponse::NoAnswer(cause) = answer {
        return Err(refused(cause.clone()));
    }
    answer.success(&[429])
}

fn label(texts: &Texts) -> String {
    format!("ALERT{{{}}}", texts.notification.incident())
}

/// The JQL query for the group's open issue, or one that was closed recently enough to be reopened.
fn query(jira: &Jira, texts: &Texts) -> Result<String, Outcome> {
    let mut conditions = Vec::new();
    if !jira.wont_fix_resolution.is_empty() {
        conditions.push(format!("(resolution is EMPTY or resolution != {:?})", jira.wont_fix_resolution));
    }
    let minutes = jira.reopen_duration.0 / 60_000;
    if texts.notification.is_firing() && !jira.reopen_transition.is_empty() && minutes > 0 {
        conditions.push(format!("(resolutiondate is EMPTY OR resolutiondate >= -{minutes}m)"));
    } else {
        conditions.push("statusCategory != Done".to_owned());
    }
    conditions.push(format!("project={:?}", texts.text(&jira.project)?));
    conditions.push(format!("labels={:?}", label(texts)));
    Ok(format!("{} order by status ASC,resolutiondate DESC", conditions.join(" and ")))
}

/// Jira Cloud has a different search endpoint than Jira Data Center, available only in API version 3.
fn search_url(jira: &Jira, url: &Url) -> String {
    let is_cloud = jira.api_type == "cloud" || (jira.api_type == "auto" && url.host().ends_with("atlassian.net"));
    if !is_cloud {
        return url.join("search").as_str().to_owned();
    }
    url.join("search/jql").as_str().replacen("/rest/api/2/", "/rest/api/3/", 1)
}

fn fields(jira: &Jira, url: &Url, texts: &Texts, is_update: bool) -> Result<Value, Outcome> {
    let mut fields = Map::new();
    fields.insert("project".to_owned(), json!({"key": texts.text(&jira.project)?}));
    fields.insert("issuetype".to_owned(), json!({"name": texts.text(&jira.issue_type)?}));
    if !is_update || jira.summary.enable_update {
        fields.insert("summary".to_owned(), cut_characters(&texts.text(&jira.summary.template)?, SUMMARY_CHARACTERS_MAX).into());
    }
    if !is_update || jira.description.enable_update {
        let text = cut_characters(texts.text(&jira.description.template)?.trim(), DESCRIPTION_CHARACTERS_MAX);
        // Version 3 requires a document in Atlassian's format instead of a string.
        let is_v3 = url.path().trim_end_matches('/').ends_with("/3");
        let description = if is_v3 { document(&text, texts.json(&text)?) } else { Value::from(text.as_str()) };
        if !text.is_empty() {
            fields.insert("description".to_owned(), description);
        }
    }
    let mut labels = texts.texts(&jira.labels)?;
    labels.push(label(texts));
    labels.sort();
    fields.insert("labels".to_owned(), labels.into());
    let priority = texts.text(&jira.priority)?;
    if !priority.is_empty() {
        fields.insert("priority".to_owned(), json!({"name": priority}));
    }
    for (name, value) in &jira.fields {
        fields.insert(name.clone(), texts.value(value)?);
    }
    Ok(json!({"fields": fields}))
}

/// `text` itself if it is a JSON object, otherwise a document with `text` as its only paragraph.
fn document(text: &str, parsed: Option<Value>) -> Value {
    parsed.filter(Value::is_object).unwrap_or_else(|| {
        let paragraph = json!({"type": "paragraph", "content": [{"type": "text", "text": text}]});
        json!({"type": "doc", "version": 1, "content": [paragraph]})
    })
}
