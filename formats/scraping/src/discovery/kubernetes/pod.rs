//! Role `pod`: each declared port of each container.

use std::collections::HashMap;

use model::labels::LabelSet;
use serde_json::Value;

use crate::discovery::json::{DiscoveryError, MetaLabels, address, list, text};
use crate::discovery::limits::DiscoveryBudget;
use crate::prometheus_config::kubernetes_sd::AttachMetadata;
use crate::target_group::ADDRESS;

use super::cluster::{Cluster, PREFIX, controller, namespaced, object_labels};
use super::object::Kind;

/// Labels that every target of a pod has, except its namespace.
pub fn pod_labels(cluster: &Cluster<'_>, attach: &AttachMetadata, pod: &Value) -> LabelSet {
    let mut meta = MetaLabels::new(PREFIX);
    meta.set_all(
        pod,
        &[
            ("pod_ip", "/status/podIP"),
            ("pod_phase", "/status/phase"),
            ("pod_node_name", "/spec/nodeName"),
            ("pod_host_ip", "/status/hostIP"),
            ("pod_uid", "/metadata/uid"),
        ],
    );
    let ready = list(pod, "/status/conditions").iter().find(|condition| text(condition, "/type") == "Ready");
    meta.set("pod_ready", ready.map_or("unknown".to_owned(), |condition| text(condition, "/status").to_lowercase()));
    object_labels(&mut meta, pod, "pod");
    if let Some((kind, name)) = controller(pod) {
        let owner = |of: Kind, wanted: &str| {
            let object = cluster.get(of, &namespaced(&text(pod, "/metadata/namespace"), &name))?;
            controller(&object).filter(|(kind, _)| kind == wanted).map(|(_, name)| name)
        };
        if kind == "ReplicaSet" && attach.deployment {
            meta.set("pod_deployment_name", owner(Kind::ReplicaSet, "Deployment").unwrap_or_default());
        }
        if kind == "Job" && attach.cronjob {
            meta.set("pod_cronjob_name", owner(Kind::Job, "CronJob").unwrap_or_default());
        }
        if kind == "Job" && attach.job {
            meta.set("pod_job_name", name.clone());
        }
        meta.set("pod_controller_kind", kind);
        meta.set("pod_controller_name", name);
    }
    meta.labels
}

/// Ordinary containers, then init containers.
pub fn containers(pod: &Value) -> impl Iterator<Item = (&Value, bool)> {
    let ordinary = list(pod, "/spec/containers").iter().map(|container| (container, false));
    ordinary.chain(list(pod, "/spec/initContainers").iter().map(|container| (container, true)))
}

/// The labels of a container and, if there is one, of its port.
pub fn container_labels(container: &Value, is_init: bool, port: Option<&Value>) -> MetaLabels<'static> {
    let mut meta = MetaLabels::new(PREFIX);
    meta.set_all(container, &[("pod_container_name", "/name"), ("pod_container_image", "/image")]);
    meta.set("pod_container_init", is_init.to_string());
    if let Some(port) = port {
        let fields = [("pod_container_port_name", "/name"), ("pod_container_port_number", "/containerPort")];
        meta.set_all(port, &fields);
        meta.set("pod_container_port_protocol", text(port, "/protocol"));
    }
    meta
}

/// A pod without an address has no targets yet; a container without ports is one target at the address alone.
pub fn targets(pod: &Value, mut budget: DiscoveryBudget) -> Result<Vec<LabelSet>, DiscoveryError> {
    let ip = text(pod, "/status/podIP");
    let mut targets = Vec::new();
    if ip.is_empty() {
        return Ok(targets);
    }
    // Reversed, so that the first status of a name wins.
    let by_name = |path| list(pod, path).iter().rev().map(|status| (text(status, "/name"), status)).collect::<HashMap<_, _>>();
    let statuses = ["/status/containerStatuses", "/status/initContainerStatuses"].map(by_name);
    for (container, is_init) in containers(pod) {
        let id = statuses[usize::from(is_init)].get(&text(container, "/name")).map(|status| text(status, "/containerID"));
        let mut add = |port: Option<&Value>| {
            let mut meta = container_labels(container, is_init, port);
            meta.set("pod_container_id", id.clone().unwrap_or_default());
            meta.labels.set(ADDRESS, port.map_or(ip.clone(), |port| address(&ip, text(port, "/containerPort"))));
            budget.push(&mut targets, meta.labels)
        };
        let ports = list(container, "/ports");
        if ports.is_empty() {
            add(None)?;
        }
        ports.iter().try_for_each(|port| add(Some(port)))?;
    }
    Ok(targets)
}
