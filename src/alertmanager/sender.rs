//! Sends one notification: performs the integration's requests one by one until there is an outcome.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use alerting::manager::config::host_or_name;
use alerting::manager::config::integration::Settings;
use alerting::manager::notification::{Notification, Size};
use alerting::manager::receivers::exchange::{ReceiverResponse, Request, Step};
use alerting::manager::receivers::mail::Mail;
use alerting::manager::receivers::{bounded_step, large_step};
use alerting::manager::{AlertSource, Outcome};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::mail_client;
use super::receiver_clients::ReceiverClients;
use super::receiver_semaphore::ReceiverSemaphore;
use super::secret_files::SecretFiles;
use crate::clock;
use crate::config::AlertmanagerSettings;
use crate::fairness::{FairSemaphore, Permit};
use crate::system::blocking::spawn_blocking;
use crate::system::memory_limiter;
use crate::system::mutex::Mutex;
use crate::web_client::destinations::Destinations;

/// The limit for cached access tokens (WeChat).
const TOKENS_MAX: usize = 64;

/// Memory for the large notifications that are being sent, and the fraction of `memory_limit` that they get on a small node.
const MEMORY_BYTES_MAX: usize = 256 << 20;
const MEMORY_DIVISOR: usize = 8;
/// Notifications whose alerts and requests are up to this size are limited only by their number and do not wait for large ones.
const SMALL_BYTES: usize = 512 << 10;
/// Medium notifications get this fraction of the memory of large ones, beside them.
const MEDIUM_MEMORY_DIVISOR: usize = 4;
/// A notification that needs more memory to be rendered is rendered again as one of the next size.
const SMALL_RENDERING_BYTES: usize = 4 << 20;
const MEDIUM_RENDERING_BYTES: usize = 16 << 20;
/// A request is in memory twice: here and in the HTTP client.
const SENT_COPIES: usize = 2;
/// How often a notification checks whether its receiver is within its share of the memory again.
const SHARE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A receiver that takes longer than this to fail is taken to hang.
const HANGS_AFTER: Duration = Duration::from_secs(2);
/// A small notification that is rendered for longer waits for a secret's file, and lets the next one begin.
const SMALL_RENDERING_TIME_MAX: Duration = Duration::from_secs(1);

/// Sends notifications with bounded concurrency and memory.
pub struct Sender {
    clients: ReceiverClients,
    destinations: Destinations,
    timeout: Duration,
    concurrency: usize,
    /// For each kind of integration: when Slack hangs, it does so for hundreds of receivers, and that must not delay PagerDuty.
    slots: Mutex<HashMap<&'static str, Arc<Slots>>>,
    medium: MemoryPool,
    large: MemoryPool,
    /// One for each core. Hundreds of notifications may be under way, and their threads would outweigh those of queries.
    small_rendering: ReceiverSemaphore,
    tokens: Mutex<Vec<Token>>,
}

/// The memory for notifications of one size.
struct MemoryPool {
    kib_max: usize,
    memory_kib: Arc<Semaphore>,
    holders: Mutex<Vec<MemoryHolder>>,
    /// They are rendered one at a time for a [`rendering_queue`] and two in all, which bounds their memory and CPU time.
    rendering: ReceiverSemaphore,
}

/// Shared fairly among receivers, so that one that hangs does not delay the others.
struct Slots {
    all: ReceiverSemaphore,
    /// Medium notifications may use a quarter of the concurrency and large ones half, so that a slow receiver does not block smaller ones.
    medium: ReceiverSemaphore,
    large: ReceiverSemaphore,
}

/// A notification's part of `memory_kib`.
struct MemoryHolder {
    kind: &'static str,
    receiver: String,
    memory: Weak<OwnedSemaphorePermit>,
}

struct Token {
    request: Request,
    answer: ReceiverResponse,
    until: Instant,
}

