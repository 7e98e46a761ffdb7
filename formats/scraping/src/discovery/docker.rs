//! Containers of a Docker engine: `/containers/json` and `/networks`.

use std::collections::{BTreeMap, HashMap};

use model::labels::LabelSet;
use serde_json::Value;

use crate::prometheus_config::service_discovery::DockerSd;
use crate::target_group::{ADDRESS, TargetGroup};

use super::json::{DiscoveryError, MetaLabels, address, list, parse_list, text};
use super::limits::{DiscoveryBudget, value_bytes};

const PREFIX: &str = "__meta_docker_";
/// The longest chain of containers that is followed, in which each shares the network of the next one. A chain may be a circle.
const SHARING_CONTAINERS_MAX: usize = 16;

/// Parses a list. The labels of an object are copied several times before a target is charged, so it may have only a part of the budget.
pub(super) fn parse_objects(body: &[u8], what: &str, budget: DiscoveryBudget) -> Result<Vec<Value>, DiscoveryError> {
    let objects = parse_list(body, what)?;
    let largest = objects.iter().map(value_bytes).max().unwrap_or(0);
    budget.for_one_object().check_bytes(largest).map_err(|error| DiscoveryError(format!("an element of {what}: {error}")))?;
    Ok(objects)
}

/// The labels of each network by its id; `prefix` is that of the kind of discovery.
pub(super) fn network_labels(body: &[u8], prefix: &str, budget: DiscoveryBudget) -> Result<HashMap<String, LabelSet>, DiscoveryError> {
    let network = |network: &Value| {
        let mut meta = MetaLabels::new(prefix);
        meta.set_all(network, &[("network_id", "/Id"), ("network_name", "/Name"), ("network_scope", "/Scope")]);
        for (name, pointer) in [("network_internal", "/Internal"), ("network_ingress", "/Ingress")] {
            meta.set(name, network.pointer(pointer).and_then(Value::as_bool).unwrap_or_default().to_string());
        }
        meta.set_map("network_label_", network, "/Labels");
        (text(network, "/Id"), meta.labels)
    };
    Ok(parse_objects(body, "the list of networks", budget)?.iter().map(network).collect())
}

/// All containers as one group.
pub fn group(config: &DockerSd, containers: &[u8], networks: &[u8], mut budget: DiscoveryBudget) -> Result<TargetGroup, DiscoveryError> {
    budget.check_json_together(&[containers, networks])?;
    let containers = parse_objects(containers, "the list of containers", budget)?;
    let networks = network_labels(networks, PREFIX, budget)?;
    // Once for each container, because many may share the networks of one.
    let networking: Vec<Networking<'_>> = {
        let by_id: HashMap<String, usize> = containers.iter().map(|container| text(container, "/Id")).zip(0..).collect();
        containers.iter().map(|container| Networking::of(container, &by_id, &networks)).collect()
    };
    let networks_max = if config.match_first_network { 1 } else { usize::MAX };
    let mut targets = Vec::new();
    for (index, container) in containers.iter().enumerate().filter(|(_, container)| !list(container, "/Names").is_empty()) {
        let container = Container::read(container);
        for network in networks_of(index, &networking).iter().take(networks_max) {
            for_each_target(&container, network, config, |target| budget.push(&mut targets, target))?;
        }
    }
    Ok(TargetGroup { source: "Docker".to_owned(), targets, ..TargetGroup::default() })
}

/// A container's address in a network, and that network's labels.
struct Endpoint<'v> {
    ip: String,
    labels: Option<&'v LabelSet>,
}

enum Networking<'v> {
    /// Sorted by the network's name.
    Own(Vec<Endpoint<'v>>),
    /// The networks of the container with this index.
    Shared(usize),
}

impl<'v> Networking<'v> {
    fn of(container: &Value, by_id: &HashMap<String, usize>, labels: &'v HashMap<String, LabelSet>) -> Self {
        let endpoint = |network: &Value| {
            let ipv4 = text(network, "/IPAddress");
            let ip = if ipv4.is_empty() { text(network, "/GlobalIPv6Address") } else { ipv4 };
            Endpoint { ip, labels: labels.get(&text(network, "/NetworkID")) }
        };
        let attached = container.pointer("/NetworkSettings/Networks").and_then(Value::as_object).filter(|networks| !networks.is_empty());
        if let Some(networks) = attached {
            let sorted: BTreeMap<_, _> = networks.iter().filter(|(_, network)| !network.is_null()).collect();
            return Networking::Own(sorted.into_values().map(endpoint).collect());
        }
        let other = text(container, "/HostConfig/NetworkMode").strip_prefix("container:").and_then(|id| by_id.get(id).copied());
        other.map_or(Networking::Own(Vec::new()), Networking::Shared)
    }
}

fn networks_of<'n>(mut container: usize, all: &'n [Networking<'n>]) -> &'n [Endpoint<'n>] {
    for _ in 0..SHARING_CONTAINERS_MAX {
        match &all[container] {
            Networking::Own(networks) => return networks,
            Networking::Shared(other) => container = *other,
        }
    }
    &[]
}

/// What the targets of a container share. It is read once, because what becomes no label is not charged.
struct Container<'v> {
    labels: LabelSet,
    tcp_ports: Vec<&'v Value>,
}

impl<'v> Container<'v> {
    fn read(container: &'v Value) -> Self {
        let mut meta = MetaLabels::new(PREFIX);
        let fields =
            [("container_id", "/Id"), ("container_name", "/Names/0"), ("container_image", "/Image"), ("container_image_id", "/ImageID")];
        meta.set_all(container, &fields);
        meta.set("container_network_mode", text(container, "/HostConfig/NetworkMode"));
        meta.set_map("container_label_", container, "/Labels");
        Container { labels: meta.labels, tcp_ports: list(container, "/Ports").iter().filter(|port| text(port, "/Type") == "tcp").collect() }
    }
}

/// One target for each TCP port, or one with the port of the configuration.
fn for_each_target(
    container: &Container<'_>,
    Endpoint { ip, labels: network_labels }: &Endpoint<'_>,
    config: &DockerSd,
    mut each: impl FnMut(LabelSet) -> Result<(), DiscoveryError>,
) -> Result<(), DiscoveryError> {
    let common = || {
        let mut meta = MetaLabels { prefix: PREFIX, labels: container.labels.clone() };
        meta.set("network_ip", ip.clone());
        network_labels.iter().for_each(|labels| meta.add(labels));
        meta
    };
    let with_port = |port: &Value| {
        let mut meta = common();
        let private = text(port, "/PrivatePort");
        meta.set("port_private", private.clone());
        if port.pointer("/PublicPort").and_then(Value::as_u64).unwrap_or_default() > 0 {
            meta.set_all(port, &[("port_public", "/PublicPort"), ("port_public_ip", "/IP")]);
        }
        meta.labels.set(ADDRESS, address(ip, private));
        meta.labels
    };
    if !container.tcp_ports.is_empty() {
        return container.tcp_ports.iter().copied().map(with_port).try_for_each(each);
    }
    let mut meta = common();
    let is_host = container.labels.get("__meta_docker_container_network_mode") == "host";
    meta.labels.set(ADDRESS, if is_host { config.host_networking_host.clone() } else { address(ip, config.port) });
    each(meta.labels)
}
