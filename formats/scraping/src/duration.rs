//! Durations as Prometheus' configuration writes them: `1h30m`, `15s`, `0`.

use std::time::Duration;

use model::time_text::{format_duration_ms, parse_duration_ms};
use yaml::setting::{Context, Setting, scalar};
use yaml::{Node, YamlError};

/// Reads a duration: whole numbers with units, largest first, each unit once. `None` for anything else, and
/// beyond 292 years.
pub fn parse(text: &str) -> Option<Duration> {
    parse_duration_ms(text).ok().map(|milliseconds| Duration::from_millis(milliseconds.unsigned_abs()))
}

/// Writes a duration as Prometheus does: years and weeks only if they divide it exactly.
pub fn format(duration: Duration) -> String {
    format_duration_ms(i64::try_from(duration.as_millis()).unwrap_or(i64::MAX))
}

/// The `Owner` of [`Setting`] for [`Duration`].
pub enum PrometheusDuration {}

impl Setting<PrometheusDuration> for Duration {
    fn read(node: &Node, _: &Context) -> Result<Self, YamlError> {
        let text = scalar(node, "a duration")?;
        let message = || format!("expected a duration such as 15s or 1h30m (whole numbers, largest unit first), found {text:?}");
        parse(text).ok_or_else(|| node.error(message()))
    }

    fn zero() -> Self {
        Duration::ZERO
    }

    fn is_zero(&self) -> bool {
        Duration::is_zero(self)
    }

    fn write(&self) -> Node {
        Node::from_text(format(*self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn units_come_once_from_large_to_small() {
        let seconds = |text| parse(text).map(|duration| duration.as_secs_f64());
        for (text, expected) in [("1h30m", 5400.0), ("0", 0.0), ("0s", 0.0), ("1m500ms", 60.5), ("1w1d", 691_200.0), ("2y", 63_072_000.0)] {
            assert_eq!(seconds(text), Some(expected), "{text}");
        }
        for wrong in ["", "1", "s", "-1h", "1.5h", "1m1h", "1s1s", "1 s", "1h ", "10000y", "99999999999999999999s"] {
            assert_eq!(seconds(wrong), None, "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn what_is_written_reads_back(milliseconds in 0..1u64 << 42) {
            let duration = Duration::from_millis(milliseconds);
            prop_assert_eq!(parse(&format(duration)), Some(duration));
        }

        #[test]
        fn any_text_is_no_panic(text in "[0-9ywdhms é]{0,12}") {
            parse(&text);
        }
    }
}