impl Sender {
    pub fn new(settings: &AlertmanagerSettings) -> Sender {
        let destinations = Destinations::Notifications { allow_link_local: settings.allow_link_local };
        Sender {
            clients: ReceiverClients::new(destinations),
            destinations,
            timeout: settings.timeout,
            concurrency: settings.concurrency,
            slots: Mutex::default(),
            medium: MemoryPool::new(memory_kib_max() / MEDIUM_MEMORY_DIVISOR),
            large: MemoryPool::new(memory_kib_max()),
            small_rendering: rendering(memory_limiter::cores()),
            tokens: Mutex::default(),
        }
    }

    /// Sends a notification. `may_send` is checked before every request; if it is false, the result is `None`.
    /// If the text cannot be sent, `notification` is replaced with one that has the default text.
    pub async fn send(&self, notification: &mut Arc<Notification>, files: SecretFiles, may_send: impl Fn() -> bool) -> Option<Outcome> {
        let (kind, source, mut waited) = (notification.settings.kind(), notification.source, Duration::ZERO);
        let mut size = size_of_alerts(notification);
        let mut slots = self.take_slots(kind, source, &notification.receiver, size).await?;
        let mut answers: Vec<ReceiverResponse> = Vec::new();
        loop {
            let (has_begun, rendering) = (!answers.is_empty(), next_step(notification, &answers, &files, size));
            let (turn, next) = match self.memory_for(size) {
                Some(memory) => (memory.rendering_turn(kind, source, &notification.receiver, has_begun).await, rendering.await),
                None => (None, self.in_small_turn(source, &rendering_queue(&notification.receiver, has_begun), rendering).await),
            };
            let Some(next) = next else {
                // Release the slots first, so that small notifications can use them while this one waits as a larger one.
                drop((turn, slots));
                size = if size == Size::Small { Size::Medium } else { Size::Large };
                slots = self.take_slots(kind, source, &notification.receiver, size).await?;
                continue;
            };
            // Reserved during its turn, so that at most two rendered messages of a size are uncounted. This cannot deadlock: no task
            // waits for a turn while it holds memory.
            let _memory = match self.memory_for(size) {
                Some(memory) => memory.reserve(kind, &notification.receiver, next.bytes()).await,
                None => None,
            };
            drop(turn);
            if let Step::End(outcome) = next {
                release(slots, &outcome, waited);
                return Some(outcome);
            }
            if !may_send() {
                return None;
            }
            let Ok(left_ms @ 1..) = u64::try_from(notification.deadline_ms - clock::now_ms()) else {
                return Some(Outcome::Retry { cause: "the flush deadline was exceeded".to_string(), after_ms: None });
            };
            let (left, begun) = (Duration::from_millis(left_ms), Instant::now());
            let answer = match next {
                Step::Request(request) => in_slots(&slots, pin!(self.request(notification, &files, request, left, &may_send))).await?,
                Step::Mail(mail) => in_slots(&slots, pin!(self.mail(notification, &files, &mail, left))).await,
                Step::DefaultText(fault) => {
                    (*notification, answers) = (Arc::new(notification.with_default_text(fault)), Vec::new());
                    continue;
                }
                Step::End(outcome) => return Some(outcome),
            };
            waited = begun.elapsed();
            answers.push(answer);
        }
    }

    /// Starts `rendering` once `small_rendering` allows it.
    async fn in_small_turn<T>(&self, source: AlertSource, receiver: &str, rendering: impl Future<Output = T>) -> T {
        let (turn, mut rendering) = (self.small_rendering.acquire(source, receiver).await, pin!(rendering));
        let in_time = tokio::time::timeout(SMALL_RENDERING_TIME_MAX, &mut rendering).await;
        drop(turn);
        match in_time {
            Ok(rendered) => rendered,
            Err(_) => rendering.await,
        }
    }

    /// Small notifications are limited by their number alone.
    fn memory_for(&self, size: Size) -> Option<&MemoryPool> {
        match size {
            Size::Small => None,
            Size::Medium => Some(&self.medium),
            Size::Large => Some(&self.large),
        }
    }

