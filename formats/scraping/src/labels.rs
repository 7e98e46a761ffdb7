//! A set of labels, sorted by name.

use model::labels::is_classic_label_name;

/// Names and values, sorted by name, each name once.
///
/// Not [`model::labels::Labels`], which is shared and immutable, because parsing and relabeling change the labels of each sample in place.
///
/// An empty value means "no such label" for everything that reads. It can nevertheless be kept
/// ([`MutableLabels::put`]), because `honor_labels` asks whether a target wrote an empty label.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct MutableLabels(Vec<(String, String)>);

impl MutableLabels {
    /// No labels.
    pub fn new() -> Self {
        Self::default()
    }

    /// The value, or an empty string.
    pub fn get(&self, name: &str) -> &str {
        self.place(name).map_or("", |place| &self.0[place].1)
    }

    /// Whether the label is present, even if it is empty.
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

    /// Writes a label and keeps it even if it is empty. Returns whether the name is new.
    pub fn put(&mut self, name: &str, value: impl Into<String>) -> bool {
        match self.place(name) {
            Ok(place) => self.0[place].1 = value.into(),
            Err(place) => {
                self.0.insert(place, (name.to_owned(), value.into()));
                return true;
            }
        }
        false
    }

    /// Adds a label for a parser, which calls [`Self::sort`] before anything reads them: `put` moves all labels behind the new one.
    pub(crate) fn push_unsorted(&mut self, name: impl Into<String>, value: impl Into<String>) {
        self.0.push((name.into(), value.into()));
    }

    /// Fails with a name that is there twice.
    pub(crate) fn sort(&mut self) -> Result<(), String> {
        self.0.sort_unstable_by(|left, right| left.0.cmp(&right.0));
        self.0.windows(2).find(|pair| pair[0].0 == pair[1].0).map_or(Ok(()), |pair| Err(pair[0].0.clone()))
    }

    /// Removes a label.
    pub fn remove(&mut self, name: &str) {
        if let Ok(place) = self.place(name) {
            self.0.remove(place);
        }
    }

    /// Keeps the labels that the test accepts.
    pub fn retain(&mut self, mut keeps: impl FnMut(&str, &str) -> bool) {
        self.0.retain(|(name, value)| keeps(name, value));
    }

    /// Names and values, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Their approximate size in memory.
    pub fn bytes(&self) -> usize {
        self.0.iter().map(|label| size_of_val(label) + label.0.len() + label.1.len()).sum()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes all labels.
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

    fn place(&self, name: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|(known, _)| known.as_str().cmp(name))
    }
}

impl<N: Into<String>, V: Into<String>> FromIterator<(N, V)> for MutableLabels {
    /// Of two labels with the same name, the last wins. Empty values are kept.
    fn from_iter<I: IntoIterator<Item = (N, V)>>(pairs: I) -> Self {
        let mut labels = MutableLabels::new();
        labels.extend(pairs);
        labels
    }
}

impl<N: Into<String>, V: Into<String>> Extend<(N, V)> for MutableLabels {
    /// As [`MutableLabels::put`] for each pair, but sorts once: one at a time, many labels take quadratic time.
    fn extend<I: IntoIterator<Item = (N, V)>>(&mut self, pairs: I) {
        self.0.extend(pairs.into_iter().map(|(name, value)| (name.into(), value.into())));
        // The sort is stable, and `dedup_by` keeps the first of a name.
        self.0.reverse();
        self.0.sort_by(|left, right| left.0.cmp(&right.0));
        self.0.dedup_by(|later, first| later.0 == first.0);
    }
}

/// Whether a metric name is valid without quotes: like a label name, but it may contain colons.
pub fn is_legacy_metric_name(name: &str) -> bool {
    let mut bytes = name.bytes();
    bytes.next().is_some_and(|first| first.is_ascii_alphabetic() || matches!(first, b'_' | b':'))
        && bytes.all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b':'))
}

/// Converts an external name for use in a label name: every character but letters, digits and `_` becomes `_`.
pub fn sanitized(name: &str) -> String {
    name.chars().map(|character| if character.is_ascii_alphanumeric() { character } else { '_' }).collect()
}

/// Which names are allowed (`metric_name_validation_scheme`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum NameValidation {
    /// Any text that is not empty.
    #[default]
    Utf8,
    /// Letters, digits, `_`, and `:` in names of metrics.
    Legacy,
}

impl NameValidation {
    /// Whether a label may have this name.
    pub fn allows_label(self, name: &str) -> bool {
        match self {
            NameValidation::Utf8 => !name.is_empty(),
            NameValidation::Legacy => is_classic_label_name(name),
        }
    }

    /// Whether a metric may have this name.
    pub fn allows_metric(self, name: &str) -> bool {
        match self {
            NameValidation::Utf8 => !name.is_empty(),
            NameValidation::Legacy => is_legacy_metric_name(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_stay_sorted_and_empty_ones_are_kept_only_on_demand() {
        let mut labels: MutableLabels = [("b", "2"), ("a", "1"), ("c", ""), ("a", "0")].into_iter().collect();
        assert_eq!(labels.iter().collect::<Vec<_>>(), [("a", "0"), ("b", "2"), ("c", "")]);
        labels.set("b", "");
        assert!(!labels.contains("b") && labels.contains("c") && labels.get("c").is_empty());
    }

    #[test]
    fn names_follow_their_scheme() {
        assert!(
            is_legacy_metric_name("a:b") && !is_classic_label_name("a:b") && !is_classic_label_name("1a") && !is_classic_label_name("")
        );
        assert!(NameValidation::Utf8.allows_label("a.b") && !NameValidation::Legacy.allows_label("a.b"));
        assert_eq!(sanitized("app.kubernetes.io/né"), "app_kubernetes_io_n_");
    }
}
