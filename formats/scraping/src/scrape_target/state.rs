//! The state of a target between scrapes, and how a scrape response updates it.
//!
//! A malformed line fails the scrape as in Prometheus, so `up` is 0. Unlike there, the other samples of the body are stored. A limit of the
//! job, and a body that is cut off, reject all samples.

use std::sync::Arc;
use std::time::Duration;

use model::labels::{LabelSet, METRIC_NAME};
use storage::Metadata;
use storage::exemplar::LABEL_CHARS_MAX;

use crate::exposition::{self, ExposedSample, Format, ReadError, SeriesMemory, Sink, Value};
use crate::prometheus_config::ScrapeConfig;

use super::budget::{Budget, DROPPED_BYTES, SAMPLE_BYTES, histogram_bytes, new_series_bytes};
use super::outcome::{Batch, Failure, Report};
use super::resolution;
use super::sample_labels::{LabelError, stored_labels};
use super::series_table::{ScrapedSeries, SeriesTable};
use super::target::Target;

/// Samples further in the future than this are dropped.
const AHEAD_MAX_MS: i64 = 10 * 60 * 1000;
/// The series that the scraper itself adds; the last three only with `extra_scrape_metrics`.
const OWN_SERIES: [&str; 8] = [
    "up",
    "scrape_duration_seconds",
    "scrape_samples_scraped",
    "scrape_samples_post_metric_relabeling",
    "scrape_series_added",
    "scrape_timeout_seconds",
    "scrape_sample_limit",
    "scrape_body_size_bytes",
];
/// A body with more malformed lines than this is rejected entirely.
const MALFORMED_MAX: usize = 100_000;
/// The index of a series that relabelling drops.
const DROPPED: u32 = u32::MAX;

/// Few sample lines are shorter. Limits the preallocation to one sample per this many bytes of body.
const SAMPLE_LINE_BYTES: usize = 24;
/// The metadata of one target is kept up to this size: about 20 000 ordinary metric families.
const METADATA_BYTES_MAX: usize = 4 << 20;

/// The parameters of one scrape.
#[derive(Clone, Copy, Debug)]
pub struct Scrape<'a> {
    pub job: &'a ScrapeConfig,
    pub target: &'a Target,
    /// Milliseconds since 1970; see [`Target::sample_time_ms`].
    pub time_ms: i64,
    /// From the scheduled start until now.
    pub duration: Duration,
}

/// A response with status 200.
pub struct ScrapeResponse<'a> {
    pub format: Format,
    /// Decompressed.
    pub body: &'a [u8],
    /// Called to reserve memory for samples and new series before it is allocated. An error fails the scrape with [`Failure::Refused`].
    pub reserve: &'a mut dyn FnMut(usize) -> Result<(), String>,
}

/// One per target. `S` is the store's reference to a series, created when its labels are first seen; ideally 4 or 8 bytes.
#[derive(Clone, Debug)]
pub struct ScrapeState<S> {
    texts: SeriesMemory<u32>,
    series: SeriesTable<S>,
    own_series: Vec<S>,
    /// Counts the scrapes, from 1.
    scrape: u32,
    metadata: Arc<[Metadata]>,
    metadata_bytes: usize,
    metadata_version: u64,
}

impl<S: Copy> ScrapeState<S> {
    /// An empty state. The seed should be a per-process secret.
    pub fn new(seed: u64) -> Self {
        ScrapeState {
            texts: SeriesMemory::new(seed),
            series: SeriesTable::new(seed),
            own_series: Vec::new(),
            scrape: 0,
            metadata: Arc::default(),
            metadata_bytes: 0,
            metadata_version: 0,
        }
    }

    /// Replaces the store's reference of every known series. The references of other series are not used again.
    pub fn rename(&mut self, mut rename: impl FnMut(S) -> S) {
        self.series.rename(&mut rename);
        self.own_series.iter_mut().for_each(|series| *series = rename(*series));
    }

    /// Must be called when the job's rules or limits have changed. Series that the new rules leave unchanged continue.
    pub fn rules_changed(&mut self) {
        self.texts.clear();
    }

    /// The metadata from the target's last response.
    pub fn metadata(&self) -> &Arc<[Metadata]> {
        &self.metadata
    }

    /// The bytes of [`Self::metadata`] on the heap.
    pub fn metadata_bytes(&self) -> usize {
        self.metadata_bytes
    }

    /// Grows whenever [`Self::metadata`] changes.
    pub fn metadata_version(&self) -> u64 {
        self.metadata_version
    }

    /// The number of stored series in recent responses.
    pub fn series_count(&self) -> usize {
        self.series.len()
    }

    /// Bytes on the heap, excluding metadata.
    pub fn heap_bytes(&self) -> usize {
        self.texts.heap_bytes() + self.series.heap_bytes() + self.own_series.capacity() * size_of::<S>()
    }

