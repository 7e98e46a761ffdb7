//! A Docker swarm: `/services`, `/tasks`, `/nodes` and `/networks`.

use std::collections::HashMap;

use model::labels::LabelSet;
use serde_json::Value;

use crate::target_group::{ADDRESS, TargetGroup};

use super::docker::{network_labels, parse_objects};
use super::json::{DiscoveryError, MetaLabels, address, list, text};
use super::limits::DiscoveryBudget;

const PREFIX: &str = "__meta_dockerswarm_";
const SOURCE: &str = "DockerSwarm";

fn group(targets: Vec<LabelSet>) -> TargetGroup {
    TargetGroup { source: SOURCE.to_owned(), targets, ..TargetGroup::default() }
}

/// Strips the prefix length from an address such as `10.0.0.7/24`.
fn without_length(address: &str) -> &str {
    address.split('/').next().unwrap_or_default()
}

fn node_labels(node: &Value) -> MetaLabels<'static> {
    let mut meta = MetaLabels::new(PREFIX);
    meta.set_all(
        node,
        &[
            ("node_id", "/ID"),
            ("node_role", "/Spec/Role"),
            ("node_availability", "/Spec/Availability"),
            ("node_hostname", "/Description/Hostname"),
            ("node_platform_architecture", "/Description/Platform/Architecture"),
            ("node_platform_os", "/Description/Platform/OS"),
            ("node_status", "/Status/State"),
            ("node_address", "/Status/Addr"),
        ],
    );
    meta.set_map("node_label_", node, "/Spec/Labels");
    meta
}

/// Role `nodes`: each node with the port of the configuration.
pub fn nodes(port: u16, nodes: &[u8], mut budget: DiscoveryBudget) -> Result<TargetGroup, DiscoveryError> {
    let target = |node: &Value| {
        let mut meta = node_labels(node);
        meta.set("node_engine_version", text(node, "/Description/Engine/EngineVersion"));
        if node.pointer("/ManagerStatus").is_some_and(Value::is_object) {
            let is_leader = node.pointer("/ManagerStatus/Leader").and_then(Value::as_bool).unwrap_or_default();
            meta.set("node_manager_leader", is_leader.to_string());
            meta.set_all(
                node,
                &[("node_manager_reachability", "/ManagerStatus/Reachability"), ("node_manager_address", "/ManagerStatus/Addr")],
            );
        }
        meta.labels.set(ADDRESS, address(&text(node, "/Status/Addr"), port));
        meta.labels
    };
    let nodes = parse_objects(nodes, "the list of nodes", budget)?;
    budget.collect(nodes.iter().map(target)).map(group)
}

fn service_labels(service: &Value) -> MetaLabels<'static> {
    let mut meta = MetaLabels::new(PREFIX);
    meta.set_all(service, &[("service_id", "/ID"), ("service_name", "/Spec/Name")]);
    let has = |mode: &str| service.pointer(mode).is_some_and(|mode| !mode.is_null());
    meta.set(
        "service_mode",
        if has("/Spec/Mode/Global") {
            "global"
        } else if has("/Spec/Mode/Replicated") {
            "replicated"
        } else {
            ""
        },
    );
    meta.set_map("service_label_", service, "/Spec/Labels");
    meta
}

fn tcp_ports(service: &Value) -> impl Iterator<Item = &Value> {
    list(service, "/Endpoint/Ports").iter().filter(|port| text(port, "/Protocol") == "tcp")
}

/// Role `services`: each published port at each virtual address.
pub fn services(port: u16, services: &[u8], networks: &[u8], mut budget: DiscoveryBudget) -> Result<TargetGroup, DiscoveryError> {
    budget.check_json_together(&[services, networks])?;
    let networks = network_labels(networks, PREFIX, budget)?;
    let mut targets = Vec::new();
    for service in &parse_objects(services, "the list of services", budget)? {
        let mut common = service_labels(service);
        let fields = [
            ("service_task_container_hostname", "/Spec/TaskTemplate/ContainerSpec/Hostname"),
            ("service_task_container_image", "/Spec/TaskTemplate/ContainerSpec/Image"),
            ("service_updating_status", "/UpdateStatus/State"),
        ];
        common.set_all(service, &fields);
        let ports = Vec::from_iter(tcp_ports(service));
        for virtual_ip in list(service, "/Endpoint/VirtualIPs") {
            let ip = text(virtual_ip, "/Addr");
            let network = networks.get(&text(virtual_ip, "/NetworkID"));
            let fields = [("service_endpoint_port_name", "/Name"), ("service_endpoint_port_publish_mode", "/PublishMode")];
            at_ports(&common.labels, network, without_length(&ip), ports.iter().copied(), &fields, port)
                .try_for_each(|target| budget.push(&mut targets, target))?;
        }
    }
    Ok(group(targets))
}

