//! Content negotiation: which formats a scrape accepts, and which one a response is in.

use std::fmt;

/// How a body is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Format {
    /// 0.0.4 and 1.0.0.
    Text,
    /// 0.0.1, 1.0.0 and 2.0.0.
    OpenMetrics,
    /// Delimited `io.prometheus.client.MetricFamily`.
    Protobuf,
}

/// An element of `scrape_protocols`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ScrapeProtocol {
    PrometheusProto,
    /// Requested only if it is configured explicitly.
    OpenMetricsText2_0_0,
    OpenMetricsText1_0_0,
    OpenMetricsText0_0_1,
    PrometheusText1_0_0,
    #[default]
    PrometheusText0_0_4,
}

impl ScrapeProtocol {
    pub const ALL: [ScrapeProtocol; 6] = [
        ScrapeProtocol::PrometheusProto,
        ScrapeProtocol::OpenMetricsText2_0_0,
        ScrapeProtocol::OpenMetricsText1_0_0,
        ScrapeProtocol::OpenMetricsText0_0_1,
        ScrapeProtocol::PrometheusText1_0_0,
        ScrapeProtocol::PrometheusText0_0_4,
    ];

    /// What a job that scrapes native histograms asks for, in the order of preference. Other jobs leave out the first.
    pub const DEFAULTS: [ScrapeProtocol; 5] = [
        ScrapeProtocol::PrometheusProto,
        ScrapeProtocol::OpenMetricsText1_0_0,
        ScrapeProtocol::OpenMetricsText0_0_1,
        ScrapeProtocol::PrometheusText1_0_0,
        ScrapeProtocol::PrometheusText0_0_4,
    ];

    /// As the configuration has it; case matters.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|protocol| protocol.as_str() == name)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            ScrapeProtocol::PrometheusProto => "PrometheusProto",
            ScrapeProtocol::OpenMetricsText2_0_0 => "OpenMetricsText2.0.0",
            ScrapeProtocol::OpenMetricsText1_0_0 => "OpenMetricsText1.0.0",
            ScrapeProtocol::OpenMetricsText0_0_1 => "OpenMetricsText0.0.1",
            ScrapeProtocol::PrometheusText1_0_0 => "PrometheusText1.0.0",
            ScrapeProtocol::PrometheusText0_0_4 => "PrometheusText0.0.4",
        }
    }

    pub fn format(self) -> Format {
        match self {
            ScrapeProtocol::PrometheusProto => Format::Protobuf,
            ScrapeProtocol::OpenMetricsText2_0_0 | ScrapeProtocol::OpenMetricsText1_0_0 | ScrapeProtocol::OpenMetricsText0_0_1 => {
                Format::OpenMetrics
            }
            ScrapeProtocol::PrometheusText1_0_0 | ScrapeProtocol::PrometheusText0_0_4 => Format::Text,
        }
    }

    fn media_type(self) -> &'static str {
        match self {
            ScrapeProtocol::PrometheusProto => "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited",
            ScrapeProtocol::OpenMetricsText2_0_0 => "application/openmetrics-text;version=2.0.0",
            ScrapeProtocol::OpenMetricsText1_0_0 => "application/openmetrics-text;version=1.0.0",
            ScrapeProtocol::OpenMetricsText0_0_1 => "application/openmetrics-text;version=0.0.1",
            ScrapeProtocol::PrometheusText1_0_0 => "text/plain;version=1.0.0",
            ScrapeProtocol::PrometheusText0_0_4 => "text/plain;version=0.0.4",
        }
    }

    /// Only the text formats from version 1.0.0 on can carry names with any characters.
    fn carries_escaping(self) -> bool {
        matches!(self, ScrapeProtocol::OpenMetricsText2_0_0 | ScrapeProtocol::OpenMetricsText1_0_0 | ScrapeProtocol::PrometheusText1_0_0)
    }
}

/// How to escape names with characters other than letters, digits, `_` and `:` (`metric_name_escaping_scheme`).
/// <https://prometheus.io/docs/instrumenting/escaping_schemes/>
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Escaping {
    /// They stay as they are, quoted.
    #[default]
    AllowUtf8,
    /// Each other character becomes `_`.
    Underscores,
    /// `.` becomes `_dot_`, `_` and anything else `__`.
    Dots,
    /// `U__` and each other character as its code: `_2e_`. The only scheme that can be undone.
    Values,
}

impl Escaping {
    pub const ALL: [Escaping; 4] = [Escaping::AllowUtf8, Escaping::Underscores, Escaping::Dots, Escaping::Values];

    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|scheme| scheme.as_str() == name)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Escaping::AllowUtf8 => "allow-utf-8",
            Escaping::Underscores => "underscores",
            Escaping::Dots => "dots",
            Escaping::Values => "values",
        }
    }
}

/// The `Accept` header: the protocols in descending weight, and anything else last.
pub fn accept_header(protocols: &[ScrapeProtocol], escaping: Escaping) -> String {
    let mut header = String::new();
    let mut weight = ScrapeProtocol::DEFAULTS.len().max(protocols.len().min(ScrapeProtocol::ALL.len())) + 1;
    for protocol in protocols.iter().take(ScrapeProtocol::ALL.len()) {
        header.push_str(protocol.media_type());
        if protocol.carries_escaping() {
            header.push_str(&format!(";escaping={}", escaping.as_str()));
        }
        header.push_str(&format!(";q=0.{weight},"));
        weight -= 1;
    }
    header + &format!("*/*;q=0.{weight}")
}

/// A response whose format is not known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownFormat {
    content_type: Option<String>,
}

impl std::error::Error for UnknownFormat {}

impl fmt::Display for UnknownFormat {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.content_type {
            Some(found) => write!(formatter, "the target's Content-Type is {found:?}, which is no format of metrics")?,
            None => write!(formatter, "the target sent no Content-Type")?,
        }
        write!(formatter, "; if it speaks the text format, set fallback_scrape_protocol: PrometheusText0.0.4 in its scrape config")
    }
}

/// The format of a response. Only the media type counts, not its parameters. Without a usable one the fallback decides
/// (`fallback_scrape_protocol`); since Prometheus 3.0 there is none by default.
pub fn format_of_answer(content_type: Option<&str>, fallback: Option<ScrapeProtocol>) -> Result<Format, UnknownFormat> {
    let media_type = content_type.unwrap_or_default().split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    match media_type.as_str() {
        "text/plain" => Ok(Format::Text),
        "application/openmetrics-text" => Ok(Format::OpenMetrics),
        "application/vnd.google.protobuf" => Ok(Format::Protobuf),
        _ => fallback.map(ScrapeProtocol::format).ok_or_else(|| UnknownFormat {
            content_type: content_type.filter(|text| !text.is_empty()).map(|text| text.chars().take(100).collect()),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_media_type_decides_and_the_error_names_the_cure() {
        assert_eq!(format_of_answer(Some("Application/OpenMetrics-Text ; version=9"), None), Ok(Format::OpenMetrics));
        assert_eq!(format_of_answer(Some("text/plain"), Some(ScrapeProtocol::PrometheusProto)), Ok(Format::Text));
        assert_eq!(format_of_answer(Some("text/html"), Some(ScrapeProtocol::PrometheusText0_0_4)), Ok(Format::Text));
        for content_type in [None, Some(""), Some("text/html")] {
            let error = format_of_answer(content_type, None).unwrap_err().to_string();
            assert!(error.contains("fallback_scrape_protocol"), "{error}");
        }
    }
}
