//! The units in which InfluxDB's clients write time (`precision=` of its write API).

/// The unit of a request's timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precision {
    /// Inferred from the magnitude: nanoseconds from 1e17, microseconds from 1e14, milliseconds from 1e11, otherwise seconds. Correct for
    /// dates from 1973 on.
    BySize,
    Nanoseconds,
    Microseconds,
    Milliseconds,
    Seconds,
    Minutes,
    Hours,
}

impl Precision {
    /// Reads `precision=`; none if there is no such unit.
    pub fn parse(text: &str) -> Option<Precision> {
        Some(match text {
            "" => Precision::BySize,
            "n" | "ns" | "rfc3339" => Precision::Nanoseconds,
            "u" | "us" | "µ" | "µs" => Precision::Microseconds,
            "ms" => Precision::Milliseconds,
            "s" => Precision::Seconds,
            "m" => Precision::Minutes,
            "h" => Precision::Hours,
            _ => return None,
        })
    }

    /// Milliseconds, and nanoseconds after them. None if the time overflows milliseconds.
    pub(super) fn split(self, timestamp: i64) -> Option<(i64, u32)> {
        let whole = |unit_ms: i64| Some((timestamp.checked_mul(unit_ms)?, 0));
        match self {
            Precision::BySize if timestamp >= 100_000_000_000_000_000 => Precision::Nanoseconds.split(timestamp),
            Precision::BySize if timestamp >= 100_000_000_000_000 => Precision::Microseconds.split(timestamp),
            Precision::BySize if timestamp >= 100_000_000_000 => whole(1),
            Precision::BySize | Precision::Seconds => whole(1000),
            Precision::Nanoseconds => Some((timestamp.div_euclid(1_000_000), timestamp.rem_euclid(1_000_000) as u32)),
            Precision::Microseconds => Some((timestamp.div_euclid(1000), timestamp.rem_euclid(1000) as u32 * 1000)),
            Precision::Milliseconds => whole(1),
            Precision::Minutes => whole(60_000),
            Precision::Hours => whole(3_600_000),
        }
    }
}
