//! Drives the built `tern` from outside, as users do, and checks the repository's conventions.
//!
//! Each file tests one guarantee, and each folder one kind of them. Tests run in parallel, each with its own ports and directories; those
//! that need only a plain cluster share one ([`shared`]). They wait for conditions, never for fixed times, and stop their processes by id.
//! The `tern-jepsen` library has everything for controlling a cluster; only the assertions are here.

mod support;
mod shared;
mod schema;
mod tidy;
mod api;
mod protocols;
mod pushdown;
mod differential;
mod rules;
mod former_owners;
mod scraping;
mod same_scrapes;
mod forwarding;
mod alertmanager;
mod overload;
mod security;
mod failures;
mod copies;
mod operation;
