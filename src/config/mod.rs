//! Settings. The commented default file `deploy/tern.yaml` is the one source of names, defaults and help texts; a user's file, the
//! environment and flags override it, and [`Settings`] is the typed result.
//!
//! Every error names the setting, where its value came from, and what to write instead.

mod features;
mod manual;
mod layers;
mod value;
mod memory;
mod by_selector;
mod alertmanager;
mod bulk_read;
mod log;
mod otlp;
mod peers;
mod push;
mod scraping;
mod security;
mod rules;
mod storage;
mod settings;

pub use alertmanager::AlertmanagerSettings;
pub use bulk_read::BulkReadSettings;
pub use by_selector::BySelector;
pub use features::Features;
pub use layers::{Layers, Origin};
pub use log::LogSettings;
pub use manual::{DEFAULT_FILE, Manual};
pub use memory::cores_within;
pub use peers::Peer;
pub use push::PushSettings;
pub use rules::{AlertmanagerAddress, RuleSettings};
pub use scraping::{PlainTarget, ScrapeSettings};
pub use security::AuthSettings;
pub use settings::{
    AdminAccess, Consistency, GRPC_PORT_OFFSET, IngestSettings, Join, QuerySettings, SeriesLimitSettings, Settings, WebSettings,
};
pub use storage::{ScrubSettings, SpaceSettings};

/// An invalid setting. The message says how to fix it.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("setting {name} = {value:?} ({origin}): {problem}")]
    Value { name: String, value: String, origin: Origin, problem: String },
    #[error("unknown setting {name} ({origin}); did you mean {nearest}? `tern config` lists all")]
    Unknown { name: String, origin: Origin, nearest: String },
    #[error("read configuration file {path}: {cause}")]
    File { path: String, cause: String },
}
