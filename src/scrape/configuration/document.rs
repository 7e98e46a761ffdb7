//! The replicated configuration: the Prometheus file with every file and variable that it refers to. Any node derives the same jobs from it
//! without reading its own disk.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use raft::meta::kv::VALUE_BYTES_MAX;
use scraping::prometheus_config::remote::WriteMessage;
use scraping::prometheus_config::setting::Context;
use scraping::prometheus_config::{Config, ConfigError, Disk, Files, LeftOut, Part, ScrapeConfig};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::config::PlainTarget;

/// The job name for the targets of the setting `scrape`.
const PLAIN_JOB: &str = "scrape";
/// The limit for all files together, uncompressed.
const UNPACKED_BYTES_MAX: usize = 64 << 20;

/// A self-contained configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Document {
    /// The main file; `None` if only `scrape` is set.
    path: Option<PathBuf>,
    /// The texts of all files that were read.
    files: BTreeMap<PathBuf, String>,
    /// The files that each pattern matched.
    patterns: BTreeMap<PathBuf, Vec<PathBuf>>,
    /// Environment variables that external labels use.
    variables: BTreeMap<String, String>,
    /// Addresses of the setting `scrape`.
    targets: Vec<String>,
    /// Earlier documents, newest first. They hold the last valid versions of parts that are invalid now.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    earlier: Vec<Document>,
}

impl Document {
    /// Reads the files. Errors name file and line. An invalid part is not an error: see [`Config::left_out`].
    pub fn read(path: Option<&Path>, targets: &[String]) -> Result<Document, String> {
        let recorder = Recorder(RefCell::new(Document { targets: targets.to_vec(), ..Document::default() }));
        if let Some(path) = path {
            let path = std::path::absolute(path).map_err(|error| format!("{}: {error}", path.display()))?;
            Config::load_usable(&path, &recorder).map_err(|error| error.to_string())?;
            recorder.0.borrow_mut().path = Some(path);
        }
        let document = recorder.0.into_inner();
        document.configuration()?;
        Ok(document)
    }

    /// Whether neither a file nor targets are configured.
    pub fn is_empty(&self) -> bool {
        self.path.is_none() && self.targets.is_empty()
    }

    /// A pattern that matched files in `before` and matches none now. Its directory may not be mounted yet.
    pub fn lost_pattern(&self, before: &Document) -> Option<&Path> {
        let had_files = |pattern: &PathBuf| before.patterns.get(pattern).is_some_and(|files| !files.is_empty());
        self.patterns.iter().find(|(pattern, files)| files.is_empty() && had_files(pattern)).map(|(pattern, _)| pattern.as_path())
    }

    /// Adds the last valid versions of invalid parts from `before`, so that these parts keep running.
    pub fn following(&self, mut before: Document) -> Result<Document, String> {
        let mut config = self.configuration()?;
        // Ignoring an invalid global setting would change all jobs, unless it was ignored before too.
        if let Some(mistake) = config.shared_mistake().filter(|_| before.path.is_some())
            && before.configuration().is_ok_and(|before| !shared_mistakes(&config).is_subset(&shared_mistakes(&before)))
        {
            return Err(format!("{mistake}; other settings depend on this one, so the configuration before stays in force"));
        }
        let older = std::mem::take(&mut before.earlier);
        let is_needed = |document: &Document| document.configuration().is_ok_and(|earlier| config.keep_from(&earlier));
        Ok(Document { earlier: std::iter::once(before).chain(older).filter(is_needed).collect(), ..self.clone() })
    }

    pub fn configuration(&self) -> Result<Config, String> {
        let config = match &self.path {
            Some(path) => Config::load_usable(path, self),
            None => Config::parse(Path::new(""), "scrape_configs: []", self),
        };
        let mut config = config.map_err(|error| error.to_string())?;
        for job in config.scrape_configs.extract_if(.., |job| needs_signed_token(job)) {
            let reason = "oauth2 with a signed token (RFC 7523) is not supported; give the client a client_secret".to_owned();
            let error = ConfigError::Unreadable { file: self.path.clone().unwrap_or_default(), reason };
            config.left_out.push(LeftOut { part: Part::Job(job.job_name), error });
        }
        if !self.targets.is_empty() {
            if config.scrape_configs.iter().any(|job| job.job_name == PLAIN_JOB) {
                return Err(format!("the targets of the setting scrape make the job {PLAIN_JOB:?}; rename the file's job of this name"));
            }
            config.scrape_configs.push(self.plain_job(&config).map_err(|error| format!("the setting scrape: {error}"))?);
        }
        for earlier in self.earlier.iter().filter_map(|document| document.configuration().ok()) {
            config.keep_from(&earlier);
        }
        Ok(config)
    }

