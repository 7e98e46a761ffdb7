//! Sends the cluster's alerts to external Alertmanagers, as Prometheus does.
//!
//! They are named by Tern's own settings or by the section `alerting` of the Prometheus configuration ([`sections`]). Each section finds
//! its Alertmanagers ([`section`]), and each of these ([`alertmanager`]) has a [`queue`].
//!
//! Every node discovers the Alertmanagers itself and sends the alerts of the rules that it evaluates. `alert_relabel_configs` and
//! `external_labels` apply to the built-in alert manager too, so that a dropped alert is not delivered another way.

mod queue;
mod alertmanager;
mod section;
mod sections;

pub use sections::Notifier;
