//! Chooses which series or alerts are kept if not all fit: those of small targets.

use std::collections::HashMap;

use model::labels::Labels;

/// Series can share very long labels, so reading all of those may take far longer than the query did.
const COMPARED_BYTES: usize = 256;

/// The values of `job` and `instance`, by which alerts share their limits. Where an aggregation has removed both, `namespace` counts.
pub fn target_of<'a>(label: impl Fn(&str) -> &'a str) -> (&'a str, &'a str) {
    match (label("job"), label("instance")) {
        ("", "") => ("", label("namespace")),
        target => target,
    }
}

/// The items that are still selected, those of small targets first.
pub struct Selection {
    items: Vec<Item>,
}

struct Item {
    position: usize,
    /// The same for targets of about the same size.
    magnitude: u32,
    /// Its own bytes and those of all items before it.
    bytes_so_far: usize,
}

impl Selection {
    /// Selects all. Each item is given by the index of its rule, its labels and its bytes. Those of similar targets keep their order.
    pub fn new<'a>(items: impl Iterator<Item = (usize, &'a Labels, usize)>) -> Selection {
        let beginning = |value: &'a str| &value.as_bytes()[..value.len().min(COMPARED_BYTES)];
        let mut by_target = HashMap::<_, usize>::new();
        let items = Vec::from_iter(items.map(|(rule, labels, bytes)| {
            let (job, instance) = target_of(|name| labels.get(name));
            let target = (rule, beginning(job), beginning(instance));
            *by_target.entry(target).or_default() += bytes;
            (target, bytes)
        }));
        let item = |(position, (target, bytes))| Item { position, magnitude: by_target[&target].max(1).ilog(4), bytes_so_far: bytes };
        let mut items = Vec::from_iter(items.into_iter().enumerate().map(item));
        items.sort_by_key(|item| item.magnitude);
        (1..items.len()).for_each(|index| items[index].bytes_so_far += items[index - 1].bytes_so_far);
        Selection { items }
    }

    /// The size of the selected items.
    pub fn bytes(&self) -> usize {
        self.items.last().map_or(0, |item| item.bytes_so_far)
    }

    /// The positions of the selected items among those given to [`Self::new`].
    pub fn positions(&self) -> impl Iterator<Item = usize> {
        self.items.iter().map(|item| item.position)
    }

    /// Leaves out the largest targets, or only enough of their items to halve the bytes. Returns false if nothing was selected.
    pub fn shrink(&mut self) -> bool {
        let Some(last) = self.items.pop() else { return false };
        let is_kept = |item: &Item| item.magnitude < last.magnitude || item.bytes_so_far <= last.bytes_so_far / 2;
        self.items.truncate(self.items.partition_point(is_kept));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many items are left after each call of `shrink`, of `small` targets with 10 bytes and one with `large` items of 1000.
    fn counts(small: usize, large: usize) -> Vec<usize> {
        let labels = Vec::from_iter((0..=small).map(|number| Labels::from_pairs([("instance", number.to_string())])));
        let items = std::iter::repeat_n((0, &labels[0], 1000), large).chain(labels[1..].iter().map(|labels| (0, labels, 10)));
        let mut selection = Selection::new(items);
        Vec::from_iter(std::iter::from_fn(|| selection.shrink().then(|| selection.positions().count())))
    }

    #[test]
    fn small_targets_lose_nothing_before_the_large_one_has_lost_all() {
        assert_eq!(counts(4, 8), [7, 5, 4, 2, 1, 0]);
        assert_eq!(counts(1000, 2)[..2], [1000, 500]);
    }
}