    /// Without a file, `fallback_scrape_protocol` cannot be set, so an unknown content type is parsed as text.
    fn plain_job(&self, config: &Config) -> Result<ScrapeConfig, String> {
        let targets = self.targets.iter().map(|text| PlainTarget::parse(text)).collect::<Result<Vec<_>, _>>()?;
        let groups: Vec<Value> = targets.iter().map(|target| plain_group(target, &targets)).collect();
        let job = json!({"job_name": PLAIN_JOB, "fallback_scrape_protocol": "PrometheusText0.0.4", "static_configs": groups});
        // Any JSON is YAML.
        let job = yaml::parse(&job.to_string()).and_then(|job| ScrapeConfig::read_effective(&job, &config.global, &Context::default()));
        job.map_err(|error| error.message)
    }

    /// Encodes the document for the store.
    pub fn encode(&self) -> Result<Vec<u8>, String> {
        let text = serde_json::to_vec(self).map_err(|error| error.to_string())?;
        let packed = zstd::encode_all(&text[..], 3).map_err(|error| format!("pack the configuration: {error}"))?;
        if text.len() > UNPACKED_BYTES_MAX || packed.len() > VALUE_BYTES_MAX {
            let problem = "all files of the configuration together are too large";
            return Err(format!("{problem}: {} MiB; move targets into files for file_sd_configs", text.len() >> 20));
        }
        Ok(packed)
    }

    pub fn decode(stored: &[u8]) -> Result<Document, String> {
        // Not with the decoder of requests, which refuses what compresses very well.
        let mut text = Vec::new();
        let read = zstd::Decoder::new(stored).and_then(|decoder| decoder.take(UNPACKED_BYTES_MAX as u64).read_to_end(&mut text));
        read.map_err(|error| error.to_string())?;
        serde_json::from_slice(&text).map_err(|error| error.to_string())
    }
}

/// The messages without line numbers, which change with unrelated edits.
fn shared_mistakes(config: &Config) -> BTreeSet<&str> {
    let shared = config.left_out.iter().filter(|left_out| left_out.part == Part::Shared);
    shared
        .map(|left_out| match &left_out.error {
            ConfigError::Invalid { message, .. } | ConfigError::Unreadable { reason: message, .. } => message.as_str(),
        })
        .collect()
}

/// Targets that share an address get their full URL as `instance`, or their series would collide.
fn plain_group(target: &PlainTarget, all: &[PlainTarget]) -> Value {
    let PlainTarget { scheme, address, path, parameters } = target;
    let mut labels = json!({"__scheme__": scheme, "__metrics_path__": path});
    for (name, value) in parameters {
        labels[format!("__param_{name}")] = json!(value);
    }
    if all.iter().any(|other| other.address == *address && other != target) {
        let parameters = parameters.iter().map(|(name, value)| (name.clone(), vec![value.clone()])).collect();
        labels["instance"] = json!(scraping::scrape_target::scrape_url(scheme, address, path, &parameters));
    }
    json!({"targets": [address], "labels": labels})
}

fn needs_signed_token(job: &ScrapeConfig) -> bool {
    job.http_config.oauth2.as_ref().is_some_and(|oauth2| oauth2.uses_jwt())
}

