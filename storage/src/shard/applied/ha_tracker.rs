//! The scrape interval of each series that an HA pair of Prometheus servers writes.
//!
//! Stored samples do not show it: two servers that scrape every minute look like one that scrapes every 30 s. So for each series the
//! tracker follows the server whose sample was stored last, and one other.

use hashbrown::HashMap;

use crate::encoding::varint::{self, Cursor};
use crate::error::Result;
use crate::labels::SeriesId;

/// Longer intervals count as this one.
pub(crate) const INTERVAL_MS_MAX: u32 = 3_600_000;
/// The interval assumed for a series with two servers until one of them has sent two samples: Prometheus' lookback delta.
const INTERVAL_MS_UNKNOWN: u32 = 300_000;
/// A series is forgotten when it got no sample in a whole period. Periods are counted by the timestamps of samples.
const PERIOD_MS: i64 = 2 * INTERVAL_MS_MAX as i64;

/// The most of [`HaTracker::memory_bytes`] for one series, just after its table has doubled. No limit on new series stops that growth.
pub(crate) const TRACKED_SERIES_BYTES: usize = 224;

/// The senders of each series that an HA pair writes.
#[derive(Clone, Debug, Default)]
pub(crate) struct HaTracker {
    period: i64,
    series: HashMap<SeriesId, Senders>,
}

/// The servers that write one series.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Senders {
    /// The server whose sample was stored last.
    elected: Sender,
    other: Sender,
    is_active: bool,
}

/// Each number is 0 while it is unknown.
#[derive(Clone, Copy, Debug, Default)]
#[repr(C, packed(4))]
struct Sender {
    /// See [`crate::batch::HaReplicas`].
    replica: u32,
    last_ms: i64,
    /// The time between its last two samples.
    distance_ms: u32,
    interval_ms: u32,
}

impl HaTracker {
    /// The senders of a series that gets a sample of this time.
    pub fn senders(&mut self, series: SeriesId, time_ms: i64) -> &mut Senders {
        let period = time_ms.div_euclid(PERIOD_MS);
        if period > self.period {
            self.period = period;
            self.series.retain(|_, senders| std::mem::take(&mut senders.is_active));
            self.series.shrink_to_fit();
        }
        let senders = self.series.entry(series).or_default();
        senders.is_active = true;
        senders
    }

    /// A tracker that knows only these series.
    pub fn copy_of(&self, series: &[SeriesId]) -> Self {
        let mut copy = Self { period: self.period, series: HashMap::with_capacity(series.len()) };
        copy.series.extend(series.iter().filter_map(|id| self.series.get_key_value(id)));
        copy
    }

    /// Bytes of memory, with the copy that the shard's image keeps.
    pub fn memory_bytes(&self) -> usize {
        2 * self.series.allocation_size()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        varint::put_signed(out, self.period);
        varint::put(out, self.series.len() as u64);
        let mut all: Vec<_> = self.series.iter().collect();
        all.sort_unstable_by_key(|(series, _)| **series);
        for (series, senders) in all {
            varint::put(out, u64::from(*series));
            out.push(u8::from(senders.is_active));
            for sender in [senders.elected, senders.other] {
                varint::put_signed(out, sender.last_ms);
                [sender.replica, sender.distance_ms, sender.interval_ms].into_iter().for_each(|number| varint::put(out, number.into()));
            }
        }
    }

    pub fn decode(cursor: &mut Cursor<'_>) -> Result<Self> {
        let number = |cursor: &mut Cursor<'_>| cursor.count(u32::MAX as usize).map(|number| number as u32);
        let sender = |cursor: &mut Cursor<'_>| -> Result<Sender> {
            Ok(Sender { last_ms: cursor.signed()?, replica: number(cursor)?, distance_ms: number(cursor)?, interval_ms: number(cursor)? })
        };
        let mut tracker = Self { period: cursor.signed()?, ..Self::default() };
        for _ in 0..cursor.varint()? {
            tracker
                .series
                .insert(number(cursor)?, Senders { is_active: cursor.byte()? == 1, elected: sender(cursor)?, other: sender(cursor)? });
        }
        Ok(tracker)
    }
}

impl Senders {
    /// Whether no server has been observed.
    pub fn is_new(&self) -> bool {
        self.elected.replica == 0
    }

    /// Records that another, unknown server has written the series.
    pub fn assume_peer(&mut self) {
        self.other.replica = u32::MAX;
    }

    /// Records a sample of a server, whether it will be stored or not.
    pub fn observe(&mut self, replica: u32, time_ms: i64) {
        let sender = if self.is_elected(replica) { &mut self.elected } else { &mut self.other };
        if sender.replica != replica {
            *sender = Sender { replica, last_ms: time_ms, ..Sender::default() };
        }
        let distance_ms = time_ms.abs_diff(sender.last_ms).min(INTERVAL_MS_MAX.into()) as u32;
        // A long gap may be an outage, so the interval grows only when the next gap is similar.
        let is_forward = time_ms > sender.last_ms;
        let is_repeated = is_forward && distance_ms.abs_diff(sender.distance_ms) <= distance_ms / 10;
        if distance_ms > 0 && (sender.interval_ms == 0 || distance_ms < sender.interval_ms || is_repeated) {
            sender.interval_ms = distance_ms;
        }
        (sender.last_ms, sender.distance_ms) = (time_ms, if is_forward { distance_ms } else { 0 });
    }

    /// The interval at which a server scrapes the series, in milliseconds. `configured_ms` is `ingest.dedup_interval`.
    pub fn interval_ms(&self, replica: u32, configured_ms: u32) -> i64 {
        let known = |sender: &Sender| Some(sender.interval_ms).filter(|interval_ms| *interval_ms > 0);
        let (this_replica, peer) = if self.is_elected(replica) { (&self.elected, &self.other) } else { (&self.other, &self.elected) };
        let interval_ms = match known(this_replica).or(known(peer)) {
            // A single server may send in any order.
            known if peer.replica == 0 => known.unwrap_or(configured_ms).min(configured_ms),
            known => known.unwrap_or(configured_ms.max(INTERVAL_MS_UNKNOWN)),
        };
        interval_ms.min(INTERVAL_MS_MAX).into()
    }

    /// Whether no other server's sample was stored since this one's.
    pub fn is_elected(&self, replica: u32) -> bool {
        self.elected.replica == replica || self.elected.replica == 0
    }

    /// Records that the last observed sample is stored.
    pub fn elect(&mut self, replica: u32) {
        if !self.is_elected(replica) {
            std::mem::swap(&mut self.elected, &mut self.other);
        }
    }
}
