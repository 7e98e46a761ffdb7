//! Settings of the built-in alert manager. Routes and receivers are in the Alertmanager configuration file.

use std::path::PathBuf;
use std::time::Duration;

use super::layers::Layers;
use super::{ConfigError, value};

#[derive(Clone, Debug)]
pub struct AlertmanagerSettings {
    /// The Alertmanager configuration file. Without one, notifications go only to URLs that rules specify.
    pub config_file: Option<PathBuf>,
    /// Whether notifications may go to link-local addresses and cloud metadata endpoints.
    pub allow_link_local: bool,
    /// Timeout of one request or email, unless the receiver sets its own.
    pub timeout: Duration,
    /// The maximum number of concurrent notifications.
    pub concurrency: usize,
    /// How long the history of alerts is kept.
    pub history: Duration,
}

impl AlertmanagerSettings {
    pub fn read(layers: &Layers) -> Result<AlertmanagerSettings, ConfigError> {
        Ok(AlertmanagerSettings {
            config_file: layers.read("alertmanager.config_file", value::optional_path)?,
            allow_link_local: layers.read("alertmanager.allow_link_local", value::flag)?,
            timeout: layers.read("alertmanager.timeout", value::duration_above_zero)?,
            concurrency: layers.read("alertmanager.concurrency", value::count_above_zero)?,
            history: layers.read("alertmanager.history", value::duration_above_zero)?,
        })
    }
}
