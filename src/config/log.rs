//! The level and format of the node's log.

use super::ConfigError;
use super::layers::Layers;

#[derive(Clone, Debug)]
pub struct LogSettings {
    pub level: String,
    pub json: bool,
}

pub fn read_log(layers: &Layers) -> Result<LogSettings, ConfigError> {
    Ok(LogSettings {
        level: layers.read("log.level", |text| {
            tracing_subscriber::EnvFilter::try_new(text).map_err(|error| format!("{error}; write error, warn or info"))?;
            Ok(text.to_string())
        })?,
        json: layers.read("log.format", |text| match text {
            "text" => Ok(false),
            "json" => Ok(true),
            _ => Err("write text or json".to_string()),
        })?,
    })
}
