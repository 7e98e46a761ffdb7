//! Limits the target groups that one Kubernetes namespace has in all sections together. Every section builds and keeps its own.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock, Weak};

use model::labels::LabelSet;
use scraping::target_group::TargetGroup;

use crate::fairness::{FairBudget, Lease};
use crate::system::mutex::Mutex;

/// By API server and namespace.
type Budgets = HashMap<(String, String), Weak<FairBudget>>;

static BUDGETS: LazyLock<Mutex<Budgets>> = LazyLock::new(Mutex::default);

/// The memory of one section's groups, by namespace.
#[derive(Default)]
pub struct NamespaceGroups(HashMap<String, Lease>);

impl NamespaceGroups {
    /// Counts `groups` in place of the section's previous ones. Removes those that do not fit into their namespace's `bytes_max`, and
    /// returns their sources.
    pub fn replace(&mut self, server: &str, bytes_max: usize, groups: &mut Vec<TargetGroup>) -> Vec<String> {
        // Held throughout, so that no other section takes what this one had.
        let mut budgets = BUDGETS.lock();
        self.0.clear();
        budgets.retain(|_, budget| budget.strong_count() > 0);
        let is_excess = |group: &mut TargetGroup| {
            let Some(namespace) = group.labels.find("__meta_kubernetes_namespace") else { return false };
            let lease = self.0.entry(namespace.to_owned()).or_insert_with(|| {
                let known = budgets.entry((server.to_owned(), namespace.to_owned())).or_default();
                let budget = known.upgrade().unwrap_or_else(|| FairBudget::new(bytes_max, "the memory of a namespace"));
                *known = Arc::downgrade(&budget);
                budget.share().lease()
            });
            lease.grow(group.labels.bytes() + group.targets.iter().map(LabelSet::bytes).sum::<usize>()).is_err()
        };
        groups.extract_if(.., is_excess).map(|group| group.source).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_has_one_limit_in_all_sections_of_its_server() {
        let left_out = |section: &mut NamespaceGroups, server: &str| {
            let mut groups = Vec::from([("heavy", 500_000), ("light", 10_000)].map(|(namespace, bytes)| TargetGroup {
                source: namespace.to_owned(),
                labels: [("__meta_kubernetes_namespace", namespace)].into_iter().collect(),
                targets: vec![TargetGroup::target("x".repeat(bytes))],
            }));
            section.replace(server, 1_000_000, &mut groups).concat()
        };
        let [mut first, mut second] = [(); 2].map(|()| NamespaceGroups::default());
        assert_eq!([left_out(&mut first, "a"), left_out(&mut second, "a"), left_out(&mut first, "a")], ["", "heavy", ""]);
        assert_eq!(left_out(&mut second, "b"), "");
        drop(first);
        assert_eq!(left_out(&mut second, "a"), "");
    }
}