    /// Turns a response, or a failure to get one, into the batch to write. Start times are not written, as in Prometheus without
    /// experimental features. `store` is called once per new series to create its reference. `batch` is cleared first.
    pub fn apply(
        &mut self,
        scrape: &Scrape<'_>,
        answer: Result<ScrapeResponse<'_>, Failure>,
        store: &mut dyn FnMut(&LabelSet) -> S,
        batch: &mut Batch<S>,
    ) -> Report {
        self.try_apply(scrape, answer, store, batch, &|| false).unwrap_or_default()
    }

    /// Like [`Self::apply`], but calls `is_late` before each new series and every few hundred samples, and returns `None` if that is true.
    /// Then the same response must be applied again, or a failure; the aborted call does not affect the result.
    pub fn try_apply(
        &mut self,
        scrape: &Scrape<'_>,
        answer: Result<ScrapeResponse<'_>, Failure>,
        store: &mut dyn FnMut(&LabelSet) -> S,
        batch: &mut Batch<S>,
        is_late: &dyn Fn() -> bool,
    ) -> Option<Report> {
        batch.clear();
        batch.stale_at_ms = scrape.time_ms;
        self.scrape = self.scrape.wrapping_add(1).max(1);
        let body_bytes = match &answer {
            Ok(answer) => answer.body.len() as f64,
            Err(Failure::BodyTooLarge { .. }) => -1.0,
            Err(_) => 0.0,
        };
        let is_empty = matches!(&answer, Ok(answer) if answer.body.is_empty());
        let report = match answer {
            Ok(answer) => self.read(scrape, answer, store, batch, is_late)?,
            Err(failure) => Report { failure: Some(failure), ..Report::default() },
        };
        let mut end = |series: &ScrapedSeries<S>| {
            if series.is_tracked {
                batch.stale.push((series.stored, series.is_histogram));
            }
        };
        match report.failure {
            // Its series stay known: an exporter that is starting may expose nothing yet.
            None if is_empty => self.series.fail(&mut end),
            None => self.series.succeed(self.scrape, &mut end),
            Some(_) if report.malformed > 0 => self.series.succeed(self.scrape, &mut end),
            // The body was read to its end, so its series are in the scrape cache.
            Some(Failure::SampleLimit { .. }) => self.series.fail_after_reading(self.scrape, &mut end),
            Some(_) => self.series.fail(&mut end),
        }
        if report.failure.is_some() && report.malformed == 0 {
            batch.clear_samples();
        }
        self.add_own_series(scrape, &report, body_bytes, store, batch);
        Some(report)
    }

    /// Marks all series of a removed target stale, including the scraper's own. The time should be that of the first scrape that did not
    /// happen.
    pub fn end(&mut self, time_ms: i64, batch: &mut Batch<S>) {
        batch.clear();
        batch.stale_at_ms = time_ms;
        self.series.fail(|series| {
            if series.is_tracked {
                batch.stale.push((series.stored, series.is_histogram));
            }
        });
        batch.stale.extend(self.own_series.drain(..).map(|stored| (stored, false)));
    }

    fn read(
        &mut self,
        scrape: &Scrape<'_>,
        answer: ScrapeResponse<'_>,
        store: &mut dyn FnMut(&LabelSet) -> S,
        batch: &mut Batch<S>,
        is_late: &dyn Fn() -> bool,
    ) -> Option<Report> {
        let report = Report::default();
        batch.floats.reserve(self.series.len().min(answer.body.len() / SAMPLE_LINE_BYTES) + OWN_SERIES.len());
        let (series, exposed_times) = (&mut self.series, Vec::new());
        let budget = Budget::new(answer.reserve, is_late);
        let mut reading = Reading { scrape, series, exposed_times, store, batch, report, budget, number: self.scrape, metadata: None };
        let read = exposition::read(answer.format, answer.body, scrape.target.histograms, &mut self.texts, &mut reading);
        let Reading { mut report, metadata, budget, .. } = reading;
        if budget.has_given_up {
            return None;
        }
        if let Some(metadata) = metadata {
            self.metadata_bytes = metadata.iter().map(|it| size_of::<Metadata>() + it.metric.len() + it.help.len() + it.unit.len()).sum();
            self.metadata = metadata.into();
            self.metadata_version += 1;
        }
        if report.malformed > 0 && read.is_ok() {
            // The cache may refer to a series that only a malformed line has, and that is forgotten now.
            self.texts.clear();
        }
        if report.scraped == 0 {
            // No sample was parsed, so the scrape fails as a whole.
            report.malformed = 0;
        }
        let limit = scrape.job.sample_limit;
        if let Err(error) = read {
            // Report the first malformed line: later errors may be caused by it.
            let error = if let Some(Failure::Body(first)) = report.failure.take() { first } else { error };
            report.malformed = 0;
            report.failure = Some(budget.refusal.map_or(Failure::Body(error), Failure::Refused));
        } else if limit > 0 && report.after_relabeling as u64 > limit {
            report.malformed = 0;
            report.failure = Some(Failure::SampleLimit { samples: report.after_relabeling, limit });
        }
        Some(report)
    }

