//! Clients that let series go over their threshold and back.

use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use super::settings::{FOR, GROUP_INTERVAL, METRIC, interval, rule_of};
use super::sink::Sink;
use crate::client::outcome_of;
use crate::history::{Action, Outcome};
use crate::wait;
use crate::workload::field::{Chooser, Field};

const FIRST_PROCESS: u64 = 5000;
/// Episodes of one client in a run, at most.
const EPISODES_MAX: u64 = 100_000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A node that does not respond within this time is skipped.
const ANSWER_LIMIT: Duration = Duration::from_secs(3);
/// After the run, outstanding notifications must arrive within this time once the cluster is healthy.
const LAST_WAIT: Duration = Duration::from_secs(60);

/// Seconds between episodes, and for how long one continues after its notification.
const PAUSE_SECONDS: std::ops::Range<f64> = 0.5..6.0;
const SILENCE_SECONDS: std::ops::Range<f64> = 8.0..30.0;

/// What an episode is for.
enum Kind {
    /// It continues until it is notified.
    Lasting,
    /// A silence holds it back for a while.
    Silenced,
    /// It ends before a notification is due.
    Brief,
}

pub struct AlertingClient {
    field: Arc<Field>,
    sink: Arc<Sink>,
    number: u64,
    chooser: Chooser,
    dice: StdRng,
}

impl AlertingClient {
    pub fn new(field: Arc<Field>, sink: Arc<Sink>, number: u64, seed: u64) -> AlertingClient {
        AlertingClient { field, sink, number, chooser: Chooser::default(), dice: StdRng::seed_from_u64(seed ^ 6 << 32 ^ number) }
    }

    pub async fn run(mut self) {
        let millis = |time: Duration| time.as_millis() as u64;
        let [for_ms, interval_ms, group_interval_ms] = [FOR, interval(self.number), GROUP_INTERVAL].map(millis);
        self.record(0, self.field.now_ns(), Action::AlertRule { for_ms, interval_ms, group_interval_ms });
        let mut episode = self.number * EPISODES_MAX;
        while !self.field.is_stopped() {
            self.pause(PAUSE_SECONDS).await;
            episode += 1;
            self.live_through(episode).await;
        }
        // A brief one whose end arrived late may have been notified.
        for episode in self.number * EPISODES_MAX + 1..=episode {
            if self.sink.was_told(episode, true) {
                self.wait_until(|client| client.sink.was_told(episode, false)).await;
            }
        }
    }

    async fn live_through(&mut self, episode: u64) {
        let kind = match self.dice.random_range(0..10) {
            0..2 => Kind::Brief,
            2..4 => Kind::Silenced,
            _ => Kind::Lasting,
        };
        if matches!(kind, Kind::Silenced) && !self.silence(episode).await {
            return;
        }
        self.write(episode, true).await;
        if matches!(kind, Kind::Brief) {
            let share = self.dice.random_range(0.1..0.9);
            wait::pace(FOR.mul_f64(share)).await;
            return self.write(episode, false).await;
        }
        self.wait_until(|client| client.sink.was_told(episode, true)).await;
        self.pause(PAUSE_SECONDS).await;
        self.write(episode, false).await;
        self.wait_until(|client| client.sink.was_told(episode, false)).await;
    }

    async fn pause(&mut self, seconds: std::ops::Range<f64>) {
        let pause = Duration::from_secs_f64(self.dice.random_range(seconds));
        self.field.pause(pause).await;
    }

    /// Waits while the run continues, and then for a final period.
    async fn wait_until(&self, is_done: impl Fn(&AlertingClient) -> bool) {
        let mut left = LAST_WAIT;
        while !is_done(self) && !left.is_zero() {
            wait::pace(POLL_INTERVAL).await;
            if self.field.is_stopped() {
                left = left.saturating_sub(POLL_INTERVAL);
            }
        }
    }

    /// Sends the sample of an episode's beginning or end until it is acknowledged. All attempts carry the same.
    async fn write(&mut self, episode: u64, is_over: bool) {
        let (mut left, begun_ns) = (LAST_WAIT, self.field.now_ns());
        let labels = json!({"rule": rule_of(self.number), "episode": episode.to_string()});
        let sample = json!([{"name": METRIC, "labels": labels, "timestamp": self.field.clock_ms(), "value": u8::from(is_over)}]);
        let mut invoke_ns = begun_ns;
        while !left.is_zero() {
            if let Some((node, target)) = self.chooser.choose(&self.field, &mut self.dice) {
                let outcome = match tokio::time::timeout(ANSWER_LIMIT, target.ingest(&sample)).await {
                    Ok(answer) => outcome_of(&answer),
                    Err(_) => Outcome::Info,
                };
                self.record(node, invoke_ns, Action::AlertSample { outcome, episode, is_over });
                if outcome == Outcome::Ok {
                    return self.field.count_acknowledged(1);
                }
                self.chooser.learn(node, outcome);
            }
            wait::pace(POLL_INTERVAL).await;
            invoke_ns = self.field.now_ns();
            if self.field.is_stopped() {
                left = left.saturating_sub(POLL_INTERVAL);
            }
        }
    }

    /// Silences an episode for a while from now on. An attempt without a response may take effect too; its silence ends before that of the
    /// next one.
    async fn silence(&mut self, episode: u64) -> bool {
        let length = Duration::from_secs_f64(self.dice.random_range(SILENCE_SECONDS));
        while !self.field.is_stopped() {
            let (invoke_ns, now_ms) = (self.field.now_ns(), self.field.clock_ms());
            let silence = json!({
                "matchers": [{"name": "episode", "value": episode.to_string(), "isRegex": false}],
                "startsAt": time_text(now_ms),
                "endsAt": time_text(now_ms + length.as_millis() as i64),
                "createdBy": "jepsen", "comment": "",
            });
            if let Some((node, target)) = self.chooser.choose(&self.field, &mut self.dice) {
                let headers = [("content-type", "application/json")];
                let call = target.post("/api/v2/silences", &headers, silence.to_string());
                let outcome = tokio::time::timeout(ANSWER_LIMIT, call).await.map_or(Outcome::Info, |answer| outcome_of(&answer));
                if outcome == Outcome::Ok {
                    self.record(node, invoke_ns, Action::AlertSilence { episode, until_ns: invoke_ns + length.as_nanos() as u64 });
                    return true;
                }
                self.chooser.learn(node, outcome);
            }
            wait::pace(POLL_INTERVAL).await;
        }
        false
    }

    fn record(&self, node: u64, invoke_ns: u64, action: Action) {
        self.field.record(FIRST_PROCESS + self.number, node, invoke_ns, action);
    }
}

fn time_text(time_ms: i64) -> String {
    jiff::Timestamp::from_millisecond(time_ms).unwrap_or_default().to_string()
}
