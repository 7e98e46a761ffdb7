//! Splits an encoded batch in two.

use super::Columns;
use super::builder::BatchBuilder;
use super::reader::BatchReader;
use super::records::ExemplarTarget;
use crate::error::Result;
use crate::histogram;

/// Two encoded batches, to be applied in order. The second has the samples of known series from `position` on, counted as in
/// [`BatchReader::decode_into`], and whatever is applied after all samples. The first has the rest, with exemplars and metadata.
///
/// Errors: a malformed batch.
pub fn split_at(batch: &[u8], position: usize) -> Result<[Vec<u8>; 2]> {
    let (batch, mut samples) = (BatchReader::parse(batch)?, Columns::default());
    batch.decode_into(&mut samples)?;
    let (mut first, mut second) = (BatchBuilder::new(batch.policy()), BatchBuilder::new(batch.policy()));
    let defined: Vec<_> = batch.definitions().iter().map(|labels| first.define(labels)).collect();
    let pairs = batch.ha_replicas().map(|replicas| (replicas.by_sample(samples.len()), replicas.interval_ms));
    let mut histograms = samples.histograms.iter();
    for at in 0..samples.len() {
        let (target, time_ms, value) = (samples.targets[at], samples.timestamps[at], samples.values[at]);
        let is_new = at < batch.new_samples();
        let part = if is_new || at < position { &mut first } else { &mut second };
        if let Some((replicas, interval_ms)) = &pairs {
            part.set_ha_replica(replicas[at], *interval_ms);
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
