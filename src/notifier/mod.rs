//! Tells Alertmanagers elsewhere of the cluster's alerts, as Prometheus does.
//!
//! They are named by Tern's own settings or by the section `alerting` of the Prometheus configuration ([`sections`]). Each section finds its
//! Alertmanagers ([`section`]), and each of these ([`alertmanager`]) has a [`queue`].
//!
//! Modules stand bottom-up: each imports only those above it.

mod queue;
mod alertmanager;
mod section;
mod sections;

pub use sections::Notifier;
