//! The state that `apply` carries from one log entry to the next, beside series and samples.
//!
//! A seal writes it in the same atomic step that commits the seal's tables, and snapshots carry it. So an image is exactly the result of
//! the log up to [`AppliedState::index`], and every later entry is applied to the same state on every replica.
//!
//! ```text
//! varint(index)  varint(token)  candidates as a Roaring bitmap
//! varint(term)  varint(count) { varint(day) varint(index) varint(now) }  HA tracker  journal
//! if a pending day does not get all aggregates:  { resolutions left out (1) } for each pending day
//! ```

pub mod ha_tracker;
pub mod journal;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::encoding::varint::{self, Cursor};
use crate::error::Result;
use crate::labels::SeriesId;
use crate::rollup::Resolution;
use crate::series_set::SeriesSet;
use ha_tracker::HaTracker;
use journal::Journal;

const FORMAT: &str = "applied state";

/// The state of `apply` as of one log entry.
#[derive(Clone, Debug, Default)]
pub(crate) struct AppliedState {
    /// The last applied entry.
    pub index: u64,
    /// No entry up to `index` has a later term; 0 if unknown.
    pub term: u64,
    pub removals: Removals,
    /// Days that the log has ordered to be rolled up, and that this replica has not rolled up yet.
    pub pending_days: BTreeMap<i64, RollUpOrder>,
    /// Shared with the image until it changes.
    pub ha_tracker: Arc<HaTracker>,
    pub journal: Journal,
}

/// Series that may be removed next; see `series_removal`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Removals {
    /// Identifies the announcement.
    pub token: u64,
    pub candidates: SeriesSet,
}

/// The log entry that ordered a day to be rolled up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RollUpOrder {
    pub index: u64,
    /// The cluster's time then, in Unix milliseconds.
    pub now_ms: i64,
    /// The finest resolution to write; `None` writes no aggregates.
    pub finest: Option<Resolution>,
}

impl Removals {
    /// Takes series that were written to off the list of candidates. Unknown numbers are ignored.
    pub fn keep(&mut self, series: impl Iterator<Item = SeriesId>) {
        if !self.candidates.is_empty() {
            series.for_each(|series| self.candidates.remove(series));
        }
    }
}

impl AppliedState {
    /// The durable form.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        varint::put(&mut out, self.index);
        varint::put(&mut out, self.removals.token);
        out.extend_from_slice(&self.removals.candidates.to_bytes());
        varint::put(&mut out, self.term);
        varint::put(&mut out, self.pending_days.len() as u64);
        for (day, order) in &self.pending_days {
            varint::put_signed(&mut out, *day);
            varint::put(&mut out, order.index);
            varint::put_signed(&mut out, order.now_ms);
        }
        self.ha_tracker.encode(&mut out);
        self.journal.encode(&mut out);
        let left_out = self.pending_days.values().map(|order| order.finest.map_or(Resolution::ALL.len() as u8, |finest| finest as u8));
        if left_out.clone().any(|count| count > 0) {
            out.extend(left_out);
        }
        out
    }

    /// Reads a durable form.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let mut cursor = Cursor::new(bytes, FORMAT);
        let (index, token) = (cursor.varint()?, cursor.varint()?);
        let candidates = SeriesSet::from_bytes(cursor.rest()).ok_or_else(|| cursor.corrupt("not a set of series"))?;
        cursor.take(candidates.read_bytes())?;
        let mut state = Self { index, removals: Removals { token, candidates }, ..Self::default() };
        state.term = cursor.varint()?;
        for _ in 0..cursor.count(bytes.len())? {
            let finest = Some(Resolution::FiveMinutes);
            state.pending_days.insert(cursor.signed()?, RollUpOrder { index: cursor.varint()?, now_ms: cursor.signed()?, finest });
        }
        state.ha_tracker = Arc::new(HaTracker::decode(&mut cursor)?);
        state.journal = Journal::decode(&mut cursor)?;
        if !cursor.is_empty() {
            for order in state.pending_days.values_mut() {
                order.finest = Resolution::ALL.get(usize::from(cursor.byte()?)).copied();
            }
        }
        if cursor.is_empty() { Ok(state) } else { Err(cursor.corrupt("bytes left over")) }
    }
}
