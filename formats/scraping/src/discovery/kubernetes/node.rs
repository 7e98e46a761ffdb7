//! Role `node`: the kubelet of each node.

use std::collections::BTreeMap;

use model::labels::LabelSet;
use serde_json::Value;

use crate::discovery::json::{MetaLabels, address, list, text};
use crate::target_group::ADDRESS;

use super::cluster::{PREFIX, object_labels};

/// The address types of a node, in order of preference.
const ADDRESS_TYPES: [&str; 6] = ["InternalIP", "InternalDNS", "ExternalIP", "ExternalDNS", "LegacyHostIP", "Hostname"];

pub fn node_labels(node: &Value) -> LabelSet {
    let mut meta = MetaLabels::new(PREFIX);
    meta.set("node_provider_id", text(node, "/spec/providerID"));
    let lowercase = |condition| ["/type", "/status"].map(|field| text(condition, field).to_lowercase());
    let conditions = Vec::from_iter(list(node, "/status/conditions").iter().map(lowercase));
    meta.set_keys("node_condition_", conditions.iter().map(|[kind, status]| (kind.as_str(), status.as_str())));
    object_labels(&mut meta, node, "node");
    meta.labels
}

pub fn targets(node: &Value) -> Vec<LabelSet> {
    // Reversed, so that the first address of a type wins.
    let addresses = list(node, "/status/addresses").iter().rev();
    let by_type: BTreeMap<String, String> = addresses.map(|address| (text(address, "/type"), text(address, "/address"))).collect();
    let Some(host) = ADDRESS_TYPES.into_iter().find_map(|kind| by_type.get(kind)) else { return Vec::new() };
    let mut meta = MetaLabels::new(PREFIX);
    meta.set_keys("node_address_", by_type.iter().map(|(kind, address)| (kind.as_str(), address.as_str())));
    let port = node.pointer("/status/daemonEndpoints/kubeletEndpoint/Port").and_then(Value::as_u64).unwrap_or_default();
    meta.labels.set(ADDRESS, address(host, port));
    meta.labels.set("instance", text(node, "/metadata/name"));
    vec![meta.labels]
}
