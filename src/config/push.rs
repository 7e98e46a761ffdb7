//! Settings of the Pushgateway.

use std::time::Duration;

use raft::meta::kv::TOTAL_BYTES_MAX;

use super::layers::Layers;
use super::{ConfigError, value};

#[derive(Clone, Debug)]
pub struct PushSettings {
    /// How often the series of all groups are written again.
    pub interval: Duration,
    /// How long a group is kept after a push without `?expire=`. Zero: until it is deleted.
    pub expire: Duration,
    /// Limit on the uncompressed size of all groups together.
    pub bytes_max: usize,
}

impl PushSettings {
    pub fn read(layers: &Layers) -> Result<PushSettings, ConfigError> {
        Ok(PushSettings {
            interval: layers.read("push.interval", value::duration_above_zero)?,
            expire: layers.read("push.expire", value::duration)?,
            bytes_max: layers.read("push.bytes_max", |text| match value::size_above_zero(text)? {
                bytes if bytes <= TOTAL_BYTES_MAX / 2 => Ok(bytes),
                _ => Err(format!("write {}MiB at most: rules and alerts are kept in the same store", (TOTAL_BYTES_MAX / 2) >> 20)),
            })?,
        })
    }
}
