//! Looks up the objects that another object refers to, and makes the labels that all kinds have.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use serde_json::Value;

use crate::discovery::json::{MetaLabels, list, text, texts};
use crate::discovery::limits::DiscoveryBudget;

use super::object::{Kind, Object};

/// The prefix of all labels.
pub const PREFIX: &str = "__meta_kubernetes_";
/// Between two groups, parsed objects may take this fraction of the limit for one object.
const KEPT_SHARE: usize = 8;

/// Finds an object by kind, namespace and name. The namespace of a cluster-scoped object is empty.
pub type FindObject<'c> = &'c dyn Fn(Kind, &str, &str) -> Option<Arc<Object>>;

/// The objects of a cluster, while the groups of one namespace are built.
pub struct Cluster<'c> {
    find: FindObject<'c>,
    pub(super) budget: DiscoveryBudget,
    parsed: RefCell<HashMap<(Kind, String), Parsed>>,
    parsed_bytes: Cell<usize>,
    /// The sum of the sizes of the objects that [`Self::get`] has returned. Reading them takes time, also where no label results.
    pub(super) joined_bytes: Cell<usize>,
}

struct Parsed {
    tree: Rc<Value>,
    bytes: usize,
}

/// `NAMESPACE/NAME`, or just the name for a cluster-scoped object.
pub fn key(object: &Value) -> String {
    namespaced(&text(object, "/metadata/namespace"), &text(object, "/metadata/name"))
}

pub fn namespaced(namespace: &str, name: &str) -> String {
    if namespace.is_empty() { name.to_owned() } else { format!("{namespace}/{name}") }
}

impl<'c> Cluster<'c> {
    pub fn new(find: FindObject<'c>, budget: DiscoveryBudget) -> Self {
        Cluster { find, budget, parsed: RefCell::default(), parsed_bytes: Cell::new(0), joined_bytes: Cell::new(0) }
    }

    /// `key` is that of [`key`]. Also `None` if the object does not fit beside those that the group refers to already.
    pub(super) fn get(&self, kind: Kind, key: &str) -> Option<Rc<Value>> {
        let (mut parsed, place) = (self.parsed.borrow_mut(), (kind, key.to_owned()));
        if !parsed.contains_key(&place) {
            let (namespace, name) = key.split_once('/').unwrap_or(("", key));
            let object = (self.find)(kind, namespace, name)?;
            self.parsed_bytes.update(|bytes| bytes.saturating_add(object.tree_bytes));
            self.budget.for_one_object().check_bytes(self.parsed_bytes.get()).ok()?;
            parsed.insert(place.clone(), Parsed { tree: Rc::new(object.parse()), bytes: object.tree_bytes });
        }
        let found = parsed.get(&place)?;
        self.joined_bytes.update(|bytes| bytes.saturating_add(found.bytes));
        Some(Rc::clone(&found.tree))
    }

    /// Call after each group. Returns whether all objects that it refers to have fit.
    pub(super) fn end_group(&self) -> bool {
        let (limit, bytes) = (self.budget.for_one_object(), self.parsed_bytes.get());
        if !limit.fits(bytes.saturating_mul(KEPT_SHARE)) {
            self.parsed.borrow_mut().clear();
            self.parsed_bytes.set(0);
        }
        limit.fits(bytes)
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
