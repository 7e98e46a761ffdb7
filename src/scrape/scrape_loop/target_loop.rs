//! Scrapes one target on its schedule, for as long as this node owns it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use model::labels::LabelSet;
use scraping::scrape_target::{Batch, Failure, Report, Scrape, ScrapeResponse, Target};
use storage::Metadata;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::cache::ScrapeCache;
use super::failure_log;
use super::left_out;
use super::outbox::{Outbox, PendingScrape};
use super::parsers::{Level, page_bytes_max};
use super::quota::Quota;
use super::reachability::{Reachability, is_unreachable};
use super::request::{Job, RawResponse, ScrapeError};
use super::schedule::{hand_over_ms, interval_ms, next_scrape_time, sleep_until};
use super::staging;
use crate::clock;
use crate::coordination::contact::Contact;
use crate::fairness::{BudgetExceeded, Lease, Share};
use crate::ingest::origin::Origin;
use crate::ingest::refusals::RefusalCause;
use crate::scrape::metrics::ScrapeMetrics;
use crate::system::cpu_time::CpuTimer;
use crate::system::inline_pause::InlinePause;
use crate::system::mutex::Mutex;
use crate::system::supervision::restart_after_panics;
use formats::columns::SampleColumns;

/// Metadata is written again after this many scrapes, in case a shard had no room for it.
const METADATA_EVERY: u32 = 240;
/// After a target's metadata is written, changes to it wait for as long as it takes at this rate: seconds for usual exporters.
const METADATA_BYTES_PER_SECOND: u64 = 32 << 10;

/// The memory of a known exemplar: its hash, with the hash table's overhead.
const EXEMPLAR_BYTES: usize = 11;

/// The number of scrapes whose stale markers are kept while this node has no contact with the leader.
const WITHHELD_MAX: usize = 4;

/// If the timer fires more than this before a scrape's time, the scrape is rescheduled.
const EARLY_MS_MAX: i64 = 1000;

/// The CPU time that an inline parse may take: enough for some thousand cached series.
const QUICK_PARSE: Duration = Duration::from_millis(2);
/// The CPU time that any other parse may take, unless `scrape_timeout` is longer: enough for millions of series.
const PARSE_TIME_MAX: Duration = Duration::from_secs(20);

/// What all loops of a node share.
pub struct LoopContext {
    pub outbox: Arc<Outbox>,
    pub reachability: Arc<Reachability>,
    pub contact: Contact,
    pub metrics: Arc<ScrapeMetrics>,
    pub inline_pause: InlinePause,
}

/// What a loop should do. A closed channel means that the target has moved or the node is stopping: the loop ends without stale markers.
#[derive(Clone)]
pub enum Command {
    Scrape(Arc<Assignment>),
    /// The target has disappeared from service discovery.
    Gone,
}

pub struct Assignment {
    pub job: Arc<Job>,
    pub target: Arc<Target>,
    /// The job's number of targets, if it exceeds `target_limit`. Then no request is made.
    pub over_limit: Option<usize>,
}

/// The result of the last scrape.
#[derive(Clone, Debug, PartialEq)]
pub struct Outcome {
    /// `None` after a success.
    pub failure: Option<String>,
    /// Describes samples of recent scrapes that were rejected.
    pub warning: Option<String>,
    pub began_ms: i64,
    pub duration: Duration,
}

/// The scrape loop of one target.
pub struct TargetLoop {
    context: Arc<LoopContext>,
    quota: Arc<Quota>,
    origin: Arc<Origin>,
    /// How long a rejection is shown as a warning. The last scrape may not be written yet.
    warns_for: Duration,
    /// This target's share of the memory for scrapes.
    share: Arc<Share>,
    /// The same for the labels of scrapes that wait.
    label_share: Arc<Share>,
    outcome: Mutex<Option<Outcome>>,
    cache: Mutex<ScrapeCache>,
    cache_lease: Mutex<Lease>,
    parser_level: Level,
    own_times: staging::OwnTimes,
    /// The cache's metadata, for the API: the cache is locked for a whole parse, which may take many seconds.
    metadata: Mutex<Arc<[Metadata]>>,
    /// When it may be written again. Not in the cache, which may be dropped after each scrape.
    next_metadata_write: Mutex<Instant>,
    /// Stale markers from scrapes without contact with the leader. They are written later, which is harmless if another node has continued
    /// the series.
    withheld: Mutex<Vec<(Vec<SampleColumns>, Lease)>>,
    /// Resolves when the stale markers of the last failed scrape are written. After newer samples they would be rejected.
    markers_written: Mutex<Option<oneshot::Receiver<()>>>,
}

