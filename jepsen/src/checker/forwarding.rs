//! Remote write: every store has every acknowledged sample of the streams, and nothing else.
//!
//! | class | meaning |
//! |---|---|
//! | missing | acknowledged by the cluster, and not in the store |
//! | phantom | in the store, but never written or rejected by the cluster |
//! | wrong | in the store with another value |
//! | duplicate | each further copy of a sample; allowed up to a limit that follows from the faults |

use std::collections::BTreeMap;
use std::fmt;

use super::sample_set::{Class, Verdict};
use crate::history::{Action, Forwarding, Operation, Outcome, Store, StoreContent, StreamSeries};

/// The best outcome of all writes of a sample.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Written {
    No,
    Maybe,
    Acknowledged,
}

/// By client and sample number.
type Writes = BTreeMap<u32, Vec<Written>>;

/// What the checker found; empty for a run without stores.
#[derive(Debug, Default)]
pub struct Report {
    pub stores: BTreeMap<Store, StoreReport>,
    pub resends: u64,
}

/// What the checker found in one store.
#[derive(Debug, Default)]
pub struct StoreReport {
    pub restarts: u64,
    /// Distinct samples in the store.
    pub samples: u64,
    pub missing: Class,
    pub phantom: Class,
    pub wrong: Class,
    pub duplicate: Class,
    pub duplicates_max: u64,
}

/// Judges the stores that a history has recorded.
pub fn check(operations: &[Operation]) -> Report {
    let report = operations.iter().find_map(|operation| match &operation.action {
        Action::Forwarding(forwarding) => Some(compare(operations, forwarding)),
        _ => None,
    });
    report.unwrap_or_default()
}

/// Compares the content of the stores with the writes among `operations`.
pub fn compare(operations: &[Operation], forwarding: &Forwarding) -> Report {
    let writes = collect_writes(operations);
    let stores = forwarding.stores.iter().map(|content| (content.store, check_store(content, &writes, forwarding))).collect();
    Report { stores, resends: forwarding.resends }
}

fn collect_writes(operations: &[Operation]) -> Writes {
    let mut writes = Writes::new();
    for operation in operations {
        let Action::StreamWrite { outcome, client, first, count } = operation.action else { continue };
        let written = match outcome {
            Outcome::Ok => Written::Acknowledged,
            Outcome::Info => Written::Maybe,
            Outcome::Fail => continue,
        };
        let (samples, end) = (writes.entry(client).or_default(), (first + count) as usize);
        samples.resize(end.max(samples.len()), Written::No);
        samples[first as usize..end].iter_mut().for_each(|sample| *sample = written.max(*sample));
    }
    writes
}

fn check_store(content: &StoreContent, writes: &Writes, forwarding: &Forwarding) -> StoreReport {
    let mut report = StoreReport { restarts: content.restarts, ..StoreReport::default() };
    content.unknown_series.iter().for_each(|labels| report.phantom.add(|| labels.clone()));
    let empty = StreamSeries::default();
    for stream in &content.streams {
        let written = writes.get(&stream.client).map(Vec::as_slice).unwrap_or_default();
        for index in 0..stream.series_written {
            let series = stream.series.iter().find(|series| series.index == index).unwrap_or(&empty);
            report.add_series(&format!("{}/{index}", stream.client), series, written);
        }
    }
    // Prometheus drops duplicates itself. Graceful faults give no reason for a resend, so a resend alone allows none.
    if content.store == Store::VictoriaMetrics && forwarding.interrupted_rounds > 0 {
        report.duplicates_max = forwarding.interrupted_rounds * forwarding.round_samples_max + forwarding.resends * report.samples;
    }
    report
}

impl StoreReport {
    fn add_series(&mut self, name: &str, series: &StreamSeries, written: &[Written]) {
        let mut unseen = written.to_vec();
        for number in series.present.iter().flat_map(|&(first, last)| first..=last) {
            self.samples += 1;
            match unseen.get_mut(number as usize) {
                None | Some(Written::No) => self.phantom.add(|| format!("{name} #{number}")),
                Some(sample) => *sample = Written::No,
            }
        }
        for (number, _) in unseen.iter().enumerate().filter(|(_, sample)| **sample == Written::Acknowledged) {
            self.missing.add(|| format!("{name} #{number}"));
        }
        series.strangers.iter().for_each(|timestamp_ms| self.phantom.add(|| format!("{name} @{timestamp_ms}")));
        series.wrong.iter().for_each(|(number, bits)| self.wrong.add(|| format!("{name} #{number} = {:e}", f64::from_bits(*bits))));
        series.twice.iter().for_each(|number| self.duplicate.add(|| format!("{name} #{number}")));
    }

    fn verdict(&self) -> Verdict {
        if self.missing.count + self.phantom.count + self.wrong.count > 0 || self.duplicate.count > self.duplicates_max {
            Verdict::Invalid
        } else if self.samples == 0 || self.restarts == 0 {
            Verdict::Unknown
        } else {
            Verdict::Valid
        }
    }
}

