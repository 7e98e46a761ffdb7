//! The known objects of a Kubernetes cluster.

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, PoisonError};

use serde_json::{Map, Value, json};

use crate::discovery::json::{DiscoveryError, MetaLabels, list, raw_field, raw_parts, raw_text, sanitized, text, texts};
use crate::discovery::limits::{DiscoveryBudget, value_bytes};

/// The prefix of all labels.
pub const PREFIX: &str = "__meta_kubernetes_";

/// No namespace has a longer name.
const NAME_BYTES_MAX: usize = 253;

/// The objects of a namespace may take this multiple of the memory that remains free.
const NAMESPACE_MULTIPLE: usize = 3;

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

/// All objects, by kind and `NAMESPACE/NAME`.
#[derive(Debug)]
pub struct Cluster {
    objects: BTreeMap<(Kind, String), Object>,
    /// The memory that the objects take, and its limit.
    usage: Usage,
    budget: DiscoveryBudget,
    /// The sum of the sizes of the objects that [`Self::get`] has returned. Reading them takes time, also where no label results.
    pub(super) joined_bytes: Cell<usize>,
}

#[derive(Clone, Debug)]
struct Object {
    value: Value,
    bytes: usize,
    /// It was unreadable or too large, by itself or for its namespace, so only its name is known.
    is_skipped: bool,
}

impl Object {
    fn read(text: &[u8], budget: DiscoveryBudget) -> Result<Object, DiscoveryError> {
        match budget.for_one_object().check_json(text).map(|()| serde_json::from_slice(text)) {
            Ok(Ok(value)) => Ok(Object::new(value, false)),
            Ok(Err(error)) if error.is_eof() => Err(DiscoveryError(format!("an object is cut off: {error}"))),
            // Some fields hold any JSON that a user has written, also such as the parser refuses.
            _ => Ok(Object::skipped(|name| raw_text(text, &["metadata", name]))),
        }
    }

    fn skipped(field: impl Fn(&str) -> String) -> Object {
        let metadata = json!({"name": field("name"), "namespace": field("namespace"), "resourceVersion": field("resourceVersion")});
        Object::new(json!({"metadata": metadata}), true)
    }

    fn new(mut value: Value, is_skipped: bool) -> Object {
        drop_unused(&mut value);
        Object { bytes: size_of::<((Kind, String), Object)>() + key(&value).len() + value_bytes(&value), value, is_skipped }
    }

    fn metadata(&self, name: &str) -> &str {
        self.value["metadata"][name].as_str().unwrap_or_default()
    }
}

/// The memory of each namespace's objects in all sections together. Every section keeps its own copy. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub struct NamespaceMemory(Arc<Mutex<HashMap<String, usize>>>);

impl NamespaceMemory {
    /// Returns the new sum.
    fn add(&self, namespace: &str, bytes: isize) -> usize {
        add_bytes(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner), namespace, bytes)
    }
}

/// Returns the new sum, and keeps no entry for 0.
fn add_bytes(sums: &mut HashMap<String, usize>, namespace: &str, bytes: isize) -> usize {
    let sum = sums.remove(namespace).unwrap_or(0).saturating_add_signed(bytes);
    sums.extend((sum > 0).then(|| (namespace.to_owned(), sum)));
    sum
}

/// The memory of a section's objects, in all and by namespace.
#[derive(Debug)]
struct Usage {
    bytes: usize,
    by_namespace: HashMap<String, usize>,
    all_sections: NamespaceMemory,
}

impl Usage {
    /// Counts only these objects from now on.
    fn reset<'o>(&mut self, objects: impl IntoIterator<Item = &'o Object>) {
        for (namespace, bytes) in self.by_namespace.clone() {
            self.change(&namespace, -bytes.cast_signed());
        }
        objects.into_iter().for_each(|object| self.add(object));
    }

    /// Counts an object that will replace `replaced_bytes`. It is skipped if its namespace would take too much.
    fn admit(&mut self, mut object: Object, replaced_bytes: usize, budget: DiscoveryBudget) -> Result<Object, DiscoveryError> {
        let (namespace, left) = (object.metadata("namespace"), budget.without(self.bytes - replaced_bytes));
        let here = self.by_namespace.get(namespace).unwrap_or(&0) + object.bytes;
        // Objects outside namespaces, such as nodes, come from the operator.
        let everywhere = if namespace.is_empty() { 0 } else { self.all_sections.add(namespace, 0) + object.bytes };
        let fits = left.fits(object.bytes + here / NAMESPACE_MULTIPLE) && budget.for_one_namespace().fits(everywhere);
        if !fits && object.bytes > replaced_bytes {
            object = Object::skipped(|name| object.metadata(name).to_owned());
        }
        left.check_bytes(object.bytes)?;
        self.add(&object);
        Ok(object)
    }

    fn add(&mut self, object: &Object) {
        self.change(object.metadata("namespace"), object.bytes.cast_signed());
    }

    fn remove(&mut self, object: &Object) {
        self.change(object.metadata("namespace"), -object.bytes.cast_signed());
    }

    fn change(&mut self, namespace: &str, bytes: isize) {
        self.bytes = self.bytes.saturating_add_signed(bytes);
        add_bytes(&mut self.by_namespace, namespace, bytes);
        self.all_sections.add(namespace, bytes);
    }
}