    async fn take_slots(&self, kind: &'static str, source: AlertSource, receiver: &str, size: Size) -> Option<Vec<Permit<String>>> {
        let of = |permits| ReceiverSemaphore::new(move || FairSemaphore::leaving_room(permits));
        let [all, large, medium] = [1, 2, 4].map(|divisor| self.concurrency.div_ceil(divisor));
        let create = || Arc::new(Slots { all: of(all), medium: of(medium), large: of(large) });
        let slots = Arc::clone(self.slots.lock().entry(kind).or_insert_with(create));
        let of_size = match size {
            Size::Small => Vec::new(),
            Size::Medium => slots.medium.acquire(source, receiver).await?,
            Size::Large => slots.large.acquire(source, receiver).await?,
        };
        Some(of_size.into_iter().chain(slots.all.acquire(source, receiver).await?).collect())
    }

    async fn request(
        &self,
        notification: &Notification,
        files: &SecretFiles,
        request: Request,
        left: Duration,
        may_send: impl Fn() -> bool,
    ) -> Option<ReceiverResponse> {
        if let Some(answer) = self.cached_response(&request) {
            return Some(answer);
        }
        let own_timeout = request.timeout_ms.and_then(|timeout_ms| u64::try_from(timeout_ms).ok()).map(Duration::from_millis);
        let timeout = own_timeout.unwrap_or(self.timeout).min(left);
        let http = notification.settings.http().cloned().unwrap_or_default();
        let answer = self.clients.send(&http, files, &request, timeout, may_send).await?;
        if let Some(kept_ms) = u64::try_from(request.reusable_ms).ok().filter(|kept_ms| *kept_ms > 0 && answer.has_token()) {
            let mut tokens = self.tokens.lock();
            if tokens.len() >= TOKENS_MAX {
                tokens.remove(0);
            }
            tokens.push(Token { request, answer: answer.clone(), until: Instant::now() + Duration::from_millis(kept_ms) });
        }
        Some(answer)
    }

    /// The cached response to an equal request, if it has not expired. A request with `reusable_ms == 0` removes that response instead.
    fn cached_response(&self, request: &Request) -> Option<ReceiverResponse> {
        let mut tokens = self.tokens.lock();
        let same = |token: &Token| Request { reusable_ms: request.reusable_ms, ..token.request.clone() } == *request;
        tokens.retain(|token| token.until > Instant::now() && (request.reusable_ms > 0 || !same(token)));
        tokens.iter().find(|token| same(token)).map(|token| token.answer.clone())
    }

    async fn mail(&self, notification: &Notification, files: &SecretFiles, mail: &Mail, left: Duration) -> ReceiverResponse {
        let tls = match &notification.settings {
            Settings::Email(email) => email.tls_config.clone().unwrap_or_default(),
            _ => Default::default(),
        };
        mail_client::send(mail, &tls, files, self.destinations, self.timeout.min(left)).await
    }
}

impl MemoryPool {
    fn new(kib_max: usize) -> MemoryPool {
        MemoryPool { kib_max, memory_kib: Arc::new(Semaphore::new(kib_max)), holders: Mutex::default(), rendering: rendering(1) }
    }

    /// Waits for `rendering`, and until the receiver is within its share of the memory.
    /// A notification that `has_begun` does not wait for that: its next step is usually its outcome.
    async fn rendering_turn(&self, kind: &str, source: AlertSource, receiver: &str, has_begun: bool) -> Option<Vec<Permit<String>>> {
        loop {
            let turn = self.rendering.acquire(source, &rendering_queue(receiver, has_begun)).await;
            if has_begun || self.is_within_share(kind, host_or_name(receiver)) {
                return turn;
            }
            drop(turn);
            tokio::time::sleep(SHARE_POLL_INTERVAL).await;
        }
    }