impl Report {
    pub fn verdict(&self) -> Verdict {
        self.stores.values().map(StoreReport::verdict).max().unwrap_or(Verdict::Valid)
    }

    /// Counts for the ledger, including zeros.
    pub fn checked(&self) -> Vec<(String, u64)> {
        let mut checked = Vec::new();
        for (store, report) in &self.stores {
            let mut counts = vec![("samples", report.samples), ("samples missing", report.missing.count), ("restarts", report.restarts)];
            if *store == Store::VictoriaMetrics {
                counts.extend([("duplicates", report.duplicate.count), ("duplicates allowed", report.duplicates_max)]);
            }
            checked.extend(counts.into_iter().map(|(name, count)| (format!("{store:?} {name}"), count)));
        }
        checked.extend((!self.stores.is_empty()).then(|| ("resends by time".to_owned(), self.resends)));
        checked
    }
}

impl fmt::Display for Report {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(formatter, "{:?}: {} resends by time", self.verdict(), self.resends)?;
        for (store, StoreReport { restarts, samples, missing, phantom, wrong, duplicate, duplicates_max }) in &self.stores {
            writeln!(formatter, "  {store:?}: {samples} samples, {restarts} restarts, {duplicates_max} duplicates allowed")?;
            for (name, class) in [("missing", missing), ("phantom", phantom), ("wrong", wrong), ("duplicate", duplicate)] {
                if class.count > 0 {
                    writeln!(formatter, "    {name}: {}, such as {}", class.count, class.examples.join("; "))?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{self, StoredStream};

    /// Samples 0 to 4 are acknowledged, 5 has an unknown outcome, 6 is rejected. Both stores have 0 to 4 before `change`.
    fn verdict(change: impl FnOnce(&mut Forwarding)) -> Verdict {
        let series = vec![StreamSeries { present: vec![(0, 4)], ..StreamSeries::default() }];
        let streams = vec![StoredStream { client: 0, series_written: 1, series }];
        let content = |store| StoreContent { store, restarts: 1, streams: streams.clone(), unknown_series: vec![] };
        let stores = [Store::Prometheus, Store::VictoriaMetrics].map(content).into();
        let mut forwarding = Forwarding { stores, round_samples_max: 2, ..Forwarding::default() };
        change(&mut forwarding);
        let writes = [(Outcome::Ok, 0, 5), (Outcome::Info, 0, 6), (Outcome::Fail, 0, 7)];
        let writes = writes.map(|(outcome, first, count)| Action::StreamWrite { outcome, client: 0, first, count });
        let actions = writes.into_iter().chain([Action::Forwarding(forwarding)]);
        let operations: Vec<_> = actions.map(|action| Operation { process: 0, node: 1, invoke_ns: 0, complete_ns: 1, action }).collect();
        let mut file = Vec::new();
        history::save(&operations, &mut file).unwrap();
        check(&history::load(&file[..]).unwrap()).verdict()
    }

    fn series(forwarding: &mut Forwarding, store: usize) -> &mut StreamSeries {
        &mut forwarding.stores[store].streams[0].series[0]
    }

    #[test]
    fn a_sample_with_an_unknown_outcome_may_be_stored_or_not() {
        assert_eq!(verdict(|_| {}), Verdict::Valid);
        assert_eq!(verdict(|run| series(run, 0).present = vec![(0, 5)]), Verdict::Valid);
    }

    #[test]
    fn a_missing_sample_or_series_in_either_store_is_invalid() {
        for store in 0..2 {
            assert_eq!(verdict(|run| series(run, store).present = vec![(0, 1), (3, 4)]), Verdict::Invalid);
            assert_eq!(verdict(|run| run.stores[store].streams[0].series.clear()), Verdict::Invalid);
        }
    }

    #[test]
    fn samples_and_values_that_nobody_wrote_are_invalid() {
        assert_eq!(verdict(|run| series(run, 0).present = vec![(0, 6)]), Verdict::Invalid);
        assert_eq!(verdict(|run| series(run, 0).strangers = vec![7]), Verdict::Invalid);
        assert_eq!(verdict(|run| series(run, 1).wrong = vec![(2, 0)]), Verdict::Invalid);
        assert_eq!(verdict(|run| run.stores[1].unknown_series = vec!["up".to_owned()]), Verdict::Invalid);
    }

    #[test]
    fn duplicates_are_limited_by_the_faults() {
        for (rounds, resends, allowed) in [(0, 0, 0), (0, 1, 0), (2, 0, 4), (1, 1, 7)] {
            let with = |duplicates| {
                verdict(|run| {
                    (run.interrupted_rounds, run.resends) = (rounds, resends);
                    series(run, 1).twice = vec![3; duplicates];
                })
            };
            assert_eq!([allowed, allowed + 1].map(with), [Verdict::Valid, Verdict::Invalid]);
        }
    }

    #[test]
    fn a_store_that_was_never_restarted_is_unknown() {
        assert_eq!(verdict(|run| run.stores[0].restarts = 0), Verdict::Unknown);
    }
}