    fn add_own_series(
        &mut self,
        scrape: &Scrape<'_>,
        report: &Report,
        body_bytes: f64,
        store: &mut dyn FnMut(&LabelSet) -> S,
        batch: &mut Batch<S>,
    ) {
        let values = [
            if report.failure.is_none() { 1.0 } else { 0.0 },
            scrape.duration.as_secs_f64(),
            report.scraped as f64,
            report.after_relabeling as f64,
            report.added as f64,
            scrape.target.timeout.as_secs_f64(),
            scrape.job.sample_limit as f64,
            body_bytes,
        ];
        let count = if scrape.job.extra_scrape_metrics == Some(true) { OWN_SERIES.len() } else { 5 };
        for name in OWN_SERIES.iter().take(count).skip(self.own_series.len()) {
            let mut labels = scrape.target.labels.clone();
            labels.put(METRIC_NAME, *name);
            self.own_series.push(store(&labels));
        }
        batch.floats.extend(self.own_series.iter().zip(values).take(count).map(|(stored, value)| (*stored, scrape.time_ms, value)));
        batch.own_floats = count;
    }
}

/// Validates an exposed timestamp; `newest` is that of its series in this body. The storage accepts samples out of order.
fn accept_time(scrape: &Scrape<'_>, newest: &mut i64, time_ms: i64, is_repeated: bool, report: &mut Report) -> bool {
    let left_out = if time_ms > scrape.time_ms.saturating_add(AHEAD_MAX_MS) {
        &mut report.out_of_bounds
    } else if is_repeated && time_ms == *newest {
        &mut report.duplicates
    } else {
        *newest = time_ms.max(*newest);
        return true;
    };
    *left_out += 1;
    false
}

/// One body while it is read.
struct Reading<'a, S> {
    scrape: &'a Scrape<'a>,
    series: &'a mut SeriesTable<S>,
    /// The newest timestamp of each series in this body, by index; empty if the target exposes none.
    exposed_times: Vec<i64>,
    store: &'a mut dyn FnMut(&LabelSet) -> S,
    batch: &'a mut Batch<S>,
    report: Report,
    budget: Budget<'a>,
    number: u32,
    metadata: Option<Vec<Metadata>>,
}

