//! What happened in a run, one line per operation.
//!
//! A history is a JSON-lines file, so that a run can be judged again later, by a better checker. Times are nanoseconds on the
//! monotonic clock of the one process that recorded the run.

use std::io::{BufRead, Write};

use anyhow::Context;
use serde::{Deserialize, Serialize};

/// One sample as clients see it: milliseconds since the Unix epoch and a value.
pub type Sample = (i64, f64);

/// What the client learned about its write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// Acknowledged: every sample must be there from now on.
    Ok,
    /// Definitely rejected: no sample may ever appear.
    Fail,
    /// Unknown (time-out, connection cut, 503): may be there or not, now or later.
    Info,
}

/// The samples of one series in a write or in a response.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SeriesSamples {
    pub series: String,
    pub samples: Vec<Sample>,
}

/// What a read returned of one series of a stream (see [`crate::workload::streams`]), by the numbers of its samples. What is as expected takes
/// little room: runs of numbers; everything else is listed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StreamSeries {
    pub index: u32,
    /// First and last number of each unbroken run of samples that have the value they should have.
    pub present: Vec<(u64, u64)>,
    /// Numbers with another value; its bits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub wrong: Vec<(u64, u64)>,
    /// Numbers that came twice.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub twice: Vec<u64>,
    /// Timestamps that no sample of the stream has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub strangers: Vec<i64>,
}

/// Samples within this margin of the retention may be present or absent: nodes agree on a time only occasionally, and it need not be ours.
pub const RETENTION_MARGIN_MS: i64 = 180_000;

/// When the samples of a stream may go, and when they must have gone. Sample `number` has the time `start_ms
/// + number * step_ms`; when the record began it was `wall_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lifetime {
    pub start_ms: i64,
    pub step_ms: i64,
    pub wall_ms: i64,
    pub retention_ms: i64,
}

impl Lifetime {
    /// The number of the first sample that is younger than `age_ms` at a moment of the record.
    pub fn number_at(&self, at_ns: u64, age_ms: i64) -> u64 {
        let oldest_ms = self.wall_ms + (at_ns / 1_000_000) as i64 - age_ms;
        u64::try_from((oldest_ms - self.start_ms).div_euclid(self.step_ms) + 1).unwrap_or(0)
    }

    /// Numbers from this one on must be there at that moment.
    pub fn kept_from(&self, at_ns: u64) -> u64 {
        self.number_at(at_ns, self.retention_ms - RETENTION_MARGIN_MS)
    }

    /// Numbers below this one must have gone by that moment.
    pub fn gone_below(&self, at_ns: u64) -> u64 {
        self.number_at(at_ns, self.retention_ms + RETENTION_MARGIN_MS)
    }
}

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    Strong,
    Eventual,
}

/// What a fault prevents while it lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Harm {
    /// All timely work. When a minority dies this lasts only an instant, because others take over.
    Work,
    /// Reaching the receiver of notifications.
    Notifications,
    /// Knowing the time.
    Clocks,
}

/// A client's call on a register, with the result of a read or of a completed write. Values are unique within a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "call", rename_all = "kebab-case")]
pub enum RegisterCall {
    /// `found`: the value and its version; `None`: there is none. Reads that failed are not recorded.
    Get {
        found: Option<(u64, u64)>,
    },
    Put {
        value: u64,
    },
    /// If the register still has this version, which held this value.
    Swap {
        expected_version: u64,
        expected: u64,
        value: u64,
    },
    /// If the register is empty.
    Create {
        value: u64,
    },
    Delete,
}

/// How a run was scraped, on the cluster's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scraping {
    pub interval_ms: i64,
    pub timeout_ms: i64,
    /// All nodes took part.
    pub from_ms: i64,
    /// The targets left the configuration.
    pub until_ms: i64,
    /// Faults of the run: name, begin, end.
    pub faults: Vec<(String, i64, i64)>,
}