/// Role `tasks`: each port that a task publishes at its node, and each port of its service at its own
/// addresses.
pub fn tasks(
    port: u16,
    tasks: &[u8],
    services: &[u8],
    nodes: &[u8],
    networks: &[u8],
    mut budget: DiscoveryBudget,
) -> Result<TargetGroup, DiscoveryError> {
    budget.check_json_together(&[tasks, services, nodes, networks])?;
    let networks = network_labels(networks, PREFIX, budget)?;
    let services = by_id(parse_objects(services, "the list of services", budget)?);
    let nodes = by_id(parse_objects(nodes, "the list of nodes", budget)?);
    // Once for each, because what becomes no label is not charged.
    let services: HashMap<_, _> =
        services.iter().map(|(id, it)| (id, (service_labels(it).labels, Vec::from_iter(tcp_ports(it))))).collect();
    let nodes: HashMap<_, _> = nodes.iter().map(|(id, node)| (id, (node_labels(node).labels, text(node, "/Status/Addr")))).collect();
    let mut targets = Vec::new();
    for task in &parse_objects(tasks, "the list of tasks", budget)? {
        let published = || list(task, "/Status/PortStatus/Ports").iter().filter(|port| text(port, "/Protocol") == "tcp");
        let has_address = |attachment: &Value| list(attachment, "/Addresses").iter().any(Value::is_string);
        // Only targets are charged for the labels of their service and node.
        if published().next().is_none() && !list(task, "/NetworksAttachments").iter().any(has_address) {
            continue;
        }
        let mut common = MetaLabels::new(PREFIX);
        let fields = [("task_id", "/ID"), ("task_desired_state", "/DesiredState"), ("task_state", "/Status/State")];
        common.set_all(task, &fields);
        common.set("task_slot", task.pointer("/Slot").and_then(Value::as_u64).unwrap_or_default().to_string());
        common.set("task_container_id", text(task, "/Status/ContainerStatus/ContainerID"));
        common.set_map("container_label_", task, "/Spec/ContainerSpec/Labels");
        let service = services.get(&text(task, "/ServiceID"));
        let node = nodes.get(&text(task, "/NodeID"));
        service.into_iter().for_each(|(labels, _)| common.add(labels));
        node.into_iter().for_each(|(labels, _)| common.add(labels));
        let mode = [("task_port_publish_mode", "/PublishMode")];
        let node_address = node.map_or("", |(_, address)| address);
        for published in published() {
            budget.push(&mut targets, at_port(&common.labels, None, node_address, published, &mode))?;
        }
        for attachment in list(task, "/NetworksAttachments") {
            let network = networks.get(&text(attachment, "/Network/ID"));
            for ip in list(attachment, "/Addresses").iter().filter_map(Value::as_str) {
                let ports = service.into_iter().flat_map(|(_, ports)| ports.iter().copied());
                at_ports(&common.labels, network, without_length(ip), ports, &mode, port)
                    .try_for_each(|target| budget.push(&mut targets, target))?;
            }
        }
    }
    Ok(group(targets))
}

fn by_id(objects: Vec<Value>) -> HashMap<String, Value> {
    objects.into_iter().map(|object| (text(&object, "/ID"), object)).collect()
}

/// One target per port, or one with the configured port if there are none.
fn at_ports<'v>(
    common: &LabelSet,
    network: Option<&LabelSet>,
    ip: &str,
    ports: impl Iterator<Item = &'v Value>,
    fields: &[(&str, &str)],
    port: u16,
) -> impl Iterator<Item = LabelSet> {
    let mut ports = ports.peekable();
    let without_ports = ports.peek().is_none().then(|| {
        let mut meta = MetaLabels { prefix: PREFIX, labels: common.clone() };
        network.into_iter().for_each(|network| meta.add(network));
        meta.labels.set(ADDRESS, address(ip, port));
        meta.labels
    });
    ports.map(move |port| at_port(common, network, ip, port, fields)).chain(without_ports)
}

fn at_port(common: &LabelSet, network: Option<&LabelSet>, ip: &str, port: &Value, fields: &[(&str, &str)]) -> LabelSet {
    let mut meta = MetaLabels { prefix: PREFIX, labels: common.clone() };
    network.into_iter().for_each(|network| meta.add(network));
    meta.set_all(port, fields);
    meta.labels.set(ADDRESS, address(ip, text(port, "/PublishedPort")));
    meta.labels
}
