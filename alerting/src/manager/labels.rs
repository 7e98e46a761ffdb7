//! Label sets of alerts: their identity and their order.

use std::cmp::Reverse;
use std::collections::HashMap;

use model::json::json_bytes;
use model::labels::LabelSet;

use super::hash::{fnv, secure_hash};

/// FNV-1a (64 bit) over `name 0xFF value 0xFF` in the order of the names, as Prometheus' `model.LabelSet.Fingerprint`.
pub fn fingerprint(labels: &LabelSet) -> u64 {
    fnv(labels.iter().flat_map(|(name, value)| [name.as_bytes(), value.as_bytes()]))
}

/// The alerts that have a substitute for their [`fingerprint`], because another alert had it first. Whoever can write a series can construct
/// such a collision, and must not keep another's alert out with it.
#[derive(Clone, Debug, Default)]
pub struct Substitutes(HashMap<u64, u64>);

impl Substitutes {
    /// The fingerprint that the alert with these labels has, or else a free one. `labels_of` looks a fingerprint up.
    pub fn find<'a>(&self, labels: &LabelSet, labels_of: impl Fn(u64) -> Option<&'a LabelSet>) -> u64 {
        let known = if self.0.is_empty() { None } else { self.0.get(&Self::hash(labels, 0)) };
        let mut candidate = known.copied().unwrap_or_else(|| fingerprint(labels));
        while labels_of(candidate).is_some_and(|other| other != labels) {
            candidate = Self::hash(labels, candidate);
        }
        candidate
    }

    /// Call when an alert is added under the fingerprint `given`.
    pub fn insert(&mut self, labels: &LabelSet, given: u64) {
        if given != fingerprint(labels) {
            self.0.insert(Self::hash(labels, 0), given);
        }
    }

    pub fn remove(&mut self, labels: &LabelSet) {
        if !self.0.is_empty() {
            self.0.remove(&Self::hash(labels, 0));
        }
    }

    fn hash(labels: &LabelSet, seed: u64) -> u64 {
        secure_hash(labels.iter().flat_map(|(name, value)| [name.as_bytes(), value.as_bytes()]).chain([&seed.to_le_bytes()[..]]))
    }
}

/// The approximate size of labels or annotations in the store and in memory.
pub fn pairs_bytes<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> usize {
    pairs.into_iter().map(|(name, value)| json_bytes(name) + json_bytes(value) + 32).sum()
}

/// Sorts label sets as Prometheus' `model.LabelSet.Before`: fewer labels first; then, at the first name that differs, the set that
/// lacks it, or the smaller value. `pairs` are sorted by name.
pub fn label_set_order<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> (usize, Vec<(Reverse<&'a str>, &'a str)>) {
    let pairs: Vec<_> = pairs.into_iter().map(|(name, value)| (Reverse(name), value)).collect();
    (pairs.len(), pairs)
}

/// Sorts alerts as in a notification: by `job`, then `instance`, then by [`label_set_order`].
pub fn notification_order(labels: &LabelSet) -> impl Ord + '_ {
    let (job, instance) = (labels.find("job"), labels.find("instance"));
    (job.is_none(), job, instance.is_none(), instance, label_set_order(labels.iter()))
}

/// `alertname="B", job="x"` in braces, as Prometheus prints a label set. It is the second half of a group's key.
pub fn label_set_text(labels: &LabelSet) -> String {
    let pairs: Vec<String> = labels.iter().map(|(name, value)| format!("{name}={}", model::quote::quote(value))).collect();
    format!("{{{}}}", pairs.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(pairs: &[(&str, &str)]) -> LabelSet {
        pairs.iter().copied().collect()
    }

    #[test]
    fn fingerprints_are_those_of_prometheus() {
        // The empty set hashes to FNV's offset basis, see `TestLabelSetFingerprint` of prometheus/common.
        assert_eq!(fingerprint(&set(&[])), 14_695_981_039_346_656_037);
        assert_ne!(fingerprint(&set(&[("a", "bc")])), fingerprint(&set(&[("ab", "c")])));
    }

    #[test]
    fn alerts_stand_by_job_and_instance_first() {
        let (with_job, without) = (set(&[("job", "z"), ("a", "9"), ("b", "9")]), set(&[("a", "1")]));
        fn is_before<'a>(one: &'a LabelSet, other: &'a LabelSet) -> bool {
            notification_order(one) < notification_order(other)
        }
        assert!(is_before(&with_job, &without));
        assert!(is_before(&set(&[("b", "1")]), &set(&[("a", "1"), ("b", "1")])));
        assert!(is_before(&set(&[("i", "a")]), &set(&[("i", "b")])));
        assert!(is_before(&set(&[("team", "db")]), &set(&[("severity", "info")])), "the set that lacks `severity` is first");
    }

    #[test]
    fn labels_are_stored_as_a_sorted_object_with_their_empty_values() {
        let labels: LabelSet = serde_json::from_str(r#"{"b":"1","a":"","b":"2"}"#).unwrap();
        assert_eq!(serde_json::to_string(&labels).unwrap(), r#"{"a":"","b":"2"}"#);
    }

    #[test]
    fn group_labels_print_as_in_group_keys() {
        assert_eq!(label_set_text(&set(&[("alertname", "B"), ("x", "say \"hi\"")])), r#"{alertname="B", x="say \"hi\""}"#);
        assert_eq!(label_set_text(&set(&[])), "{}");
    }
}