impl<S: Copy> Sink for Reading<'_, S> {
    type Handle = u32;

    fn meet(&mut self, exposed: &LabelSet) -> Result<u32, String> {
        self.budget.check_time()?;
        let target = &self.scrape.target.labels;
        let mut labels = match stored_labels(self.scrape.job, target, exposed) {
            Ok(Some(labels)) => labels,
            Ok(None) => return Ok(DROPPED),
            Err(LabelError::InvalidName(reason)) if self.report.malformed < MALFORMED_MAX => {
                self.report.malformed += 1;
                self.report.failure.get_or_insert(Failure::Refused(reason));
                return Ok(DROPPED);
            }
            Err(error) => {
                // The sample that fails the scrape was read, too.
                self.report.scraped += 1;
                return Err(error.to_string());
            }
        };
        let name = labels.get(METRIC_NAME);
        // A target may expose a series that the scraper writes itself.
        if OWN_SERIES.contains(&name) && labels.len() == target.len() + 1 && target.iter().all(|(name, value)| labels.get(name) == value) {
            let name = format!("exported_{name}");
            labels.put(METRIC_NAME, name);
        }
        self.series.place(&labels, |labels| self.budget.take(new_series_bytes(labels, target)).map(|()| (self.store)(labels)))
    }

    fn sample(&mut self, place: u32, sample: &ExposedSample<'_>) -> Result<(), String> {
        self.report.scraped += 1;
        let Some(series) = self.series.get_mut(place) else { return self.budget.take(DROPPED_BYTES) };
        self.budget.take(SAMPLE_BYTES)?;
        self.report.after_relabeling += 1;
        let exposed_ms = sample.timestamp_ms.filter(|_| self.scrape.job.honor_timestamps);
        let time_ms = exposed_ms.unwrap_or(self.scrape.time_ms);
        let is_repeated = std::mem::replace(&mut series.seen, self.number) == self.number;
        let is_new = !is_repeated && !series.is_known;
        let limit = self.scrape.job.sample_limit;
        self.report.added += usize::from(is_new && (limit == 0 || self.report.after_relabeling as u64 <= limit));
        let is_accepted = if exposed_ms.is_some() {
            self.batch.has_timestamps = true;
            self.exposed_times.resize(self.exposed_times.len().max(place as usize + 1), i64::MIN);
            accept_time(self.scrape, &mut self.exposed_times[place as usize], time_ms, is_repeated, &mut self.report)
        } else {
            self.report.duplicates += usize::from(is_repeated);
            !is_repeated
        };
        if !is_accepted {
            let value = match sample.value {
                Value::Float(value) => value,
                Value::Histogram(histogram) => histogram.sum,
            };
            // If a count has just become positive, this sample is the first that it counted.
            let Batch { first_duplicate, first_out_of_bounds, .. } = &mut *self.batch;
            for (count, first) in [(self.report.duplicates, first_duplicate), (self.report.out_of_bounds, first_out_of_bounds)] {
                if count > 0 {
                    first.get_or_insert((series.stored, time_ms, value));
                }
            }
            return Ok(());
        }
        series.is_tracked = exposed_ms.is_none() || self.scrape.job.track_timestamps_staleness;
        series.is_histogram = matches!(sample.value, Value::Histogram(_));
        let stored = series.stored;
        match sample.value {
            Value::Float(value) => self.batch.floats.push((stored, time_ms, value)),
            Value::Histogram(histogram) => {
                self.budget.take(histogram_bytes(histogram))?;
                let mut histogram = histogram.clone();
                let job = self.scrape.job;
                let limit = usize::try_from(job.native_histogram_bucket_limit).unwrap_or(usize::MAX);
                resolution::limit(&mut histogram, job.native_histogram_min_bucket_factor, limit)?;
                self.batch.histograms.push((stored, time_ms, histogram));
            }
        }
        if !sample.exemplars.is_empty() {
            self.exemplars(stored, sample)?;
        }
        Ok(())
    }

    fn floats(&mut self, mut samples: &[(u32, f64)]) -> Result<(), String> {
        loop {
            let (before, time_ms) = (self.batch.floats.len(), self.scrape.time_ms);
            let continued = self.series.continue_floats(self.number, samples);
            self.batch.floats.extend(continued.map(|(stored, value)| (stored, time_ms, value)));
            let count = self.batch.floats.len() - before;
            self.report.scraped += count;
            self.report.after_relabeling += count;
            self.budget.take(count * SAMPLE_BYTES)?;
            let [(place, value), rest @ ..] = &samples[count..] else { return Ok(()) };
            self.sample(*place, &ExposedSample::float(*value, None))?;
            samples = rest;
        }
    }

    fn skip_exemplar(&mut self) {
        self.report.exemplars_refused += 1;
    }

    fn skip_malformed(&mut self, error: &dyn Fn() -> ReadError) -> bool {
        self.report.malformed += 1;
        self.report.failure.get_or_insert_with(|| Failure::Body(error()));
        self.report.malformed <= MALFORMED_MAX
    }

    fn leave_out(&mut self, reason: &dyn Fn() -> String) {
        self.report.left_out.get_or_insert_with(|| (0, reason())).0 += 1;
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), String> {
        self.budget.take(bytes)
    }

    fn metadata(&mut self, families: Option<Vec<Metadata>>) {
        let Some(families) = families else { return };
        let (mut kept, mut bytes) = (Vec::new(), 0);
        for family in families.into_iter().map(Metadata::shortened) {
            bytes += size_of::<Metadata>() + family.metric.len() + family.help.len() + family.unit.len();
            if bytes > METADATA_BYTES_MAX {
                let name = &family.metric;
                self.leave_out(&|| {
                    format!("the metadata from {name:.200} on is not kept: a target may have 4 MiB; shorten the help texts")
                });
                break;
            }
            // Metadata is kept until the target changes it. The clone has no spare capacity.
            kept.push(family.clone());
        }
        kept.shrink_to_fit();
        self.metadata = Some(kept);
    }
}

impl<S: Copy> Reading<'_, S> {
    /// The exemplars of a histogram, which can have several, must have timestamps.
    fn exemplars(&mut self, stored: S, sample: &ExposedSample<'_>) -> Result<(), String> {
        for exemplar in sample.exemplars {
            let characters: usize = exemplar.labels.iter().map(|(name, value)| name.chars().count() + value.chars().count()).sum();
            let lacks_time = exemplar.timestamp_ms.is_none() && matches!(sample.value, Value::Histogram(_));
            if characters > LABEL_CHARS_MAX || lacks_time {
                self.report.exemplars_refused += 1;
                continue;
            }
            self.budget.take(2 * (size_of_val(exemplar) + exemplar.labels.bytes()))?;
            self.batch.exemplars.push((stored, exemplar.clone()));
        }
        Ok(())
    }
}
