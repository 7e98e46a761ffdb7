//! Sends the alerts of a group, and keeps the firing ones from expiring.
//!
//! An alert lasts four periods; a period is the group's interval, or the resend delay if that is longer. Iterations normally send it again
//! long before. But any writer can make rules take minutes, so a timer beside the group's task resends the committed alerts when one
//! period is left, whatever that task waits for.

use std::sync::Arc;
use std::time::Duration;

use alerting::manager::alert::PostedAlert;
use alerting::rules::{AlertState, GroupState, OutgoingAlert, RESEND_DELAY_MS};
use raft::MetaState;
use tokio::sync::{Mutex, Semaphore};

use super::catalog::RuleGroup;
use super::evaluation::Evaluator;
use super::keys::RuleGroupId;
use super::loading::{Committed, LastEvalTime};
use crate::alertmanager::CALL_TIME_MAX;
use crate::clock;
use crate::coordination::members::{MEMBERS, Members};
use crate::coordination::store::{self, StoreError};
use crate::system::blocking::spawn_blocking;

/// The timeout for sending alerts. After it, they are sent again later, from the first one. So it must not end a call that the alert
/// manager would still finish, or the last alerts of a large group would never arrive.
const SEND_TIMEOUT: Duration = CALL_TIME_MAX;
/// A new owner does not know what the previous one has sent. It resends all firing alerts after this time, unless an iteration has.
const FIRST_RESEND_MS: i64 = 10_000;
/// The clock can be stepped, so it is checked at least this often.
pub const SLEEP_MAX: Duration = Duration::from_secs(2);

/// A state that is decoded to resend its alerts is not charged, so there are few.
static RESENDING: Semaphore = Semaphore::const_new(2);

/// Sends the alerts of one group. Lock it from a commit until its alerts are sent, so that an older state is never resent after them.
pub struct AlertSender {
    evaluator: Arc<Evaluator>,
    group: Arc<RuleGroup>,
    /// See [`PostedAlert::evaluated_ms`].
    evaluated_ms: i64,
    /// All firing alerts last at least one period beyond this time.
    resend_ms: i64,
    /// False while the store refuses the group's state: the committed alerts may have been sent as resolved since.
    pub is_state_stored: bool,
}

impl AlertSender {
    pub fn new(evaluator: Arc<Evaluator>, group: Arc<RuleGroup>) -> AlertSender {
        let now_ms = clock::now_ms();
        AlertSender { evaluator, group, evaluated_ms: now_ms, resend_ms: now_ms + FIRST_RESEND_MS, is_state_stored: true }
    }

    fn period_ms(&self) -> i64 {
        self.group.group.interval_ms.max(RESEND_DELAY_MS)
    }

    /// Makes the firing alerts of a slow iteration last three periods from now. Call it before the commit, so that those of an owner that
    /// stalls after it still expire.
    pub fn prolong(&self, alerts: &mut [OutgoingAlert], eval_ms: i64) {
        let late_ms = (clock::now_ms() - eval_ms - self.period_ms()).max(0);
        alerts.iter_mut().filter(|alert| alert.ends_ms > eval_ms).for_each(|alert| alert.ends_ms += late_ms);
    }

    /// Returns false, and logs why, unless the alert manager has accepted all of them.
    pub async fn send(&mut self, alerts: Vec<OutgoingAlert>, evaluated_ms: i64) -> bool {
        if alerts.is_empty() {
            return true;
        }
        self.evaluated_ms = evaluated_ms;
        let alerts = alerts.into_iter().map(|alert| posted(alert, evaluated_ms)).collect();
        let sent = tokio::time::timeout(SEND_TIMEOUT, (self.evaluator.send_alerts)(alerts)).await;
        let Err(error) = sent.unwrap_or_else(|_| Err(format!("no answer within {SEND_TIMEOUT:?}"))) else { return true };
        tracing::warn!(
            group = self.group.id.name,
            error,
            "failed to send a rule group's alerts to the alert manager; retrying at the next evaluation"
        );
        false
    }

    /// Postpones the resend as far as the alerts allow. Those that `state` marks as sent must have been sent.
    pub fn postpone_resend(&mut self, state: &GroupState) {
        let (now_ms, period_ms) = (clock::now_ms(), self.period_ms());
        let firing = state.rules.iter().flat_map(|rule| &rule.alerts).filter(|alert| alert.state == AlertState::Firing);
        let resend_ms = match firing.map(|alert| alert.sent_ms).min() {
            None => now_ms + 2 * period_ms,
            Some(None) => self.resend_ms,
            Some(Some(oldest_ms)) => self.resend_ms.max(oldest_ms + 3 * period_ms),
        };
        // The clock may have gone back.
        self.resend_ms = resend_ms.min(now_ms + 3 * period_ms);
    }

    fn is_resend_due(&self) -> bool {
        self.is_state_stored && clock::now_ms() >= self.resend_ms && self.evaluator.node.is_time_confirmed()
    }

    async fn resend(&mut self) -> Result<(), StoreError> {
        // Before the check of the ownership, so that a stall after it does not prolong the alerts.
        let now_ms = clock::now_ms();
        store::read(&self.evaluator.node, store::deadline()).await?;
        check_owner(&self.evaluator, &self.evaluator.node.meta(), &self.group.id)?;
        let (committed, _) = Committed::read(&self.evaluator, &self.group.id, &LastEvalTime::default());
        let (evaluator, group) = (Arc::clone(&self.evaluator), Arc::clone(&self.group));
        let alerts = spawn_blocking(move || committed.firing_alerts(&evaluator, &group, now_ms)).await.unwrap_or_default();
        let is_sent = self.send(alerts, self.evaluated_ms).await;
        self.resend_ms = now_ms + if is_sent { 2 * self.period_ms() } else { RESEND_DELAY_MS / 2 };
        Ok(())
    }
}

/// Resends the committed firing alerts whenever they are about to expire. Never returns.
pub async fn resend_before_expiry(sender: &Mutex<AlertSender>) {
    let if_due = || sender.try_lock().ok().filter(|sender| sender.is_resend_due());
    loop {
        tokio::time::sleep(SLEEP_MAX).await;
        if if_due().is_none() {
            continue;
        }
        let _slot = RESENDING.acquire().await;
        if let Some(mut sender) = if_due()
            && let Err(error) = sender.resend().await
        {
            tracing::debug!(group = sender.group.id.name, %error, "failed to read the alerts of a rule group to resend them; retrying");
        }
    }
}

/// Fails with a conflict if this copy of the store gives the group to another node.
pub fn check_owner(evaluator: &Evaluator, meta: &MetaState, id: &RuleGroupId) -> Result<(), StoreError> {
    let is_owner = Members::of(meta).evaluator(&id.path()) == Some(evaluator.node.id());
    if is_owner { Ok(()) } else { Err(StoreError::Conflict(MEMBERS.to_owned())) }
}

fn posted(alert: OutgoingAlert, evaluated_ms: i64) -> PostedAlert {
    PostedAlert {
        labels: alert.labels,
        annotations: alert.annotations,
        starts_ms: Some(alert.starts_ms),
        ends_ms: Some(alert.ends_ms),
        generator_url: alert.generator_url,
        evaluated_ms: Some(evaluated_ms),
    }
}
