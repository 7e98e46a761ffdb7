//! Rule files and rule evaluation. An *iteration* is one scheduled evaluation of a group, identified by its timestamp.
//!
//! [`read_file`] parses and validates a rule file; [`Group::new`] prepares one of its groups. For each iteration the driver then runs:
//!
//! ```
//! use alerting::rules::{Group, GroupDefaults, GroupState, ReadOptions, Iteration, read_file};
//! use promql::value::Value;
//!
//! let text = "groups: [{name: g, interval: 10s, rules: [{alert: High, expr: probe > 10, for: 20s}]}]";
//! let file = read_file(text, &ReadOptions::default()).unwrap();
//! let group = Group::new("rules.yml", &file.groups[0], &GroupDefaults::default()).unwrap();
//! let mut state = GroupState::default();
//! let external_labels = Default::default();
//!
//! let time_ms = group.schedule().at_or_before(1_700_000_000_000);
//! let iteration = Iteration::of(&group, time_ms, &external_labels, "http://tern.example");
//! for (index, rule) in group.rules.iter().enumerate() {
//!     let answer = Ok(Value::Vector(Vec::new())); // of `rule.expr` at `iteration.query_time_ms()`
//!     let step = rule.step(state.take_rule(index), answer, &iteration);
//!     state.put_rule(index, step.state);
//!     // Write `step.samples`, which the next rule must see; keep `step.alerts`.
//! }
//! let ended_series = state.finish_iteration(&group, time_ms, true);
//! // Write `ended_series`; commit `state` if a step had a `transition`; then send the alerts.
//! ```
//!
//! Nothing here reads a clock: the iteration's time determines everything, so evaluating an iteration again gives the same result.

mod definition;
mod problem;
mod left_out;
mod templates;
mod file;
mod schedule;
mod group;
mod state;
mod step;
mod recording;
mod unscraped;
mod selection;
mod findings;
mod alerting;
mod evaluation;
mod reload;
mod view;
pub mod testing;

pub use definition::{GroupDefinition, RuleDefinition, RuleKind};
pub use file::{ReadOptions, RuleFile, read_file, read_group, read_usable};
pub use findings::{ALERT_NAME, NOTIFY_LABEL};
pub use group::{Group, GroupDefaults, Rule};
pub use left_out::{LeftOut, Part};
pub use problem::{Problem, RuleLocation};
pub use schedule::{Due, Schedule};
pub use selection::{Selection, target_of};
pub use state::{Alert, AlertState, GroupState, RuleState};
pub use step::{Iteration, OutgoingAlert, RESEND_DELAY_MS, Reserve, Step, template_samples, vector};
pub use view::{alert_json, rule_json};
