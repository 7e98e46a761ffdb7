//! Prometheus-compatible scraping without network, clock or tasks: all input is passed as arguments.
//!
//! The path of one scrape: [`prometheus_config`] parses the file that defines the jobs; [`discovery`] turns the responses of Kubernetes,
//! Consul and others into target groups; [`scrape_target`] builds targets from them with the rules of [`relabel`], and decides what to
//! write for each scrape response; [`exposition`] parses the response itself. [`alertmanagers`] finds the URLs to which alerts are sent.

pub mod duration;
pub mod protobuf;
pub mod exposition;
pub mod relabel;
pub mod target_group;
pub mod prometheus_config;
pub mod discovery;
pub mod scrape_target;
pub mod alertmanagers;
