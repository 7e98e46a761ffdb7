//! Every bound and interval of this crate, named once, with its default and the reason for it.

use std::time::Duration;

/// Batches for one shard that arrive while this many of its entries are in flight wait to be joined with others.
pub(crate) const MERGE_FROM_ENTRIES: usize = 2;
/// A write without an answer looks for the leader again this often.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(25);
/// A stream whose request stays unanswered this long is closed and reopened.
pub(crate) const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a candidate waits for a vote, which the voter syncs first. A late vote counts if no later election has begun.
pub(crate) const VOTE_TIMEOUT: Duration = Duration::from_secs(10);
/// Shutdown waits this long for other nodes to take over its leaderships.
pub(crate) const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(3);

/// How a node's groups behave. One value serves all groups of a node.
#[derive(Debug, Clone)]
pub struct Settings {
    /// How often a leader sends heartbeats.
    pub heartbeat_interval: Duration,
    /// A follower that hears nothing waits for the leader's lease (the maximum) and a random time between these two,
    /// then asks for votes. Detection of a dead leader therefore takes 0.9 to 1.2 s with the defaults.
    pub election_timeout_min: Duration,
    pub election_timeout_max: Duration,

    /// Batches that wait to be joined with others do so for at most this long,
    pub merge_linger: Duration,
    /// or until they are this large together.
    pub merge_bytes_max: usize,
    /// Entries of one group proposed and not yet applied.
    pub entries_in_flight_max: usize,
    /// Payload bytes accepted by `write` on this node and not yet answered. Further writes wait, and are refused at their deadline.
    pub in_flight_bytes_max: usize,
    /// While [`crate::Node::series_bytes`] is above it, this node refuses batches with new series for the shards that it leads.
    pub series_bytes_max: usize,
    /// A read barrier gives up after this time even when its caller would wait longer: without a majority a strong read
    /// should fail soon.
    pub barrier_timeout: Duration,
    /// Writes and strong reads fail when there has been no sign of a leader for this long. Longer than an election takes.
    pub quorum_wait: Duration,

    /// Payload bytes in one append request to a follower.
    pub append_bytes_max: u64,
    /// Recent entries of a group kept in memory for followers and for `apply`.
    pub log_cache_bytes_max: usize,
    /// The log writer ends a batch at this size and fsyncs it. The meta group's image is written in parts of an eighth of it. Large
    /// writes wait while four such batches wait for the disk.
    pub log_batch_bytes_max: usize,

    /// The head of a shard is sealed to disk when it holds this many samples,
    pub seal_samples: u64,
    /// provided that each series has this many on average: a seal costs by series, however few samples each has;
    pub seal_samples_per_series: u64,
    /// or when one series has this many, which a seal decodes at once, into 16 bytes each;
    pub seal_samples_of_one_series: u64,
    /// or this many bytes (up to four times as many, if there are millions of series),
    pub seal_bytes: u64,
    /// or when the log that a restart would have to replay has grown to this many bytes,
    pub seal_log_bytes: u64,
    /// or after this time.
    pub seal_interval: Duration,
    /// A replica that had to replay more entries than this when it was opened is sealed soon after: the interval above counts from the
    /// start, so a node that restarts often would never seal.
    pub seal_replayed_entries: u64,
    /// A group is also sealed when its entries took this long to apply, or a multiple if it is large. A small entry, such as a deletion, can
    /// be slow, and a restart would apply it again.
    pub seal_apply_time: Duration,
    /// How often these conditions are checked.
    pub seal_check_interval: Duration,
    /// A head that waits for its seal grows in steps of its limit, or of this size. After one step large writes wait, after two all writes,
    /// and after three a follower refuses entries. While memory is scarce, writes are slowed down as if it were half as large.
    pub head_step_bytes_min: u64,
    /// Log that is kept after a seal, so that followers that lag can catch up without a snapshot.
    pub log_retain_bytes: u64,
    /// A backfill is sealed when it has paused for this long. Sealed log that no replica needs is kept for this long: time for remote write
    /// to say how far it has come.
    pub quiet_time: Duration,
    /// The meta group writes its image after this many entries, once they are half as large as its store.
    pub meta_seal_entries: u64,

    /// Connections that others may have to this node; further ones are closed at once.
    pub incoming_connections_max: usize,
    /// Establishing a connection to a peer.
    pub connect_timeout: Duration,
    /// A snapshot transfer without progress for this long is cancelled. Installing gets longer, by the size of the image.
    pub snapshot_idle_timeout: Duration,

    /// How often the meta leader compares the actual state of the cluster with the wanted one.
    pub reconcile_interval: Duration,
    /// How often the meta leader checks whether leadership is balanced over the nodes. None: never.
    pub balance_interval: Option<Duration>,
    /// The replicas of a node that has been down for this long move to nodes without one, if there are any. None: never.
    pub replace_after: Option<Duration>,
    /// A node compares the replicas of one shard that it leads this often. None: never.
    pub consistency_check_interval: Option<Duration>,
    /// Shards for each founder of a new cluster. None: one, and at least three in all.
    pub shards_per_node: Option<u32>,
    /// Replicas of every shard (fewer when there are fewer nodes).
    pub replicas: u32,
}

