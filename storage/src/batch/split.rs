//! Splits an encoded batch in two.

use super::Columns;
use super::builder::BatchBuilder;
use super::reader::BatchReader;
use super::records::ExemplarTarget;
use crate::error::Result;
use crate::histogram;

/// A batch's samples, and the HA replica of each (0 for none). Those of new series come first. The others are sorted by series and time,
/// the order in which they are looked up and deduplicated; samples of the same time keep their order.
pub(crate) fn sorted_samples(batch: &BatchReader) -> Result<(Columns, Vec<u32>)> {
    let mut sent = Columns::default();
    batch.decode_into(&mut sent)?;
    let replicas = batch.ha_replicas().map_or_else(|| vec![0; sent.len()], |replicas| replicas.by_sample(sent.len()));
    let mut histograms = sent.histograms.iter();
    let histogram_of = |value: &f64| histogram::is_placeholder(value.to_bits()).then(|| histograms.next()).flatten();
    let mut order = Vec::from_iter(sent.values.iter().map(histogram_of).enumerate());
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

/// Two encoded batches, to be applied in order. `position` counts the samples of new series, and then the others by series and time. The
/// second batch has the samples of known series from there on, and whatever is applied after all samples. The first has the rest, with
/// exemplars and metadata.
///
/// Errors: a malformed batch.
pub fn split_at(batch: &[u8], position: usize) -> Result<[Vec<u8>; 2]> {
    let batch = BatchReader::parse(batch)?;
    let (samples, replicas) = sorted_samples(&batch)?;
    let (mut first, mut second) = (BatchBuilder::new(batch.policy()), BatchBuilder::new(batch.policy()));
    let defined: Vec<_> = batch.definitions().iter().map(|labels| first.define(labels)).collect();
    let mut histograms = samples.histograms.iter();
    for (at, replica) in replicas.into_iter().enumerate() {
        let (target, time_ms, value) = (samples.targets[at], samples.timestamps[at], samples.values[at]);
        let is_new = at < batch.new_samples();
        let part = if is_new || at < position { &mut first } else { &mut second };
        if let Some(pairs) = batch.ha_replicas() {
            part.set_ha_replica(replica, pairs.interval_ms);
        }
        match (is_new, histogram::is_placeholder(value.to_bits()).then(|| histograms.next()).flatten()) {
            (true, Some(encoded)) => part.push_defined_histogram(defined[target as usize], time_ms, encoded),
            (true, None) => part.push_defined(defined[target as usize], time_ms, value),
            (false, Some(encoded)) => part.push_histogram(target, time_ms, encoded),
            (false, None) => part.push(target, time_ms, value),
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
