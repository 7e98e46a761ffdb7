//! Role `node`: the kubelet of each node.

use model::labels::LabelSet;
use serde_json::Value;

use crate::discovery::json::{MetaLabels, address, list, sanitized, text};
use crate::target_group::ADDRESS;

use super::cluster::{PREFIX, object_labels};

/// The address types of a node, in order of preference.
const ADDRESS_TYPES: [&str; 6] = ["InternalIP", "InternalDNS", "ExternalIP", "ExternalDNS", "LegacyHostIP", "Hostname"];

pub fn node_labels(node: &Value) -> LabelSet {
    let mut meta = MetaLabels::new(PREFIX);
    meta.set("node_provider_id", text(node, "/spec/providerID"));
    for condition in list(node, "/status/conditions") {
        let name = format!("node_condition_{}", sanitized(&text(condition, "/type").to_lowercase()));
        meta.set(&name, text(condition, "/status").to_lowercase());
    }
    object_labels(&mut meta, node, "node");
    meta.labels
}

pub fn targets(node: &Value) -> Vec<LabelSet> {
    let addresses = list(node, "/status/addresses");
    let first = |kind: &str| addresses.iter().find(|address| text(address, "/type") == kind).map(|address| text(address, "/address"));
    let Some(host) = ADDRESS_TYPES.into_iter().find_map(first) else { return Vec::new() };
    let mut meta = MetaLabels::new(PREFIX);
    for kind in addresses.iter().map(|address| text(address, "/type")) {
        meta.set(&format!("node_address_{}", sanitized(&kind)), first(&kind).unwrap_or_default());
    }
    let port = node.pointer("/status/daemonEndpoints/kubeletEndpoint/Port").and_then(Value::as_u64).unwrap_or_default();
    meta.labels.set(ADDRESS, address(&host, port));
    meta.labels.set("instance", text(node, "/metadata/name"));
    vec![meta.labels]
}