/// A parsed scrape.
struct ParsedScrape {
    report: Report,
    pending: PendingScrape,
    /// Set if the scrape failed for lack of memory.
    over_budget: Option<BudgetExceeded>,
}

impl TargetLoop {
    pub fn new(context: Arc<LoopContext>, quota: Arc<Quota>, first: &Assignment) -> TargetLoop {
        let name = format!("{:.1000} of job {}", first.target.url, first.job.config.job_name);
        TargetLoop {
            origin: Arc::new(Origin::of_target(quota.sender_id(), name)),
            warns_for: first.target.interval.saturating_add(first.target.timeout).saturating_add(Duration::from_secs(1)),
            share: quota.in_flight.member(),
            label_share: quota.overhead.member(),
            cache_lease: Mutex::new(quota.caches.member().lease()),
            context,
            quota,
            parser_level: Level::default(),
            own_times: staging::OwnTimes::default(),
            outcome: Mutex::default(),
            cache: Mutex::new(ScrapeCache::new(&first.job, &first.target)),
            metadata: Mutex::default(),
            next_metadata_write: Mutex::new(Instant::now()),
            withheld: Mutex::default(),
            markers_written: Mutex::default(),
        }
    }

    /// `None` before the first scrape.
    pub fn outcome(&self) -> Option<Outcome> {
        Some(Outcome { warning: self.origin.last_refusal(self.warns_for), ..self.outcome.lock().clone()? })
    }

    /// The target's metadata for the metric families that `is_wanted` selects.
    pub fn metadata(&self, is_wanted: impl Fn(&Metadata) -> bool) -> Vec<Metadata> {
        let metadata = Arc::clone(&self.metadata.lock());
        metadata.iter().filter(|family| is_wanted(family)).cloned().collect()
    }

    /// Runs until the target has moved, or has been gone for a while.
    pub async fn run(self: Arc<Self>, commands: watch::Receiver<Command>) {
        let recover = || {
            let command = commands.borrow().clone();
            if let Command::Scrape(assignment) = command {
                self.recover(&assignment, "the scrape loop has panicked");
            }
        };
        // Nothing else would start the loop again until the list of targets changes. It is stopped by closing `commands`.
        let follow = || self.quota.outgoing.run(Box::pin(Arc::clone(&self).follow(commands.clone())));
        restart_after_panics(follow, recover, &CancellationToken::new()).await;
    }

    /// Reports an internal error, and drops the cache, which it may have left inconsistent.
    fn recover(&self, assignment: &Assignment, cause: &str) {
        *self.cache.lock() = ScrapeCache::new(&assignment.job, &assignment.target);
        let failure = format!("an internal error has ended the scrape, please report it with the node's log: {cause}");
        self.context.outbox.lose(&self.origin, RefusalCause::Aborted, 0, &failure);
        *self.outcome.lock() = Some(Outcome { failure: Some(failure), warning: None, began_ms: clock::now_ms(), duration: Duration::ZERO });
    }