impl Drop for Usage {
    fn drop(&mut self) {
        self.reset([]);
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

/// `NAMESPACE/NAME`, or just the name for a cluster-scoped object.
pub fn key(object: &Value) -> String {
    namespaced(&text(object, "/metadata/namespace"), &text(object, "/metadata/name"))
}

pub fn namespaced(namespace: &str, name: &str) -> String {
    if namespace.is_empty() { name.to_owned() } else { format!("{namespace}/{name}") }
}

impl Cluster {
    /// The objects must fit into `budget`.
    pub fn new(budget: DiscoveryBudget) -> Cluster {
        Cluster::beside_others(budget, NamespaceMemory::default())
    }

    /// Like [`Self::new`], for one of several sections. In all of them together, a namespace may take its share of one `budget`.
    pub fn beside_others(budget: DiscoveryBudget, all_sections: NamespaceMemory) -> Cluster {
        let usage = Usage { bytes: 0, by_namespace: HashMap::new(), all_sections };
        Cluster { objects: BTreeMap::new(), usage, budget, joined_bytes: Cell::new(0) }
    }

    /// Replaces all objects of the kind, within `namespace` if given, with those of a list response. Returns the resource version to watch
    /// from. Objects are parsed one at a time; after a failure those known before stay.
    pub fn replace(&mut self, kind: Kind, namespace: Option<&str>, body: &[u8]) -> Result<String, DiscoveryError> {
        let items = raw_field(body, "items").map(|items| if items.trim_ascii() == b"null" { b"[]".as_slice() } else { items });
        let Some(items) = items.and_then(|items| raw_parts(items, b'[', b']')) else {
            return Err(DiscoveryError(format!("the API server answered no list: {}", raw_text(body, &["message"]))));
        };
        let is_covered =
            |key: &str| namespace.is_none_or(|namespace| key.split_once('/').is_some_and(|(key_namespace, _)| key_namespace == namespace));
        let stays = |(other, key): &(Kind, String)| *other != kind || !is_covered(key);
        self.objects.iter().filter(|(place, _)| !stays(place)).for_each(|(_, object)| self.usage.remove(object));
        let listed: Result<Vec<_>, _> = items.map(|item| self.usage.admit(Object::read(item, self.budget)?, 0, self.budget)).collect();
        let listed = listed.inspect_err(|_| self.usage.reset(self.objects.values()))?;
        self.objects.retain(|place, _| stays(place));
        for object in listed {
            self.objects.insert((kind, key(&object.value)), object).iter().for_each(|old| self.usage.remove(old));
        }
        Ok(raw_text(body, &["metadata", "resourceVersion"]))
    }

    /// Applies one watch event. Returns the change and the resource version to continue from.
    pub fn change(&mut self, kind: Kind, line: &[u8]) -> Result<(Change, String), DiscoveryError> {
        let object = raw_field(line, "object").ok_or_else(|| DiscoveryError("the line of the watch has no object".to_owned()))?;
        let object = Object::read(object, self.budget)?;
        let (key, version) = (key(&object.value), text(&object.value, "/metadata/resourceVersion"));
        let place = (kind, key.clone());
        let change = match raw_text(line, &["type"]).as_str() {
            "ADDED" | "MODIFIED" => {
                let object = self.usage.admit(object, self.objects.get(&place).map_or(0, |old| old.bytes), self.budget)?;
                self.objects.insert(place, object).iter().for_each(|old| self.usage.remove(old));
                Change::Changed(key)
            }
            "DELETED" => {
                self.objects.remove(&place).iter().for_each(|old| self.usage.remove(old));
                Change::Deleted(key)
            }
            "BOOKMARK" => Change::Bookmark,
            "ERROR" if text(&object.value, "/code") == "410" => Change::Expired,
            "ERROR" => return Err(DiscoveryError(format!("the API server ended the watch: {}", text(&object.value, "/message")))),
            other => return Err(DiscoveryError(format!("the API server sent the unknown event {other:?}"))),
        };
        Ok((change, version))
    }

    pub fn get(&self, kind: Kind, key: &str) -> Option<&Value> {
        let object = self.objects.get(&(kind, key.to_owned()))?;
        self.joined_bytes.update(|bytes| bytes.saturating_add(object.bytes));
        Some(&object.value)
    }

    /// The objects that were too large.
    pub(super) fn skipped(&self) -> impl Iterator<Item = &(Kind, String)> {
        self.objects.iter().filter(|(_, object)| object.is_skipped).map(|(place, _)| place)
    }

    pub fn all(&self, kind: Kind) -> impl Iterator<Item = &Value> {
        self.objects.range((kind, String::new())..).take_while(move |((other, _), _)| *other == kind).map(|(_, object)| &object.value)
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
        meta.set_keys(&format!("{kind}_{name}present_"), texts(object, pointer).map(|(key, _)| (key, "true")));
    }
}

/// Kind and name of the object that controls this one.
pub fn controller(object: &Value) -> Option<(String, String)> {
    let is_controller = |owner: &&Value| owner.pointer("/controller").and_then(Value::as_bool) == Some(true);
    let owner = list(object, "/metadata/ownerReferences").iter().find(is_controller)?;
    Some((text(owner, "/kind"), text(owner, "/name")))
}
