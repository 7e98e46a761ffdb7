//! Target lists from files (`file_sd_configs`) and HTTP servers (`http_sd_configs`).
//!
//! ```json
//! [{"targets": ["10.0.0.1:9100"], "labels": {"rack": "7"}}]
//! ```

use serde_json::Value;

use crate::target_group::TargetGroup;

use super::json::{DiscoveryError, list, parse};
use super::limits::DiscoveryBudget;

/// Parses a file as JSON or YAML, by its extension. Also fails if its targets do not fit into `budget`.
pub fn read_file(path: &str, text: &str, mut budget: DiscoveryBudget) -> Result<Vec<TargetGroup>, DiscoveryError> {
    const LABEL: &str = "__meta_filepath";
    if path.rsplit('.').next().is_some_and(|ending| ending.eq_ignore_ascii_case("json")) {
        return from_json(text.as_bytes(), path, LABEL, budget);
    }
    let wrong = |error: yaml::YamlError| DiscoveryError(format!("{path}: {error}"));
    let tree = budget.parse_yaml(text).map_err(wrong)?;
    let elements = tree.elements().ok_or_else(|| wrong(tree.error("expected a list of groups; write - before each")))?;
    let group = |(number, element): (usize, &yaml::Node)| {
        budget.check_targets(element.get("targets").and_then(yaml::Node::elements).map_or(0, <[_]>::len))?;
        budget.admit(named(TargetGroup::read(element).map_err(wrong)?, number, path, LABEL))
    };
    elements.iter().enumerate().map(group).collect()
}

/// Parses a server's response. Its `Content-Type` must be `application/json`; see [`check_content_type`]. Also fails if its targets do not
/// fit into `budget`.
pub fn read_answer(url: &str, body: &[u8], budget: DiscoveryBudget) -> Result<Vec<TargetGroup>, DiscoveryError> {
    from_json(body, url, "__meta_url", budget)
}

/// Rejects a content type other than JSON.
pub fn check_content_type(content_type: &str) -> Result<(), DiscoveryError> {
    let media_type = content_type.split(';').next().unwrap_or_default().trim();
    if media_type.eq_ignore_ascii_case("application/json") {
        return Ok(());
    }
    Err(DiscoveryError(format!("the answer's Content-Type is {content_type:?}; a list of targets must be application/json")))
}

fn named(mut group: TargetGroup, number: usize, place: &str, label: &str) -> TargetGroup {
    group.source = format!("{place}:{number}");
    group.labels.set(label, place);
    group
}

fn from_json(body: &[u8], place: &str, label: &str, mut budget: DiscoveryBudget) -> Result<Vec<TargetGroup>, DiscoveryError> {
    budget.check_json(body)?;
    let tree = parse(body, place)?;
    let elements = tree.as_array().ok_or_else(|| DiscoveryError(format!("{place} is not a list of groups")))?;
    let group = |(number, element): (usize, &Value)| {
        budget.check_targets(list(element, "/targets").len())?;
        let group = group(element).map_err(|message| DiscoveryError(format!("{place}: element {number}: {message}")))?;
        budget.admit(named(group, number, place, label))
    };
    elements.iter().enumerate().map(group).collect()
}

fn group(element: &Value) -> Result<TargetGroup, String> {
    let fields = element.as_object().ok_or("expected targets and labels")?;
    let mut group = TargetGroup::default();
    for (name, value) in fields {
        match (name.as_str(), value) {
            (_, Value::Null) => {}
            ("targets", Value::Array(addresses)) => {
                let address = |address: &Value| address.as_str().map(TargetGroup::target).ok_or("a target must be a text");
                group.targets = addresses.iter().map(address).collect::<Result<_, _>>()?;
            }
            ("labels", Value::Object(labels)) => {
                if let Some((name, _)) = labels.iter().find(|(_, value)| !value.is_string()) {
                    return Err(format!("the label {name:.200} must be a text"));
                }
                group.labels.extend(labels.iter().filter_map(|(name, value)| Some((name, value.as_str()?))));
            }
            ("targets" | "labels", _) => return Err(format!("{name} has the wrong type")),
            _ => return Err(format!("the field \"{name:.200}\" is unknown; a group has targets and labels")),
        }
    }
    Ok(group)
}
