//! One period in which this node runs the alert manager: from loading the state until another node takes over.
//!
//! A caller that changes the state waits until the change is committed. Changes that arrive during a write share the next one. A
//! notification is sent after it is committed as pending, and only while this node leads; its outcome is committed too. Any failed write
//! stops the alert manager on this node, because another may have taken over. Whichever node starts it next loads the stored state.
//!
//! The state lives on a dedicated thread, which runs short jobs. The [`Scheduler`] shares out its time, so a flush waits for only a few
//! jobs however many callers there are. Readers only take a snapshot. It is always the same thread, because a regular expression keeps up
//! to 2 MiB of cache for each thread that uses it.
//!
//! This is the only place from which notifications are started (ARCHITECTURE.md, decision 18).

use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use alerting::manager::notification::Notification;
use alerting::manager::{AlertCounts, Outcome, Snapshot};
use raft::Node;
use tokio::sync::{Notify, oneshot, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::commit::Commit;
use super::failure_log::FailureLog;
use super::keys::EPOCH;
use super::scheduler::{Queue, Scheduler};
use super::secret_files::SecretFiles;
use super::sender::Sender;
use super::state::{ManagerContext, ManagerState};
use crate::clock;
use crate::coordination::ownership::{Epoch, leadership_lost};
use crate::coordination::store::{self, StoreError};
use crate::system::blocking::spawn_blocking;
use crate::system::cpu_time::CpuTimer;
use crate::system::mutex::Mutex;
use crate::system::priority::as_batch;

/// The maximum sleep, so that a stepped clock is noticed.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Counting scans all alerts, and finding the next flush scans all groups, so both run less often when there are many. A flush that is
/// already scheduled is not delayed.
const COUNT_PAUSE_PER_ALERT: Duration = Duration::from_micros(100);
const COUNT_PAUSE_MAX: Duration = Duration::from_secs(5);
const FLUSH_PAUSE_PER_GROUP: Duration = Duration::from_micros(10);
/// At shutdown, notifications in flight have this long to finish.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// This leadership has ended. The request may have been applied; retry it.
#[derive(Debug, thiserror::Error)]
#[error("this node does not run the alert manager any more")]
pub struct NotLeader;

pub struct Leadership {
    node: Arc<Node>,
    epoch: Epoch,
    /// The state thread ends when this is dropped.
    jobs: mpsc::Sender<Job>,
    /// For metrics; at most [`COUNT_PAUSE_MAX`] old.
    counts: Mutex<AlertCounts>,
    context: ManagerContext,
    /// Notified when there may be changes to commit.
    changed: Arc<Notify>,
    /// The number of committed changes.
    committed: watch::Sender<u64>,
    ended: CancellationToken,
    /// Notifications in flight.
    sending: TaskTracker,
    failures: FailureLog,
}

struct Job {
    queue: Queue,
    sender: String,
    work: Box<dyn FnOnce(&mut ManagerState) + Send>,
}

impl Leadership {
    /// Starts a new epoch and loads the state.
    pub async fn begin(node: Arc<Node>, context: ManagerContext) -> anyhow::Result<Arc<Leadership>> {
        let kv = store::read(&node, store::deadline()).await?;
        let mut epoch = Epoch::of(&kv, EPOCH);
        // Checked after the read, so that a deposed leader cannot take the epoch from its successor.
        anyhow::ensure!(node.leads_meta(), "another node runs the alert manager now");
        epoch.advance(&node, &node.id(), Vec::new(), store::deadline()).await?;
        // This read has everything that earlier leaders wrote.
        let (kv, thread_context) = (store::read(&node, store::deadline()).await?, context.clone());
        let jobs =
            start_state_thread(move || ManagerState::load(thread_context, &kv, clock::now_ms())).await.map_err(anyhow::Error::msg)?;
        let (changed, committed, ended) = (Arc::default(), watch::Sender::new(0), CancellationToken::new());
        let (counts, sending) = (Mutex::default(), TaskTracker::new());
        Ok(Arc::new(Leadership { node, epoch, jobs, counts, context, changed, committed, ended, sending, failures: FailureLog::default() }))
    }

    /// Returns when the leadership is lost, a write has failed, or `stop` is cancelled.
    pub async fn run(self: Arc<Self>, sender: Arc<Sender>, stop: CancellationToken) {
        // Also after a panic.
        let _ends = self.ended.clone().drop_guard();
        let committing = self.commit_changes();
        tokio::pin!(committing);
        tokio::select! {
            () = &mut committing => {}
            () = self.flush_groups(&sender) => {}
            () = self.count_alerts() => {}
            () = leadership_lost(&self.node) => {}
            () = stop.cancelled() => {
                // The next leader repeats the notifications that have no outcome.
                self.sending.close();
                let drained = tokio::time::timeout(DRAIN_TIMEOUT, self.sending.wait());
                tokio::select! {
                    () = &mut committing => {}
                    _ = drained => {}
                }
            }
        }
    }

    pub fn has_ended(&self) -> bool {
        self.ended.is_cancelled()
    }

    /// Runs `work` on the state, and returns its result once all changes so far are committed.
    pub async fn work<T: Send + 'static>(
        &self,
        queue: Queue,
        work: impl FnOnce(&mut ManagerState, i64) -> T + Send + 'static,
    ) -> Result<T, NotLeader> {
        let (answer, change_number) = self.change(queue, "", work).await?;
        self.until_committed(change_number).await.map(|()| answer)
    }

    /// Like [`Self::work`], but calls `part` until it returns a result, and lets other jobs run in between. At most two parts are
    /// uncommitted at a time, so that a flush never waits for a large write. Senders get equal time, and a limited share of each
    /// commit, against which the request's `bytes` count.
    pub async fn work_in_parts<T: Send + 'static>(
        &self,
        queue: Queue,
        sender: &str,
        mut bytes: usize,
        mut part: impl FnMut(&mut ManagerState, i64) -> Option<T> + Send + 'static,
    ) -> Result<T, NotLeader> {
        let mut before = 0;
        loop {
            let name = sender.to_owned();
            let job = move |state: &mut ManagerState, now_ms| (state.within_share(&name, bytes, |state| part(state, now_ms)), part);
            let ((answer, rest), change_number) = self.change(queue, sender, job).await?;
            match answer {
                Some(Some(answer)) => return self.until_committed(change_number).await.map(|()| answer),
                Some(None) => {
                    bytes = 0;
                    self.until_committed(std::mem::replace(&mut before, change_number)).await?;
                }
                None => self.until_committed(change_number).await?,
            }
            part = rest;
        }
    }

    /// Returns a committed snapshot and its time, after confirming that this node still leads.
    pub async fn snapshot(&self) -> Result<(Snapshot, i64), NotLeader> {
        let answer = self.work(Queue::Readers, |state, now_ms| (state.manager.snapshot(), now_ms)).await?;
        store::read(&self.node, store::deadline()).await.map_err(|_| NotLeader)?;
        if self.node.leads_meta() && !self.has_ended() { Ok(answer) } else { Err(NotLeader) }
    }

    pub fn counts(&self) -> AlertCounts {
        *self.counts.lock()
    }

    /// Also returns the number of the change, which is not committed yet.
    async fn change<T: Send + 'static>(
        &self,
        queue: Queue,
        sender: &str,
        work: impl FnOnce(&mut ManagerState, i64) -> T + Send + 'static,
    ) -> Result<(T, u64), NotLeader> {
        let (node, changed) = (Arc::clone(&self.node), Arc::clone(&self.changed));
        let change = move |state: &mut ManagerState| {
            let now_ms = clock::now_ms();
            state.follow_config(&node.meta().kv, now_ms);
            let answer = work(state, now_ms);
            state.change_number += 1;
            // Inside the job, because the caller may be cancelled.
            changed.notify_one();
            (answer, state.change_number)
        };
        self.run_job(queue, sender, change).await
    }

    async fn run_job<T: Send + 'static>(
        &self,
        queue: Queue,
        sender: &str,
        work: impl FnOnce(&mut ManagerState) -> T + Send + 'static,
    ) -> Result<T, NotLeader> {
        if self.has_ended() {
            return Err(NotLeader);
        }
        let ((reply, answer), ended) = (oneshot::channel(), self.ended.clone());
        let work = Box::new(move |state: &mut ManagerState| {
            if !reply.is_closed() && !ended.is_cancelled() {
                let _ = reply.send(work(state));
            }
        });
        self.jobs.send(Job { queue, sender: sender.to_owned(), work }).map_err(|_| NotLeader)?;
        answer.await.map_err(|_| NotLeader)
    }

    async fn until_committed(&self, change: u64) -> Result<(), NotLeader> {
        let mut committed = self.committed.subscribe();
        tokio::select! {
            waited = committed.wait_for(|committed| *committed >= change) => waited.map(drop).map_err(|_| NotLeader),
            () = self.ended.cancelled() => Err(NotLeader),
        }
    }

    async fn count_alerts(&self) {
        let look = |state: &mut ManagerState| (state.manager.snapshot(), state.manager.group_count());
        while let Ok((snapshot, groups)) = self.run_job(Queue::Readers, "", look).await {
            let pause = times(COUNT_PAUSE_PER_ALERT, snapshot.alert_count()).clamp(POLL_INTERVAL, COUNT_PAUSE_MAX);
            if let Ok(counts) = spawn_blocking(move || snapshot.counts(clock::now_ms())).await {
                *self.counts.lock() = AlertCounts { groups, ..counts };
            }
            tokio::time::sleep(pause).await;
        }
    }

    async fn commit_changes(&self) {
        loop {
            self.changed.notified().await;
            let node = Arc::clone(&self.node);
            let take = move |state: &mut ManagerState| (state.commit(&node.meta().kv, clock::now_ms()), state.change_number);
            let Ok((commit, count)) = self.run_job(Queue::Commits, "", take).await else { return };
            if let Err(error) = self.write(commit).await {
                self.context.metrics.commits_failed.add(1);
                tracing::warn!(%error, "failed to commit the state of alerts; no notifications are sent until a commit succeeds");
                return;
            }
            self.committed.send_replace(count);
        }
    }

    async fn write(&self, commit: Commit) -> Result<(), StoreError> {
        let [deletions, changes] = commit.into_writes();
        if !deletions.is_empty() {
            self.epoch.write(&self.node, deletions).await?;
            // A write is answered before the local copy of the store shows it. The next commit must see the space, or it evicts again.
            store::read(&self.node, store::deadline()).await?;
        }
        self.epoch.write(&self.node, changes).await
    }

    async fn flush_groups(self: &Arc<Self>, sender: &Arc<Sender>) {
        let mut meta = self.node.watch_meta();
        loop {
            let look = |state: &mut ManagerState| (state.manager.next_wakeup(), state.manager.group_count());
            let Ok((wakeup_ms, groups)) = self.run_job(Queue::Flushes, "", look).await else { return };
            let wait_ms = wakeup_ms.saturating_sub(clock::now_ms());
            let wait = Duration::from_millis(u64::try_from(wait_ms).unwrap_or(0)).min(POLL_INTERVAL);
            // Any commit may make the next flush due earlier.
            let pause = times(FLUSH_PAUSE_PER_GROUP, groups);
            let _ = tokio::time::timeout(wait, async { tokio::join!(meta.changed(), tokio::time::sleep(pause)) }).await;
            let Ok((notifications, files)) =
                self.work(Queue::Flushes, |state, now_ms| (state.tick(now_ms, clock::earliest_now_ms()), state.files.clone())).await
            else {
                return;
            };
            for notification in notifications {
                self.sending.spawn(Arc::clone(self).notify(Arc::clone(sender), notification, files.clone()));
            }
        }
    }

    async fn notify(self: Arc<Self>, sender: Arc<Sender>, notification: Notification, files: SecretFiles) {
        let (mut notification, start) = (Arc::new(notification), Instant::now());
        let sent = self.ended.run_until_cancelled(sender.send(&mut notification, files, || self.may_send())).await;
        let Some(outcome) = sent else { return };
        // `None` means that `may_send` was false. Retry, because this node may regain its majority and still lead.
        let outcome = outcome.unwrap_or_else(|| Outcome::Retry { cause: "no majority of the cluster answers".to_string(), after_ms: None });
        self.report(&notification, start.elapsed(), &outcome);
        // If this leadership has ended, the next one resends the notification with the same idempotency key.
        let _ = self.work(Queue::Outcomes, move |state, now_ms| state.record_outcome(&notification, outcome, now_ms)).await;
    }

    /// True while this node leads and reaches a majority; otherwise a new leader may already be sending.
    fn may_send(&self) -> bool {
        !self.has_ended() && self.node.leads_meta() && self.node.hears_majority()
    }

    fn report(&self, notification: &Notification, duration: Duration, outcome: &Outcome) {
        self.failures.report(notification, outcome);
        self.context.metrics.attempted(notification.settings.kind(), duration, outcome);
    }
}

