//! One push or deletion: read the body, commit the changed group, write its samples.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use formats::columns::SampleColumns;
use formats::compression;
use raft::Node;
use raft::meta::kv::{Expect, Kv, KvChange, KvCondition};
use storage::batch::ConflictPolicy;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout_at};
use xxhash_rust::xxh3::xxh3_64;

use super::body::{Body, MEMORY_FACTOR, Pushed};
use super::failure::PushFailure;
use super::group::{Group, Grouping, Head, PushedValue};
use super::keys;
use crate::clock;
use crate::config::{PushSettings, Settings};
use crate::coordination::store::{self, StoreError};
use crate::fairness::{Client, FairSemaphore, Permit};
use crate::ingest::budget::Reservation;
use crate::ingest::origin::{Origin, Origins};
use crate::ingest::raw_body::RawBody;
use crate::ingest::size_class::SizeClass;
use crate::ingest::write_report::WriteReport;
use crate::ingest::writer::{WriteRules, Writer};
use crate::system::blocking::spawn_blocking;
use crate::system::inline_pause::InlinePause;

/// Concurrent pushes of each size class. Each is an entry in the meta group's log, which alerts also depend on.
const CONCURRENCY: usize = 16;
/// How many of the large ones may commit at once. Their commits wait for each other, and meanwhile they hold locks that others need.
const LARGE_CONCURRENCY: usize = 3;
const WAITING_MAX: usize = 2048;
/// Locks that groups share by their hash.
const LOCKS: usize = 256;
/// The maximum wait for this node's clock to reach a push's timestamp, which may be ahead because of another node's clock.
const CLOCK_WAIT_MS_MAX: i64 = 1000;
/// Reading the head of a stored group costs about as much as parsing this many bytes.
pub(super) const HEAD_BYTES: usize = 16;

const TOO_BUSY: &str = "too many pushes under way; try again";

const RULES: WriteRules =
    WriteRules { conflicts: ConflictPolicy::Reject, reports_conflicts: true, may_be_ha_pair: false, has_linear_cost: false };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// Replaces all series of the group.
    Put,
    /// Replaces the metric families that are pushed.
    Post,
    Delete,
}

pub struct Request {
    pub origin: Arc<Origin>,
    pub method: Method,
    pub grouping: Grouping,
    /// How long the group stays after this push; zero is forever. None: `push.expire`.
    pub expire: Option<Duration>,
}

/// The push gateway. Each node has one.
pub struct Gateway {
    pub(super) node: Arc<Node>,
    pub(super) settings: PushSettings,
    pub(super) timeout: Duration,
    writer: Arc<Writer>,
    decompressed_bytes_max: usize,
    small_places: Arc<FairSemaphore<Client>>,
    /// For pushes that are large or go to a large group. They wait for `large_changes`, so small ones must not wait for them.
    large_places: Arc<FairSemaphore<Client>>,
    large_changes: Arc<FairSemaphore<Client>>,
    /// An optimization only: they avoid commits that would conflict.
    locks: Vec<Mutex<()>>,
    /// Held from the last check of the quota to the commit, by a push that grows its group by more than [`keys::SMALL_GROWTH_BYTES`].
    growth: Mutex<()>,
}

/// A change that is ready to be committed.
struct Prepared {
    value: Vec<u8>,
    columns: SampleColumns,
    /// The value to store after the stale markers are written, if there are any.
    settled: Option<Vec<u8>>,
    failure: Option<PushFailure>,
    earlier_push_time: PushedValue,
}

impl Gateway {
    pub fn new(node: Arc<Node>, writer: Arc<Writer>, settings: &Settings) -> Arc<Gateway> {
        Arc::new(Gateway {
            node,
            writer,
            settings: settings.push.clone(),
            timeout: settings.ingest.timeout,
            decompressed_bytes_max: settings.ingest.decompressed_bytes,
            small_places: FairSemaphore::new(CONCURRENCY, WAITING_MAX),
            large_places: FairSemaphore::new(CONCURRENCY, WAITING_MAX),
            large_changes: FairSemaphore::new(LARGE_CONCURRENCY, usize::MAX),
            locks: (0..LOCKS).map(|_| Mutex::new(())).collect(),
            growth: Mutex::new(()),
        })
    }

