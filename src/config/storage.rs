//! Settings of the disk: `storage.…`.

use std::time::Duration;

use super::by_selector::{BySelector, by_selector};
use super::{ConfigError, Layers, memory, value};

#[derive(Clone, Debug)]
pub struct StorageSettings {
    /// Retention of raw samples.
    pub retention: Duration,
    /// Retention of five-minute aggregates; zero disables them.
    pub retention_5m: Duration,
    /// Retention of one-hour aggregates; zero disables them.
    pub retention_1h: Duration,
    /// Shorter retentions for selected series.
    pub retention_by_selector: Vec<BySelector<Duration>>,
    pub block_cache: usize,
    pub head_bytes: usize,
    pub head_age: Duration,
    pub log_bytes: usize,
    pub exemplars_max: usize,
    pub scrub: ScrubSettings,
    pub space: SpaceSettings,
}

#[derive(Clone, Copy, Debug)]
pub struct SpaceSettings {
    /// 0: a fraction of the disk size.
    pub free_bytes_min: u64,
    pub reserve_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct ScrubSettings {
    /// None: never.
    pub interval: Option<Duration>,
    pub bytes_per_second: usize,
}

impl StorageSettings {
    pub fn read(layers: &Layers) -> Result<StorageSettings, ConfigError> {
        let retention = layers.read("storage.retention", value::duration_above_zero)?;
        let retention_5m = layers.read("storage.retention_5m", value::duration)?;
        let retention_1h = layers.read("storage.retention_1h", value::duration)?;
        let history = retention.max(retention_5m).max(retention_1h);
        let shorter = |text: &str| match value::duration_above_zero(text)? {
            kept if kept < history => Ok(kept),
            _ => Err("all series go after that time; raise storage.retention, and name here those that are to go before".to_string()),
        };
        Ok(StorageSettings {
            retention,
            retention_5m,
            retention_1h,
            retention_by_selector: layers.read("storage.retention_by_selector", |text| by_selector(text, shorter))?,
            block_cache: memory::size_or(layers, "storage.block_cache", |limit| (limit / 16).clamp(32 << 20, 256 << 20))?,
            head_bytes: memory::size_or(layers, "storage.head_bytes", |limit| (limit / 64).clamp(16 << 20, 256 << 20))?,
            head_age: layers.read("storage.head_age", value::duration_above_zero)?,
            log_bytes: layers.read("storage.log_bytes", value::size_above_zero)?,
            exemplars_max: layers.read("storage.exemplars_max", value::count)?,
            space: SpaceSettings {
                free_bytes_min: layers.read("storage.free_bytes_min", value::parse_size)? as u64,
                reserve_bytes: layers.read("storage.reserve_bytes", value::parse_size)? as u64,
            },
            scrub: ScrubSettings {
                interval: layers.read("storage.scrub_interval", value::optional_duration)?,
                bytes_per_second: layers.read("storage.scrub_bytes_per_second", value::size_above_zero)?,
            },
        })
    }

    /// The longest retention: the age of the oldest data that queries can return.
    pub fn history(&self) -> Duration {
        self.retention.max(self.retention_5m).max(self.retention_1h)
    }
}