/// A request that came to a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrapeRequest {
    pub at_ms: i64,
    /// The node that sent it.
    pub node: u64,
    /// Whether the target responded successfully. It responds to every request at once.
    pub good: bool,
}

/// A target: the requests that it received, and its samples in the cluster at the end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrapedTarget {
    pub target: u32,
    pub requests: Vec<ScrapeRequest>,
    /// Times and values of `up`; none for a stale marker.
    pub up: Vec<(i64, Option<u64>)>,
    /// The same of a series whose values are indexes into `requests`.
    pub scrapes: Vec<(i64, Option<u64>)>,
}

/// A receiver of the cluster's remote write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Store {
    Prometheus,
    VictoriaMetrics,
}

/// What a store has of one client's stream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoredStream {
    pub client: u32,
    /// How many series the client writes.
    pub series_written: u32,
    pub series: Vec<StreamSeries>,
}

/// Everything that a store has at the end of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoreContent {
    pub store: Store,
    pub restarts: u64,
    pub streams: Vec<StoredStream>,
    /// Label sets that belong to no stream.
    pub unknown_series: Vec<String>,
}

/// The result of remote write, and the events that allow duplicates.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Forwarding {
    pub stores: Vec<StoreContent>,
    /// The most samples that one round of requests of all shards carries to one store.
    pub round_samples_max: u64,
    /// How many rounds the faults may have interrupted; 0 if all faults were graceful.
    pub interrupted_rounds: u64,
    /// How often a shard was resent by time because no Raft log reached back far enough.
    pub resends: u64,
}

/// The content of an operation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum Action {
    Write {
        outcome: Outcome,
        data: Vec<SeriesSamples>,
    },
    /// A strong read that succeeded. `series` are all the series asked for, `start_ms..=end_ms` the range asked for; a series that is
    /// missing in `data` was empty. Reads that failed are not recorded: they prove nothing.
    Read {
        series: Vec<String>,
        start_ms: i64,
        end_ms: i64,
        data: Vec<SeriesSamples>,
    },
    /// The samples of a client's stream expire during the run. Those of a stream without this do not.
    StreamLifetime {
        client: u32,
        #[serde(flatten)]
        lifetime: Lifetime,
    },
    /// A node's clock was behind meanwhile. With another node away there is no majority of right clocks, and the cluster fails on the side
    /// of keeping and accepting expired samples.
    ClockBehind,
    /// Samples `first..first + count` of all series of a client's stream.
    StreamWrite {
        outcome: Outcome,
        client: u32,
        first: u64,
        count: u64,
    },
    /// A strong read of the same; series without any sample are missing.
    StreamRead {
        client: u32,
        first: u64,
        count: u64,
        series: Vec<StreamSeries>,
    },
    /// How many samples of all series there are in that range, counted by a strong query.
    StreamCount {
        client: u32,
        first: u64,
        count: u64,
        found: u64,
    },
    /// A session appended this number to its series.
    SessionWrite {
        outcome: Outcome,
        number: u64,
    },
    /// The newest number that the session read. `generation` distinguishes the responding process, and for eventual reads its replica, from
    /// earlier ones on the same node.
    SessionRead {
        level: Level,
        generation: u64,
        newest: Option<u64>,
    },
    /// `Fail`: a condition did not hold. `version`: of what was written.
    Register {
        key: String,
        outcome: Outcome,
        version: Option<u64>,
        #[serde(flatten)]
        call: RegisterCall,
    },
    /// Samples `first..first + count` of one series that is deleted from.
    PruneWrite {
        outcome: Outcome,
        first: u64,
        count: u64,
    },
    /// Deletion of the same.
    PruneDelete {
        outcome: Outcome,
        first: u64,
        count: u64,
    },
    PruneRead {
        first: u64,
        count: u64,
        present: Vec<(u64, u64)>,
    },
    /// The rule that watches the alerts of this process: how long a condition must hold, how often it is evaluated, and how often its
    /// groups are flushed.
    AlertRule {
        for_ms: u64,
        interval_ms: u64,
        group_interval_ms: u64,
    },
    /// A series of its own for each episode goes over its threshold, or back. The same sample is sent until it
    /// is acknowledged; its time is that of the first attempt.
    AlertSample {
        outcome: Outcome,
        episode: u64,
        is_over: bool,
    },
    /// An episode that has not begun yet is silenced until then.
    AlertSilence {
        episode: u64,
        until_ns: u64,
    },
    /// A notification about an episode came from `node`, and was acknowledged.
    AlertTold {
        episode: u64,
        is_firing: bool,
        /// The header `Idempotency-Key`.
        key: String,
    },
    /// This term of the meta group, whose leader notifies, was seen for the first time.
    MetaTerm {
        term: u64,
    },
    Fault {
        harm: Harm,
    },
    Scraping(Scraping),
    ScrapedTarget(ScrapedTarget),
    Forwarding(Forwarding),
}