    /// Changes a group. Queries see the change when this returns. A deletion has no body.
    ///
    /// An invalid body sets `push_failure_time_seconds` and fails. Its valid series are stored, and no series is removed.
    pub async fn change(self: &Arc<Self>, request: Request, body: Option<Body>) -> Result<(), PushFailure> {
        let deadline = Instant::now() + self.timeout;
        let key = keys::key_of(&request.grouping, &self.node.meta().hash_key);
        let expected = self.size_class(&key, body.as_ref().map_or(0, |body| body.bytes.len()));
        let mut place = self.place(&request.origin.client, expected, deadline).await?;
        let (gateway, request) = (Arc::clone(self), Arc::new(request));
        let (pushed, memory) = self.read(&request, body).await?;
        if expected == SizeClass::Small && self.size_class(&key, pushed.bytes) == SizeClass::Large {
            drop(place);
            place = self.place(&request.origin.client, SizeClass::Large, deadline).await?;
        }
        // The task holds its permit and runs to the end, even if the client disconnects.
        let task = tokio::spawn(async move {
            let _held = (place, memory);
            gateway.apply_and_report(request, pushed, deadline).await
        });
        task.await.map_err(|error| PushFailure::Internal(format!("push: {error}")))?
    }

    /// The size class of a change: the whole group is committed.
    fn size_class(&self, key: &str, pushed_bytes: usize) -> SizeClass {
        let stored_bytes = self.node.meta().kv.get(key).map_or(0, |entry| Head::of(&entry.value).bytes as usize);
        SizeClass::of(Some(stored_bytes.max(pushed_bytes)))
    }

    async fn place(&self, client: &Client, size_class: SizeClass, deadline: Instant) -> Result<Permit<Client>, PushFailure> {
        let places = if size_class == SizeClass::Large { &self.large_places } else { &self.small_places };
        timeout_at(deadline, places.acquire(client.clone())).await.ok().and_then(Result::ok).ok_or_else(too_busy)
    }

    async fn read(&self, request: &Arc<Request>, body: Option<Body>) -> Result<(Pushed, Reservation), PushFailure> {
        let mut memory = self.writer.budget().reservation(request.origin.client.clone());
        let sent = body.as_ref().map_or(RawBody::staged(0), |body| RawBody {
            bytes: body.bytes.clone(),
            encoding: Some(body.encoding.clone()),
            claimed_bytes: compression::claimed_bytes(&body.encoding, &body.bytes),
            reservation: None,
        });
        let (shared, bytes_max) = (Arc::clone(request), self.decompressed_bytes_max);
        let read = move || -> Result<_, PushFailure> {
            let pushed = body.map(|body| body.read(&shared.grouping, bytes_max, &mut memory)).transpose()?;
            Ok((pushed.unwrap_or_default(), memory))
        };
        self.writer.parse(&request.origin.client, sent, read).await?
    }

    async fn apply_and_report(self: &Arc<Self>, request: Arc<Request>, pushed: Pushed, deadline: Instant) -> Result<(), PushFailure> {
        let (report, earlier_push_time) = self.apply(&request, pushed, deadline).await?;
        let Some(refused) = report.refusals.errors().filter(|_| request.method != Method::Delete) else { return Ok(()) };
        // The writer checks series limits after the commit. The group keeps the rejected series, and every round retries them.
        let failure = PushFailure::Invalid(refused.to_string());
        // A slow write may have outlasted the deadline.
        let deadline = Instant::now() + self.timeout;
        self.apply(&request, Pushed { earlier_push_time: Some(earlier_push_time), ..Pushed::failed(0, failure) }, deadline).await.map(drop)
    }

