//! Time zones by the names that Go gives them, for templates and time intervals.

use std::sync::LazyLock;

use jiff::tz::TimeZone;

/// The zone of this process (`TZ`, else `/etc/localtime`, else UTC), read once. It is the only thing that this crate reads from the system.
static LOCAL: LazyLock<Zone> =
    LazyLock::new(|| Zone { rules: TimeZone::try_system().unwrap_or(TimeZone::UTC), is_called_local: std::env::var_os("TZ").is_none() });

/// A time zone: Go's `time.Location`.
#[derive(Clone, Debug, PartialEq)]
pub struct Zone {
    pub(crate) rules: TimeZone,
    /// Go names the local zone `Local` unless `TZ` is set.
    is_called_local: bool,
}

impl Zone {
    pub const UTC: Zone = Zone::of(TimeZone::UTC);

    pub(crate) const fn of(rules: TimeZone) -> Zone {
        Zone { rules, is_called_local: false }
    }

    /// The zone of this process.
    pub fn local() -> Zone {
        LOCAL.clone()
    }

    /// As Go's `time.LoadLocation`: an IANA name such as `Europe/Paris`, `Local`, or `UTC` (also ""). Fails for other names.
    pub fn named(name: &str) -> Result<Zone, String> {
        match name {
            "" | "UTC" => Ok(Zone::UTC),
            "Local" => Ok(Zone::local()),
            _ => TimeZone::get(name).map(Zone::of).map_err(|_| format!("unknown time zone {name}")),
        }
    }

    /// Empty for a fixed offset.
    pub fn name(&self) -> &str {
        if self.is_called_local { "Local" } else { self.rules.iana_name().unwrap_or_default() }
    }
}
