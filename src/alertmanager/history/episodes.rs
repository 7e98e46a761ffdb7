//! Builds episodes from the stored events at query time.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use alerting::manager::api::{TOO_MUCH_WORK, filter_work};
use alerting::manager::matcher::all_match_within;
use model::matcher::Matcher;

use super::event::{Attempt, Destination, Event, NotifiedAlerts, documents};

/// The number of latest notifications that are shown for an episode.
const NOTIFICATIONS_MAX: usize = 1000;
/// The limit for all episodes of a response, and the minimum for each.
const ALL_NOTIFICATIONS_MAX: usize = 20_000;
const NOTIFICATIONS_MIN: usize = 20;

/// One period in which an alert was firing.
#[derive(Clone, Debug, PartialEq)]
pub struct Episode {
    pub alert: u64,
    /// A JSON object, which takes a tenth of the memory of a map.
    pub labels: String,
    pub began_ms: i64,
    pub ended_ms: Option<i64>,
    /// In order of time, each with whether it reported the alert as firing.
    pub notifications: Vec<(bool, Arc<Attempt>)>,
}

/// Selects episodes.
#[derive(Clone, Debug)]
pub struct HistoryQuery {
    /// The time range that episodes must overlap, inclusive.
    pub start_ms: i64,
    pub end_ms: i64,
    pub matchers: Vec<Matcher>,
    pub limit: usize,
}

/// Builds episodes, newest first, from documents in key order. Fails if the matchers are too expensive.
pub fn episodes<'a>(stored: impl IntoIterator<Item = (&'a str, &'a [u8])>, query: &HistoryQuery) -> Result<Vec<Episode>, String> {
    // Each with the number of notifications that came before it began.
    let mut found: Vec<(usize, Episode)> = Vec::new();
    // The latest episode of each selected alert.
    let mut latest: BTreeMap<u64, usize> = BTreeMap::new();
    let (mut notifications, mut work) = (Vec::new(), filter_work());
    for event in documents(stored).flat_map(|document| document.events()) {
        match event {
            Event::Began { at_ms, alert, labels } => {
                // An alert that fires for longer than the history's retention is recorded again.
                let should_continue = latest.get(&alert).is_some_and(|index| found[*index].1.ended_ms.is_none());
                if !should_continue && all_match_within(&query.matchers, &labels, &mut work).map_err(|_| TOO_MUCH_WORK)? {
                    latest.insert(alert, found.len());
                    // Invariant: maps with text as keys can always be written as JSON.
                    let labels = serde_json::to_string(&labels).unwrap_or_default();
                    found
                        .push((notifications.len(), Episode { alert, labels, began_ms: at_ms, ended_ms: None, notifications: Vec::new() }));
                }
            }
            Event::Ended { at_ms, alert } => {
                if let Some((_, episode)) = latest.get(&alert).map(|index| &mut found[*index]) {
                    // A client may send an end that is before the start.
                    episode.ended_ms = Some(at_ms.max(episode.began_ms));
                }
            }
            Event::Attempt(attempt) => notifications.push(attempt),
        }
    }
    let overlaps = |episode: &Episode| episode.began_ms <= query.end_ms && episode.ended_ms.is_none_or(|ms| ms >= query.start_ms);
    let mut shown: Vec<usize> = (0..found.len()).filter(|index| overlaps(&found[*index].1)).collect();
    shown.sort_by_key(|index| std::cmp::Reverse(found[*index].1.began_ms));
    shown.truncate(query.limit);
    let mut episodes: Vec<Episode> = shown.iter().map(|index| found[*index].1.clone()).collect();
    let places: HashMap<usize, usize> = shown.into_iter().zip(0..).collect();
    let beginnings = found.iter().enumerate().map(|(index, (before, episode))| (*before, episode.alert, places.get(&index).copied()));
    add_notifications(&mut episodes, beginnings, notifications);
    Ok(episodes)
}

/// For every episode in order, `beginnings` has the number of earlier notifications, the alert, and the index in `episodes` if it is shown.
fn add_notifications(episodes: &mut [Episode], beginnings: impl Iterator<Item = (usize, u64, Option<usize>)>, notifications: Vec<Attempt>) {
    let kept = (ALL_NOTIFICATIONS_MAX / episodes.len().max(1)).clamp(NOTIFICATIONS_MIN, NOTIFICATIONS_MAX);
    let wanted: std::collections::BTreeSet<u64> = episodes.iter().map(|episode| episode.alert).collect();
    let (mut beginnings, mut latest) = (beginnings.peekable(), HashMap::new());
    let mut before: HashMap<Destination, NotifiedAlerts> = HashMap::new();
    for (number, mut attempt) in notifications.into_iter().enumerate() {
        while let Some((_, alert, place)) = beginnings.next_if(|(before, _, _)| *before <= number) {
            latest.insert(alert, place);
        }
        let mut alerts = attempt.take_alerts().map(|alerts| &alerts & &wanted);
        if attempt.is_difference {
            // The base of the difference may have expired.
            let Some([firing, resolved]) = before.get(&attempt.destination()) else { continue };
            alerts = [&alerts[0] ^ firing, &alerts[1] ^ resolved];
        }
        let attempt = Arc::new(attempt);
        for (alert, firing) in alerts[0].iter().map(|alert| (alert, true)).chain(alerts[1].iter().map(|alert| (alert, false))) {
            let Some(Some(place)) = latest.get(alert) else { continue };
            let shown = &mut episodes[*place].notifications;
            match shown.iter().rposition(|(_, earlier)| earlier.is_retried_by(&attempt)) {
                Some(earlier) => shown[earlier] = (firing, Arc::clone(&attempt)),
                None => shown.push((firing, Arc::clone(&attempt))),
            }
            shown.drain(..shown.len().saturating_sub(kept));
        }
        before.insert(attempt.destination(), alerts);
    }
}
