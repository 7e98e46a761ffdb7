//! From discovered labels to a target: defaults of the job, relabelling, checks.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::fmt;
use std::time::Duration;

use crate::duration;
use crate::exposition::HistogramOptions;
use crate::prometheus_config::ScrapeConfig;
use crate::relabel::{LabelsTooLarge, try_relabel};
use crate::target_group::{ADDRESS, META, NAMESPACE, TargetGroup};
use model::labels::LabelSet;
use storage::labels::LABELS_MAX;

use super::target::Target;
use super::url::scrape_url;

const INTERVAL: &str = "__scrape_interval__";
const TIMEOUT: &str = "__scrape_timeout__";
const PATH: &str = "__metrics_path__";
const SCHEME: &str = "__scheme__";
const PARAMETER: &str = "__param_";
const UNIX_SOCKET: &str = "__unix_socket__";
const NATIVE: &str = "__scrape_native_histograms__";
const CLASSIC_TOO: &str = "__always_scrape_classic_histograms__";
const TO_CUSTOM_BUCKETS: &str = "__convert_classic_histograms_to_nhcb__";
/// How much of an invalid value a [`TargetFailure`] keeps.
const QUOTED_CHARS_MAX: usize = 200;
/// The longest URL that the HTTP library accepts.
const URL_BYTES_MAX: usize = 65_534;
/// The limit for the labels of a series. Every scrape copies those of its target.
const LABELS_BYTES_MAX: usize = 64 << 10;
/// Limit on the scrapes per second of a job's targets whose own interval is below the job's and below [`SHORT_INTERVAL`]. Whoever can add a
/// target can often set its interval.
const SHORT_SCRAPES_MAX: f64 = 1000.0;
const SHORT_INTERVAL: Duration = Duration::from_secs(5);
/// This many bytes of a target's labels and URL count as one more scrape against [`SHORT_SCRAPES_MAX`].
const SHORT_SCRAPE_BYTES: usize = 4 << 10;

/// Why a discovered target cannot be scraped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TargetFailure {
    NoAddress,
    /// The address has a `/`.
    BadAddress(String),
    /// The label and what is wrong with its value.
    BadDuration(&'static str, String),
    ZeroDuration(&'static str),
    TimeoutTooLong,
    /// Its own interval is short, and so are those of too many other targets of its job.
    TooOften,
    BadSwitch(&'static str, String),
    Relabelling(LabelsTooLarge),
    /// Its URL is too long, or its labels are too many or too long.
    TooLarge,
}

impl std::error::Error for TargetFailure {}

impl fmt::Display for TargetFailure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TargetFailure::NoAddress => {
                write!(formatter, "the target has no __address__ after relabelling; labelkeep may have taken it away")
            }
            TargetFailure::BadAddress(address) => {
                write!(formatter, "{address:?} is no address: write host:port, and scheme and path into __scheme__ and __metrics_path__")
            }
            TargetFailure::BadDuration(label, value) => write!(formatter, "{label} is {value:?}, which is no duration such as 15s"),
            TargetFailure::ZeroDuration(label) => write!(formatter, "{label} is 0"),
            TargetFailure::TimeoutTooLong => write!(formatter, "{TIMEOUT} is longer than {INTERVAL}; relabel both"),
            TargetFailure::TooOften => write!(
                formatter,
                "targets with a short {INTERVAL} may be scraped {SHORT_SCRAPES_MAX} times a second together; lengthen it, or set the job's scrape_interval"
            ),
            TargetFailure::BadSwitch(label, value) => write!(formatter, "{label} is {value:?}, which is neither true nor false"),
            TargetFailure::TooLarge => {
                write!(
                    formatter,
                    "a target may have {} labels of {LABELS_BYTES_MAX} bytes together, and a URL of {URL_BYTES_MAX} bytes; relabel it",
                    LABELS_MAX - 1
                )
            }
            TargetFailure::Relabelling(error) => error.fmt(formatter),
        }
    }
}

/// All targets of a job: active, dropped and failed.
#[derive(Clone, Debug, Default)]
pub struct Targets {
    pub active: Vec<Target>,
    /// The index of each active target among all discovered ones. See [`discovered_labels`].
    pub indexes: Vec<usize>,
    /// The same for those that relabelling dropped, at most `keep_dropped_targets`.
    pub dropped: Vec<usize>,
    pub dropped_count: usize,
    /// The beginning of the address, and the reason, of the first target that failed.
    pub first_failure: Option<(String, TargetFailure)>,
    pub failed_count: usize,
    /// Valid targets that were not admitted.
    pub skipped_count: usize,
}

impl Targets {
    /// Whether `target_limit` fails the whole job: then no request is made and `up` is 0 for every target.
    pub fn exceed_limit(&self, job: &ScrapeConfig) -> bool {
        job.target_limit > 0 && (self.active.len() + self.skipped_count) as u64 > job.target_limit
    }

