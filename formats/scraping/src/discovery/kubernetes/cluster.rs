//! The known objects of a Kubernetes cluster.

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};

use serde_json::{Map, Value, json};

use crate::discovery::json::{DiscoveryError, MetaLabels, list, parse, raw_field, raw_parts, raw_text, sanitized, text, texts};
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
#[derive(Clone, Debug)]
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
    /// It was too large, by itself or for its namespace, so only its name is known.
    is_skipped: bool,
}

impl Object {
    fn read(text: &[u8], budget: DiscoveryBudget) -> Result<Object, DiscoveryError> {
        if budget.for_one_object().check_json(text).is_err() {
            return Ok(Object::skipped(|name| raw_text(text, &["metadata", name])));
        }
        Ok(Object::new(parse(text, "an object")?, false))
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

/// The memory of objects, in all and by namespace.
#[derive(Clone, Debug, Default)]
struct Usage {
    bytes: usize,
    by_namespace: HashMap<String, usize>,
}

impl Usage {
    fn of<'o>(objects: impl Iterator<Item = &'o Object>) -> Usage {
        let mut usage = Usage::default();
        objects.for_each(|object| usage.add(object));
        usage
    }

    /// The object as it may be kept in place of `replaced_bytes`: skipped, if its namespace would leave too little to the others.
    fn fit(&self, mut object: Object, replaced_bytes: usize, budget: DiscoveryBudget) -> Result<Object, DiscoveryError> {
        let of_namespace = self.by_namespace.get(object.metadata("namespace")).unwrap_or(&0) + object.bytes;
        let budget = budget.without(self.bytes - replaced_bytes);
        if object.bytes > replaced_bytes && !budget.fits(object.bytes + of_namespace / NAMESPACE_MULTIPLE) {
            object = Object::skipped(|name| object.metadata(name).to_owned());
        }
        budget.check_bytes(object.bytes).map(|()| object)
    }

    fn add(&mut self, object: &Object) {
        self.bytes += object.bytes;
        *self.by_namespace.entry(object.metadata("namespace").to_owned()).or_default() += object.bytes;
    }

    fn remove(&mut self, object: &Object) {
        self.bytes -= object.bytes;
        match self.by_namespace.get_mut(object.metadata("namespace")) {
            Some(bytes) if *bytes > object.bytes => *bytes -= object.bytes,
            _ => drop(self.by_namespace.remove(object.metadata("namespace"))),
        }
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
        Cluster { objects: BTreeMap::new(), usage: Usage::default(), budget, joined_bytes: Cell::new(0) }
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
        let mut usage = Usage::of(self.objects.iter().filter(|(place, _)| stays(place)).map(|(_, object)| object));
        let mut listed = Vec::new();
        for item in items {
            let object = usage.fit(Object::read(item, self.budget)?, 0, self.budget)?;
            usage.add(&object);
            listed.push(((kind, key(&object.value)), object));
        }
        self.objects.retain(|place, _| stays(place));
        self.objects.extend(listed);
        self.usage = Usage::of(self.objects.values());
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
                let object = self.usage.fit(object, self.objects.get(&place).map_or(0, |old| old.bytes), self.budget)?;
                self.usage.add(&object);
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
