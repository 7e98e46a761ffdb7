//! Reads a duration in a rule file or in Alertmanager's file.

use model::time_text::parse_duration_ms;
use yaml::{Node, YamlError};

/// A duration as Prometheus writes it (`1h30m`), in milliseconds.
pub fn duration_ms(node: &Node) -> Result<i64, YamlError> {
    parse_duration_ms(node.text()?).map_err(|why| node.error(format!("{why}; write a duration such as 30s, 5m or 1h30m")))
}