/// Lists the sections that are validated but ignored, with what to use instead.
pub fn unused_sections(config: &Config) -> Vec<&'static str> {
    let written = config.written_sections();
    let is_written = |name: &str| written.get(name).copied().unwrap_or_default();
    let mut alertmanagers = config.alerting.iter().flat_map(|alerting| &alerting.alertmanagers);
    let has_signed_alertmanagers = alertmanagers.any(|section| section.sigv4.is_some());
    let sections = [
        (
            config.remote_write.iter().any(|store| store.has_cloud_credentials()),
            "remote_write with sigv4, azuread or google_iam (a proxy beside Tern can sign)",
        ),
        (config.remote_write.iter().any(|store| store.send_exemplars), "remote_write.send_exemplars"),
        (config.remote_write.iter().any(|store| store.protobuf_message != WriteMessage::V1), "remote_write.protobuf_message (1.0 is sent)"),
        (config.remote_write.iter().any(|store| store.failed_request_logging), "remote_write.failed_request_logging"),
        (has_signed_alertmanagers, "alerting.alertmanagers with sigv4"),
        (is_written("remote_read"), "remote_read"),
        (is_written("storage"), "storage (Tern's settings storage.…)"),
        (is_written("otlp"), "otlp (Tern's settings otlp.…)"),
        (is_written("tracing"), "tracing"),
        (is_written("runtime"), "runtime (for log_level, Tern's setting log.level)"),
    ];
    sections.into_iter().filter(|(is_written, _)| *is_written).map(|(_, name)| name).collect()
}

/// Reads from disk and records the results.
struct Recorder(RefCell<Document>);

impl Files for Recorder {
    fn read(&self, path: &Path) -> io::Result<String> {
        let text = Disk.read(path)?;
        self.0.borrow_mut().files.insert(path.to_owned(), text.clone());
        Ok(text)
    }

    fn matching(&self, pattern: &Path) -> io::Result<Vec<PathBuf>> {
        let found = Disk.matching(pattern)?;
        self.0.borrow_mut().patterns.insert(pattern.to_owned(), found.clone());
        Ok(found)
    }

    fn variable(&self, name: &str) -> Option<String> {
        let value = Disk.variable(name)?;
        self.0.borrow_mut().variables.insert(name.to_owned(), value.clone());
        Some(value)
    }
}

/// Plays back what was recorded.
impl Files for Document {
    fn read(&self, path: &Path) -> io::Result<String> {
        self.files.get(path).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn matching(&self, pattern: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(self.patterns.get(pattern).cloned().unwrap_or_default())
    }

    fn variable(&self, name: &str) -> Option<String> {
        self.variables.get(name).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_without_the_files_comes_to_the_same_jobs() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let path = folder.path().join("prometheus.yml");
        std::fs::write(&path, "scrape_config_files: [more*.yml]\nscrape_configs: [{job_name: a}]\nstorage: {}").expect("write");
        std::fs::write(folder.path().join("more1.yml"), "scrape_configs: [{job_name: b, sample_limit: 7}]").expect("write");
        let document = Document::read(Some(&path), &["localhost:9100".to_owned()]).expect("valid");
        let stored = document.encode().expect("small");
        std::fs::remove_file(folder.path().join("more1.yml")).expect("remove");
        let later = Document::read(Some(&path), &[]).expect("valid without");
        assert_eq!(later.lost_pattern(&document), Some(folder.path().join("more*.yml").as_path()));
        assert_eq!(document.lost_pattern(&later), None);
        drop(folder);
        let config = Document::decode(&stored).expect("decodes").configuration().expect("valid");
        let jobs: Vec<_> = config.scrape_configs.iter().map(|job| (job.job_name.as_str(), job.sample_limit)).collect();
        assert_eq!(jobs, [("a", 0), ("b", 7), ("scrape", 0)]);
        assert_eq!(config.scrape_configs[2].service_discovery.static_configs[0].targets.len(), 1);
        assert!(unused_sections(&config)[0].starts_with("storage"));
    }

    #[test]
    fn a_part_with_a_mistake_keeps_its_last_good_version() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let path = folder.path().join("prometheus.yml");
        let mut stored = Document::default();
        let mut publish = |text: &str| {
            std::fs::write(&path, text).expect("write");
            stored = Document::read(Some(&path), &[])?.following(stored.clone())?;
            let config = Document::decode(&stored.encode()?)?.configuration()?;
            let mut parts: Vec<_> = config.scrape_configs.iter().map(|job| format!("{}{}", job.job_name, job.sample_limit)).collect();
            parts.extend(config.remote_write.iter().map(|store| store.name.clone()));
            Ok::<_, String>(format!("{} left out {} earlier {}", parts.join(" "), config.left_out.len(), stored.earlier.len()))
        };
        let jobs = |a, b| format!("scrape_configs: [{{job_name: a, sample_limit: {a}}}, {{job_name: b, sample_limit: {b}}}]\n");
        let store = "remote_write: [{name: w, url: 'http://w'}]";
        for (text, expected) in [
            (jobs("1", "x") + "global: {scrape_interval: x}", "a1 left out 2 earlier 0"),
            (jobs("1, of_tomorrow: 1", "1") + store, "a1 b1 w left out 1 earlier 0"),
            (jobs("7, basic_auth: {username: u, scheme: https}", "1") + store, "b1 a1 w left out 1 earlier 1"),
            (jobs("1", "1") + store, "a1 b1 w left out 0 earlier 0"),
            (jobs("x", "2") + "remote_write: [{name: w}]", "b2 a1 w left out 2 earlier 1"),
            (jobs("x", "x"), "b2 a1 left out 2 earlier 2"),
            ("scrape_configs: [{jobname: a}]".to_owned(), "b2 a1 left out 1 earlier 2"),
            ("scrape_configs: [{job_name: b}]".to_owned(), "b0 left out 0 earlier 0"),
        ] {
            assert_eq!(publish(&text).as_deref(), Ok(expected), "{text}");
        }
        for text in ["global: {scrape_interval: x}", "scrape_config: []", "global: {scrape_configs: [{job_name: b}]}"] {
            assert!(publish(text).is_err_and(|error| error.contains("stays in force")), "{text}");
        }
    }