    async fn follow(self: Arc<Self>, mut commands: watch::Receiver<Command>) {
        let mut last: Option<(i64, Instant)> = None;
        let mut target: Option<Arc<Target>> = None;
        loop {
            let command = commands.borrow_and_update().clone();
            let Command::Scrape(assignment) = command else {
                // A loop that has not scraped yet has no series to end.
                let Some((target, (last_ms, _))) = target.as_ref().zip(last) else { return };
                if self.wait_for_end(target, last_ms, &mut commands).await {
                    return;
                }
                continue;
            };
            target = Some(Arc::clone(&assignment.target));
            let planned_ms = next_scrape_time(&assignment.target, last.map(|(planned_ms, _)| planned_ms), clock::now_ms());
            tokio::select! {
                () = sleep_until(assignment.target.start_ms(planned_ms)) => {}
                changed = commands.changed() => match changed {
                    Ok(()) => continue,
                    Err(_) => return,
                },
            }
            if assignment.target.start_ms(planned_ms) - clock::now_ms() > EARLY_MS_MAX {
                // The time was set back meanwhile.
                continue;
            }
            let began = Instant::now();
            if clock::now_ms() - planned_ms >= interval_ms(&assignment.target) {
                // The process was paused. Only the latest missed scrape is done.
                last = Some((planned_ms, began));
                continue;
            }
            if let Some((_, before)) = last {
                self.context.metrics.began_after(assignment.target.interval, began - before);
            }
            let is_first = last.replace((planned_ms, began)).is_none();
            // Boxed, so that a loop has the memory of a scrape only while it scrapes.
            Box::pin(self.scrape(&assignment, planned_ms, is_first, began, &commands)).await;
        }
    }

    async fn scrape(
        self: &Arc<Self>,
        assignment: &Arc<Assignment>,
        planned_ms: i64,
        is_first: bool,
        began: Instant,
        commands: &watch::Receiver<Command>,
    ) {
        let LoopContext { outbox, reachability, contact, metrics, .. } = &*self.context;
        let (unconfirmed, began_ms) = (clock::Unconfirmed::now(), clock::now_ms());
        let late = Duration::from_millis(u64::try_from(began_ms - planned_ms).unwrap_or(0));
        let had_contact = contact.is_fresh_since(began.checked_sub(late).unwrap_or(began));
        // Otherwise another node may do the same scrape, and both must use the same timestamp.
        let is_alone = had_contact && !is_first;
        if !is_alone && late > assignment.target.timeout {
            // It is too late for that timestamp, and another node has probably done the scrape.
            return;
        }
        let may_be_repeated = began_ms - planned_ms < hand_over_ms(&assignment.target);
        let time_ms = match is_alone && !may_be_repeated {
            true => assignment.target.sample_time_ms(planned_ms, began_ms),
            false => planned_ms,
        };
        // The request counts until its answer is parsed, because the target may have left its pool by then.
        let (mut held, mut request) = (self.share.lease(), self.quota.request(&assignment.target));
        let answer = match assignment.over_limit {
            Some(targets) => Err(Failure::TargetLimit { targets, limit: assignment.job.config.target_limit }.into()),
            None => match &mut request {
                // A target can make its connection hold more than is counted, at any point of the exchange.
                Ok(request) => {
                    let asking = reachability.ask(&assignment.job, &assignment.target, &self.quota, &mut held);
                    request.while_idle(Box::pin(asking)).await.unwrap_or_else(|refusal| Err(ScrapeError::BudgetExceeded(refusal)))
                }
                Err(refusal) => Err(ScrapeError::BudgetExceeded(*refusal)),
            },
        };
        let had_no_response = is_unreachable(&answer);
        let mut parsed = match self.parse_off_thread_if_large(assignment, time_ms, began, answer, held).await {
            Ok(parsed) => parsed,
            Err(cause) => return self.recover(assignment, &cause),
        };
        drop(request);
        let failure = parsed.report.failure.as_ref().map(ToString::to_string);
        metrics.scraped(&parsed.report);
        if let Some(failure) = &failure {
            failure_log::write(&assignment.job.config, &assignment.target.url, failure, began_ms);
        }
        // A page with malformed lines has samples to write, and any other node would see the same.
        let has_failed = failure.is_some() && parsed.report.malformed == 0;
        *self.outcome.lock() = Some(Outcome { failure, warning: None, began_ms, duration: began.elapsed() });
        if let Some(reading) = unconfirmed {
            return self.submit_when_confirmed(parsed, has_failed, reading, commands.clone());
        }
        self.keep_order(&mut parsed.pending, has_failed, assignment.target.interval).await;
        if let Some(over_budget) = parsed.over_budget {
            metrics.scrapes_lost.add(1);
            // If other targets or buffered samples have filled the memory, this target is not at fault.
            let is_target_down = over_budget.is_large() && !outbox.is_backed_up();
            return self.submit(parsed, true, had_contact && is_target_down, commands);
        }
        if !had_no_response {
            return self.submit(parsed, has_failed, had_contact, commands);
        }
        // The next scrape does not wait for the peers' answers.
        let (this, assignment, commands) = (Arc::clone(self), Arc::clone(assignment), commands.clone());
        tokio::spawn(async move {
            let is_target_down = this.context.reachability.is_target_down(&assignment.job, &assignment.target, began).await;
            this.submit(parsed, true, had_contact && is_target_down, &commands);
        });
    }

