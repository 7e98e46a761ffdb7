//! Scraping as Prometheus does it, without network, clock or tasks: what comes from outside is an argument.
//!
//! The walk of one scrape: [`prometheus_config`] reads the file that names the jobs; [`discovery`] turns the
//! answers of Kubernetes, Consul and others into groups of targets; [`scrape_target`] makes targets of them
//! with the rules of [`relabel`], and, when an answer has come, decides what is written; [`exposition`] reads
//! the answer itself.
//! [`alertmanagers`] are where alerts go.
//!
//! Modules stand from the bottom up; a module imports only modules listed above it.

pub mod labels;
pub mod duration;
pub mod protobuf;
pub mod exposition;
pub mod relabel;
pub mod target_group;
pub mod prometheus_config;
pub mod discovery;
pub mod scrape_target;
pub mod alertmanagers;
