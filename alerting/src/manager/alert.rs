//! An alert as the manager stores it, and how updates are merged into it.

use model::json::json_bytes;
use model::labels::LabelSet;
use serde::{Deserialize, Serialize};

use super::labels::pairs_bytes;

/// Limit on the bytes of an alert's labels, annotations and generator URL.
const TEXT_BYTES_MAX: usize = 64 << 10;
/// Approximate overhead of an alert in the store and in memory, apart from its strings.
const ALERT_BYTES: usize = 256;
/// The suffix of a truncated annotation.
const SHORTENED: &str = "… (shortened)";

/// How far the times of two nodes may be apart: each is within half a second of the cluster's.
const CLOCK_SKEW_MS: i64 = 1000;

/// An alert as a client posts it. Times are Unix milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PostedAlert {
    pub labels: LabelSet,
    pub annotations: LabelSet,
    pub starts_ms: Option<i64>,
    pub ends_ms: Option<i64>,
    pub generator_url: String,
    /// The evaluation time, if one of Tern's own rules sent the alert. An older evaluation never replaces a newer one.
    pub evaluated_ms: Option<i64>,
}

/// An alert with all its times set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    pub labels: LabelSet,
    #[serde(default, skip_serializing_if = "LabelSet::is_empty")]
    pub annotations: LabelSet,
    pub starts_ms: i64,
    /// The alert is resolved from this time on. While it is in the future, the sender is expected to extend it.
    pub ends_ms: i64,
    /// Whether the end was derived from `resolve_timeout` because the sender gave none.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_timeout: bool,
    pub updated_ms: i64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub generator_url: String,
    /// See [`PostedAlert::evaluated_ms`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evaluated_ms: Option<i64>,
}

impl Alert {
    /// Validates an alert and fills in missing times. Annotations are truncated so that the alert has at most 64 KiB of text. Fails with
    /// the errors of Alertmanager's API, or if the labels alone are too long.
    pub fn receive(mut posted: PostedAlert, resolve_timeout_ms: i64, now_ms: i64) -> Result<Self, String> {
        // Not `retain`, which would keep the capacity of the empty labels, and nobody is charged for that.
        posted.labels = posted.labels.into_iter().filter(|(_, value)| !value.is_empty()).collect();
        let starts_ms = posted.starts_ms.or(posted.ends_ms).unwrap_or(now_ms);
        let ends_ms = posted.ends_ms.unwrap_or(now_ms.saturating_add(resolve_timeout_ms));
        if ends_ms < starts_ms {
            return Err("start time must be before end time".to_owned());
        }
        if posted.labels.is_empty() {
            return Err("at least one label pair required".to_owned());
        }
        for (set, name) in [(&posted.labels, "label set"), (&posted.annotations, "annotations")] {
            if set.contains("") {
                return Err(format!("invalid {name}: invalid name \"\""));
            }
        }
        shorten(&mut posted)?;
        Ok(Alert {
            labels: posted.labels,
            annotations: posted.annotations,
            starts_ms,
            ends_ms,
            is_timeout: posted.ends_ms.is_none(),
            updated_ms: now_ms,
            generator_url: posted.generator_url,
            evaluated_ms: posted.evaluated_ms,
        })
    }

    /// Whether `other` comes from a later evaluation: a rule's previous evaluator may have stalled and sent its last update late. False if
    /// `other` is more than `CLOCK_SKEW_MS` in the future, because it then comes from a wrong clock.
    pub fn is_older_than(&self, other: &Alert, now_ms: i64) -> bool {
        let times = self.evaluated_ms.zip(other.evaluated_ms);
        times.is_some_and(|(own_ms, other_ms)| own_ms < other_ms && other_ms <= now_ms.saturating_add(CLOCK_SKEW_MS))
    }

    /// Its approximate size in the store and in memory.
    pub fn bytes(&self) -> usize {
        ALERT_BYTES + pairs_bytes(self.labels.iter().chain(self.annotations.iter())) + json_bytes(&self.generator_url)
    }

    /// Whether it equals an older version of the same alert, except for a later end.
    pub fn only_extends(&self, older: &Alert) -> bool {
        self.ends_ms >= older.ends_ms
            && (self.starts_ms, self.is_timeout) == (older.starts_ms, older.is_timeout)
            && (&self.annotations, &self.generator_url) == (&older.annotations, &older.generator_url)
    }

    pub fn is_resolved(&self, now_ms: i64) -> bool {
        self.ends_ms <= now_ms
    }

    /// Merges `newer` into the stored alert. If their time ranges do not overlap, `newer` replaces it.
    pub fn update(&self, newer: Alert, now_ms: i64) -> Alert {
        let within = |time_ms: i64| self.starts_ms < time_ms && time_ms < self.ends_ms;
        if !within(newer.starts_ms) && !within(newer.ends_ms) {
            return newer;
        }
        let stored_end_counts = match (newer.is_resolved(now_ms), self.is_resolved(now_ms)) {
            (true, resolved) => resolved,
            (false, _) => !self.is_timeout,
        };
        let ends_ms = if stored_end_counts { newer.ends_ms.max(self.ends_ms) } else { newer.ends_ms };
        let is_timeout = if ends_ms == newer.ends_ms { newer.is_timeout } else { self.is_timeout };
        Alert { starts_ms: newer.starts_ms.min(self.starts_ms), ends_ms, is_timeout, ..newer }
    }
}

