//! Alerts, silences and routes at one moment. A copy shares the alerts with the manager, so readers take one and work without a lock.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::template::Templates;

use super::config::Config;
use super::documents::AlertRecord;
use super::inhibition::Inhibition;
use super::routing::RoutingTree;
use super::silence::{Silence, SilenceSet, SilenceState, Silences};

/// The manager's configuration, given at startup and at each reload.
#[derive(Clone)]
pub struct Setup {
    pub config: Arc<Config>,
    /// The default templates with those of the configuration's files, see [`super::default_templates`].
    pub templates: Arc<Templates>,
    /// The server's external URL without a trailing slash: the base of links in notifications.
    pub external_url: Arc<str>,
}

/// The state that the API reads. No matcher runs here: each alert stores its routes, silences and inhibition roles.
#[derive(Clone)]
pub struct Snapshot {
    pub(super) setup: Setup,
    pub(super) tree: Arc<RoutingTree>,
    pub(super) alerts: BTreeMap<u64, Arc<AlertRecord>>,
    pub(super) inhibition: Arc<Inhibition>,
    pub(super) silences: Arc<Silences>,
}

impl Snapshot {
    pub(super) fn new(setup: Setup) -> Snapshot {
        let tree = Arc::new(RoutingTree::new(&setup.config));
        Snapshot { setup, tree, alerts: BTreeMap::new(), inhibition: Arc::default(), silences: Arc::default() }
    }

    pub(super) fn record_mut(&mut self, fingerprint: u64) -> Option<&mut AlertRecord> {
        self.alerts.get_mut(&fingerprint).map(Arc::make_mut)
    }

    /// The time intervals that mute a route at `at_ms`: its mute intervals that apply, or its active intervals if none of them applies.
    pub(super) fn muted_by(&self, node: usize, at_ms: i64) -> Vec<String> {
        let node = &self.tree.nodes()[node];
        let holds = |name: &&String| {
            self.setup.config.time_intervals.get(*name).is_some_and(|intervals| intervals.iter().any(|interval| interval.holds(at_ms)))
        };
        if !node.active_time_intervals.is_empty() && !node.active_time_intervals.iter().any(|name| holds(&name)) {
            return node.active_time_intervals.clone();
        }
        node.mute_time_intervals.iter().filter(holds).cloned().collect()
    }

    pub(super) fn is_inhibited(&self, record: &AlertRecord, at_ms: i64) -> bool {
        self.inhibition.inhibited_by(&record.roles, at_ms).next().is_some()
    }

    /// The silences among `active` that match an alert.
    pub(super) fn silenced_by<'a>(&'a self, record: &'a AlertRecord, active: &'a SilenceSet) -> impl Iterator<Item = &'a Silence> {
        record.silences.iter().flat_map(|positions| positions.common(active)).filter_map(|position| self.silences.at_position(position))
    }

    /// All silences with their states, as the API sorts them: active ones by their end, pending ones by their start,
    /// expired ones newest first.
    pub fn silences(&self, now_ms: i64) -> Vec<(SilenceState, &Silence)> {
        let mut silences: Vec<_> = self.silences.all().map(|silence| (silence.state(now_ms), silence)).collect();
        silences.sort_by_key(|(state, silence)| {
            let time_ms = match state {
                SilenceState::Active => silence.ends_ms,
                SilenceState::Pending => silence.starts_ms,
                SilenceState::Expired => -silence.ends_ms,
            };
            (*state, time_ms)
        });
        silences
    }

    /// How many alerts are kept, resolved ones included.
    pub fn alert_count(&self) -> usize {
        self.alerts.len()
    }

    /// Counts for metrics: active alerts, suppressed alerts, and silences by state.
    pub fn counts(&self, now_ms: i64) -> AlertCounts {
        let (mut counts, active) = (AlertCounts::default(), self.silences.active(now_ms));
        for record in self.alerts.values().filter(|record| !record.alert.is_resolved(now_ms)) {
            let is_muted = self.silenced_by(record, &active).next().is_some() || self.is_inhibited(record, now_ms);
            *(if is_muted { &mut counts.alerts_suppressed } else { &mut counts.alerts_active }) += 1;
        }
        for silence in self.silences.all() {
            *match silence.state(now_ms) {
                SilenceState::Active => &mut counts.silences_active,
                SilenceState::Pending => &mut counts.silences_pending,
                SilenceState::Expired => &mut counts.silences_expired,
            } += 1;
        }
        counts
    }
}

/// What the gauges `alertmanager_alerts` and `alertmanager_silences` show.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AlertCounts {
    /// Not set by [`Snapshot::counts`]: see [`Manager::group_count`](super::Manager::group_count).
    pub groups: usize,
    pub alerts_active: usize,
    pub alerts_suppressed: usize,
    pub silences_active: usize,
    pub silences_pending: usize,
    pub silences_expired: usize,
}
