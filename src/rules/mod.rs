//! Recording and alerting rules. Each group is evaluated by one node.
//!
//! Rule [`files`], the ruler API and the native API write groups to the replicated store ([`keys`]). Every node parses all of them
//! ([`catalog`]) and finds those that it owns in the list of [`crate::coordination::members`]. [`driver`] runs a task for each ([`owner`]),
//! which evaluates the group ([`group_evaluation`]), commits its [`state`], and then sends its alerts ([`sending`]). The crate `alerting` has
//! the semantics of rules; this module adds time, storage and network.
//!
//! An *iteration* is one scheduled evaluation of a group. Its timestamp depends only on the group, so it is the same on every node.

pub mod keys;
pub mod native_rule;
mod memory;
mod state;
pub mod catalog;
mod views;
mod files;
mod metrics;
mod samples;
mod slots;
mod running_step;
mod evaluation;
mod group_evaluation;
mod loading;
mod sending;
mod owner;
mod deleted;
mod driver;
mod editing;

use std::sync::Arc;

use alerting::manager::alert::PostedAlert;
pub use driver::{RuleDriver, RuleParts};
pub use editing::EditError;
pub use files::{RuleSources, read as read_files};
use futures::future::BoxFuture;
use model::labels::LabelSet;
pub use views::GroupView;

/// Returns the current `external_labels` of the Prometheus configuration.
pub type ConfiguredLabels = Arc<dyn Fn() -> LabelSet + Send + Sync>;

/// Sends alerts to the alert manager. After an error they are sent again at the group's next iteration.
pub type SendAlerts = Arc<dyn Fn(Vec<PostedAlert>) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;