    #[test]
    fn the_setting_scrape_takes_urls() {
        let cases = [
            ("a:1", "a:1", "http://a:1/metrics"),
            ("http://b:1/", "b:1", "http://b:1/metrics"),
            ("https://c/stats/a%20b?format=prometheus", "c", "https://c/stats/a%20b?format=prometheus"),
            ("[fe80::1%eth0]:1", "[fe80::1%eth0]:1", "http://[fe80::1%25eth0]:1/metrics"),
            ("http://d:1/probe?target=x", "http://d:1/probe?target=x", "http://d:1/probe?target=x"),
            ("d:1", "http://d:1/metrics", "http://d:1/metrics"),
        ];
        let config = Document::read(None, &cases.map(|case| case.0.to_owned())).and_then(|document| document.configuration());
        let job = config.expect("valid").scrape_configs.remove(0);
        assert!(job.fallback_scrape_protocol.is_some());
        let targets = scraping::scrape_target::targets_of(&job, &job.service_discovery.static_configs).active;
        for (_, instance, url) in cases {
            assert!(targets.iter().any(|target| target.labels.get("instance") == instance && target.url == url), "{url}");
        }
    }

    #[test]
    fn errors_name_file_and_line() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let path = folder.path().join("prometheus.yml");
        std::fs::write(&path, "scrape_configs:\n- job_name: a\n  scrape_intervall: 5s\n").expect("write");
        let config = Document::read(Some(&path), &[]).and_then(|document| document.configuration()).expect("the rest is usable");
        let error = config.left_out[0].to_string();
        assert!(error.contains("prometheus.yml:3:") && error.contains("did you mean scrape_interval?"), "{error}");
        std::fs::write(&path, "scrape_configs: [{job_name: scrape}]").expect("write");
        assert!(Document::read(Some(&path), &["h:1".to_owned()]).expect_err("twice").contains("rename"));
        assert!(Document::read(None, &["h:1/x".to_owned()]).expect_err("no address").contains("scrape"));
        assert!(Document::read(None, &[]).expect("nothing is valid").is_empty());
    }

    #[test]
    fn a_document_that_compresses_very_well_is_read() {
        let document = Document { files: [("p.yml".into(), "#".repeat(5 << 20))].into(), ..Document::default() };
        assert!(Document::decode(&document.encode().expect("small")) == Ok(document));
    }
}