    /// Also returns the time of the previous success.
    async fn apply(
        self: &Arc<Self>,
        request: &Arc<Request>,
        pushed: Pushed,
        deadline: Instant,
    ) -> Result<(WriteReport, PushedValue), PushFailure> {
        // Rejected stale markers are not a loss, and a push's losses are recorded only once.
        let is_recorded = request.method != Method::Delete && pushed.earlier_push_time.is_none();
        let origins = if is_recorded { Origins::from(&request.origin) } else { Origins::of(request.origin.client.clone()) };
        let key = keys::key_of(&request.grouping, &self.node.meta().hash_key);
        let pushed = Arc::new(pushed);
        let locked = timeout_at(deadline, self.lock_group(&key, pushed.bytes, &request.origin.client)).await.map_err(|_| too_busy())?;
        let (prepared, version, at_ms, _memory) = loop {
            let kv = self.current(deadline).await?;
            let stored = kv.get(&key).map(|entry| Head::of(&entry.value));
            if stored.is_none() && request.method == Method::Delete {
                return Ok(Default::default());
            }
            let stored = stored.unwrap_or_default();
            let mut memory = self.writer.budget().reservation(request.origin.client.clone());
            memory.grow(MEMORY_FACTOR * stored.bytes as usize)?;
            self.writer.confirm_time(clock::Unconfirmed::now()).await?;
            let now_ms = clock::now_ms();
            let at_ms = now_ms.max(keys::round_ms(&kv, now_ms).max(keys::plausible_ms(stored.changed_ms, now_ms)) + 1);
            let conditions = vec![store::unchanged(&kv, &key), store::unchanged(&kv, keys::ROUND)];
            let bytes = stored.bytes as usize + pushed.bytes + kv.len() * HEAD_BYTES;
            let change = Change { settings: self.settings.clone(), request: Arc::clone(request), kv, key: key.clone(), at_ms };
            let shared = Arc::clone(&pushed);
            let mut prepared = match work(&request.origin.client, Some(bytes), move || change.prepare(&shared)).await {
                // There is no room even for the failure timestamp. The writer still counts the rejected samples.
                Err(failure @ PushFailure::Invalid(_)) => {
                    let mut columns = SampleColumns::new();
                    pushed.refused_whole(failure.clone()).stage_refusal(&mut columns);
                    return self.write(origins, columns).await.and(Err(failure));
                }
                result => result?,
            };
            let value = std::mem::take(&mut prepared.value);
            let head = Head::of(&value);
            let put = KvChange::Put { key: key.clone(), value };
            let committed = if head.bytes > stored.bytes + keys::SMALL_GROWTH_BYTES {
                self.commit_growth(conditions, put, head, deadline).await
            } else {
                store::write(&self.node, conditions, vec![put], deadline).await
            };
            match committed {
                Ok(version) => break (prepared, version, at_ms, memory),
                Err(StoreError::Conflict(_)) if Instant::now() < deadline => {}
                Err(error) => return Err(error.into()),
            }
        };
        drop(locked);
        let report = self.write(origins, prepared.columns).await?;
        if let Some(value) = prepared.settled {
            self.settle(version, KvChange::Put { key, value }, Instant::now() + self.timeout).await;
        }
        let ahead_ms = (at_ms - clock::now_ms()).min(CLOCK_WAIT_MS_MAX);
        if ahead_ms > 0 {
            tokio::time::sleep(Duration::from_millis(ahead_ms as u64)).await;
        }
        prepared.failure.map_or(Ok((report, prepared.earlier_push_time)), Err)
    }

    /// Waits until a group may be changed. The result is held until the change is committed.
    async fn lock_group(&self, key: &str, pushed_bytes: usize, client: &Client) -> (Option<Permit<Client>>, MutexGuard<'_, ()>) {
        let turn = match self.size_class(key, pushed_bytes) {
            SizeClass::Large => self.large_changes.acquire(client.clone()).await.ok(),
            SizeClass::Small => None,
        };
        (turn, self.locks[xxh3_64(key.as_bytes()) as usize % LOCKS].lock().await)
    }

    /// Commits a group that has grown to `head`. It is a conflict if other pushes have taken the room since it was prepared.
    async fn commit_growth(
        &self,
        mut conditions: Vec<KvCondition>,
        put: KvChange,
        head: Head,
        deadline: Instant,
    ) -> Result<u64, StoreError> {
        let (KvChange::Put { key, .. } | KvChange::Delete { key }) = &put;
        let (key, growth_key, bytes_max) = (key.clone(), keys::growth_key(head.owner), self.settings.bytes_max);
        let _locked = timeout_at(deadline, self.growth.lock()).await.map_err(|_| StoreError::Unavailable(TOO_BUSY.to_owned()))?;
        let kv = store::read(&self.node, deadline).await?;
        conditions.push(store::unchanged(&kv, &growth_key));
        if work(&Client::Node, Some(kv.len() * HEAD_BYTES), move || keys::check_size_limit(&kv, &key, &head, bytes_max)).await.is_err() {
            return Err(StoreError::Conflict(growth_key));
        }
        store::write(&self.node, conditions, vec![KvChange::Put { key: growth_key, value: Vec::new() }, put], deadline).await
    }

    /// A linearizable read of the store.
    pub(super) async fn current(&self, deadline: Instant) -> Result<Arc<Kv>, PushFailure> {
        Ok(store::read(&self.node, deadline).await?)
    }

    pub(super) async fn write(&self, origins: Origins, staged: SampleColumns) -> Result<WriteReport, PushFailure> {
        let bytes = staged.bytes();
        let written = self.writer.write(origins, RawBody::staged(bytes), RULES, move |body, columns| {
            *columns = staged;
            // `extra_label` is part of the grouping key.
            columns.may_be_tenant = true;
            Ok(body)
        });
        Ok(written.await?)
    }

