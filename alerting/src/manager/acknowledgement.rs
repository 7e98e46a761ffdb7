//! Acknowledged alerts: a silence with the annotation [`ENDS_WITH_ALERT`] expires when the alert that it names resolves, so nobody has to
//! remember to remove it. If the alert fires again later, notifications are sent.

use super::state::Manager;

/// Holds the fingerprint of an alert, as the API shows it.
pub const ENDS_WITH_ALERT: &str = "ends_with_alert";

impl Manager {
    /// Expires the silences whose alerts have resolved.
    pub(super) fn end_acknowledgements(&mut self, now_ms: i64) {
        let named = self.current.silences.indexed().filter(|silence| silence.ends_ms > now_ms).filter_map(|silence| {
            let fingerprint = u64::from_str_radix(silence.annotations.find(ENDS_WITH_ALERT)?, 16).ok()?;
            Some((silence.id.clone(), fingerprint))
        });
        let is_over = |fingerprint: &u64| self.current.alerts.get(fingerprint).is_none_or(|record| record.alert.is_resolved(now_ms));
        let over: Vec<String> = named.filter(|(_, fingerprint)| is_over(fingerprint)).map(|(id, _)| id).collect();
        for id in over {
            // Cannot fail: the silence is there.
            let _ = self.expire_silence(&id, now_ms);
        }
    }
}
