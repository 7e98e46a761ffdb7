//! From the objects of a role to groups of targets.

use std::collections::HashMap;

use serde_json::Value;

use crate::discovery::fair_groups::FairGroups;
use crate::discovery::json::{DiscoveryError, MetaLabels, text};
use crate::discovery::limits::DiscoveryBudget;
use crate::prometheus_config::kubernetes_sd::{AttachMetadata, KubernetesRole};
use crate::target_group::TargetGroup;

use super::cluster::{Cluster, Kind, PREFIX, attached_labels, key};
use super::endpoint_pods::EndpointPods;
use super::{endpoint_slice, endpoints, ingress, node, pod, service};

impl KubernetesRole {
    /// The objects that its targets come from.
    pub fn kind(self) -> Kind {
        match self {
            KubernetesRole::Pod => Kind::Pod,
            KubernetesRole::Node => Kind::Node,
            KubernetesRole::Service => Kind::Service,
            KubernetesRole::Endpoints => Kind::Endpoints,
            KubernetesRole::EndpointSlice => Kind::EndpointSlice,
            KubernetesRole::Ingress => Kind::Ingress,
        }
    }
}

/// All kinds of objects that must be listed and watched for a role.
pub fn kinds_needed(role: KubernetesRole, attach: &AttachMetadata) -> Vec<Kind> {
    let mut kinds = vec![role.kind()];
    let has_pods = matches!(role, KubernetesRole::Pod | KubernetesRole::Endpoints | KubernetesRole::EndpointSlice);
    if has_pods && role != KubernetesRole::Pod {
        kinds.extend([Kind::Service, Kind::Pod]);
    }
    let attached = [
        (attach.node && has_pods, Kind::Node),
        (attach.namespace && role != KubernetesRole::Node, Kind::Namespace),
        (attach.deployment && has_pods, Kind::ReplicaSet),
        (attach.cronjob && has_pods, Kind::Job),
    ];
    kinds.extend(attached.into_iter().filter(|(is_needed, _)| *is_needed).map(|(_, kind)| kind));
    kinds
}

impl Cluster {
    /// One group for each object of the role. An object is left out if it is too large, or to make its namespace or all groups fit into
    /// `budget`; then `skipped` gets its kind and name.
    pub fn groups(
        &self,
        role: KubernetesRole,
        attach: &AttachMetadata,
        budget: DiscoveryBudget,
        mut skipped: impl FnMut(Kind, &str),
    ) -> Vec<TargetGroup> {
        self.skipped().for_each(|(kind, key)| skipped(*kind, key));
        let mut groups = FairGroups::new(budget, budget.for_one_namespace());
        // Only then can tiny objects copy a large one again and again.
        let is_joined = kinds_needed(role, attach).len() > 1;
        let mut work: HashMap<String, (usize, usize)> = HashMap::new();
        for object in self.all(role.kind()) {
            let namespace = text(object, "/metadata/namespace");
            let (built_bytes, failed) = work.entry(namespace.clone()).or_default();
            let is_given_up = is_joined && budget.is_used_up(*built_bytes, *failed);
            let group = (!is_given_up).then(|| budget.for_next_group(*built_bytes)).and_then(|allowed| {
                let group = self.group(role, attach, object, allowed);
                let group_bytes = group.as_ref().map_or(allowed.bytes_max(), TargetGroup::expanded_bytes);
                *built_bytes = built_bytes.saturating_add(group_bytes.max(self.joined_bytes.take()));
                group.ok()
            });
            let Some(group) = group else {
                *failed += 1;
                skipped(role.kind(), &key(object));
                continue;
            };
            for source in groups.add(&namespace, group) {
                skipped(role.kind(), source.split_once('/').map_or("", |(_, key)| key));
            }
        }
        groups.finish()
    }

    fn group(
        &self,
        role: KubernetesRole,
        attach: &AttachMetadata,
        object: &Value,
        mut budget: DiscoveryBudget,
    ) -> Result<TargetGroup, DiscoveryError> {
        let (labels, targets) = match role {
            KubernetesRole::Pod => (pod::pod_labels(self, attach, object), pod::targets(object, budget)?),
            KubernetesRole::Node => (node::node_labels(object), node::targets(object)),
            KubernetesRole::Service => (service::service_labels(object), service::targets(object, budget)?),
            KubernetesRole::Ingress => (ingress::ingress_labels(object), ingress::targets(object, budget)?),
            KubernetesRole::Endpoints | KubernetesRole::EndpointSlice => {
                let mut pods = EndpointPods::new(self, attach, budget);
                let labels = if role == KubernetesRole::Endpoints {
                    endpoints::add_targets(object, &mut pods)?;
                    endpoints::endpoints_labels(self, object)
                } else {
                    endpoint_slice::add_targets(object, &mut pods)?;
                    endpoint_slice::slice_labels(self, object)
                };
                (labels, pods.finish()?)
            }
        };
        let mut meta = MetaLabels { prefix: PREFIX, labels };
        let namespace = text(object, "/metadata/namespace");
        if let Some(found) = self.get(Kind::Namespace, &namespace).filter(|_| attach.namespace) {
            attached_labels(&mut meta, found, "namespace");
        }
        meta.set("namespace", namespace);
        let mut group = TargetGroup { source: source(role, &key(object)), labels: meta.labels, targets };
        if role == KubernetesRole::Pod && attach.node {
            self.attach_node(object, &mut group);
        }
        budget.admit(group)
    }

    /// A pod whose node is unknown was filtered out by a node selector.
    fn attach_node(&self, pod: &Value, group: &mut TargetGroup) {
        let name = text(pod, "/spec/nodeName");
        match self.get(Kind::Node, &name) {
            Some(node) => {
                let mut meta = MetaLabels { prefix: PREFIX, labels: std::mem::take(&mut group.labels) };
                meta.set("node_name", name);
                attached_labels(&mut meta, node, "node");
                group.labels = meta.labels;
            }
            None => group.targets.clear(),
        }
    }
}

fn source(role: KubernetesRole, object: &str) -> String {
    format!("{}/{object}", role.as_str())
}