/// One operation of one client.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Operation {
    pub process: u64,
    /// The node asked, as the run numbers them.
    pub node: u64,
    pub invoke_ns: u64,
    pub complete_ns: u64,
    #[serde(flatten)]
    pub action: Action,
}

/// Writes one line for each operation.
pub fn save(operations: &[Operation], mut out: impl Write) -> anyhow::Result<()> {
    for operation in operations {
        serde_json::to_writer(&mut out, operation).context("write history")?;
        out.write_all(b"\n").context("write history")?;
    }
    out.flush().context("write history")
}

/// Reads a history; names the line that is not an operation.
pub fn load(input: impl BufRead) -> anyhow::Result<Vec<Operation>> {
    let mut operations = Vec::new();
    for (index, line) in input.lines().enumerate() {
        let line = line.with_context(|| format!("read history line {}", index + 1))?;
        if line.trim().is_empty() {
            continue;
        }
        operations.push(serde_json::from_str(&line).with_context(|| format!("parse history line {}", index + 1))?);
    }
    Ok(operations)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_history_loads_as_it_was() {
        let operations = vec![
            Operation {
                process: 1,
                node: 2,
                invoke_ns: 10,
                complete_ns: 20,
                action: Action::Write {
                    outcome: Outcome::Info,
                    data: vec![SeriesSamples { series: "a".into(), samples: vec![(5, 0.1), (6, 9_007_199_254_740_991.0)] }],
                },
            },
            Operation {
                process: 1,
                node: 2,
                invoke_ns: 30,
                complete_ns: 40,
                action: Action::Read { series: vec!["a".into()], start_ms: 0, end_ms: 9, data: vec![] },
            },
        ];
        let mut file = Vec::new();
        save(&operations, &mut file).unwrap();
        assert_eq!(load(file.as_slice()).unwrap(), operations);
    }

    #[test]
    fn flattened_calls_load_as_they_were() {
        let call = RegisterCall::Swap { expected_version: 3, expected: 7, value: 8 };
        let action = Action::Register { key: "r".into(), outcome: Outcome::Ok, version: Some(4), call };
        let operations = vec![Operation { process: 1, node: 2, invoke_ns: 10, complete_ns: 20, action }];
        let mut file = Vec::new();
        save(&operations, &mut file).unwrap();
        assert_eq!(load(file.as_slice()).unwrap(), operations, "{}", String::from_utf8_lossy(&file));
    }

    #[test]
    fn samples_are_kept_then_in_doubt_then_gone() {
        let lifetime = Lifetime { start_ms: 1_000_000, step_ms: 10, wall_ms: 1_000_000, retention_ms: 3_600_000 };
        let at = |minutes: u64| (lifetime.gone_below(minutes * 60_000_000_000), lifetime.kept_from(minutes * 60_000_000_000));
        assert_eq!(at(57), (0, 1));
        assert_eq!(at(58), (0, 6_001));
        assert_eq!(at(64), (6_001, 42_001));
    }

    #[test]
    fn a_broken_line_is_named() {
        let error = load("{}\n".as_bytes()).unwrap_err();
        assert!(error.to_string().contains("line 1"), "{error}");
    }
}
