//! Containers of a Docker engine: `/containers/json` and `/networks`.

use std::collections::{BTreeMap, HashMap};

use model::labels::LabelSet;
use serde_json::Value;

use crate::prometheus_config::service_discovery::DockerSd;
use crate::target_group::{ADDRESS, TargetGroup};

use super::json::{DiscoveryError, MetaLabels, address, list, parse_list, text};
use super::limits::DiscoveryBudget;

/// The longest chain of containers that is followed, in which each shares the network of the next one. A chain may be a circle.
const SHARING_CONTAINERS_MAX: usize = 16;

/// The labels of each network by its id; `prefix` is that of the kind of discovery.
pub(super) fn network_labels(body: &[u8], prefix: &str) -> Result<HashMap<String, LabelSet>, DiscoveryError> {
    let network = |network: &Value| {
        let mut meta = MetaLabels::new(prefix);
        meta.set_all(network, &[("network_id", "/Id"), ("network_name", "/Name"), ("network_scope", "/Scope")]);
        for (name, pointer) in [("network_internal", "/Internal"), ("network_ingress", "/Ingress")] {
            meta.set(name, network.pointer(pointer).and_then(Value::as_bool).unwrap_or_default().to_string());
        }
        meta.set_map("network_label_", network, "/Labels");
        (text(network, "/Id"), meta.labels)
    };
    Ok(parse_list(body, "the list of networks")?.iter().map(network).collect())
}

/// All containers as one group.
pub fn group(config: &DockerSd, containers: &[u8], networks: &[u8], mut budget: DiscoveryBudget) -> Result<TargetGroup, DiscoveryError> {
    let containers = parse_list(containers, "the list of containers")?;
    let networks = network_labels(networks, "__meta_docker_")?;
    let by_id: HashMap<String, &Value> = containers.iter().map(|container| (text(container, "/Id"), container)).collect();
    let mut targets = Vec::new();
    for container in containers.iter().filter(|container| !list(container, "/Names").is_empty()) {
        for network in networks_of(container, &by_id, config.match_first_network) {
            for_each_target(container, network, &networks, config, |target| budget.push(&mut targets, target))?;
        }
    }
    Ok(TargetGroup { source: "Docker".to_owned(), targets, ..TargetGroup::default() })
}

/// The networks of a container by name. A container that shares another's network gets that container's networks.
fn networks_of<'v>(container: &'v Value, by_id: &HashMap<String, &'v Value>, only_first: bool) -> Vec<&'v Value> {
    let mut owner = container;
    for _ in 0..SHARING_CONTAINERS_MAX {
        let attached = owner.pointer("/NetworkSettings/Networks").and_then(Value::as_object).filter(|networks| !networks.is_empty());
        if let Some(networks) = attached {
            let sorted: BTreeMap<_, _> = networks.iter().filter(|(_, network)| !network.is_null()).collect();
            let limit = if only_first { 1 } else { usize::MAX };
            return sorted.into_values().take(limit).collect();
        }
        let mode = text(owner, "/HostConfig/NetworkMode");
        let other = mode.strip_prefix("container:").and_then(|id| by_id.get(id).copied());
        let Some(other) = other else { return Vec::new() };
        owner = other;
    }
    Vec::new()
}

/// One target for each TCP port, or one with the port of the configuration.
fn for_each_target(
    container: &Value,
    network: &Value,
    networks: &HashMap<String, LabelSet>,
    config: &DockerSd,
    mut each: impl FnMut(LabelSet) -> Result<(), DiscoveryError>,
) -> Result<(), DiscoveryError> {
    let ipv4 = text(network, "/IPAddress");
    let ip = if ipv4.is_empty() { text(network, "/GlobalIPv6Address") } else { ipv4 };
    let mode = text(container, "/HostConfig/NetworkMode");
    let common = || {
        let mut meta = MetaLabels::new("__meta_docker_");
        let fields =
            [("container_id", "/Id"), ("container_name", "/Names/0"), ("container_image", "/Image"), ("container_image_id", "/ImageID")];
        meta.set_all(container, &fields);
        meta.set("container_network_mode", mode.clone());
        meta.set("network_ip", ip.clone());
        meta.set_map("container_label_", container, "/Labels");
        if let Some(labels) = networks.get(&text(network, "/NetworkID")) {
            meta.add(labels);
        }
        meta
    };
    let mut ports = list(container, "/Ports").iter().filter(|port| text(port, "/Type") == "tcp").peekable();
    let with_port = |port: &Value| {
        let mut meta = common();
        let private = text(port, "/PrivatePort");
        meta.set("port_private", private.clone());
        if port.pointer("/PublicPort").and_then(Value::as_u64).unwrap_or_default() > 0 {
            meta.set_all(port, &[("port_public", "/PublicPort"), ("port_public_ip", "/IP")]);
        }
        meta.labels.set(ADDRESS, address(&ip, private));
        meta.labels
    };
    if ports.peek().is_some() {
        return ports.map(with_port).try_for_each(each);
    }
    let mut meta = common();
    let is_host = mode == "host";
    meta.labels.set(ADDRESS, if is_host { config.host_networking_host.clone() } else { address(&ip, config.port) });
    each(meta.labels)
}
