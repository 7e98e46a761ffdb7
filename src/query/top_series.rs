//! Which metrics, labels and label pairs have the most series, for `/api/v1/status/tsdb`. Counted over all shards of the cluster, name by
//! name, so that never more than one label's values are held at once.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

use model::labels::METRIC_NAME;
use promql::source::SourceError;
use raft::Node;

use crate::fairness::Lease;
use crate::query::admission::Admitted;
use crate::query::failure::QueryFailure;
use crate::query::label_queries::{LabelLookup, Scope};
use crate::query::runner::Runner;
use crate::query::shards::label_memory::{LABEL_MEMORY, hold_labels};

/// The name of an entry in two parts, which the index shares: ten thousand label values can take 160 MB.
pub type Name = [Arc<str>; 2];

/// Counts over a scope, each list cut to its largest entries, the largest first.
pub struct TopSeries {
    pub series: u64,
    pub label_pairs: u64,
    pub series_by_metric: Vec<(Name, u64)>,
    pub values_by_label: Vec<(Name, u64)>,
    /// The total size of a label's distinct values. A shard stores each value once, however many series have it.
    pub bytes_by_label: Vec<(Name, u64)>,
    /// Entries are `name=value`.
    pub series_by_pair: Vec<(Name, u64)>,
    /// Series counts by value of the `focusLabel`.
    pub series_by_focus_value: Vec<(Name, u64)>,
    /// For the names, if peers may have sent them. Keep it as long as the lists.
    pub memory: Lease,
}

/// Totals of the head blocks of this node's replicas.
#[derive(Debug, Default)]
pub struct HeadTotals {
    pub pieces: u64,
    pub range_ms: Option<(i64, i64)>,
}

impl Runner {
    /// Returns lists of up to `limit` entries. The scope has one selector at most.
    pub async fn top_series(
        &self,
        scope: Scope,
        admitted: &Admitted,
        limit: usize,
        focus: Option<String>,
    ) -> Result<TopSeries, QueryFailure> {
        let count = move |inquiry: &LabelLookup<'_>| TopSeries::count(inquiry, limit, focus.as_deref());
        Ok(self.query_index(scope, admitted, count).await?.answer)
    }
}

impl TopSeries {
    fn count(inquiry: &LabelLookup<'_>, limit: usize, focus: Option<&str>) -> Result<TopSeries, SourceError> {
        let top = || Largest::new(limit);
        let (mut metrics, mut labels, mut bytes, mut pairs, mut focused) = (top(), top(), top(), top(), top());
        let (mut label_pairs, mut memory) = (0, LABEL_MEMORY.share_of_read().lease());
        for name in inquiry.names()?.iter() {
            let values = inquiry.value_counts(name)?;
            let prefix: Arc<str> = format!("{name}=").into();
            label_pairs += values.len() as u64;
            labels.push(values.len() as u64, || whole(name));
            bytes.push(values.iter().map(|(value, _)| value.len() as u64).sum(), || whole(name));
            for (value, series) in values.iter() {
                pairs.push(*series, || [Arc::clone(&prefix), Arc::clone(value)]);
                if &**name == METRIC_NAME {
                    metrics.push(*series, || whole(value));
                }
                if focus == Some(&**name) {
                    focused.push(*series, || whole(value));
                }
            }
            if !inquiry.is_local() {
                let held: usize = [&metrics, &labels, &bytes, &pairs, &focused].iter().map(|list| list.bytes).sum();
                let more = held.saturating_sub(memory.bytes());
                hold_labels(&mut memory, more)?;
            }
        }
        Ok(TopSeries {
            memory,
            series: inquiry.series_count()?,
            label_pairs,
            series_by_metric: metrics.into_list(),
            values_by_label: labels.into_list(),
            bytes_by_label: bytes.into_list(),
            series_by_pair: pairs.into_list(),
            series_by_focus_value: focused.into_list(),
        })
    }
}

fn whole(text: &Arc<str>) -> Name {
    [Arc::clone(text), Arc::default()]
}

impl HeadTotals {
    pub fn collect(node: &Node) -> HeadTotals {
        let shards = 0..node.shard_map().shard_count();
        let extents = shards.filter_map(|shard| node.replica(shard)).map(|replica| replica.head_extent());
        extents.fold(HeadTotals::default(), |totals, extent| HeadTotals {
            pieces: totals.pieces + extent.pieces,
            range_ms: match (totals.range_ms, extent.range_ms) {
                (Some(one), Some(other)) => Some((one.0.min(other.0), one.1.max(other.1))),
                (one, other) => one.or(other),
            },
        })
    }
}

/// Keeps the largest numbers with their names. Ties go to the alphabetically first name.
struct Largest {
    limit: usize,
    /// The size of its names.
    bytes: usize,
    /// A min-heap.
    heap: BinaryHeap<Reverse<(u64, Reverse<Name>)>>,
}

impl Largest {
    fn new(limit: usize) -> Largest {
        Largest { limit, bytes: 0, heap: BinaryHeap::new() }
    }

    /// `name` is called only if the number can make the list.
    fn push(&mut self, number: u64, name: impl FnOnce() -> Name) {
        if self.heap.len() >= self.limit && self.heap.peek().is_none_or(|Reverse((least, _))| number < *least) {
            return;
        }
        let (name, size) = (name(), |name: &Name| name[0].len() + name[1].len());
        self.bytes += size(&name);
        self.heap.push(Reverse((number, Reverse(name))));
        if self.heap.len() > self.limit {
            self.bytes -= self.heap.pop().map_or(0, |Reverse((_, Reverse(name)))| size(&name));
        }
    }

    fn into_list(self) -> Vec<(Name, u64)> {
        self.heap.into_sorted_vec().into_iter().map(|Reverse((number, Reverse(name)))| (name, number)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_come_first_and_equal_ones_by_name() {
        let mut largest = Largest::new(3);
        for (number, name) in [(1, "e"), (5, "d"), (2, "c"), (5, "b"), (2, "a"), (0, "f")] {
            largest.push(number, || whole(&name.into()));
        }
        assert_eq!(largest.bytes, 3);
        assert_eq!(largest.into_list(), [("b", 5), ("d", 5), ("a", 2)].map(|(name, number)| (whole(&name.into()), number)));
        let mut none = Largest::new(0);
        none.push(1, || whole(&"a".into()));
        assert!(none.into_list().is_empty());
    }
}