impl Settings {
    /// A leader that has not been heard from for this long no longer counts as the leader.
    pub fn leader_timeout(&self) -> Duration {
        2 * self.election_timeout_max
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            heartbeat_interval: Duration::from_millis(100),
            election_timeout_min: Duration::from_millis(275),
            election_timeout_max: Duration::from_millis(550),
            merge_linger: Duration::from_millis(10),
            merge_bytes_max: 1 << 20,
            entries_in_flight_max: 16,
            in_flight_bytes_max: 64 << 20,
            series_bytes_max: usize::MAX,
            barrier_timeout: Duration::from_secs(5),
            quorum_wait: Duration::from_millis(1800),
            append_bytes_max: 4 << 20,
            log_cache_bytes_max: 16 << 20,
            log_batch_bytes_max: 16 << 20,
            seal_samples: 8_000_000,
            seal_samples_per_series: 60,
            seal_samples_of_one_series: 8_000_000,
            seal_bytes: 256 << 20,
            head_step_bytes_min: 64 << 20,
            seal_log_bytes: 1 << 30,
            seal_interval: Duration::from_secs(15 * 60),
            seal_replayed_entries: 10_000,
            seal_apply_time: Duration::from_secs(5),
            seal_check_interval: Duration::from_secs(1),
            log_retain_bytes: 128 << 20,
            quiet_time: Duration::from_secs(15),
            meta_seal_entries: 1_000,
            incoming_connections_max: 1024,
            connect_timeout: Duration::from_millis(500),
            snapshot_idle_timeout: Duration::from_secs(60),
            reconcile_interval: Duration::from_millis(500),
            balance_interval: Some(Duration::from_secs(10)),
            replace_after: Some(Duration::from_secs(600)),
            consistency_check_interval: Some(Duration::from_secs(60)),
            shards_per_node: None,
            replicas: 3,
        }
    }
}

impl Settings {
    /// The size from which this shard's head is sealed. With millions of series the first samples alone take more than `seal_bytes`, and a
    /// seal for each scrape would be most of all work. Twice as much usually lasts for 60 samples of each. Not if memory `is_scarce`.
    pub(crate) fn seal_bytes_of(&self, shard: &storage::Shard, is_scarce: bool) -> u64 {
        let factor_max = if is_scarce { 1 } else { 4 };
        (shard.head_bytes_min() * 2).clamp(self.seal_bytes, factor_max * self.seal_bytes)
    }

    /// As in RocksDB, writes are slowed down before they are stopped: in the second half of the first step, and more as less of it is left.
    /// So heavy clients take minutes to fill it. In bytes per second.
    pub(crate) fn delayed_write_rate(&self, shard: &storage::Shard) -> Option<u64> {
        const SECONDS_TO_FILL: u64 = 40;
        const RATE_MIN: u64 = 128 << 10;
        let (excess, step) = self.head_excess(shard, model::heap::is_scarce())?;
        let free = step.saturating_sub(excess);
        (free < step / 2).then_some((free / SECONDS_TO_FILL).max(RATE_MIN))
    }

    /// Whether this shard's head has outgrown its limit by more than so many steps; see [`Self::head_step_bytes_min`].
    pub(crate) fn is_seal_behind(&self, shard: &storage::Shard, steps: u64) -> bool {
        // Scarce memory only slows writes down: it would make an ordinary head several steps too large at once.
        self.head_excess(shard, false).is_some_and(|(excess, step)| excess > steps * step)
    }

    /// By how many bytes a head has outgrown its limit in memory or on disk, whichever is more steps, and the bytes of a step.
    fn head_excess(&self, shard: &storage::Shard, is_scarce: bool) -> Option<(u64, u64)> {
        // A postponed seal stops writes anyway, and entries that are already in the log should wait only for lack of memory.
        let on_disk = self.disk_excess(shard).filter(|_| !shard.is_seal_postponed());
        on_disk
            .into_iter()
            .chain(self.memory_excess(shard, is_scarce))
            .max_by_key(|(excess, step)| excess.saturating_mul(1024) / (*step).max(1))
    }

    /// `None` while the head's seal would take no more than its share of the free disk space.
    pub(crate) fn disk_excess(&self, shard: &storage::Shard) -> Option<(u64, u64)> {
        let (bytes, share) = (shard.seal_disk_bytes(), shard.seal_disk_bytes_max());
        // Never a seal for each scrape: chunks of one sample would fill the disk sooner.
        let limit = (bytes > share).then(|| share.max(2 * shard.head_bytes_min()))?;
        Some((bytes.checked_sub(limit)?, limit.max(self.head_step_bytes_min)))
    }

    fn memory_excess(&self, shard: &storage::Shard, is_scarce: bool) -> Option<(u64, u64)> {
        // So many samples of one series are a step too. They can be tiny in the head, but a seal decodes them all at once.
        let step_samples = 2 * self.seal_samples_of_one_series;
        let samples = shard.head_longest_series().saturating_sub(self.seal_samples_of_one_series);
        // The limit reads the index, which costs a lock.
        let limit = (shard.head_bytes() > self.seal_bytes || samples > 0).then(|| self.seal_bytes_of(shard, is_scarce))?;
        let step = if is_scarce { self.head_step_bytes_min / 2 } else { self.head_step_bytes_min };
        let step = step.max(self.seal_bytes_of(shard, false));
        Some((shard.head_bytes().saturating_sub(limit).max(samples.saturating_mul(step) / step_samples), step))
    }
}
