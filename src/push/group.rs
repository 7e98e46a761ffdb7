//! One group of pushed series: its changes, its encoding and its samples. This module reads no clock.

use std::collections::{BTreeMap, BTreeSet};

use formats::columns::SampleColumns;
use formats::decode_error::DecodeError;
use formats::label_forms::{self, LabelProblem};
use model::histogram::Histogram;
use model::labels::{LabelSet, METRIC_NAME};
use model::sample::STALE_MARKER_BITS;
use prost::Message;
use raft::meta::kv::VALUE_BYTES_MAX;
use storage::histogram::Encoded;

use super::failure::PushFailure;

/// The limit for the series of one group, by [`PushedValue::bytes`]: about 60 000 typical series.
pub const GROUP_BYTES_MAX: usize = 8 << 20;
/// The size of a series without its strings.
const SERIES_BYTES: usize = 32;
/// Group sizes are rounded up to multiples of this, which also covers their keys.
const SIZE_STEP_BYTES: usize = 1 << 10;

const PUSH_TIME: &str = "push_time_seconds";
const FAILURE_TIME: &str = "push_failure_time_seconds";

/// The labels of a series, sorted and without empty ones, as [`label_forms::push_pair`] writes them.
pub type SeriesKey = Vec<u8>;

/// The grouping key. All series of the group have these labels; a label with an empty value is removed from them.
#[derive(Clone, Debug)]
pub struct Grouping {
    labels: LabelSet,
    push_time: SeriesKey,
    failure_time: SeriesKey,
}

impl Grouping {
    /// If a name occurs twice, the later label wins. Fails if the labels are invalid.
    pub fn new(labels: impl IntoIterator<Item = (String, String)>) -> Result<Grouping, LabelProblem> {
        let mut grouping = Grouping { labels: labels.into_iter().collect(), push_time: Vec::new(), failure_time: Vec::new() };
        // Empty ones count too: `key_of` visits them for each series.
        if grouping.labels.len() > label_forms::LABELS_MAX {
            return Err(LabelProblem::TooManyLabels);
        }
        grouping.push_time = grouping.key_of([(METRIC_NAME, PUSH_TIME)].into_iter())?;
        grouping.failure_time = grouping.key_of([(METRIC_NAME, FAILURE_TIME)].into_iter())?;
        Ok(grouping)
    }

    /// The same for equal groupings, and different for others.
    pub fn identity(&self) -> &[u8] {
        &self.push_time
    }

    pub fn labels(&self) -> impl Iterator<Item = (&str, &str)> {
        self.labels.iter()
    }

    /// The key of a pushed series. The group's labels replace those of the same names.
    pub fn key_of<'a>(&'a self, pushed: impl Iterator<Item = (&'a str, &'a str)>) -> Result<SeriesKey, LabelProblem> {
        let pushed_only = pushed.filter(|(name, _)| !self.labels.contains(name));
        let mut pairs: Vec<_> = pushed_only.chain(self.labels()).filter(|(_, value)| !value.is_empty()).collect();
        if pairs.len() > label_forms::LABELS_MAX {
            return Err(LabelProblem::TooManyLabels);
        }
        label_forms::sort_and_validate(&mut pairs)?;
        let mut key = Vec::new();
        pairs.iter().for_each(|(name, value)| label_forms::push_pair(&mut key, name.as_bytes(), value.as_bytes()));
        Ok(key)
    }
}

/// The part of a stored group that can be read without decompressing it.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Head {
    /// The timestamp of the samples of the last change, in milliseconds since 1970.
    #[prost(int64, tag = "1")]
    pub changed_ms: i64,
    /// When all its series expire. `None`: never.
    #[prost(int64, optional, tag = "2")]
    pub expires_ms: Option<i64>,
    /// A hash of the client whose quota it counts against.
    #[prost(fixed64, tag = "3")]
    pub owner: u64,
    /// Its size for `push.bytes_max`.
    #[prost(uint64, tag = "4")]
    pub bytes: u64,
}

impl Head {
    /// Reads the head of a value from [`Group::encode`].
    pub fn of(stored: &[u8]) -> Head {
        Head::decode_length_delimited(stored).unwrap_or_default()
    }