    /// A receiver may hold a quarter of what is free, and all of its kind twice as much as is free: they may have one server, and hang together.
    fn is_within_share(&self, kind: &str, receiver: &str) -> bool {
        let (holders, free_kib) = (self.holders.lock(), self.memory_kib.available_permits());
        let of_kind = || holders.iter().filter(|holder| holder.kind == kind);
        let kib = |holder: &MemoryHolder| holder.memory.upgrade().map_or(0, |memory| memory.num_permits());
        of_kind().filter(|holder| holder.receiver == receiver).map(kib).sum::<usize>() <= free_kib / 4
            && of_kind().map(kib).sum::<usize>() <= 2 * free_kib
    }

    /// Waits for the memory of a request of `bytes`.
    async fn reserve(&self, kind: &'static str, receiver: &str, bytes: usize) -> Option<Arc<OwnedSemaphorePermit>> {
        let kib = ((SENT_COPIES * bytes) >> 10).min(self.kib_max) as u32;
        let memory = Arc::new(Arc::clone(&self.memory_kib).acquire_many_owned(kib).await.ok()?);
        let mut holders = self.holders.lock();
        holders.retain(|holder| holder.memory.strong_count() > 0);
        holders.push(MemoryHolder { kind, receiver: host_or_name(receiver).to_owned(), memory: Arc::downgrade(&memory) });
        Some(memory)
    }
}

/// What is small here is limited by number, so it may be more than in the manager.
fn size_of_alerts(notification: &Notification) -> Size {
    if notification.rendering_bytes() <= SMALL_BYTES { Size::Small } else { Size::of(notification.alerts.iter().map(|alert| alert.bytes)) }
}

fn memory_kib_max() -> usize {
    memory_limiter::capped(MEMORY_BYTES_MAX, MEMORY_DIVISOR) >> 10
}

/// Notifications that have begun wait apart. Otherwise none would end and free its slot before all others with a slot are rendered.
fn rendering_queue(receiver: &str, has_begun: bool) -> String {
    format!("{}{}", if has_begun { "begun " } else { "" }, host_or_name(receiver))
}

fn rendering(at_once: usize) -> ReceiverSemaphore {
    ReceiverSemaphore::new(move || FairSemaphore::new(at_once, usize::MAX))
}

/// Waits for a receiver's response. If it hangs, one of its requests frees its slots: dozens of receivers can begin to hang together, and
/// would hold all reserved slots until their timeout.
async fn in_slots<T>(slots: &[Permit<String>], mut response: impl Future<Output = T> + Unpin) -> T {
    if let Ok(response) = tokio::time::timeout(HANGS_AFTER, &mut response).await {
        return response;
    }
    slots.iter().for_each(Permit::step_aside);
    response.await
}

/// A receiver that hangs gets no reserved slots until it works again, so these stay free however many hang. `waited` is the time for its
/// last response.
fn release(slots: Vec<Permit<String>>, outcome: &Outcome, waited: Duration) {
    for slot in slots {
        match outcome {
            Outcome::Done { .. } => slot.restore_priority(),
            _ if waited > HANGS_AFTER => slot.charge(waited),
            _ => {}
        }
    }
}

