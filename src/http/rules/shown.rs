//! Shared by the rule endpoints: reads the current groups, and redacts secrets in their labels.

use alerting::rules::NOTIFY_LABEL;
use model::labels::LabelSet;
use serde_json::Value;

use crate::http::App;
use crate::http::failure::{Failure, Kind};
use crate::rules::GroupView;
use crate::rules::catalog::RuleGroup;
use crate::rules::native_rule::shown_address;

/// All groups with their states.
pub async fn groups(app: &App) -> Result<Vec<GroupView>, Failure> {
    view(app, |_| true).await
}

/// Only the groups of the native API.
pub async fn native_groups(app: &App) -> Result<Vec<GroupView>, Failure> {
    view(app, |group| group.native.is_some()).await
}

async fn view(app: &App, is_wanted: fn(&RuleGroup) -> bool) -> Result<Vec<GroupView>, Failure> {
    app.rules.view(app.settings.query.barrier_timeout, is_wanted).await.map_err(|error| Failure::new(Kind::Unavailable, error))
}

/// Redacts the secret part of the notification URL in the labels.
pub fn hide_address(labels: &mut LabelSet) {
    if let Some(address) = labels.find(NOTIFY_LABEL) {
        labels.put(NOTIFY_LABEL, shown_address(address));
    }
}

/// The same for the `labels` of a rule or an alert in JSON.
pub fn without_address(mut shown: Value) -> Value {
    let label = shown.get_mut("labels").and_then(|labels| labels.get_mut(NOTIFY_LABEL));
    if let Some(label) = label
        && let Some(address) = label.as_str()
    {
        *label = shown_address(address).into();
    }
    shown
}
