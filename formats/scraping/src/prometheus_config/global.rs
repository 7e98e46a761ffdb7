//! `global`: defaults for jobs, and external labels.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::exposition::{Escaping, ScrapeProtocol};
use model::labels::NameValidation;
use yaml::section::{Check, Fields};
use yaml::setting::{ByteSize, Context, FilePath, Setting};
use yaml::{Node, YamlError, section, word_setting};

section! {
    /// The section `global`. A limit of 0 means no limit.
    pub struct Global {
        scrape_interval: Duration = Duration::from_secs(60),
        /// If unset, it is capped at the interval.
        scrape_timeout: Duration = Duration::from_secs(10),
        /// If empty: the four text protocols, preceded by protobuf for jobs that scrape native histograms.
        scrape_protocols: Vec<ScrapeProtocol> = Vec::new(),
        evaluation_interval: Duration = Duration::from_secs(60),
        rule_query_offset: Duration = Duration::ZERO,
        query_log_file: FilePath = FilePath::default(),
        scrape_failure_log_file: FilePath = FilePath::default(),
        /// Added to outgoing data: remote write, federation, alerts. Not stored.
        external_labels: BTreeMap<String, String> = BTreeMap::new(),
        body_size_limit: ByteSize = ByteSize(0),
        sample_limit: u64 = 0,
        target_limit: u64 = 0,
        label_limit: u64 = 0,
        label_name_length_limit: u64 = 0,
        label_value_length_limit: u64 = 0,
        keep_dropped_targets: u64 = 0,
        metric_name_validation_scheme: NameValidation = NameValidation::Utf8,
        metric_name_escaping_scheme: Option<Escaping> = None,
        scrape_native_histograms: bool = false,
        convert_classic_histograms_to_nhcb: bool = false,
        always_scrape_classic_histograms: bool = false,
        extra_scrape_metrics: bool = false,
    }
}

impl Check for Global {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        let default = Duration::from_secs(60);
        for interval in [&mut self.scrape_interval, &mut self.evaluation_interval] {
            if interval.is_zero() {
                *interval = default;
            }
        }
        if !fields.has("scrape_timeout") || self.scrape_timeout.is_zero() {
            self.scrape_timeout = self.scrape_interval.min(Duration::from_secs(10));
        }
        if self.scrape_timeout > self.scrape_interval {
            return Err(fields.error("scrape_timeout", "scrape_timeout is longer than scrape_interval"));
        }
        check_protocols(&self.scrape_protocols, fields)?;
        check_escaping(self.metric_name_validation_scheme, self.metric_name_escaping_scheme, fields)?;
        match self.external_labels.keys().find(|name| !self.metric_name_validation_scheme.allows_label(name)) {
            Some(name) => Err(fields.error("external_labels", format!("{name:?} is no label name"))),
            None => Ok(()),
        }
    }
}

pub fn check_protocols(protocols: &[ScrapeProtocol], fields: &Fields<'_>) -> Result<(), YamlError> {
    if fields.is_empty_list("scrape_protocols") {
        return Err(fields.error("scrape_protocols", "scrape_protocols is an empty list; name one or delete it"));
    }
    let repeated = protocols.iter().enumerate().find(|(place, protocol)| protocols[..*place].contains(protocol));
    if let Some((_, protocol)) = repeated {
        return Err(fields.error("scrape_protocols", format!("{} is given twice", protocol.as_str())));
    }
    Ok(())
}

pub fn check_escaping(names: NameValidation, escaping: Option<Escaping>, fields: &Fields<'_>) -> Result<(), YamlError> {
    if names == NameValidation::Legacy && escaping == Some(Escaping::AllowUtf8) {
        let message = "allow-utf-8 lets names through that the validation scheme legacy refuses; write underscores, dots or values";
        return Err(fields.error("metric_name_escaping_scheme", message));
    }
    Ok(())
}

/// The escaping scheme that is requested from targets by default.
pub fn default_escaping(names: NameValidation) -> Escaping {
    match names {
        NameValidation::Utf8 => Escaping::AllowUtf8,
        NameValidation::Legacy => Escaping::Underscores,
    }
}

// Targets can be scraped without a protocol of a later version.
word_setting!(ScrapeProtocol, const IS_OPTIONAL_ELEMENT: bool = true;);
word_setting!(Escaping);

impl Setting<Global> for NameValidation {
    fn read(node: &Node, _: &Context) -> Result<Self, YamlError> {
        match node.as_text() {
            Some("utf8") => Ok(NameValidation::Utf8),
            Some("legacy") => Ok(NameValidation::Legacy),
            _ => Err(node.error(format!("expected utf8 or legacy, found {}", node.describe()))),
        }
    }

    fn zero() -> Self {
        Self::default()
    }

    fn is_zero(&self) -> bool {
        *self == Self::default()
    }

    fn write(&self) -> Node {
        Node::from_text(if *self == NameValidation::Utf8 { "utf8" } else { "legacy" })
    }
}