/// Runs on a blocking thread, because it renders templates and reads secrets. `None` if the message is too large for its `size`.
async fn next_step(notification: &Arc<Notification>, answers: &[ReceiverResponse], files: &SecretFiles, size: Size) -> Option<Step> {
    let (notification, answers, files) = (Arc::clone(notification), answers.to_vec(), files.clone());
    let rendered = spawn_blocking(move || {
        let bounded = |bytes_max| bounded_step(&notification, &answers, &|file| files.read_text(file), bytes_max);
        match size {
            Size::Small => bounded(SMALL_RENDERING_BYTES).filter(|next| next.bytes() <= SMALL_BYTES),
            Size::Medium => bounded(MEDIUM_RENDERING_BYTES),
            Size::Large => Some(large_step(&notification, &answers, &|file| files.read_text(file), memory_kib_max() << 10)),
        }
    });
    // A template that panics would panic again, so it is not retried.
    rendered.await.unwrap_or_else(|error| Some(Step::End(Outcome::Refused { cause: error.to_string() })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_receiver_that_hangs_leaves_a_slot_to_others() {
        let (timeout, history) = (Duration::ZERO, Duration::ZERO);
        let sender = Sender::new(&AlertmanagerSettings { config_file: None, allow_link_local: false, timeout, concurrency: 1, history });
        for size in [Size::Small, Size::Medium, Size::Large] {
            let slot =
                |receiver: &str| futures::FutureExt::now_or_never(sender.take_slots("webhook", AlertSource::default(), receiver, size));
            let [first, second] = ["https://chat.test/1", "https://chat.test/2"].map(alerting::manager::config::direct_name);
            let _hanging = slot(&first).expect("free");
            assert!(slot(&first).is_none() && slot(&second).is_none() && slot("pager").is_some());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn receivers_that_begin_to_hang_together_delay_another_only_until_that_shows() {
        let (timeout, history) = (Duration::from_secs(60), Duration::ZERO);
        let sender = Sender::new(&AlertmanagerSettings { config_file: None, allow_link_local: false, timeout, concurrency: 64, history });
        let take = async |receiver: usize| sender.take_slots("webhook", AlertSource::default(), &receiver.to_string(), Size::Small).await;
        let hang = async |receiver| in_slots(&take(receiver).await.expect("slots"), pin!(tokio::time::sleep(timeout))).await;
        let hanging = futures::future::join_all([0; 100].into_iter().chain(1..60).chain(1..60).map(hang));
        let began = tokio::time::Instant::now();
        let other = async {
            tokio::time::sleep(HANGS_AFTER / 2).await;
            take(60).await.map(|_| began.elapsed())
        };
        assert_eq!(tokio::join!(hanging, other).1, Some(HANGS_AFTER));
    }

    #[tokio::test]
    async fn receivers_that_hang_leave_several_slots_to_another_even_after_its_slow_failure() {
        let (timeout, history) = (Duration::from_secs(60), Duration::ZERO);
        for (size, hanging, expected) in [(Size::Small, 1, 12), (Size::Large, 1, 6), (Size::Small, 3, 5)] {
            let sender =
                Sender::new(&AlertmanagerSettings { config_file: None, allow_link_local: false, timeout, concurrency: 64, history });
            let take = |receiver: &str| {
                futures::FutureExt::now_or_never(sender.take_slots("webhook", AlertSource::default(), receiver, size)).flatten()
            };
            let _hanging = Vec::from_iter((0..300).filter_map(|at| take(&(at % hanging).to_string())));
            release(take("other").expect("free"), &Outcome::Retry { cause: String::new(), after_ms: None }, 2 * HANGS_AFTER);
            assert_eq!(Vec::from_iter((0..300).filter_map(|_| take("other"))).len(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn few_notifications_are_rendered_at_once_unless_they_block() {
        let (timeout, history) = (Duration::ZERO, Duration::ZERO);
        let sender = Sender::new(&AlertmanagerSettings { config_file: None, allow_link_local: false, timeout, concurrency: 1, history });
        let (sender, begun) = (Sender { small_rendering: rendering(2), ..sender }, std::cell::Cell::new(0));
        let blocking = || async {
            begun.set(begun.get() + 1);
            std::future::pending::<()>().await;
        };
        let mut all = pin!(futures::future::join_all((0..10).map(|_| sender.in_small_turn(AlertSource::default(), "team", blocking()))));
        for (waited, expected) in [(SMALL_RENDERING_TIME_MAX / 2, 2), (SMALL_RENDERING_TIME_MAX, 4)] {
            assert!(tokio::time::timeout(waited, &mut all).await.is_err());
            assert_eq!(begun.get(), expected);
        }
    }

    #[tokio::test]
    async fn hundreds_of_receivers_that_hang_leave_slots_to_others() {
        let (timeout, history) = (Duration::from_secs(60), Duration::ZERO);
        let sender = Sender::new(&AlertmanagerSettings { config_file: None, allow_link_local: false, timeout, concurrency: 64, history });
        let take = |kind, team: usize| {
            futures::FutureExt::now_or_never(sender.take_slots(kind, AlertSource::default(), &format!("team {team}"), Size::Small))
                .flatten()
        };
        let take_all = |kind| Vec::from_iter((0..300).filter_map(|team| take(kind, team)));
        let hanging = ["slack", "email"].map(take_all);
        assert_eq!(take_all("pagerduty").len(), 80, "another kind of integration has all its slots");
        drop(hanging);
        let failure = Outcome::Retry { cause: String::new(), after_ms: None };
        (0..300).for_each(|team| release(take("slack", team).expect("free"), &failure, timeout));
        let retries = take_all("slack");
        assert_eq!((retries.len(), take("slack", 300).is_some()), (64, true));
    }

    #[tokio::test]
    async fn a_notification_that_has_begun_does_not_wait_for_those_that_have_not() {
        let (timeout, history) = (Duration::ZERO, Duration::ZERO);
        let sender = Sender::new(&AlertmanagerSettings { config_file: None, allow_link_local: false, timeout, concurrency: 64, history });
        let turn =
            |has_begun| futures::FutureExt::now_or_never(sender.large.rendering_turn("email", AlertSource::default(), "team", has_begun));
        assert_eq!([false, false, true].map(turn).map(|turn| turn.is_some()), [true, false, true]);
    }

    #[tokio::test]
    async fn notifications_that_hang_leave_slots_to_smaller_ones_of_their_receiver() {
        let (timeout, history) = (Duration::ZERO, Duration::ZERO);
        let sender = Sender::new(&AlertmanagerSettings { config_file: None, allow_link_local: false, timeout, concurrency: 64, history });
        let take = |size| futures::FutureExt::now_or_never(sender.take_slots("webhook", AlertSource::default(), "team", size)).flatten();
        let held = [Size::Large, Size::Medium, Size::Small].map(|size| Vec::from_iter(std::iter::from_fn(|| take(size))));
        assert_eq!(held.each_ref().map(Vec::len), [24, 12, 12]);
    }

    #[tokio::test]
    async fn a_medium_notification_waits_neither_for_the_turns_nor_for_the_memory_of_large_ones() {
        let (timeout, history) = (Duration::ZERO, Duration::ZERO);
        let sender = Sender::new(&AlertmanagerSettings { config_file: None, allow_link_local: false, timeout, concurrency: 64, history });
        let begin = async |size, bytes| {
            let memory = sender.memory_for(size)?;
            Some((
                memory.rendering_turn("email", AlertSource::default(), "team", false).await?,
                memory.reserve("email", "team", bytes).await?,
            ))
        };
        let _held = begin(Size::Large, MEMORY_BYTES_MAX).await.expect("the first");
        assert_eq!([Size::Large, Size::Medium].map(|size| futures::FutureExt::now_or_never(begin(size, 1 << 20)).is_some()), [false, true]);
    }

    #[tokio::test]
    async fn a_receiver_that_hangs_leaves_memory_to_others() {
        let (timeout, history) = (Duration::ZERO, Duration::ZERO);
        let sender = Sender::new(&AlertmanagerSettings { config_file: None, allow_link_local: false, timeout, concurrency: 64, history });
        let begin = async |kind: &'static str, team: usize| {
            let _turn = sender.large.rendering_turn(kind, AlertSource::default(), &team.to_string(), false).await;
            sender.large.reserve(kind, &team.to_string(), 8 << 20).await
        };
        for (teams, other_kind) in [(1, "email"), (20, "pagerduty")] {
            let mut hanging = Box::pin(futures::future::join_all((0..20).map(|number| begin("email", number % teams))));
            assert!(futures::FutureExt::now_or_never(&mut hanging).is_none());
            assert!(futures::FutureExt::now_or_never(begin(other_kind, 99)).is_some(), "{teams} hang");
            drop(hanging);
            assert!(futures::FutureExt::now_or_never(begin("email", 0)).is_some());
            // Tokio makes a task wait after 128 operations.
            tokio::task::yield_now().await;
        }
    }
}