    fn add(&mut self, mut target: Target, seen: &mut HashMap<u64, usize>, admit: impl FnOnce(&Target) -> bool) {
        while let Some(&at) = seen.get(&target.hash) {
            if self.active[at].is_same(&target) {
                return;
            }
            target.rehash();
        }
        if admit(&target) {
            seen.insert(target.hash, self.active.len());
            self.active.push(target);
        } else {
            self.skipped_count += 1;
        }
    }

    fn fail(&mut self, address: &str, failure: TargetFailure) {
        self.failed_count += 1;
        self.first_failure.get_or_insert_with(|| (format!("{address:.QUOTED_CHARS_MAX$}"), failure));
    }
}

/// Makes the targets of a job. Of targets with equal labels and URL, the first is kept.
pub fn targets_of<'g>(job: &ScrapeConfig, groups: impl IntoIterator<Item = &'g TargetGroup>) -> Targets {
    let mut builder = TargetsBuilder::default();
    for group in groups {
        group.targets.iter().for_each(|target| builder.add(job, &group.labels, target, |_| true));
    }
    builder.finish(job)
}

/// [`targets_of`], one target at a time.
#[derive(Default)]
pub struct TargetsBuilder {
    targets: Targets,
    /// The index of each active target, by its hash.
    seen: HashMap<u64, usize>,
    added: usize,
}

impl TargetsBuilder {
    /// Relabels a target that has the labels of its `group` and its `own`. It is skipped if `admit` refuses it.
    pub fn add(&mut self, job: &ScrapeConfig, group: &LabelSet, own: &LabelSet, admit: impl FnOnce(&Target) -> bool) {
        let TargetsBuilder { targets, seen, added } = self;
        match populate(job, group, own) {
            Ok(Some(target)) => targets.add(target, seen, admit),
            Ok(None) => {
                let limit = job.keep_dropped_targets as usize;
                targets.dropped.extend((limit == 0 || targets.dropped_count < limit).then_some(*added));
                targets.dropped_count += 1;
            }
            Err(failure) => targets.fail(own.get(ADDRESS), failure),
        }
        targets.indexes.resize(targets.active.len(), *added);
        *added += 1;
    }

    pub fn finish(mut self, job: &ScrapeConfig) -> Targets {
        limit_short_intervals(job, &mut self.targets);
        self.targets
    }
}

/// Fails targets until the others keep to [`SHORT_SCRAPES_MAX`]: of the namespace with the most scrapes, those with the shortest intervals.
fn limit_short_intervals(job: &ScrapeConfig, targets: &mut Targets) {
    let rate =
        |target: &Target| (1 + (target.labels.bytes() + target.url.len()) / SHORT_SCRAPE_BYTES) as f64 / target.interval.as_secs_f64();
    let mut short: Vec<_> = targets.active.iter().filter(|it| it.interval < job.scrape_interval.min(SHORT_INTERVAL)).collect();
    short.sort_by_key(|target| Reverse(target.interval));
    let mut by_namespace = HashMap::new();
    let mut short = Vec::from_iter(short.into_iter().map(|target| {
        let scrapes: &mut f64 = by_namespace.entry(&target.namespace).or_default();
        *scrapes += rate(target);
        (*scrapes, target)
    }));
    short.sort_by(|one, other| one.0.total_cmp(&other.0));
    let mut scrapes = 0.0;
    let beyond = short.into_iter().skip_while(|(_, target)| {
        scrapes += rate(target);
        scrapes <= SHORT_SCRAPES_MAX
    });
    let beyond: HashSet<u64> = beyond.map(|(_, target)| target.hash).collect();
    let indexes = targets.active.iter().zip(&targets.indexes).filter(|(target, _)| !beyond.contains(&target.hash));
    targets.indexes = indexes.map(|(_, index)| *index).collect();
    for target in Vec::from_iter(targets.active.extract_if(.., |target| beyond.contains(&target.hash))) {
        targets.fail(target.labels.get("instance"), TargetFailure::TooOften);
    }
}

/// The labels of a target before relabelling: its own, those of its group, and the job's settings where
/// neither says otherwise.
pub fn discovered_labels(job: &ScrapeConfig, group: &LabelSet, target: &LabelSet) -> LabelSet {
    let mut labels = LabelSet::new();
    labels.extend(group.iter().chain(target.iter()).filter(|(_, value)| !value.is_empty()));
    let switch = |value: Option<bool>| value.unwrap_or_default().to_string();
    let defaults = [
        ("job", job.job_name.clone()),
        (INTERVAL, duration::format(job.scrape_interval)),
        (TIMEOUT, duration::format(job.scrape_timeout)),
        (PATH, job.metrics_path.clone()),
        (SCHEME, job.scheme.as_str().to_owned()),
        (NATIVE, switch(job.scrape_native_histograms)),
        (CLASSIC_TOO, switch(job.always_scrape_classic_histograms)),
        (TO_CUSTOM_BUCKETS, switch(job.convert_classic_histograms_to_nhcb)),
    ];
    let mut add = |name: &str, value: &str| {
        if labels.get(name).is_empty() {
            labels.set(name, value);
        }
    };
    defaults.iter().for_each(|(name, value)| add(name, value));
    for (name, values) in &job.params {
        if let Some(first) = values.first() {
            add(&format!("{PARAMETER}{name}"), first);
        }
    }
    labels
}

