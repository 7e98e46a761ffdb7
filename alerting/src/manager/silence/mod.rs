//! Silences: their author, their matchers and their time range.

mod index;

use model::json::json_bytes;
use model::labels::LabelSet;
use model::matcher::Matcher;
use serde::{Deserialize, Serialize};

pub use self::index::{SilenceSet, Silences};

use super::labels::pairs_bytes;
use super::matcher::{fixed_steps, steps_per_byte, used_pattern_bytes};
use super::quota::{Claim, Sender};

/// How long an expired silence is kept, in milliseconds.
pub const RETENTION_MS: i64 = 120 * 3_600_000;
/// Limit on the stored size of a silence.
const SILENCE_BYTES_MAX: usize = 256 << 10;
/// Limit on the matchers of a silence: every alert is checked against all of them.
pub const MATCHERS_MAX: usize = 100;
/// Approximate overhead of a stored matcher.
const MATCHER_BYTES: usize = 64;
/// The same for a silence: its key, id, times and field names.
const SILENCE_BYTES: usize = 288;

/// The memory quota for all silences. The limits below count against it too: a silence that uses 1 % of any of them is charged at least 1 %
/// of this quota.
pub(super) const SILENCES_BYTES_MAX: usize = 64 << 20;
/// Limit on the size of all silences in the store.
pub(super) const SILENCES_STORED_BYTES_MAX: usize = 16 << 20;
/// Limit on unexpired silences.
const UNEXPIRED_MAX: usize = 10_000;
/// Limits on the steps that all unexpired silences take per alert, and per byte of its longest label.
const FIXED_STEPS_MAX: usize = 1 << 20;
const STEPS_PER_BYTE_MAX: usize = 8192;

/// A silence. Its state follows from its times.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Silence {
    /// A UUID; empty while the silence is new.
    pub id: String,
    /// All must match.
    #[serde(with = "super::matcher")]
    pub matchers: Vec<Matcher>,
    pub starts_ms: i64,
    pub ends_ms: i64,
    pub updated_ms: i64,
    pub created_by: String,
    pub comment: String,
    #[serde(default, skip_serializing_if = "LabelSet::is_empty")]
    pub annotations: LabelSet,
    /// The sender whose quota it counts against.
    #[serde(default)]
    pub sender: Sender,
}

/// The order is that in which the API lists them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SilenceState {
    Active,
    Pending,
    Expired,
}

impl SilenceState {
    pub fn name(self) -> &'static str {
        match self {
            SilenceState::Active => "active",
            SilenceState::Pending => "pending",
            SilenceState::Expired => "expired",
        }
    }
}

/// Why a silence is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SilenceError {
    /// No silence has the id that was given. Leave the id out to create one.
    #[error("silence not found")]
    Unknown,
    /// The silence is invalid; the message says why.
    #[error("{0}")]
    Refused(String),
    /// Matching it against the current alerts would take too long.
    #[error("matching this silence against all alerts takes too long; add a matcher with =, or use fewer or simpler regular expressions")]
    TooMuchWork,
    /// There is no memory to record which alerts it matches.
    #[error("the quota for alerts is full, and these alerts have matched many silences already; use matchers that select fewer alerts")]
    TooManyMatches,
    /// This sender has used up its share of the quota for silences.
    #[error("this sender's quota for silences is used up; expire some, or use shorter comments and fewer or simpler regular expressions")]
    QuotaExceeded,
    /// The same for the smaller share that a sender has while memory is scarce.
    #[error("the node is near its memory_limit, and this sender has many or large silences; try again, or use shorter and simpler ones")]
    NoMemory,
}

impl Silence {
    pub fn state(&self, now_ms: i64) -> SilenceState {
        match (now_ms < self.starts_ms, now_ms < self.ends_ms) {
            (true, _) => SilenceState::Pending,
            (false, true) => SilenceState::Active,
            (false, false) => SilenceState::Expired,
        }
    }

    /// Its charge against [`SILENCES_BYTES_MAX`] at `now_ms`.
    pub(super) fn bytes(&self, now_ms: i64) -> usize {
        let sum = |of: fn(&Matcher) -> usize| self.matchers.iter().map(of).fold(0, usize::saturating_add);
        let part = |amount: usize, most: usize| amount.saturating_mul(SILENCES_BYTES_MAX / most);
        let matchers = sum(|matcher| json_bytes(&matcher.name) + json_bytes(&matcher.value) + MATCHER_BYTES);
        let text = matchers + pairs_bytes(self.annotations.iter()) + json_bytes(&self.comment) + json_bytes(&self.created_by);
        let kept = sum(used_pattern_bytes).max(part(SILENCE_BYTES + text, SILENCES_STORED_BYTES_MAX));
        if self.ends_ms <= now_ms {
            return kept;
        }
        let steps = part(sum(fixed_steps), FIXED_STEPS_MAX).max(part(sum(steps_per_byte), STEPS_PER_BYTE_MAX));
        kept.max(steps).max(part(1, UNEXPIRED_MAX))
    }

