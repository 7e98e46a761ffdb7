//! Rules, alerts and notifications as Prometheus and Alertmanager have them.
//!
//! Everything here is a function of its arguments: time is one of them (Unix milliseconds), nothing is read from a clock, a disk or
//! a network (but the name of the local time zone, once), and nothing waits. The server drives it and keeps the states in the replicated log.
//!
//! The walk of an alert: `rules` reads rule files; for each slot of a group the driver runs the query of each rule and hands the
//! result to `rules::step`, which answers the new state, the alerts to tell and the samples to write. `manager` takes the alerts,
//! finds their routes and groups, and says who is to be told what and when; `template` writes the texts.
//!
//! Modules stand from the bottom up; a module imports only modules listed above it.

pub mod fields;
mod zone;
pub mod template;
pub mod rules;
pub mod manager;
