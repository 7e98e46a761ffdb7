//! Rules: recorded series and alerts, evaluated by all nodes together.
//!
//! The way of a rule: a file ([`files`]), the ruler API or the native API writes its group into the replicated store ([`keys`]). Every
//! node reads all groups from there ([`catalog`]) and finds out which are its own ([`crate::coordination::members`]). For each of these [`driver`] runs a
//! task ([`owner`]) that evaluates it slot by slot ([`evaluation`]), keeps the alerts' state in the store ([`state`]), and then hands
//! them to whoever [`Tell`] leads to. What a rule does is decided in the crate `alerting`; here are clock, log and network.
//!
//! Modules stand bottom-up: each imports only those above it.

pub mod keys;
pub mod native_rule;
mod state;
pub mod catalog;
mod views;
mod files;
mod metrics;
mod memory;
mod samples;
mod shared_barrier;
mod evaluation;
mod owner;
mod driver;
mod editing;

use std::sync::Arc;

use alerting::manager::alert::PostedAlert;
use alerting::rules::Texts;
pub use driver::{RuleDriver, RuleParts};
pub use editing::EditError;
pub use files::{RuleSources, read as read_files};
use futures::future::BoxFuture;
pub use views::GroupView;

/// The labels that Prometheus' configuration gives to all alerts, as they are now.
pub type ConfiguredLabels = Arc<dyn Fn() -> Texts + Send + Sync>;

/// Takes alerts to whoever notifies people. On an error they are sent again at the next slot of their group.
pub type Tell = Arc<dyn Fn(Vec<PostedAlert>) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;
