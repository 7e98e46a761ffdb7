//! Prometheus' configuration file, read as strictly as Prometheus 3.15 does ([`Config::load`]), or as far as it can be used
//! ([`Config::load_usable`]).
//!
//! ```no_run
//! use scraping::prometheus_config::{Config, Disk};
//! let config = Config::load("/etc/prometheus/prometheus.yml".as_ref(), &Disk)?;
//! for job in &config.scrape_configs {
//!     println!("{} every {:?}", job.job_name, job.scrape_interval);
//! }
//! # Ok::<(), scraping::prometheus_config::ConfigError>(())
//! ```
//! Every section is one list of fields ([`yaml::section!`]); a field's type knows how it is read and written
//! ([`setting`]). An error names file, line and what to change. Files with secrets and certificates are not
//! read here: they are read for every request.

mod files;
mod relabel_rule;
pub mod kubernetes_sd;
pub mod service_discovery;
pub mod global;
pub mod scrape_config;
pub mod remote;
pub mod alerting;
pub mod server_sections;
mod left_out;
mod config;

pub use config::Config;
pub use files::{Disk, Files};
pub use global::Global;
pub use left_out::{ConfigError, LeftOut, Part};
pub use scrape_config::ScrapeConfig;
pub use service_discovery::ServiceDiscovery;
pub use yaml::http_config::{self, HttpConfig};
pub use yaml::setting::{self, ByteSize, FilePath, Secret, Setting};
pub use yaml::web_url::WebUrl;