fn times(each: Duration, count: usize) -> Duration {
    each.saturating_mul(u32::try_from(count).unwrap_or(u32::MAX))
}

/// Loads the state on a new thread, which then runs the jobs. A panic ends the thread, so a partial change is never committed.
async fn start_state_thread(load: impl FnOnce() -> Result<ManagerState, String> + Send + 'static) -> Result<mpsc::Sender<Job>, String> {
    let ((jobs, queue), (reply, loaded)) = (mpsc::channel::<Job>(), oneshot::channel());
    let run = move || match load() {
        Ok(mut state) => {
            let _ = reply.send(Ok(jobs));
            as_batch(|| run_jobs(&mut state, &queue));
        }
        Err(error) => drop(reply.send(Err(error))),
    };
    std::thread::Builder::new().name("tern-alerts".to_string()).spawn(run).map_err(|error| format!("start a thread: {error}"))?;
    loaded.await.map_err(|error| format!("load the state of alerts: {error}"))?
}

fn run_jobs(state: &mut ManagerState, arriving: &mpsc::Receiver<Job>) {
    let mut scheduler = Scheduler::default();
    for first in arriving {
        scheduler.push(first.queue, first.sender, first.work);
        while scheduler.run_next(|work| {
            let timer = CpuTimer::start();
            work(state);
            timer.elapsed()
        }) {
            arriving.try_iter().for_each(|job| scheduler.push(job.queue, job.sender, job.work));
        }
    }
}
