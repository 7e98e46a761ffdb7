//! The label set that is changed in place.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Enough that a set which is reused for each scraped sample is not reallocated.
const SPARE_LABELS_MAX: usize = 64;

/// The labels of a target, a scraped sample, a rule or an alert, or annotations: sorted by name, each name once. In JSON it is an object.
///
/// Unlike [`super::Labels`] it owns its strings and can hold empty values: they are stored and shown, and `honor_labels` asks for them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LabelSet(Vec<(String, String)>);

impl LabelSet {
    pub fn new() -> Self {
        Self::default()
    }

    /// The value, or an empty string.
    #[inline]
    pub fn get(&self, name: &str) -> &str {
        self.find(name).unwrap_or("")
    }

    /// The value, if the label is present.
    #[inline]
    pub fn find(&self, name: &str) -> Option<&str> {
        self.place(name).ok().map(|place| self.0[place].1.as_str())
    }

    /// Whether the label is present, even if it is empty.
    #[inline]
    pub fn contains(&self, name: &str) -> bool {
        self.place(name).is_ok()
    }

    /// Writes a label; an empty value removes it.
    pub fn set(&mut self, name: &str, value: impl Into<String>) {
        let value = value.into();
        if value.is_empty() {
            self.remove(name);
        } else {
            self.put(name, value);
        }
    }

    /// Writes a label and keeps it even if it is empty. For many labels, use `extend`.
    pub fn put(&mut self, name: &str, value: impl Into<String>) {
        match self.place(name) {
            Ok(place) => self.0[place].1 = value.into(),
            Err(place) => self.0.insert(place, (name.to_owned(), value.into())),
        }
    }

    /// Adds a label for a parser, which calls [`Self::sort`] before anything reads them: `put` moves all labels behind the new one.
    pub fn push_unsorted(&mut self, name: impl Into<String>, value: impl Into<String>) {
        self.0.push((name.into(), value.into()));
    }

    /// Fails with a name that is there twice.
    #[inline]
    pub fn sort(&mut self) -> Result<(), String> {
        self.0.sort_unstable_by(|left, right| left.0.cmp(&right.0));
        self.0.windows(2).find(|pair| pair[0].0 == pair[1].0).map_or(Ok(()), |pair| Err(pair[0].0.clone()))
    }

    /// Removes a label, and returns its value.
    pub fn remove(&mut self, name: &str) -> Option<String> {
        self.place(name).ok().map(|place| self.0.remove(place).1)
    }

    /// Keeps the labels that the test accepts.
    pub fn retain(&mut self, mut keeps: impl FnMut(&str, &str) -> bool) {
        self.0.retain(|(name, value)| keeps(name, value));
        self.release_spare();
    }

    /// [`Self::bytes`] does not count spare capacity, so there must not be much of it.
    fn release_spare(&mut self) {
        if self.0.capacity() > 2 * self.0.len() + SPARE_LABELS_MAX {
            self.0.shrink_to_fit();
        }
    }

    /// Names and values, by name.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    pub fn values(&self) -> impl Iterator<Item = &str> {
        self.iter().map(|(_, value)| value)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut String> {
        self.0.iter_mut().map(|(_, value)| value)
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Their approximate size in memory.
    pub fn bytes(&self) -> usize {
        self.0.iter().map(|label| size_of_val(label) + label.0.len() + label.1.len()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// A hash that is the same on every machine and in every version: xxHash64 over `name 0xff value 0xff …`.
    pub fn stable_hash(&self) -> u64 {
        let mut hash = xxhash_rust::xxh64::Xxh64::new(0);
        for (name, value) in &self.0 {
            for part in [name, value] {
                hash.update(part.as_bytes());
                hash.update(&[0xff]);
            }
        }
        hash.digest()
    }

    #[inline]
    fn place(&self, name: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|(known, _)| known.as_str().cmp(name))
    }
}

impl<N: Into<String>, V: Into<String>> FromIterator<(N, V)> for LabelSet {
    /// Of two labels with the same name, the last wins. Empty values are kept.
    fn from_iter<I: IntoIterator<Item = (N, V)>>(pairs: I) -> Self {
        let mut labels = LabelSet::new();
        labels.extend(pairs);
        labels
    }
}

impl<N: Into<String>, V: Into<String>> Extend<(N, V)> for LabelSet {
    /// As [`LabelSet::put`] for each pair, but sorts once: one at a time, many labels take quadratic time.
    fn extend<I: IntoIterator<Item = (N, V)>>(&mut self, pairs: I) {
        self.0.extend(pairs.into_iter().map(|(name, value)| (name.into(), value.into())));
        // The sort is stable, and `dedup_by` keeps the first of a name.
        self.0.reverse();
        self.0.sort_by(|left, right| left.0.cmp(&right.0));
        self.0.dedup_by(|later, first| later.0 == first.0);
        self.release_spare();
    }
}

impl<const N: usize> From<[(String, String); N]> for LabelSet {
    fn from(pairs: [(String, String); N]) -> Self {
        pairs.into_iter().collect()
    }
}

impl IntoIterator for LabelSet {
    type Item = (String, String);
    type IntoIter = std::vec::IntoIter<(String, String)>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl Serialize for LabelSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl<'de> Deserialize<'de> for LabelSet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(BTreeMap::deserialize(deserializer)?.into_iter().collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_stay_sorted_and_empty_ones_are_kept_only_on_demand() {
        let mut labels: LabelSet = [("b", "2"), ("a", "1"), ("c", ""), ("a", "0")].into_iter().collect();
        assert_eq!(labels.iter().collect::<Vec<_>>(), [("a", "0"), ("b", "2"), ("c", "")]);
        labels.set("b", "");
        assert!(!labels.contains("b") && labels.contains("c") && labels.get("c").is_empty());
    }

    #[test]
    fn removed_and_repeated_labels_keep_no_memory() {
        let repeated = LabelSet::from_iter((0..1000).map(|_| ("a", "1")));
        let mut emptied = LabelSet::from_iter((0..1000).map(|number| (number.to_string(), "")));
        emptied.retain(|_, value| !value.is_empty());
        assert!(repeated.0.capacity().max(emptied.0.capacity()) <= SPARE_LABELS_MAX);
    }
}
