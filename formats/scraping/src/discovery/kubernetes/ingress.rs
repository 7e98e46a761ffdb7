//! Role `ingress`: each host and path.

use std::collections::HashSet;

use model::labels::LabelSet;
use serde_json::Value;

use crate::discovery::json::{DiscoveryError, MetaLabels, list, text};
use crate::discovery::limits::DiscoveryBudget;
use crate::target_group::ADDRESS;

use super::cluster::{PREFIX, object_labels};

pub fn ingress_labels(ingress: &Value) -> LabelSet {
    let mut meta = MetaLabels::new(PREFIX);
    meta.set("namespace", text(ingress, "/metadata/namespace"));
    meta.set("ingress_class_name", text(ingress, "/spec/ingressClassName"));
    object_labels(&mut meta, ingress, "ingress");
    meta.labels
}

pub fn targets(ingress: &Value, mut budget: DiscoveryBudget) -> Result<Vec<LabelSet>, DiscoveryError> {
    let tls_hosts: HashSet<&str> =
        list(ingress, "/spec/tls").iter().flat_map(|tls| list(tls, "/hosts")).filter_map(Value::as_str).collect();
    let mut targets = Vec::new();
    for rule in list(ingress, "/spec/rules") {
        let host = text(rule, "/host");
        let scheme = if covers(&tls_hosts, &host) { "https" } else { "http" };
        let mut paths: Vec<String> = list(rule, "/http/paths").iter().map(|path| text(path, "/path")).collect();
        if rule.pointer("/http").is_none() {
            paths.push(String::new());
        }
        for path in paths {
            let mut meta = MetaLabels::new(PREFIX);
            meta.set("ingress_scheme", scheme);
            meta.set("ingress_host", host.clone());
            meta.set("ingress_path", if path.is_empty() { "/".to_owned() } else { path });
            meta.labels.set(ADDRESS, host.clone());
            budget.push(&mut targets, meta.labels)?;
        }
    }
    Ok(targets)
}

/// A `*` matches one DNS label, the first.
fn covers(patterns: &HashSet<&str>, host: &str) -> bool {
    patterns.contains(host) || host.split_once('.').is_some_and(|(_, parent)| patterns.contains(format!("*.{parent}").as_str()))
}