/// Truncates the longest annotations to a common length so that the alert fits. A long generator URL is dropped, since a truncated one is
/// useless.
fn shorten(alert: &mut PostedAlert) -> Result<(), String> {
    let labels = alert.labels.iter().map(|(name, value)| name.len() + value.len());
    let fixed: usize = labels.chain(alert.annotations.iter().map(|(name, _)| name.len())).map(|bytes| bytes + 6).sum();
    let mut lengths: Vec<usize> = alert.annotations.values().map(str::len).collect();
    if fixed + lengths.iter().sum::<usize>() + alert.generator_url.len() <= TEXT_BYTES_MAX {
        return Ok(());
    }
    let too_large = || format!("the labels of the alert are larger than {TEXT_BYTES_MAX} bytes; move long texts to annotations");
    let mut left = TEXT_BYTES_MAX.checked_sub(fixed).ok_or_else(too_large)?;
    if alert.generator_url.len() > left / 2 {
        alert.generator_url = String::new();
    }
    left -= alert.generator_url.len();
    lengths.sort_unstable_by(|one, other| other.cmp(one));
    while let Some(length) = lengths.last().copied().filter(|length| *length <= left / lengths.len()) {
        left -= length;
        lengths.pop();
    }
    let Some(length_max) = left.checked_div(lengths.len()) else { return Ok(()) };
    for text in alert.annotations.values_mut().filter(|text| text.len() > length_max) {
        let kept = |bytes_max: usize| (0..=bytes_max).rev().find_map(|end| text.get(..end)).unwrap_or_default();
        *text = length_max.checked_sub(SHORTENED.len()).map(|bytes_max| [kept(bytes_max), SHORTENED].concat()).unwrap_or_default();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alert(starts_ms: i64, ends_ms: i64, is_timeout: bool) -> Alert {
        let labels = LabelSet::from([("a".to_owned(), "b".to_owned())]);
        let (annotations, generator_url, evaluated_ms) = (LabelSet::new(), String::new(), None);
        Alert { labels, annotations, starts_ms, ends_ms, is_timeout, updated_ms: 0, generator_url, evaluated_ms }
    }

    fn posted(starts_ms: Option<i64>, ends_ms: Option<i64>) -> Result<(i64, i64, bool), String> {
        let labels = LabelSet::from([("a".to_owned(), "b".to_owned()), ("empty".to_owned(), String::new())]);
        let alert = Alert::receive(PostedAlert { labels, starts_ms, ends_ms, ..PostedAlert::default() }, 300, 1000)?;
        assert_eq!(alert.labels.len(), 1);
        Ok((alert.starts_ms, alert.ends_ms, alert.is_timeout))
    }

    #[test]
    fn missing_times_are_set() {
        assert_eq!(posted(None, None), Ok((1000, 1300, true)));
        assert_eq!(posted(None, Some(500)), Ok((500, 500, false)));
        assert_eq!(posted(Some(900), None), Ok((900, 1300, true)));
        assert_eq!(posted(Some(900), Some(800)), Err("start time must be before end time".to_owned()));
    }

    #[test]
    fn of_two_ends_the_one_counts_that_somebody_knows() {
        let now = 100;
        for (stored, newer, expected, case) in [
            ((10, 300, false), (20, 90, false), 90, "over now, though more was promised"),
            ((10, 95, false), (20, 90, false), 95, "both over: the later"),
            ((10, 300, false), (20, 200, true), 300, "runs; the stored end was given and is later"),
            ((10, 300, true), (20, 200, false), 200, "runs; the stored end was a timeout"),
            ((10, 150, false), (20, 200, false), 200, "runs; the stored end is earlier"),
        ] {
            let merged = alert(stored.0, stored.1, stored.2).update(alert(newer.0, newer.1, newer.2), now);
            assert_eq!((merged.starts_ms, merged.ends_ms), (10, expected), "{case}");
        }
    }

    #[test]
    fn an_older_word_is_known_as_such() {
        let said = |evaluated_ms| Alert { evaluated_ms, ..alert(10, 50, false) };
        assert!(said(Some(20)).is_older_than(&said(Some(30)), 40));
        assert!(!said(Some(30)).is_older_than(&said(Some(30)), 40));
        assert!(said(Some(20)).is_older_than(&said(Some(1040)), 40), "this clock is a little behind");
        assert!(!said(Some(20)).is_older_than(&said(Some(1041)), 40), "that clock was ahead");
        assert!(!said(None).is_older_than(&said(Some(30)), 40) && !said(Some(20)).is_older_than(&said(None), 40));
    }

    #[test]
    fn long_annotations_are_shortened_and_short_ones_stay() {
        let annotations =
            LabelSet::from([("a".into(), "ä".repeat(50_000)), ("b".into(), "b".repeat(70_000)), ("c".into(), "short".into())]);
        let posted = PostedAlert { labels: alert(0, 0, false).labels, annotations, ..PostedAlert::default() };
        let texts = Alert::receive(posted.clone(), 300, 1000).unwrap().annotations;
        assert!(texts.get("a").ends_with(SHORTENED) && texts.get("b").ends_with(SHORTENED) && texts.get("c") == "short");
        assert!((TEXT_BYTES_MAX - 100..TEXT_BYTES_MAX).contains(&texts.values().map(str::len).sum()));
        let labels = posted.annotations.clone();
        assert!(Alert::receive(PostedAlert { labels, ..posted }, 300, 1000).is_err_and(|error| error.contains("to annotations")));
    }

    #[test]
    fn an_episode_apart_begins_anew() {
        assert_eq!(alert(10, 50, false).update(alert(60, 200, true), 100), alert(60, 200, true));
    }
}