    /// Writes a scrape taken while this node was cut off, once its clock is confirmed. The next scrape does not wait for that.
    fn submit_when_confirmed(
        self: &Arc<Self>,
        mut parsed: ParsedScrape,
        has_failed: bool,
        reading: clock::Unconfirmed,
        commands: watch::Receiver<Command>,
    ) {
        let this = Arc::clone(self);
        this.context.metrics.scrapes_lost.add(parsed.over_budget.is_some().into());
        if has_failed && parsed.pending.staged.markers.is_empty() {
            return self.submit(parsed, true, false, &commands);
        }
        tokio::spawn(async move {
            if this.context.outbox.hold_until_confirmed(&mut parsed.pending, reading).await {
                this.submit(parsed, has_failed, false, &commands);
            }
        });
    }

    /// Waits up to half an interval for the previous scrape's stale markers, and makes the next scrape wait for those of this one.
    async fn keep_order(&self, pending: &mut PendingScrape, has_failed: bool, interval: Duration) {
        let (written, next) = (has_failed && !pending.staged.markers.is_empty()).then(oneshot::channel).unzip();
        pending.written = written;
        let before = std::mem::replace(&mut *self.markers_written.lock(), next);
        if let Some(before) = before.filter(|_| !has_failed) {
            let _ = tokio::time::timeout(interval / 2, before).await;
        }
    }

    /// Writes a scrape. `up == 0` and stale markers are withheld unless `is_sure`, and this node has leader contact and owns the target.
    fn submit(&self, parsed: ParsedScrape, has_failed: bool, is_sure: bool, commands: &watch::Receiver<Command>) {
        let LoopContext { outbox, contact, metrics, .. } = &*self.context;
        let may_report_failure = is_sure && contact.is_fresh() && is_own(commands);
        let mut pending = parsed.pending;
        if may_report_failure {
            for (markers, lease) in self.withheld.lock().drain(..).rev() {
                pending.staged.markers.splice(..0, markers);
                pending.staged.leases.push(Arc::new(lease));
            }
            return if has_failed { outbox.send_soon(pending) } else { outbox.send(pending) };
        }
        let markers = std::mem::take(&mut pending.staged.markers);
        if has_failed {
            metrics.failures_withheld.add(1);
        } else {
            outbox.send(pending);
        }
        let Some(label_bytes) = markers.first().map(SampleColumns::kept_bytes) else { return };
        // They count as cache. In the memory for scrapes they could keep out the scrape that would release them.
        let (mut withheld, mut lease) = (self.withheld.lock(), self.quota.caches.lease());
        if withheld.len() < WITHHELD_MAX && lease.grow(label_bytes + markers.iter().map(SampleColumns::bytes).sum::<usize>()).is_ok() {
            withheld.push((markers, lease));
        }
    }

