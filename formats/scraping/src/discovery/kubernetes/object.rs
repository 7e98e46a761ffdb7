//! One object of a Kubernetes cluster.

use std::collections::HashMap;

use serde_json::{Map, Value};

use crate::discovery::json::{raw_text, sanitized};
use crate::discovery::limits::{DiscoveryBudget, value_bytes};

/// No namespace has a longer name.
const NAME_BYTES_MAX: usize = 253;
/// An object counts for at least this fraction of its parsed form. That bounds the time to parse all objects again.
const TREE_SHARE: usize = 8;

/// Kinds of objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Kind {
    Pod,
    Service,
    Endpoints,
    EndpointSlice,
    Node,
    Ingress,
    Namespace,
    ReplicaSet,
    Job,
}

impl Kind {
    pub fn is_namespaced(self) -> bool {
        !matches!(self, Kind::Node | Kind::Namespace)
    }

    /// The API path that lists them, in all namespaces if `namespace` is empty.
    pub fn path(self, namespace: &str) -> String {
        let (group, name) = match self {
            Kind::Pod => ("/api/v1", "pods"),
            Kind::Service => ("/api/v1", "services"),
            Kind::Endpoints => ("/api/v1", "endpoints"),
            Kind::Node => ("/api/v1", "nodes"),
            Kind::Namespace => ("/api/v1", "namespaces"),
            Kind::EndpointSlice => ("/apis/discovery.k8s.io/v1", "endpointslices"),
            Kind::Ingress => ("/apis/networking.k8s.io/v1", "ingresses"),
            Kind::ReplicaSet => ("/apis/apps/v1", "replicasets"),
            Kind::Job => ("/apis/batch/v1", "jobs"),
        };
        if namespace.is_empty() { format!("{group}/{name}") } else { format!("{group}/namespaces/{namespace}/{name}") }
    }
}

/// Lists and objects that no label comes from. They are most of an ordinary pod.
const UNUSED_FIELDS: [&str; 15] = [
    "affinity",
    "env",
    "images",
    "lastState",
    "livenessProbe",
    "managedFields",
    "readinessProbe",
    "resources",
    "securityContext",
    "startupProbe",
    "state",
    "template",
    "tolerations",
    "volumeMounts",
    "volumes",
];

/// The fields of an object that labels can come from. They are kept as JSON, which takes a tenth of the memory of a tree.
#[derive(Debug, PartialEq, Eq)]
pub struct Object {
    text: Box<str>,
    pub(super) tree_bytes: usize,
}

impl Object {
    /// What it counts for in a memory budget.
    pub fn bytes(&self) -> usize {
        self.text.len().max(self.tree_bytes / TREE_SHARE)
    }

    pub(super) fn parse(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_default()
    }
}

/// An object as a list or a watch reports it.
#[derive(Debug, PartialEq, Eq)]
pub struct Item {
    /// Empty for a cluster-scoped object.
    pub namespace: String,
    pub name: String,
    /// `None` if it is too large or unreadable. Some fields hold any JSON that a user has written, also such as the parser refuses.
    pub object: Option<Object>,
}

impl Item {
    pub(super) fn read(text: &[u8], budget: DiscoveryBudget) -> Item {
        let tree = budget.for_one_object().check_json(text).ok().and_then(|()| serde_json::from_slice::<Value>(text).ok());
        let object = tree.map(|mut tree| {
            drop_unused(&mut tree);
            // Then a change to unused fields leaves the object equal.
            tree.pointer_mut("/metadata/resourceVersion").map(Value::take);
            Object { text: tree.to_string().into(), tree_bytes: value_bytes(&tree) }
        });
        let namespace = Some(raw_text(text, &["metadata", "namespace"])).filter(|name| name.len() <= NAME_BYTES_MAX);
        Item { namespace: namespace.unwrap_or_default(), name: raw_text(text, &["metadata", "name"]), object }
    }
}

/// Labels and annotations stay whatever their names are, because they are strings.
fn drop_unused(value: &mut Value) {
    match value {
        Value::Array(elements) => elements.iter_mut().for_each(drop_unused),
        Value::Object(fields) => {
            fields.retain(|name, field| field.is_string() || !UNUSED_FIELDS.contains(&name.as_str()));
            for (name, field) in fields {
                match (name.as_str(), field) {
                    ("labels" | "annotations" | "deprecatedTopology", Value::Object(pairs)) => drop_shadowed(pairs),
                    // Kubernetes does not check that of a `targetRef`. It becomes no label, so its copies would not be charged.
                    ("namespace", Value::String(name)) if name.len() > NAME_BYTES_MAX => *name = String::new(),
                    (_, field) => drop_unused(field),
                }
            }
        }
        _ => {}
    }
}

/// Of keys that become the same label, such as `a.b` and `a-b`, only the last counts. The others would be copied without being charged.
fn drop_shadowed(pairs: &mut Map<String, Value>) {
    pairs.retain(|_, value| value.is_string());
    let last: HashMap<String, String> = pairs.keys().map(|key| (sanitized(key), key.clone())).collect();
    if last.len() < pairs.len() {
        pairs.retain(|key, _| key == "kubernetes.io/service-name" || last[&sanitized(key)] == *key);
    }
}
