//! From the objects of a role to groups of targets.

use std::sync::Arc;

use serde_json::Value;

use crate::discovery::json::{DiscoveryError, MetaLabels, text};
use crate::discovery::limits::DiscoveryBudget;
use crate::prometheus_config::kubernetes_sd::{AttachMetadata, KubernetesRole};
use crate::target_group::TargetGroup;

use super::cluster::{Cluster, PREFIX, attached_labels, key};
use super::endpoint_pods::EndpointPods;
use super::object::{Kind, Object};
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

impl Cluster<'_> {
    /// The group of each of `objects`, which are those of the role in one namespace. An error is the name of an object that is skipped,
    /// because its group is too large, or because the namespace's groups have taken too long to build.
    pub fn groups(
        &self,
        role: KubernetesRole,
        attach: &AttachMetadata,
        objects: impl Iterator<Item = Arc<Object>>,
    ) -> impl Iterator<Item = Result<TargetGroup, String>> {
        // Only then can tiny objects copy a large one again and again.
        let is_joined = kinds_needed(role, attach).len() > 1;
        let (mut built_bytes, mut failed) = (0_usize, 0);
        objects.map(move |object| {
            let object = object.parse();
            if self.budget.is_used_up(built_bytes, if is_joined { failed } else { 0 }) {
                return Err(key(&object));
            }
            let allowed = self.budget.for_next_group(built_bytes);
            let (group, is_whole) = (self.group(role, attach, &object, allowed), self.end_group());
            let group = group.ok().filter(|_| is_whole);
            let group_bytes = group.as_ref().map_or(allowed.bytes_max(), TargetGroup::expanded_bytes);
            built_bytes = built_bytes.saturating_add(group_bytes.max(self.joined_bytes.take()));
            failed += usize::from(group.is_none());
            group.ok_or_else(|| key(&object))
        })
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
        if attach.namespace
            && let Some(found) = self.get(Kind::Namespace, &namespace)
        {
            attached_labels(&mut meta, &found, "namespace");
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
                attached_labels(&mut meta, &node, "node");
                group.labels = meta.labels;
            }
            None => group.targets.clear(),
        }
    }
}

fn source(role: KubernetesRole, object: &str) -> String {
    format!("{}/{object}", role.as_str())
}