    /// Parses inline what is quick, and anything else on a blocking thread. An error is internal to this node.
    async fn parse_off_thread_if_large(
        self: &Arc<Self>,
        assignment: &Arc<Assignment>,
        time_ms: i64,
        began: Instant,
        mut answer: Result<RawResponse, ScrapeError>,
        mut held: Lease,
    ) -> Result<ParsedScrape, String> {
        {
            let (pause, start, timer) = (&self.context.inline_pause, Instant::now(), CpuTimer::start());
            let is_inline = self.cache.lock().expects_quick_parse(&assignment.job, answer.is_ok())
                && !pause.is_on(assignment.target.hash, start)
                && answer.as_mut().ok().is_none_or(|response| assignment.job.unpack_if_small(response, &mut held));
            let parsed =
                if is_inline { self.parse(assignment, (time_ms, began), answer.clone(), &mut held, QUICK_PARSE) } else { Ok(None) };
            // Also if only the decompression has run.
            pause.record(assignment.target.hash, start, start + timer.elapsed());
            if let Some(parsed) = parsed? {
                return Ok(parsed);
            }
        }
        let (target_loop, hash, assignment) = (Arc::clone(self), assignment.target.hash, Arc::clone(assignment));
        let parse = move |attempt: Option<Duration>| {
            let time_max = attempt.unwrap_or(assignment.target.timeout.max(PARSE_TIME_MAX));
            let mut parse = |answer, time_max| target_loop.parse(&assignment, (time_ms, began), answer, &mut held, time_max);
            let parsed = parse(answer.clone(), time_max)?;
            let cure = "let the target expose less, use simpler metric_relabel_configs, or raise scrape_timeout";
            let failure = || Failure::Refused(format!("parsing the answer takes more than {time_max:?} of CPU time; {cure}")).into();
            if parsed.is_some() || attempt.is_some() { Ok(parsed) } else { parse(Err(failure()), Duration::MAX) }
        };
        self.quota.parsers.run(hash, &self.parser_level, parse).await
    }

    /// Parses the response, stages its samples and moves `held` into the result. `None` if that takes longer than `time_max`.
    fn parse(
        &self,
        assignment: &Assignment,
        (time_ms, began): (i64, Instant),
        answer: Result<RawResponse, ScrapeError>,
        held: &mut Lease,
        time_max: Duration,
    ) -> Result<Option<ParsedScrape>, String> {
        let (Assignment { job, target, .. }, timer) = (assignment, CpuTimer::start());
        let secrets = answer.as_ref().map(|packed| packed.secrets.clone()).unwrap_or_default();
        let (is_late, held_before) = (|| timer.exceeds(time_max), held.bytes());
        let unpacked = answer.and_then(|packed| job.unpack(packed, held, &is_late));
        let unpacked_bytes = held.bytes() - held_before;
        let mut over_budget = if let Err(ScrapeError::BudgetExceeded(refusal)) = unpacked { Some(refusal) } else { None };
        let mut reserve = |bytes| held.grow(bytes).map_err(|refusal| too_large(over_budget.insert(refusal)));
        let answer = match &unpacked {
            Ok((format, body)) => Ok(ScrapeResponse { format: *format, body, reserve: &mut reserve }),
            Err(ScrapeError::Failed(failure)) => Err(failure.clone()),
            Err(ScrapeError::BudgetExceeded(refusal)) => Err(Failure::Refused(too_large(refusal))),
        };
        let mut cache = self.cache.lock();
        let ScrapeCache { state, keys, job: known_job, metadata_sent, scrapes_since, exemplars, was_quick } = &mut *cache;
        if !Arc::ptr_eq(known_job, job) {
            state.rules_changed();
            *known_job = Arc::clone(job);
        }
        let scrape = Scrape { job: &job.config, target, time_ms, duration: began.elapsed() };
        let mut batch = Batch::default();
        let store = &mut |labels: &LabelSet| keys.add(&target.labels, labels);
        let may_fit = !is_late() && !unpacked.as_ref().is_ok_and(|(_, body)| body.len() > page_bytes_max(time_max));
        let Some(mut report) = may_fit.then(|| state.try_apply(&scrape, answer, store, &mut batch, &is_late)).flatten() else {
            // The rest stays charged: the next attempt finds the new series in the cache.
            let _ = held.resize(held.bytes() - unpacked_bytes);
            return Ok(None);
        };
        if report.failure.is_some() && unpacked.as_ref().is_ok_and(|(_, body)| secrets.may_be_in(body)) {
            report.failure = report.failure.map(Failure::without_quotes);
        }
        left_out::record(self.context.outbox.refusals(), &self.origin, &report, &batch, keys);
        report.failure = report.failure.map(Failure::shortened);
        if report.failure.is_some() {
            // The failure is shown instead, until a scrape succeeds.
            self.origin.forget_refusal();
        }
        *was_quick = report.failure.is_none() && report.scraped > 0 && !timer.exceeds(QUICK_PARSE);
        *scrapes_since = scrapes_since.saturating_add(1);
        let is_metadata_due =
            (*metadata_sent != state.metadata_version() || *scrapes_since >= METADATA_EVERY) && began >= *self.next_metadata_write.lock();
        let metadata = if is_metadata_due { &state.metadata()[..] } else { &[][..] };
        if report.failure.is_none() || report.malformed > 0 {
            staging::keep_new_exemplars(&mut batch, exemplars);
        }
        let staged = staging::stage(&batch, keys, metadata, &self.label_share, held).map_err(|error| error.to_string())?;
        if !metadata.is_empty() && staged.lost.is_none() {
            *self.next_metadata_write.lock() = began + Duration::from_secs(state.metadata_bytes() as u64 / METADATA_BYTES_PER_SECOND);
            (*metadata_sent, *scrapes_since) = (state.metadata_version(), 0);
        }
        keys.tidy(state);
        let mut lease = self.cache_lease.lock();
        if let Err(refusal) =
            lease.resize(keys.bytes() + state.heap_bytes() + state.metadata_bytes() + exemplars.capacity() * EXEMPLAR_BYTES)
        {
            (*cache, *lease) = (ScrapeCache::new(&assignment.job, &assignment.target), self.quota.caches.member().lease());
            let warning = format!("the scrape cache is not kept, so series that disappear get no stale markers: {}", too_large(&refusal));
            self.context.outbox.refusals().record_request(&self.origin, RefusalCause::Warning, &warning);
        }
        *self.metadata.lock() = Arc::clone(cache.state.metadata());
        let held = std::mem::replace(held, self.share.lease());
        let pending = PendingScrape { is_timestamped: self.own_times.may_meet_stored(&batch, time_ms), ..self.pending(staged, held) };
        Ok(Some(ParsedScrape { report, pending, over_budget }))
    }