    pub fn is_expired(&self, at_ms: i64) -> bool {
        self.expires_ms.is_some_and(|expires_ms| expires_ms <= at_ms)
    }
}

/// The value of one series.
#[derive(Clone, PartialEq, Message)]
pub struct PushedValue {
    /// The metric family, which a POST replaces as a whole. Empty for the group's two timestamp series.
    #[prost(string, tag = "1")]
    pub family: String,
    /// The bits of a float value.
    #[prost(fixed64, tag = "2")]
    pub bits: u64,
    /// An encoded native histogram; empty for a float.
    #[prost(bytes = "vec", tag = "3")]
    pub histogram: Vec<u8>,
    /// Only its stale marker is left to write.
    #[prost(bool, tag = "4")]
    pub has_ended: bool,
}

impl PushedValue {
    /// Its approximate size in memory.
    pub fn bytes(&self, key: &[u8]) -> usize {
        SERIES_BYTES + key.len() + self.family.len() + self.histogram.len()
    }

    /// Stages its sample, or its stale marker.
    pub fn stage(&self, key: &[u8], at_ms: i64, columns: &mut SampleColumns) -> Result<(), PushFailure> {
        let mark = columns.arena_mark();
        columns.push_prefixed(key);
        columns.begin_series_from_arena(mark)?;
        match (self.histogram.is_empty(), self.has_ended) {
            (true, false) => columns.push_sample(at_ms, f64::from_bits(self.bits)),
            (true, true) => columns.push_sample(at_ms, f64::from_bits(STALE_MARKER_BITS)),
            (false, false) => columns.push_histogram(at_ms, &Histogram::decode(&self.histogram).map_err(damaged)?),
            (false, true) => columns.push_histogram(at_ms, &Histogram::stale()),
        }
        Ok(())
    }
}

#[derive(Message)]
struct StoredSeries {
    #[prost(bytes = "vec", repeated, tag = "1")]
    keys: Vec<SeriesKey>,
    #[prost(message, repeated, tag = "2")]
    values: Vec<PushedValue>,
}

#[derive(Clone, Debug, Default)]
pub struct Group {
    pub head: Head,
    pub series: BTreeMap<SeriesKey, PushedValue>,
}

impl Group {
    /// Whether the group has no series: it is new, deleted or expired.
    pub fn is_gone(&self) -> bool {
        self.series.values().all(|series| series.has_ended)
    }

    /// Whether it has the series of another grouping key. Two long keys can be made to have the same key in the store.
    pub fn belongs_to_another(&self, grouping: &Grouping) -> bool {
        !self.is_gone() && !self.series.contains_key(&grouping.push_time)
    }

    pub fn has_ended_series(&self) -> bool {
        self.series.values().any(|series| series.has_ended)
    }

    pub fn end_all(&mut self) {
        self.series.values_mut().for_each(|series| series.has_ended = true);
    }

    /// Ends the series of the families that are pushed again.
    pub fn end_families_of(&mut self, pushed: &BTreeMap<SeriesKey, PushedValue>) {
        let families: BTreeSet<&str> = pushed.values().map(|series| series.family.as_str()).collect();
        self.series.values_mut().for_each(|series| series.has_ended |= families.contains(series.family.as_str()));
    }

    /// Ends all series except the two timestamps.
    pub fn end_pushed(&mut self) {
        self.series.values_mut().for_each(|series| series.has_ended |= !series.family.is_empty());
    }

    /// Drops the series whose stale markers are written.
    pub fn forget_ended(&mut self) {
        self.series.retain(|_, series| !series.has_ended);
    }

    /// The series `push_time_seconds`; 0 if no push has succeeded.
    pub fn push_time(&self, grouping: &Grouping) -> PushedValue {
        self.series.get(&grouping.push_time).filter(|series| !series.has_ended).cloned().unwrap_or_default()
    }

    pub fn set_push_time(&mut self, grouping: &Grouping, time: PushedValue) {
        self.series.insert(grouping.push_time.clone(), time);
    }

