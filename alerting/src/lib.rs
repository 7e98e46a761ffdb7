//! Rules, alerts and notifications, compatible with Prometheus and Alertmanager.
//!
//! This crate is pure: time is an argument (Unix milliseconds), nothing is read from a clock, disk or network (except the local time zone,
//! once), and nothing blocks. The server drives it and keeps its state in the replicated log.
//! Only the limit on regular expressions uses a stopwatch (`manager/matcher/work.rs`).
//!
//! The path of an alert: `rules` parses rule files. At each iteration of a group, the driver runs each rule's query and passes
//! the result to `rules::step`, which returns the new state, the alerts to send and the samples to write. `manager` routes and groups the
//! alerts and decides which receiver is notified when; `template` renders the messages.

mod duration;
mod zone;
pub mod template;
pub mod rules;
pub mod manager;
