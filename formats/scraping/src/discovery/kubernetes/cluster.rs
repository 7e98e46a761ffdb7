//! The known objects of a Kubernetes cluster.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::discovery::json::{DiscoveryError, MetaLabels, list, parse, text};

/// The prefix of all labels.
pub const PREFIX: &str = "__meta_kubernetes_";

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
    /// The API path that lists them, in all namespaces if none is given.
    pub fn path(self, namespace: Option<&str>) -> String {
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
        match namespace.filter(|_| !matches!(self, Kind::Node | Kind::Namespace)) {
            Some(namespace) => format!("{group}/namespaces/{namespace}/{name}"),
            None => format!("{group}/{name}"),
        }
    }
}

/// A watch event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The object `NAMESPACE/NAME` is new or different.
    Changed(String),
    /// It is gone.
    Deleted(String),
    /// Only the resource version advanced.
    Bookmark,
    /// The version is too old: list again.
    Expired,
}

/// All objects, by kind and `NAMESPACE/NAME`.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    objects: BTreeMap<(Kind, String), Value>,
}

/// `NAMESPACE/NAME`, or just the name for a cluster-scoped object.
pub fn key(object: &Value) -> String {
    namespaced(&text(object, "/metadata/namespace"), &text(object, "/metadata/name"))
}

pub fn namespaced(namespace: &str, name: &str) -> String {
    if namespace.is_empty() { name.to_owned() } else { format!("{namespace}/{name}") }
}

impl Cluster {
    /// Replaces all objects of the kind, within `namespace` if given, with those of a list response. Returns the resource version to watch
    /// from.
    pub fn replace(&mut self, kind: Kind, namespace: Option<&str>, body: &[u8]) -> Result<String, DiscoveryError> {
        let answer = parse(body, "the list of objects")?;
        let Some(items) = answer.pointer("/items") else {
            return Err(DiscoveryError(format!("the API server answered no list: {}", text(&answer, "/message"))));
        };
        let is_covered = |key: &str| namespace.is_none_or(|namespace| key.split_once('/').is_some_and(|(own, _)| own == namespace));
        self.objects.retain(|(other, key), _| *other != kind || !is_covered(key));
        for object in items.as_array().into_iter().flatten() {
            self.objects.insert((kind, key(object)), object.clone());
        }
        Ok(text(&answer, "/metadata/resourceVersion"))
    }

    /// Applies one watch event. Returns the change and the resource version to continue from.
    pub fn change(&mut self, kind: Kind, line: &[u8]) -> Result<(Change, String), DiscoveryError> {
        let event = parse(line, "the line of the watch")?;
        let object = event.pointer("/object").ok_or_else(|| DiscoveryError("the line of the watch has no object".to_owned()))?;
        let (key, version) = (key(object), text(object, "/metadata/resourceVersion"));
        let change = match text(&event, "/type").as_str() {
            "ADDED" | "MODIFIED" => {
                self.objects.insert((kind, key.clone()), object.clone());
                Change::Changed(key)
            }
            "DELETED" => {
                self.objects.remove(&(kind, key.clone()));
                Change::Deleted(key)
            }
            "BOOKMARK" => Change::Bookmark,
            "ERROR" if text(object, "/code") == "410" => Change::Expired,
            "ERROR" => return Err(DiscoveryError(format!("the API server ended the watch: {}", text(object, "/message")))),
            other => return Err(DiscoveryError(format!("the API server sent the unknown event {other:?}"))),
        };
        Ok((change, version))
    }

    pub fn get(&self, kind: Kind, key: &str) -> Option<&Value> {
        self.objects.get(&(kind, key.to_owned()))
    }

    pub fn all(&self, kind: Kind) -> impl Iterator<Item = &Value> {
        self.objects.range((kind, String::new())..).take_while(move |((other, _), _)| *other == kind).map(|(_, object)| object)
    }
}

/// Name, labels and annotations of an object, as labels named after its kind.
pub fn object_labels(meta: &mut MetaLabels<'_>, object: &Value, kind: &str) {
    meta.set(&format!("{kind}_name"), text(object, "/metadata/name"));
    attached_labels(meta, object, kind);
}

/// The same without the name, for objects that are attached to others.
pub fn attached_labels(meta: &mut MetaLabels<'_>, object: &Value, kind: &str) {
    for (name, pointer) in [("label", "/metadata/labels"), ("annotation", "/metadata/annotations")] {
        meta.set_map(&format!("{kind}_{name}_"), object, pointer);
        for (key, _) in crate::discovery::json::texts(object, pointer) {
            meta.set(&format!("{kind}_{name}present_{}", crate::labels::sanitized(key)), "true");
        }
    }
}

/// Kind and name of the object that controls this one.
pub fn controller(object: &Value) -> Option<(String, String)> {
    let is_controller = |owner: &&Value| owner.pointer("/controller").and_then(Value::as_bool) == Some(true);
    let owner = list(object, "/metadata/ownerReferences").iter().find(is_controller)?;
    Some((text(owner, "/kind"), text(owner, "/name")))
}
