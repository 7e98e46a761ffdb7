//! The keys of rules and their state in the meta group's store.
//!
//! | key | value |
//! |---|---|
//! | `tern/rules/SOURCE/NAMESPACE/GROUP` | a group as YAML; for the source `native`, a rule as JSON |
//! | `tern/eval/SOURCE/NAMESPACE/GROUP` | the state of a group: [`super::state::StoredState`] |
//! | `tern/large-rule-group` | empty; it changes with every large group that the API adds, so that concurrent ones count each other |

use raft::meta::kv::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

use crate::coordination::quota;

pub const RULES: &str = "tern/rules/";
pub const LARGE_GROUP: &str = "tern/large-rule-group";
pub const STATES: &str = quota::RULE_STATES;

/// Where a group comes from, which determines how it can be changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Source {
    /// A rule file; the namespace is its path.
    File,
    /// The ruler API.
    Ruler,
    /// `POST /alerts/rules`.
    Native,
}

const SOURCES: [(Source, &str); 3] = [(Source::File, "file"), (Source::Ruler, "ruler"), (Source::Native, "native")];

/// Identifies a group in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RuleGroupId {
    pub source: Source,
    pub namespace: String,
    pub name: String,
}

impl RuleGroupId {
    /// The part of its keys after the prefix.
    pub fn path(&self) -> String {
        format!("{}{}", folder(self.source, &self.namespace), escape(&self.name))
    }

    pub fn rules_key(&self) -> String {
        format!("{RULES}{}", self.path())
    }

    /// The inverse of [`Self::path`].
    pub fn of_path(path: &str) -> Option<RuleGroupId> {
        let mut parts = path.split('/');
        let (source, namespace, name) = (parts.next()?, parts.next()?, parts.next()?);
        let (source, _) = SOURCES.into_iter().find(|(_, word)| *word == source)?;
        parts.next().is_none().then(|| RuleGroupId { source, namespace: unescape(namespace), name: unescape(name) })
    }

    /// Fails if the names are too long for a key.
    pub fn check(&self) -> Result<(), String> {
        let over = (self.rules_key().len() + STATES.len()).checked_sub(KEY_BYTES_MAX).filter(|over| *over > 0);
        match over {
            Some(over) => Err(format!("the names of namespace and group are {over} bytes too long together: {:?}", self.name)),
            None => Ok(()),
        }
    }
}

/// The common prefix of the paths of a namespace.
pub fn folder(source: Source, namespace: &str) -> String {
    let word = SOURCES.into_iter().find(|(known, _)| *known == source).map_or("", |(_, word)| word);
    format!("{word}/{}/", escape(namespace))
}

/// Fails if a group is too large for the store.
pub fn check_size(bytes: usize) -> Result<(), String> {
    match bytes {
        0..=VALUE_BYTES_MAX => Ok(()),
        _ => Err(format!("a group may have {VALUE_BYTES_MAX} bytes; split it")),
    }
}

fn escape(name: &str) -> String {
    name.replace('%', "%25").replace('/', "%2F")
}

fn unescape(name: &str) -> String {
    name.replace("%2F", "/").replace("%25", "%")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_with_any_letters_lead_back_to_their_group() {
        for name in ["a", "a/b", "100%", "%2F/%25", "größe"] {
            let id = RuleGroupId { source: Source::File, namespace: format!("/etc/{name}"), name: name.to_owned() };
            assert_eq!(RuleGroupId::of_path(&id.path()), Some(id.clone()), "{}", id.path());
            assert!(id.path().starts_with(&folder(Source::File, &id.namespace)));
        }
        assert_eq!(RuleGroupId::of_path("other/a/b"), None);
        assert_eq!(RuleGroupId::of_path("file/a/b/c"), None);
    }

    #[test]
    fn names_that_fit_no_key_are_refused() {
        let id = |length| RuleGroupId { source: Source::Ruler, namespace: "n".to_owned(), name: "x".repeat(length) };
        assert_eq!(id(400).check(), Ok(()));
        assert!(id(500).check().expect_err("too long").contains("bytes too long"));
    }
}
