//! Splits an encoded batch in two.

use std::collections::HashMap;

use super::Columns;
use super::builder::BatchBuilder;
use super::reader::BatchReader;
use super::records::ExemplarTarget;
use crate::error::Result;
use crate::histogram;

/// A batch's samples, and the HA replica of each (0 for none). Those sent with labels come first. Both kinds are sorted by series and time,
/// the order in which they are looked up and deduplicated; samples of the same time keep their order.
pub(crate) fn sorted_samples(batch: &BatchReader) -> Result<(Columns, Vec<u32>)> {
    let mut sent = Columns::default();
    batch.decode_into(&mut sent)?;
    let replicas = batch.ha_replicas().map_or_else(|| vec![0; sent.len()], |replicas| replicas.by_sample(sent.len()));
    let mut histograms = sent.histograms.iter();
    let histogram_of = |value: &f64| histogram::is_placeholder(value.to_bits()).then(|| histograms.next()).flatten();
    let mut order = Vec::from_iter(sent.values.iter().map(histogram_of).enumerate());
    // A batch may define a series more than once.
    let mut seen = HashMap::new();
    let first_of = Vec::from_iter(batch.definitions().iter().enumerate().map(|(at, labels)| *seen.entry(labels).or_insert(at)));
    order[..batch.new_samples()].sort_by_key(|&(at, _)| (first_of[sent.targets[at] as usize], sent.timestamps[at]));
    order[batch.new_samples()..].sort_by_key(|&(at, _)| (sent.targets[at], sent.timestamps[at]));
    let positions = || order.iter().map(|(at, _)| *at);
    let sorted = Columns {
        targets: positions().map(|at| sent.targets[at]).collect(),
        timestamps: positions().map(|at| sent.timestamps[at]).collect(),
        values: positions().map(|at| sent.values[at]).collect(),
        histograms: order.iter().filter_map(|(_, encoded)| encoded.cloned()).collect(),
    };
    Ok((sorted, positions().map(|at| replicas[at]).collect()))
}

/// Two encoded batches, to be applied in order. `position` counts the samples sent with labels and then the others, each by series and time.
/// The second batch has the samples from there on, and whatever is applied after all samples. The first has the rest, with all definitions,
/// exemplars and metadata.
///
/// Errors: a malformed batch.
pub fn split_at(batch: &[u8], position: usize) -> Result<[Vec<u8>; 2]> {
    let batch = BatchReader::parse(batch)?;
    let (samples, replicas) = sorted_samples(&batch)?;
    let (mut first, mut second) = (BatchBuilder::new(batch.policy()), BatchBuilder::new(batch.policy()));
    let defined: Vec<_> = batch.definitions().iter().map(|labels| first.define(labels)).collect();
    let (mut histograms, mut defined_again) = (samples.histograms.iter(), HashMap::new());
    for (at, replica) in replicas.into_iter().enumerate() {
        let (target, time_ms, value) = (samples.targets[at], samples.timestamps[at], samples.values[at]);
        let new = (at < batch.new_samples()).then(|| match at < position {
            true => defined[target as usize],
            false => *defined_again.entry(target).or_insert_with(|| second.define(batch.definitions()[target as usize])),
        });
        let part = if at < position { &mut first } else { &mut second };
        if let Some(pairs) = batch.ha_replicas() {
            part.set_ha_replica(replica, pairs.interval_ms);
        }
        match (new, histogram::is_placeholder(value.to_bits()).then(|| histograms.next()).flatten()) {
            (Some(new), Some(encoded)) => part.push_defined_histogram(new, time_ms, encoded),
            (Some(new), None) => part.push_defined(new, time_ms, value),
            (None, Some(encoded)) => part.push_histogram(target, time_ms, encoded),
            (None, None) => part.push(target, time_ms, value),
        }
    }
    for (target, exemplar) in batch.exemplars() {
        match *target {
            ExemplarTarget::Defined(at) => first.push_defined_exemplar(defined[at as usize], exemplar),
            ExemplarTarget::Known(series) => first.push_exemplar(series, exemplar),
        }
    }
    batch.metadata().iter().for_each(|metadata| first.push_metadata(metadata));
    batch.deletions().iter().for_each(|deletion| second.push_deletion(deletion));
    batch.removal().into_iter().for_each(|removal| second.set_removal(removal));
    batch.command().into_iter().for_each(|command| second.set_command(command));
    Ok([first.encode(), second.encode()])
}
