//! Selects the exemplars of a request that are sent to the shards.
//!
//! Only a sample creates a series, so that series limits count it. Prometheus sends each exemplar as a separate series without samples; it
//! is stored if the series already exists or has a sample elsewhere in the request.

use std::collections::HashSet;

use storage::labels::SeriesHash;
use storage::{Exemplar, UNKNOWN_SERIES};

use super::Routed;
use crate::ingest::refusals::RefusalCause;

impl Routed {
    /// Rejects the exemplars that are not sent to a shard, and counts the others.
    pub(in crate::ingest::router) fn refuse_exemplars(&mut self) {
        let (mut sent, mut refusals) = (vec![0; self.topology.shards as usize], std::mem::take(&mut self.refusals));
        let exemplars = Exemplars::new(self);
        for all in self.columns.exemplars.chunk_by(|one, other| one.0 == other.0) {
            let (series, mut kept) = (all[0].0 as usize, 0);
            // A rejected series has a shard number beyond the last.
            if let Some(sent) = sent.get_mut(self.locations[series].shard as usize) {
                kept = all.iter().filter(|(_, exemplar)| exemplars.is_sent(series, exemplar)).count();
                *sent += kept as u64;
            }
            if kept < all.len() {
                refusals.add(RefusalCause::InvalidExemplar, series, (all.len() - kept) as u64, || {
                    let name = self.columns.describe_series(&self.body, series);
                    format!("an exemplar of {name} is left out: its timestamp is out of bounds, or the series has no stored sample")
                });
            }
        }
        (self.refusals, self.exemplars_sent) = (refusals, sent);
    }
}

/// The exemplars of one request.
pub(super) struct Exemplars<'a> {
    routed: &'a Routed,
    /// Series that were not in the cache and that have a sample within the bounds.
    sampled: HashSet<SeriesHash>,
}

impl<'a> Exemplars<'a> {
    pub fn new(routed: &'a Routed) -> Exemplars<'a> {
        let has_sample = |series: usize| {
            let bounds = routed.bounds_of(series);
            routed.columns.timestamps[routed.columns.samples(series)].iter().any(|timestamp_ms| bounds.contain(*timestamp_ms))
        };
        let mut sampled = HashSet::new();
        if !routed.columns.exemplars.is_empty() {
            let unknown = routed.resolved.series.iter().zip(&routed.resolved.hashes);
            sampled.extend(unknown.filter(|(series, _)| has_sample(**series as usize)).map(|(_, hash)| *hash));
        }
        Exemplars { routed, sampled }
    }

    /// The exemplars of a series within its time bounds, oldest first: a shard accepts only that order, and clients list them by value.
    pub fn of(&self, series: usize) -> impl Iterator<Item = &'a Exemplar> + use<'a> {
        let all = &self.routed.columns.exemplars;
        let start = all.partition_point(|(owner, _)| (*owner as usize) < series);
        let of_series = all[start..].iter().take_while(|(owner, _)| *owner as usize == series).map(|(_, exemplar)| exemplar);
        let mut kept: Vec<&Exemplar> = of_series.filter(|exemplar| self.is_sent(series, exemplar)).collect();
        kept.sort_by(|one, other| {
            one.timestamp_ms.cmp(&other.timestamp_ms).then(one.value.total_cmp(&other.value)).then_with(|| one.labels.cmp(&other.labels))
        });
        kept.into_iter()
    }

    fn is_sent(&self, series: usize, exemplar: &Exemplar) -> bool {
        self.routed.bounds_of(series).contain(exemplar.timestamp_ms) && self.exists(series)
    }

    fn exists(&self, series: usize) -> bool {
        let resolved = &self.routed.resolved;
        self.routed.locations[series].series != UNKNOWN_SERIES
            || resolved.series.binary_search(&(series as u32)).is_ok_and(|at| self.sampled.contains(&resolved.hashes[at]))
    }
}