    /// Adds or replaces series, and sets the success or the failure timestamp. A timestamp that was never set is 0.
    pub fn add(&mut self, grouping: &Grouping, pushed: &BTreeMap<SeriesKey, PushedValue>, outcome: Result<(), &PushFailure>) {
        let time = |seconds: f64| PushedValue { bits: seconds.to_bits(), ..PushedValue::default() };
        let (noted, other) = match outcome {
            Ok(()) => (&grouping.push_time, &grouping.failure_time),
            Err(_) => (&grouping.failure_time, &grouping.push_time),
        };
        let kept = self.series.get(other).filter(|series| !series.has_ended).cloned().unwrap_or(time(0.0));
        self.series.extend(pushed.iter().map(|(key, series)| (key.clone(), series.clone())));
        self.series.insert(noted.clone(), time(self.head.changed_ms as f64 / 1000.0));
        self.series.insert(other.clone(), kept);
    }

    /// Encodes the group for the store: the length-prefixed head, then the series compressed with zstd. Ended series are omitted if they
    /// would make it too large. Fails if it is too large without them.
    pub fn encode(&self) -> Result<Vec<u8>, PushFailure> {
        self.encode_only(|_| true).or_else(|_| self.encode_only(|series| !series.has_ended))
    }

    fn encode_only(&self, is_kept: impl Fn(&PushedValue) -> bool) -> Result<Vec<u8>, PushFailure> {
        let kept = || self.series.iter().filter(|(_, series)| is_kept(series));
        let bytes: usize = kept().map(|(key, series)| series.bytes(key)).sum();
        if bytes > GROUP_BYTES_MAX {
            return Err(too_large());
        }
        let (keys, values) = kept().map(|(key, series)| (key.clone(), series.clone())).unzip();
        let packed = zstd::bulk::compress(&StoredSeries { keys, values }.encode_to_vec(), 1).map_err(damaged)?;
        let head = Head { bytes: (bytes + 1).next_multiple_of(SIZE_STEP_BYTES) as u64, ..self.head };
        let stored = [head.encode_length_delimited_to_vec(), packed].concat();
        if stored.len() > VALUE_BYTES_MAX {
            let what = "the compressed group (spread its series over several groups, or use remote write)";
            return Err(DecodeError::TooLarge { what, limit_bytes: VALUE_BYTES_MAX }.into());
        }
        Ok(stored)
    }

    /// Reads what [`Group::encode`] has made.
    pub fn decode(mut stored: &[u8]) -> Result<Group, PushFailure> {
        let head = Head::decode_length_delimited(&mut stored).map_err(damaged)?;
        let plain = zstd::bulk::decompress(stored, (head.bytes as usize).min(2 * GROUP_BYTES_MAX)).map_err(damaged)?;
        let StoredSeries { keys, values } = StoredSeries::decode(plain.as_slice()).map_err(damaged)?;
        Ok(Group { head, series: keys.into_iter().zip(values).collect() })
    }
}

/// The error for a group beyond [`GROUP_BYTES_MAX`].
pub fn too_large() -> PushFailure {
    let what = "the group (spread its series over several groups, or use remote write)";
    DecodeError::TooLarge { what, limit_bytes: GROUP_BYTES_MAX }.into()
}

fn damaged(error: impl std::fmt::Display) -> PushFailure {
    PushFailure::Internal(format!("pack or unpack a pushed group: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_labels_of_a_grouping_key_count_against_the_limit() {
        let problem = |count: usize| Grouping::new((0..count).map(|number| (format!("l{number}"), String::new()))).err();
        assert_eq!(problem(label_forms::LABELS_MAX), None);
        assert_eq!(problem(label_forms::LABELS_MAX + 1), Some(LabelProblem::TooManyLabels));
    }

    #[test]
    fn a_group_belongs_to_its_grouping_key_until_it_is_deleted() {
        let [own, other] = ["a", "b"].map(|job| Grouping::new([("job".to_owned(), job.to_owned())]).expect("valid"));
        let mut group = Group::default();
        group.add(&own, &BTreeMap::new(), Err(&too_large()));
        assert!(group.belongs_to_another(&other) && !group.belongs_to_another(&own));
        group.end_all();
        assert!(!group.belongs_to_another(&other));
    }
}