    fn pending(&self, staged: staging::Staged, held: Lease) -> PendingScrape {
        let (origin, quota) = (Arc::clone(&self.origin), Arc::clone(&self.quota));
        PendingScrape { origin, quota, is_timestamped: false, staged, held, written: None }
    }

    /// Waits two intervals and a tenth for a target that has disappeared, as Prometheus does. Then it writes stale markers at the time of
    /// the first missed scrape. Returns false if the target has come back.
    async fn wait_for_end(&self, target: &Target, last_ms: i64, commands: &mut watch::Receiver<Command>) -> bool {
        let interval_ms = interval_ms(target);
        let first_ms = next_scrape_time(target, Some(last_ms), clock::now_ms());
        let mut end_ms = target.next_scrape_ms(clock::now_ms()).saturating_add(interval_ms).saturating_add(interval_ms / 10);
        loop {
            tokio::select! {
                () = sleep_until(end_ms) => {}
                changed = commands.changed() => return changed.is_err(),
            }
            if self.context.contact.is_fresh() {
                break;
            }
            // Without contact with the leader, this node's list of targets may be outdated.
            end_ms = clock::now_ms() + 1000;
        }
        let mut cache = self.cache.lock();
        let ScrapeCache { state, keys, .. } = &mut *cache;
        let mut batch = Batch::default();
        state.end(first_ms, &mut batch);
        let mut held = self.share.lease();
        match staging::stage(&batch, keys, &[], &self.label_share, &mut held) {
            Ok(staged) => self.context.outbox.send(self.pending(staged, held)),
            Err(error) => self.context.outbox.lose(&self.origin, error.cause(), 0, &error.to_string()),
        }
        true
    }
}

fn too_large(refusal: &BudgetExceeded) -> String {
    format!("{refusal}; let the target expose less, drop series with metric_relabel_configs, or raise the setting")
}

/// Whether this node still owns the target.
fn is_own(commands: &watch::Receiver<Command>) -> bool {
    commands.has_changed().is_ok() && matches!(&*commands.borrow(), Command::Scrape(_))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiting_loop_is_small() {
        fn future_bytes<F>(_: impl Fn(Arc<TargetLoop>, watch::Receiver<Command>) -> F) -> usize {
            size_of::<F>()
        }
        assert!(future_bytes(TargetLoop::follow) < 2 << 10);
    }
}
