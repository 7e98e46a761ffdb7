//! Sections about the server itself: `storage`, `tracing`, `otlp`, `runtime`.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use yaml::http_config::TlsConfig;
use yaml::section::{Check, Fields};
use yaml::setting::{ByteSize, Context};
use yaml::{YamlError, section, words};

use super::remote::check_headers;

section! {
    /// Settings of Prometheus' local storage.
    pub struct Storage {
        tsdb: Option<Tsdb> = None,
        exemplars: Option<Exemplars> = None,
    }
}

section! {
    /// `storage.tsdb`.
    pub struct Tsdb {
        out_of_order_time_window: Duration = Duration::ZERO,
        retention: Option<Retention> = None,
        chunk_encoding: Option<ChunkEncoding> = None,
        stale_series_compaction_threshold: f64 = 0.0,
    }
}

words! {
    /// How floats are encoded.
    pub enum FloatEncoding {
        #[default]
        Xor = "xor",
        Xor2 = "xor2",
    }
}

section! {
    /// How chunks are encoded.
    pub struct ChunkEncoding {
        floats: Option<FloatEncoding> = None,
    }
}

section! {
    /// How long data is kept; 0 is no limit.
    pub struct Retention {
        time: Duration = Duration::ZERO,
        size: ByteSize = ByteSize(0),
        /// A percentage of the disk.
        percentage: f64 = 0.0,
    }
}

section! {
    /// How many exemplars are kept.
    pub struct Exemplars {
        max_exemplars: i64 = 100_000,
    }
}

impl Check for Storage {}
impl Check for Exemplars {}

impl Check for Tsdb {}
impl Check for ChunkEncoding {}

impl Check for Retention {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        let is_share = (0.0..=100.0).contains(&self.percentage);
        if is_share { Ok(()) } else { Err(fields.error("percentage", "percentage must be from 0 to 100")) }
    }
}

words! {
    /// How traces are sent.
    pub enum TracingClient {
        #[default]
        Grpc = "grpc",
        Http = "http",
    }
}

words! {
    /// How traces are compressed.
    pub enum Compression {
        #[default]
        Gzip = "gzip",
    }
}

section! {
    /// Where the server's own traces go.
    pub struct Tracing {
        client_type: TracingClient = TracingClient::Grpc,
        endpoint: String = String::new(),
        sampling_fraction: f64 = 0.0,
        insecure: bool = false,
        tls_config: TlsConfig = TlsConfig::default(),
        headers: BTreeMap<String, String> = BTreeMap::new(),
        compression: Option<Compression> = None,
        timeout: Duration = Duration::ZERO,
    }
}

impl Check for Tracing {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        if self.endpoint.is_empty() {
            return Err(fields.error("endpoint", "tracing needs an endpoint"));
        }
        check_headers(&self.headers, fields)
    }
}

words! {
    /// How OpenTelemetry names are translated to Prometheus names.
    pub enum TranslationStrategy {
        #[default]
        UnderscoreEscapingWithSuffixes = "UnderscoreEscapingWithSuffixes",
        UnderscoreEscapingWithoutSuffixes = "UnderscoreEscapingWithoutSuffixes",
        NoUtf8EscapingWithSuffixes = "NoUTF8EscapingWithSuffixes",
        NoTranslation = "NoTranslation",
    }
}

impl TranslationStrategy {
    /// Characters outside of the classic set become `_`.
    pub fn escapes(self) -> bool {
        matches!(self, Self::UnderscoreEscapingWithSuffixes | Self::UnderscoreEscapingWithoutSuffixes)
    }

    /// Metric names end with their unit and type.
    pub fn adds_suffixes(self) -> bool {
        matches!(self, Self::UnderscoreEscapingWithSuffixes | Self::NoUtf8EscapingWithSuffixes)
    }
}

section! {
    /// How OpenTelemetry data is ingested.
    pub struct Otlp {
        translation_strategy: TranslationStrategy = TranslationStrategy::UnderscoreEscapingWithSuffixes,
        promote_all_resource_attributes: bool = false,
        promote_resource_attributes: Vec<String> = Vec::new(),
        ignore_resource_attributes: Vec<String> = Vec::new(),
        keep_identifying_resource_attributes: bool = false,
        convert_histograms_to_nhcb: bool = false,
        promote_scope_metadata: bool = false,
        label_name_underscore_sanitization: bool = true,
        label_name_preserve_multiple_underscores: bool = true,
    }
}

impl Check for Otlp {
    fn check(&mut self, fields: &Fields<'_>, _: &Context) -> Result<(), YamlError> {
        if self.promote_all_resource_attributes && !self.promote_resource_attributes.is_empty() {
            let message = "promote_all_resource_attributes promotes all; write what to leave out into ignore_resource_attributes";
            return Err(fields.error("promote_resource_attributes", message));
        }
        if !self.promote_all_resource_attributes && !self.ignore_resource_attributes.is_empty() {
            let message = "ignore_resource_attributes makes exceptions from promote_all_resource_attributes, which is not set";
            return Err(fields.error("ignore_resource_attributes", message));
        }
        let lists = [
            ("promote_resource_attributes", &mut self.promote_resource_attributes),
            ("ignore_resource_attributes", &mut self.ignore_resource_attributes),
        ];
        for (name, attributes) in lists {
            let mut seen = HashSet::new();
            for attribute in attributes.iter_mut() {
                *attribute = attribute.trim().to_owned();
                if attribute.is_empty() || !seen.insert(attribute.clone()) {
                    return Err(fields.error(name, format!("{name} has the attribute {attribute:?}, which is empty or there twice")));
                }
            }
        }
        Ok(())
    }
}

section! {
    /// Settings of Go's runtime: read, and of no effect.
    pub struct Runtime {
        gogc: i64 = 75,
        log_level: String = String::new(),
    }
}

impl Check for Runtime {}