    /// Removes ended series from the store after their stale markers are written, unless the group has changed since `version`. The next
    /// round retries after a failure.
    pub(super) async fn settle(&self, version: u64, change: KvChange, deadline: Instant) {
        let (KvChange::Put { key, .. } | KvChange::Delete { key }) = &change;
        let condition = KvCondition { key: key.clone(), expect: Expect::Version(version) };
        if let Err(error) = store::write(&self.node, vec![condition], vec![change], deadline).await {
            tracing::debug!(%error, "failed to remove stale pushed series from the store");
        }
    }
}

/// A request, with the state of the store that it is applied to.
struct Change {
    settings: PushSettings,
    request: Arc<Request>,
    kv: Arc<Kv>,
    key: String,
    at_ms: i64,
}

impl Change {
    /// A push that does not fit is recorded as a failure, if there is room for that.
    fn prepare(&self, pushed: &Pushed) -> Result<Prepared, PushFailure> {
        match self.prepare_as_it_is(pushed) {
            Err(failure @ (PushFailure::Invalid(_) | PushFailure::Decode(_))) => {
                self.prepare_as_it_is(&pushed.refused_whole(failure.clone())).map_err(|_| failure)
            }
            result => result,
        }
    }

    fn prepare_as_it_is(&self, pushed: &Pushed) -> Result<Prepared, PushFailure> {
        let (mut group, earlier_push_time) = self.changed(pushed)?;
        let value = group.encode()?;
        keys::check_size_limit(&self.kv, &self.key, &Head::of(&value), self.settings.bytes_max)?;
        let mut columns = SampleColumns::new();
        for (key, series) in &group.series {
            series.stage(key, self.at_ms, &mut columns)?;
            pushed.exemplars.get(key).into_iter().flatten().for_each(|exemplar| columns.push_exemplar(&exemplar.stored(self.at_ms)));
        }
        pushed.metadata.iter().for_each(|family| columns.push_metadata(family.clone()));
        pushed.stage_refusal(&mut columns);
        let has_markers = group.has_ended_series();
        group.forget_ended();
        let settled = has_markers.then(|| group.encode()).transpose()?;
        Ok(Prepared { value, columns, settled, failure: pushed.failure.clone(), earlier_push_time })
    }

    fn changed(&self, pushed: &Pushed) -> Result<(Group, PushedValue), PushFailure> {
        let request = &self.request;
        let stored = self.kv.get(&self.key).map(|entry| Group::decode(&entry.value));
        let mut group = stored.transpose()?.unwrap_or_default();
        if group.belongs_to_another(&request.grouping) {
            return Err(PushFailure::Invalid("another group's key has the same hash; shorten or change a grouping label".to_owned()));
        }
        group.head.changed_ms = self.at_ms;
        if group.head.is_expired(self.at_ms) || request.method == Method::Delete {
            group.end_all();
        }
        let earlier_push_time = group.push_time(&request.grouping);
        if request.method == Method::Delete {
            return Ok((group, earlier_push_time));
        }
        // A push that is rejected entirely does not extend the group's expiry.
        if pushed.failure.is_none() || !pushed.series.is_empty() || group.is_gone() {
            let expire = Some(request.expire.unwrap_or(self.settings.expire)).filter(|expire| !expire.is_zero());
            group.head.expires_ms = expire.map(|expire| self.at_ms.saturating_add(i64::try_from(expire.as_millis()).unwrap_or(i64::MAX)));
            group.head.owner = keys::owner_of(&request.origin.client);
        }
        match (&pushed.failure, request.method) {
            (Some(_), _) => {}
            (None, Method::Put) => group.end_pushed(),
            (None, _) => group.end_families_of(&pushed.series),
        }
        group.add(&request.grouping, &pushed.series, pushed.failure.as_ref().map_or(Ok(()), Err));
        pushed.earlier_push_time.iter().for_each(|time| group.set_push_time(&request.grouping, time.clone()));
        Ok((group, earlier_push_time))
    }
}

/// Runs a job inline if `bytes` is small, and on a blocking thread if it is large or unknown.
pub(super) async fn work<T: Send + 'static>(
    client: &Client,
    bytes: Option<usize>,
    job: impl FnOnce() -> Result<T, PushFailure> + Send + 'static,
) -> Result<T, PushFailure> {
    static PAUSE: LazyLock<InlinePause> = LazyLock::new(InlinePause::default);
    let begun = std::time::Instant::now();
    if SizeClass::of(bytes) == SizeClass::Large || PAUSE.is_on(client, begun) {
        return spawn_blocking(job).await.map_err(|error| PushFailure::Internal(format!("push: {error}")))?;
    }
    let result = job();
    PAUSE.record(client, begun, std::time::Instant::now());
    result
}

fn too_busy() -> PushFailure {
    PushFailure::Unavailable(TOO_BUSY.to_owned())
}
