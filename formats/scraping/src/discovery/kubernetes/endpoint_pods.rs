//! Endpoints are often ports of pods. The pod's labels are added, and its other ports become targets too.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::rc::Rc;

use model::labels::LabelSet;
use serde_json::Value;

use crate::discovery::json::{DiscoveryError, MetaLabels, address, list, text};
use crate::discovery::limits::DiscoveryBudget;
use crate::prometheus_config::kubernetes_sd::AttachMetadata;
use crate::target_group::ADDRESS;

use super::cluster::{Cluster, attached_labels, key, namespaced};
use super::object::Kind;
use super::pod::{container_labels, containers, pod_labels};

/// The targets of one object, and the pods that they reference.
pub struct EndpointPods<'c> {
    pub cluster: &'c Cluster<'c>,
    pub attach: &'c AttachMetadata,
    pub targets: Vec<LabelSet>,
    /// Each target has all annotations of its pod, and an object can reference one pod thousands of times.
    budget: DiscoveryBudget,
    seen: BTreeMap<String, SeenPod>,
}

/// What the endpoints of one pod share.
struct SeenPod {
    pod: Rc<Value>,
    labels: LabelSet,
    /// By number, the first such port: the index of its container among [`containers`], and its own index.
    ports: HashMap<String, (usize, usize)>,
    /// The numbers of the ports that already are targets.
    covered: HashSet<String>,
}

impl SeenPod {
    fn new(labels: LabelSet, pod: Rc<Value>) -> Self {
        let mut ports = HashMap::new();
        for (container_index, (container, _)) in containers(&pod).enumerate() {
            for (index, port) in list(container, "/ports").iter().enumerate() {
                ports.entry(text(port, "/containerPort")).or_insert((container_index, index));
            }
        }
        SeenPod { pod, labels, ports, covered: HashSet::new() }
    }

    fn port_labels(&self, number: &str) -> Option<LabelSet> {
        let &(index, port) = self.ports.get(number).filter(|_| !number.is_empty())?;
        let ordinary = list(&self.pod, "/spec/containers");
        let container = ordinary.get(index).or_else(|| list(&self.pod, "/spec/initContainers").get(index - ordinary.len()))?;
        Some(container_labels(container, index >= ordinary.len(), list(container, "/ports").get(port)).labels)
    }
}

impl<'c> EndpointPods<'c> {
    pub fn new(cluster: &'c Cluster<'c>, attach: &'c AttachMetadata, budget: DiscoveryBudget) -> Self {
        EndpointPods { cluster, attach, targets: Vec::new(), budget, seen: BTreeMap::new() }
    }

    /// Adds the target of an endpoint. `reference` names the object behind it, `node` where it runs.
    pub fn add(&mut self, mut meta: MetaLabels<'_>, reference: Option<&Value>, node: &str, port: &str) -> Result<(), DiscoveryError> {
        let refers_to = |kind: &str| reference.filter(|reference| text(reference, "/kind") == kind);
        if self.attach.node {
            let name = refers_to("Node").filter(|_| node.is_empty()).map_or(node.to_owned(), |reference| text(reference, "/name"));
            if let Some(node) = self.cluster.get(Kind::Node, &name) {
                meta.set("node_name", name);
                attached_labels(&mut meta, &node, "node");
            }
        }
        let pod_key = refers_to("Pod").map(|reference| namespaced(&text(reference, "/namespace"), &text(reference, "/name")));
        if let Some(pod) = pod_key.and_then(|key| self.cluster.get(Kind::Pod, &key)) {
            let seen = self.seen.entry(key(&pod)).or_insert_with(|| SeenPod::new(pod_labels(self.cluster, self.attach, &pod), pod));
            meta.add(&seen.labels);
            seen.port_labels(port).iter().for_each(|labels| meta.add(labels));
            seen.covered.insert(port.to_owned());
        }
        self.budget.push(&mut self.targets, meta.labels)
    }

    /// All targets, with the ports of the pods that no endpoint covers.
    pub fn finish(mut self) -> Result<Vec<LabelSet>, DiscoveryError> {
        for SeenPod { pod, labels, covered, .. } in self.seen.into_values() {
            let ip = text(&pod, "/status/podIP");
            if ip.is_empty() {
                continue;
            }
            for (container, is_init) in containers(&pod) {
                let is_open = |port: &&Value| !covered.contains(&text(port, "/containerPort"));
                for port in list(container, "/ports").iter().filter(is_open) {
                    let mut meta = container_labels(container, is_init, Some(port));
                    meta.add(&labels);
                    meta.labels.set(ADDRESS, address(&ip, text(port, "/containerPort")));
                    self.budget.push(&mut self.targets, meta.labels)?;
                }
            }
        }
        Ok(self.targets)
    }
}