    pub(super) fn claim(&self, now_ms: i64) -> Claim {
        Claim::new(self.sender, &self.created_by, self.bytes(now_ms), self.updated_ms, self.ends_ms)
    }

    /// Validates the silence, with Alertmanager's error messages.
    pub fn check(&self, now_ms: i64) -> Result<(), SilenceError> {
        let refuse = |message: &str| Err(SilenceError::Refused(message.to_owned()));
        if self.starts_ms >= self.ends_ms {
            return refuse("Failed to create silence: start time must be before end time");
        }
        if self.ends_ms < now_ms {
            return refuse("Failed to create silence: end time can't be in the past");
        }
        if self.matchers.is_empty() {
            return refuse("invalid silence: at least one matcher required");
        }
        if self.matchers.len() > MATCHERS_MAX {
            return refuse("invalid silence: more than 100 matchers; use a regular expression, or several silences");
        }
        if self.matchers.iter().any(|matcher| matcher.name.is_empty()) {
            return refuse("invalid silence: invalid label matcher: invalid label name \"\"");
        }
        // As in Alertmanager, a matcher that excludes something is enough: `env!="production"`.
        if self.matchers.iter().all(|matcher| matcher.op.is_equal() && matcher.matches("")) {
            return refuse("invalid silence: at least one matcher must not match the empty string");
        }
        if self.bytes(now_ms) > SILENCES_BYTES_MAX / 4 {
            return refuse("invalid silence: its regular expressions take too much time or memory; use fewer or simpler ones");
        }
        // JSON escapes some characters as six bytes.
        if serde_json::to_vec(self).map_or(usize::MAX, |text| text.len()) > SILENCE_BYTES_MAX {
            return refuse("silence exceeded maximum size: 262144 bytes; shorten its comment or matchers");
        }
        Ok(())
    }

    /// Whether `wanted` may replace this silence under the same id. Otherwise this one is expired and a new one is created, so that history
    /// stays accurate.
    pub fn can_become(&self, wanted: &Silence, now_ms: i64) -> bool {
        self.matchers == wanted.matchers
            && match self.state(now_ms) {
                SilenceState::Active => self.starts_ms.div_euclid(1000) == wanted.starts_ms.div_euclid(1000) && wanted.ends_ms >= now_ms,
                SilenceState::Pending => wanted.starts_ms >= now_ms,
                SilenceState::Expired => false,
            }
    }

    /// Expires the silence. Returns whether it changed.
    pub fn expire(&mut self, now_ms: i64) -> bool {
        let state = self.state(now_ms);
        if state == SilenceState::Expired {
            return false;
        }
        self.starts_ms = self.starts_ms.min(now_ms);
        self.ends_ms = now_ms;
        self.updated_ms = now_ms;
        true
    }
}

/// Version 4 of a UUID made of 16 random bytes, as text.
pub fn uuid(mut random: [u8; 16]) -> String {
    random[6] = random[6] & 0x0f | 0x40;
    random[8] = random[8] & 0x3f | 0x80;
    let digits = model::hex::encode(&random);
    [&digits[..8], &digits[8..12], &digits[12..16], &digits[16..20], &digits[20..]].join("-")
}

/// Whether a text has the form of a UUID.
pub fn is_uuid(text: &str) -> bool {
    let parts: Vec<&str> = text.split('-').collect();
    parts.iter().map(|part| part.len()).eq([8, 4, 4, 4, 12]) && parts.iter().all(|part| part.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manager::matcher::parse_matchers;

    fn silence(matchers: &str, starts_ms: i64, ends_ms: i64) -> Silence {
        let matchers = parse_matchers(matchers).unwrap();
        let (created_by, comment) = (String::new(), String::new());
        Silence {
            id: String::new(),
            matchers,
            starts_ms,
            ends_ms,
            updated_ms: 0,
            created_by,
            comment,
            annotations: LabelSet::new(),
            sender: Sender::default(),
        }
    }

    #[test]
    fn the_past_of_a_silence_stays() {
        let active = silence("a=b", 1_000, 9_000);
        assert!(active.can_become(&silence("a=b", 1_999, 20_000), 5_000), "to the second the start stays");
        assert!(!active.can_become(&silence("a=b", 2_000, 20_000), 5_000));
        assert!(!active.can_become(&silence("a=c", 1_000, 20_000), 5_000));
        assert!(active.can_become(&silence("a=b", 700, 20_000), 500), "pending");
        assert!(!active.can_become(&silence("a=b", 1_000, 20_000), 9_000), "expired");
    }

    #[test]
    fn a_pending_silence_can_be_ended() {
        let mut pending = silence("a=b", 1_000, 9_000);
        assert!(pending.expire(500) && !pending.expire(600));
        assert_eq!(pending.state(500), SilenceState::Expired);
    }

    #[test]
    fn ids_are_uuids() {
        let id = uuid([0xff; 16]);
        assert_eq!(id, "ffffffff-ffff-4fff-bfff-ffffffffffff");
        assert!(is_uuid(&id) && !is_uuid("ffffffff-ffff-4fff-bfff-fffffffffff") && !is_uuid("x"));
    }
}
