//! Logs notifications that fail. A receiver that is down can fail thousands of times a second, so each integration gets one line in ten
//! seconds. The metrics count all attempts.

use std::collections::HashMap;

use alerting::manager::Outcome;
use alerting::manager::config::host_or_name;
use alerting::manager::notification::Notification;
use raft::RateLimitedLog;

use crate::system::mutex::Mutex;

/// Integrations are forgotten when they are this many. Rules can name ever new receivers.
const REMEMBERED_MAX: usize = 10_000;

/// By message, receiver and integration.
#[derive(Default)]
pub struct FailureLog(Mutex<HashMap<(&'static str, String, String), RateLimitedLog>>);

impl FailureLog {
    /// Logs nothing for a notification that has arrived with its configured text.
    pub fn report(&self, notification: &Notification, outcome: &Outcome) {
        let (receiver, integration) = (&notification.receiver, &notification.id.integration);
        if let Some(cause) = &notification.text_fault {
            self.warn("the configured text of a notification could not be sent; used the default text", receiver, integration, cause);
        }
        if let Outcome::Retry { cause, .. } | Outcome::Refused { cause } = outcome {
            self.warn("a notification did not arrive", receiver, integration, cause);
        }
    }

    fn warn(&self, message: &'static str, receiver: &str, integration: &str, cause: &str) {
        let mut logs = self.0.lock();
        if logs.len() >= REMEMBERED_MAX {
            logs.clear();
        }
        if logs.entry((message, host_or_name(receiver).to_owned(), integration.to_owned())).or_default().is_due() {
            drop(logs);
            tracing::warn!(receiver, integration, cause, "{message}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_receiver_that_fails_often_gets_few_lines_and_hides_no_other() {
        let (file, log) = (tempfile::NamedTempFile::new().unwrap(), FailureLog::default());
        let _writing = tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(file.reopen().unwrap()).finish());
        for _ in 0..2 {
            ["busy"; 100].iter().chain(&["other"]).for_each(|receiver| log.warn("failed", receiver, "webhook[0]", "refused"));
            tokio::time::advance(std::time::Duration::from_secs(10)).await;
        }
        let lines = std::fs::read_to_string(file.path()).unwrap();
        assert_eq!(["busy", "other"].map(|receiver| lines.matches(receiver).count()), [2, 2]);
    }
}
