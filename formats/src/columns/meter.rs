//! Counts a request's memory against a budget while it is decoded: the columns, and what a decoder holds beside them.

use std::fmt::Debug;
use std::sync::Arc;

use super::SampleColumns;
use crate::decode_error::DecodeError;
use crate::request_limits::{DECODED_BYTES_MAX, check_decoded_bytes};

/// The budget is asked whenever a request has grown by this much, so most requests never ask.
const STEP_BYTES: usize = 256 << 10;

/// A parser holds at most so many copies of the part that it reads: unescaped, repaired, and quoted in an error.
const PART_COPIES: usize = 4;

/// Where the memory of one request is accounted.
pub trait MemoryBudget: Debug + Send + Sync {
    /// Whether decoding may hold `bytes` in all, beside the body. After one refusal it must refuse always, and its owner must fail the
    /// request whatever the decoder returns: inside JSON the error looks like a malformed element.
    fn allows(&self, bytes: usize) -> bool;
}

/// Without a budget it allows everything.
#[derive(Clone, Debug, Default)]
pub(crate) struct Meter {
    budget: Option<Arc<dyn MemoryBudget>>,
    /// The size at which the budget is asked again.
    next_bytes: usize,
    /// The sum of [`Self::hold`].
    held_bytes: usize,
    /// See [`SampleColumns::hold_copies_of`].
    longest_part_bytes: usize,
    is_refused: bool,
}

impl Meter {
    /// Notes more memory beside the output, for the next [`Self::check`].
    #[inline]
    pub fn hold(&mut self, bytes: usize) {
        self.held_bytes += bytes;
        self.next_bytes = self.next_bytes.saturating_sub(bytes);
    }

    /// Fails if the budget has no room for an output of `bytes`.
    #[inline]
    pub fn check(&mut self, bytes: usize) -> Result<(), DecodeError> {
        if bytes < self.next_bytes { Ok(()) } else { self.ask(bytes) }
    }

    /// Also fails if no request may be that large. One comparison for both, as it is called for each sample.
    #[inline]
    pub fn check_with_limit(&mut self, bytes: usize) -> Result<(), DecodeError> {
        if bytes < self.next_bytes { Ok(()) } else { check_decoded_bytes(bytes).and_then(|()| self.ask(bytes)) }
    }

    /// Fails if the budget has refused.
    pub fn check_refusal(&self) -> Result<(), DecodeError> {
        if self.is_refused { Err(DecodeError::NoMemory) } else { Ok(()) }
    }

    #[cold]
    fn ask(&mut self, bytes: usize) -> Result<(), DecodeError> {
        let all_bytes = bytes + self.held_bytes;
        self.is_refused |= self.budget.as_ref().is_some_and(|budget| !budget.allows(all_bytes));
        self.check_refusal()?;
        self.next_bytes = (bytes + STEP_BYTES).min(DECODED_BYTES_MAX);
        Ok(())
    }
}

impl SampleColumns {
    /// From now on and until they are cleared, decoding into these columns fails when `budget` is exhausted.
    pub fn count_against(&mut self, budget: Arc<dyn MemoryBudget>) {
        self.meter = Meter { budget: Some(budget), next_bytes: STEP_BYTES, ..Meter::default() };
    }

    /// Fails if the budget has no room for what is staged and held.
    #[inline]
    pub(crate) fn check_memory(&mut self) -> Result<(), DecodeError> {
        let bytes = self.bytes();
        self.meter.check(bytes)
    }

    /// The same, and if what is staged is more than any request may have.
    #[inline]
    pub(crate) fn check_size(&mut self) -> Result<(), DecodeError> {
        let bytes = self.bytes();
        self.meter.check_with_limit(bytes)
    }

    /// Counts more memory that the decoder holds beside the columns until it ends.
    #[inline]
    pub(crate) fn hold(&mut self, bytes: usize) -> Result<(), DecodeError> {
        self.meter.hold(bytes);
        self.check_memory()
    }

    /// Call it before a part of the body is read that may be copied as a whole, as one line or string. Parts are read one after the other,
    /// so only the longest counts.
    #[inline]
    pub(crate) fn hold_copies_of(&mut self, part_bytes: usize) -> Result<(), DecodeError> {
        let longer_by = part_bytes.saturating_sub(self.meter.longest_part_bytes);
        self.meter.longest_part_bytes += longer_by;
        self.hold(PART_COPIES * longer_by)
    }
}