/// `None`: dropped by relabelling.
fn populate(job: &ScrapeConfig, group: &LabelSet, target: &LabelSet) -> Result<Option<Target>, TargetFailure> {
    let mut labels = discovered_labels(job, group, target);
    if !try_relabel(&job.relabel_configs, &mut labels).map_err(TargetFailure::Relabelling)? {
        return Ok(None);
    }
    let address = labels.get(ADDRESS).to_owned();
    if address.is_empty() {
        return Err(TargetFailure::NoAddress);
    }
    if address.contains('/') {
        return Err(TargetFailure::BadAddress(format!("{address:.QUOTED_CHARS_MAX$}")));
    }
    let (interval, timeout) = (duration_of(&labels, INTERVAL)?, duration_of(&labels, TIMEOUT)?);
    if timeout > interval {
        return Err(TargetFailure::TimeoutTooLong);
    }
    let native = switch_of(&labels, NATIVE)?;
    let (classic_too, classic_to_custom_buckets) = (switch_of(&labels, CLASSIC_TOO)?, switch_of(&labels, TO_CUSTOM_BUCKETS)?);
    labels.retain(|name, _| !name.starts_with(META));
    if labels.get("instance").is_empty() {
        labels.set("instance", address.clone());
    }
    let url = scrape_url(labels.get(SCHEME), &address, labels.get(PATH), &parameters(job, &labels));
    let hash = Target::hash_of(&labels, &url);
    let unix_socket = Some(labels.get(UNIX_SOCKET).to_owned()).filter(|path| !path.is_empty());
    labels.retain(|name, _| !name.starts_with("__"));
    let label_bytes: usize = labels.iter().map(|(name, value)| name.len() + value.len()).sum();
    let url_bytes = url.len() + unix_socket.as_ref().map_or(0, String::len);
    if url_bytes > URL_BYTES_MAX || labels.len() >= LABELS_MAX || label_bytes > LABELS_BYTES_MAX {
        return Err(TargetFailure::TooLarge);
    }
    let histograms = HistogramOptions { native, classic_too, classic_to_custom_buckets };
    let namespace = target.find(NAMESPACE).or(group.find(NAMESPACE)).map(|name| format!("{name:.QUOTED_CHARS_MAX$}"));
    // The copy has no spare room from the labels that were removed.
    Ok(Some(Target { labels: labels.clone(), namespace, url, unix_socket, interval, timeout, histograms, hash }))
}

/// The job's URL parameters; a label `__param_NAME` replaces the first value.
fn parameters(job: &ScrapeConfig, labels: &LabelSet) -> std::collections::BTreeMap<String, Vec<String>> {
    let mut parameters = job.params.clone();
    for (name, value) in labels.iter().filter_map(|(name, value)| Some((name.strip_prefix(PARAMETER)?, value))) {
        let values = parameters.entry(name.to_owned()).or_default();
        match values.first_mut() {
            Some(first) => value.clone_into(first),
            None => values.push(value.to_owned()),
        }
    }
    parameters
}

fn duration_of(labels: &LabelSet, name: &'static str) -> Result<Duration, TargetFailure> {
    let text = labels.get(name);
    let duration = duration::parse(text).ok_or_else(|| TargetFailure::BadDuration(name, format!("{text:.QUOTED_CHARS_MAX$}")))?;
    if duration.is_zero() { Err(TargetFailure::ZeroDuration(name)) } else { Ok(duration) }
}

/// As Go's `ParseBool`; absent is false.
fn switch_of(labels: &LabelSet, name: &'static str) -> Result<bool, TargetFailure> {
    match labels.get(name) {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "" | "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        other => Err(TargetFailure::BadSwitch(name, format!("{other:.QUOTED_CHARS_MAX$}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_targets_with_one_hash_are_all_kept() {
        let job = ScrapeConfig { scrape_interval: SHORT_INTERVAL, scrape_timeout: SHORT_INTERVAL, ..ScrapeConfig::default() };
        let (mut targets, mut seen) = (Targets::default(), HashMap::new());
        for address in ["a", "b", "c", "b", "a"] {
            let target = populate(&job, &LabelSet::new(), &TargetGroup::target(address)).unwrap().unwrap();
            targets.add(Target { hash: 7, ..target }, &mut seen, |_| true);
        }
        assert_eq!((targets.active.len(), seen.len(), targets.active[0].hash), (3, 3, 7));
    }
}
