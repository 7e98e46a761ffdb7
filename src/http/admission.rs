//! Admission control. A request is charged to its client's share of the read budget, waits for a slot in its [`Lane`], and runs on a
//! suitable thread. Its response is charged until it is sent.
//!
//! Parsing a long query, compiling its regular expressions or listing all alerts would block an async worker, which also serves
//! `/-/healthy`, for too long. So only sample writes and queries that parse quickly stay on the async worker.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use axum::body::{Body, HttpBody};
use axum::extract::{FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{StatusCode, Version, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use model::heap::{self, ReadMemory};
use percent_encoding::percent_decode_str;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use crate::config::Settings;
use crate::fairness::{Client, FairSemaphore};
use crate::http::App;
use crate::http::failure::native::NativeFailure;
use crate::http::failure::{Failure, Kind, add_retry_after, is_native};
use crate::http::params::{Params, has_form};
use crate::http::transport::answer::{Delivery, deliver};
use crate::http::transport::body::Received;
use crate::http::transport::encoding::Encoding;
use crate::http::transport::read_budget::{HeldBytes, REQUEST_BYTES, ReadBudget, header_bytes};
use crate::query::admission::{Admission, Admitted};
use crate::system::blocking::spawn_blocking;
use crate::system::throttle::{self, Owner};

/// Parameters up to this size parse in a fraction of a millisecond, unless they contain regular expressions.
const QUICK_BYTES_MAX: usize = 4 << 10;
/// Memory overhead of a parsed parameter.
const PARAMETER_BYTES: usize = 128;
/// Memory overhead of a header: its entry, and the copy that a handler gets.
const HEADER_BYTES: usize = 192;
/// What a request in a queue takes beyond [`REQUEST_BYTES`]: over HTTP/2 it was measured at about 25 KiB in all.
const QUEUED_BYTES: usize = 18 << 10;
/// Enough for the headers of thousands of writes.
const WRITE_HEADS_BYTES_MAX: usize = 64 << 20;
/// A query that has been queued this long gets an attempt ahead of the queue.
const ATTEMPT_AFTER: Duration = Duration::from_millis(20);
/// A query whose parameters are longer than this gets no attempt.
const ATTEMPT_BYTES_MAX: usize = 32 << 10;
/// The attempt is cancelled after this time. The query then waits for its turn and starts again.
const ATTEMPT_TIME: Duration = Duration::from_millis(100);
/// The same for a client without a slot, if the query must ask other nodes: it has to wait for an attempt there too.
const REMOTE_ATTEMPT_TIME: Duration = Duration::from_secs(1);
/// A client without a slot gets further attempts, because the node may have stalled during the first. The pause begins at this and doubles.
const REPEAT_AFTER: Duration = Duration::from_millis(500);
/// Each has four times the time, up to this, which outlasts the wait for a replica that lags.
const REPEATED_ATTEMPT_TIME_MAX: Duration = Duration::from_millis(1600);

/// A class of requests that share a queue. A full lane does not block the others: during an incident, alerts can be listed while queries
/// wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Lane {
    /// Sample writes. The writer assigns their slots once it knows their size.
    Write,
    /// Queries and label lookups, whose handlers pass all heavy work to `query::Runner`.
    Query,
    /// Other reads of series. They share the slots of queries.
    Metadata,
    /// Exports of whole series, which may take an hour.
    BulkRead,
    /// `/federate`. Separate from exports, because a federating Prometheus waits only seconds.
    Federation,
    /// Lists that grow with the cluster's contents: alerts, rules, targets, dashboards.
    List,
    /// Status responses of bounded size, and the web UI.
    Status,
    /// Writes of silences and documents.
    Change,
    /// Posted alerts. They share their route with silences, but a storm must not keep anyone from silencing it.
    Alerts,
    /// Changes that need the role admin.
    Admin,
}

impl Lane {
    fn body_bytes_max(self) -> usize {
        match self {
            // Prometheus' limit for a remote read request.
            Lane::Query | Lane::Metadata | Lane::BulkRead | Lane::Federation => 32 << 20,
            // Prometheus sends 256 alerts at once.
            Lane::Change | Lane::Alerts | Lane::Admin => 16 << 20,
            _ => 64 << 10,
        }
    }

    /// How long a response may keep its slot while it waits for a slow client.
    fn delivery_timeout(self, settings: &Settings) -> Duration {
        match self {
            Lane::BulkRead | Lane::Federation => settings.bulk_read.timeout,
            _ => settings.query.timeout.saturating_add(settings.web.write_timeout),
        }
    }

    /// Whether a handler is cancelled when its client disconnects. Other handlers run to completion: cancelling them would leave work
    /// running without a slot.
    fn is_cancellable(self) -> bool {
        matches!(self, Lane::Query | Lane::Metadata | Lane::BulkRead | Lane::Federation)
    }
}

/// The slots of all lanes; one instance per node.
pub struct Lanes {
    pub query: Admission,
    query_attempt: Admission,
    /// For queries that may be slow to parse, which can be cancelled only between patterns.
    parsing_attempt: Admission,
    bulk_read: Admission,
    federation: Admission,
    list: Admission,
    status: Admission,
    change: Admission,
    alerts: Admission,
    admin: Admission,
    /// A separate budget for the headers and responses of writes, so that reads cannot cause writes to be rejected.
    write_budget: Arc<ReadBudget>,
    /// Held from waking a blocking thread until it runs. When cores are scarce, requests wait here and not as runnable threads.
    starting: Arc<FairSemaphore<(Client, Lane)>>,
}

impl Lanes {
    pub fn new(settings: &Settings) -> Lanes {
        let (query, bulk_read) = (&settings.query, &settings.bulk_read);
        Lanes {
            query: Admission::new("queries (query.concurrency)", query.concurrency, query.timeout),
            query_attempt: Admission::for_attempts("queries (query.concurrency)", query.concurrency, query.timeout),
            parsing_attempt: Admission::for_attempts("queries (query.concurrency)", query.concurrency, query.timeout),
            bulk_read: Admission::new("reads of whole series (bulk_read.concurrency)", bulk_read.concurrency, bulk_read.timeout),
            federation: Admission::new("federations (bulk_read.concurrency)", bulk_read.concurrency, bulk_read.timeout),
            list: Admission::new("requests for lists", 4, query.timeout),
            status: Admission::new("requests for the status", 8, query.timeout),
            // These mostly wait for a commit.
            change: Admission::new("changes", 32, query.timeout),
            alerts: Admission::new("posts of alerts", 32, query.timeout),
            admin: Admission::new("admin calls", 32, query.timeout),
            write_budget: ReadBudget::named("a fixed limit for the headers of writes", WRITE_HEADS_BYTES_MAX),
            starting: FairSemaphore::new(settings.web.threads, usize::MAX),
        }
    }

    fn of(&self, lane: Lane) -> Option<&Admission> {
        match lane {
            Lane::Write => None,
            Lane::Query | Lane::Metadata => Some(&self.query),
            Lane::BulkRead => Some(&self.bulk_read),
            Lane::Federation => Some(&self.federation),
            Lane::List => Some(&self.list),
            Lane::Status => Some(&self.status),
            Lane::Change => Some(&self.change),
            Lane::Alerts => Some(&self.alerts),
            Lane::Admin => Some(&self.admin),
        }
    }
}

/// Passed to a handler: the request's slot, and how to deliver the response.
#[derive(Clone)]
pub struct Read {
    pub admitted: Admitted,
    pub delivery: Delivery,
}

impl<S: Send + Sync> FromRequestParts<S> for Read {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Read, Failure> {
        parts.extensions.remove::<Read>().ok_or_else(|| Failure::new(Kind::Internal, "the lane of this route has no places"))
    }
}

/// Runs the request through `next`, or rejects it with 503 if the client's share of the queue or of the budget is used up.
pub async fn admit(app: &App, lane: Lane, client: Client, request: Request, next: Next) -> Response {
    let is_silence = |rest| percent_decode_str(rest).decode_utf8_lossy().trim_start_matches('/').starts_with("silence");
    let is_alerts = |path| str::split_once(path, "/api/v2/").is_some_and(|(_, rest)| !is_silence(rest));
    let lane = if lane == Lane::Change && is_alerts(request.uri().path()) { Lane::Alerts } else { lane };
    let is_native = is_native(request.uri().path());
    let is_search = request.uri().path().starts_with("/api/v1/search/");
    let delivery = Delivery {
        budget: Arc::clone(if lane == Lane::Write { &app.lanes.write_budget } else { &app.read_budget }),
        client,
        slot_pool: app.lanes.of(lane).map_or("", Admission::name),
        encoding: Encoding::negotiate(request.headers()),
        deadline: Instant::now() + lane.delivery_timeout(&app.settings),
        memory: Weak::new(),
    };
    let admitted = Owner::Client(delivery.client.id()).scope(pin!(try_admit(app, lane, &delivery, request, next))).await;
    let refusal = match admitted {
        Ok(response) => return response,
        Err(failure) if is_native => NativeFailure::from(failure).into_response(),
        Err(failure) if is_search => failure.for_search().into_response(),
        Err(failure) => failure.into_response(),
    };
    deliver(delivery, refusal, ()).await
}

async fn try_admit(app: &App, lane: Lane, delivery: &Delivery, request: Request, next: Next) -> Result<Response, Failure> {
    let held = reserve(&delivery.budget, &delivery.client, lane, &request)?;
    let Some(admission) = app.lanes.of(lane) else { return Ok(write(delivery, request, next).await) };
    // Read the body first, so that a stalled upload holds no slot.
    let (mut parts, body) = request.into_parts();
    let body = Received::read(body, lane.body_bytes_max(), app.settings.web.read_timeout, held).await?;
    let may_attempt = matches!(lane, Lane::Query | Lane::Metadata) && parameter_bytes(&parts, &body) <= ATTEMPT_BYTES_MAX;
    let is_quick = may_attempt && read_if_quick(app, &mut parts, &body)?;
    let call = Call { parts, body, next, delivery: delivery.clone(), lane, is_inline: is_quick && lane == Lane::Query };
    let mut turn = pin!(enter(app, admission, &delivery.client));
    let attempts = if is_quick { &app.lanes.query_attempt } else { &app.lanes.parsing_attempt };
    let (mut pause, mut time_max) = (ATTEMPT_AFTER, ATTEMPT_TIME);
    loop {
        let attempt = async {
            tokio::time::sleep(pause).await;
            while pause > ATTEMPT_AFTER && admission.is_held_by(&delivery.client) {
                tokio::time::sleep(pause).await;
            }
            attempts.enter(&delivery.client).await
        };
        let mut attempt = tokio::select! {
            biased;
            admitted = &mut turn => return call.run_in_turn(app, admission, admitted?).await,
            Ok(attempt) = attempt, if may_attempt => attempt,
        };
        // A query's cost is not known in advance. A short attempt lets a cheap query overtake expensive ones of the same client.
        // It succeeds only if its slot is free again in time: a response that is still being written would keep it while its client stalls.
        let released = attempt.watch_release();
        let running = Box::pin(futures::future::join(call.clone().run(app, attempt), released));
        let asks_peers = (0..app.node.shard_map().shard_count()).any(|shard| app.node.replica(shard).is_none());
        if asks_peers && !admission.is_held_by(&delivery.client) {
            time_max = time_max.max(REMOTE_ATTEMPT_TIME);
        }
        if let Ok((response, ())) = tokio::time::timeout(time_max, running).await {
            return response;
        }
        (pause, time_max) = (REPEAT_AFTER.max(2 * pause), REPEATED_ATTEMPT_TIME_MAX.min(4 * time_max));
    }
}

async fn enter(app: &App, admission: &Admission, client: &Client) -> Result<Admitted, Failure> {
    let evict = || app.read_budget.give_up_stalled_writer(admission.name(), |holder| admission.is_wanted_from(holder));
    Ok(admission.enter_evicting(client, evict).await?)
}

/// Charges a request to its client's share of the budget.
fn reserve(budget: &Arc<ReadBudget>, client: &Client, lane: Lane, request: &Request) -> Result<HeldBytes, Failure> {
    let mut held = budget.held(client);
    // An HTTP/1 write has a connection of its own, and `web.connections` limits those.
    let may_be_many = lane != Lane::Write || request.version() == Version::HTTP_2;
    // A client's only request is exempt, so that it fits into the minimum share even among a thousand clients.
    let queued_bytes = if may_be_many && budget.used_by(client) > 0 { QUEUED_BYTES } else { 0 };
    held.grow(head_bytes(request) + queued_bytes).map_err(|error| Failure::new(Kind::Unavailable, error.to_string()))?;
    Ok(held)
}

/// The memory that a request uses before its body is read.
fn head_bytes(request: &Request) -> usize {
    let headers = header_bytes(request) + HEADER_BYTES * request.headers().len();
    let target = request.uri().path_and_query().map_or("", |target| target.as_str());
    REQUEST_BYTES + headers + 2 * target.len() + PARAMETER_BYTES * target.matches('&').count()
}

async fn write(delivery: &Delivery, request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    if response.status() == StatusCode::SERVICE_UNAVAILABLE && !response.headers().contains_key(header::RETRY_AFTER) {
        add_retry_after(&mut response);
    }
    deliver(Delivery { encoding: Encoding::Identity, ..delivery.clone() }, response, ()).await
}

/// Parses the parameters of a small request for its handler, and returns whether the query will parse quickly too. Regular expressions are
/// slow to compile, unless the query is cached.
fn read_if_quick(app: &App, parts: &mut Parts, body: &Received) -> Result<bool, Failure> {
    if parameter_bytes(parts, body) > QUICK_BYTES_MAX || !(body.bytes().is_empty() || has_form(parts)) {
        return Ok(false);
    }
    let params = Params::of_request(parts, body.bytes())?;
    parts.extensions.insert(params);
    Ok(!has_new_pattern(app, parts))
}

fn parameter_bytes(parts: &Parts, body: &Received) -> usize {
    body.bytes().len() + parts.uri.query().map_or(0, str::len)
}

fn has_new_pattern(app: &App, parts: &Parts) -> bool {
    let is_known = |name, value| matches!(name, "query" | "expr") && app.queries.has_parsed(value);
    let may_compile = |value: &str| value.contains('~') || value.contains("label_replace");
    let mut params = parts.extensions.get::<Params>().into_iter().flat_map(Params::iter);
    params.any(|(name, value)| name.contains("pattern") || (may_compile(value) && !is_known(name, value)))
}

/// A fully received request and its handler.
#[derive(Clone)]
struct Call {
    parts: Parts,
    body: Received,
    next: Next,
    delivery: Delivery,
    lane: Lane,
    is_inline: bool,
}

impl Call {
    /// A query that is preempted queues again, and starts from the beginning.
    async fn run_in_turn(self, app: &App, admission: &Admission, mut admitted: Admitted) -> Result<Response, Failure> {
        if !matches!(self.lane, Lane::Query | Lane::Metadata) {
            return self.run(app, admitted).await;
        }
        let (client, began, deadline) = (&self.delivery.client.clone(), admitted.began(), admitted.deadline());
        loop {
            tokio::select! {
                biased;
                response = self.clone().run(app, admitted) => return response,
                () = admission.preemption(client) => {}
            }
            let turn = tokio::time::timeout_at(deadline.into(), enter(app, admission, client)).await;
            admitted = turn.map_err(|_| Failure::new(Kind::Timeout, "query timed out in query queue"))??.restarting(began);
        }
    }

    async fn run(self, app: &App, admitted: Admitted) -> Result<Response, Failure> {
        let Call { mut parts, body, next, delivery, lane, is_inline } = self;
        let delivery = Delivery { memory: Arc::downgrade(&admitted.memory), ..delivery };
        // The query may have been evicted from the parse cache while it was queued.
        let is_inline = is_inline && !has_new_pattern(app, &parts);
        parts.extensions.insert(Read { admitted: admitted.clone(), delivery: delivery.clone() });
        parts.extensions.insert(body.clone());
        let (client, memory) = (delivery.client.clone(), Arc::clone(&admitted.memory));
        let answer = async move {
            let response = next.run(Request::from_parts(parts, Body::empty())).await;
            drop(body);
            // What the handler has reserved must not wait for a slow client. A complete response counts in `deliver`.
            if response.body().size_hint().exact().is_some() {
                let _always_fits = admitted.memory.resize(0);
            }
            deliver(delivery, response, admitted).await
        };
        if is_inline {
            return Ok(answer.await);
        }
        let gone = CancellationToken::new();
        let _gone_when_dropped = lane.is_cancellable().then(|| gone.clone().drop_guard());
        let (runtime, starting) = (Handle::current(), app.lanes.starting.acquire((client, lane)).await);
        let job = spawn_blocking(move || {
            drop(starting);
            if matches!(lane, Lane::List | Lane::Status) {
                throttle::queue_behind_owner();
            }
            let (token, handler) = (gone.clone(), || runtime.block_on(gone.run_until_cancelled(answer)));
            match lane {
                Lane::Change | Lane::Alerts | Lane::Admin => Some(handler()),
                _ => heap::serve_request(memory, move || token.is_cancelled(), handler),
            }
        });
        match job.await {
            Ok(None) => Err(Failure::new(Kind::Unavailable, ReadMemory::REFUSAL)),
            Ok(Some(response)) => response.ok_or_else(|| Failure::new(Kind::Canceled, "the client has gone")),
            // An outer middleware reports panics.
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(error) => Err(Failure::internal(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Layers, Manual};

    #[test]
    fn a_new_client_is_admitted_among_a_thousand_that_take_all_they_can() {
        let (budget, request, mut held) = (ReadBudget::new(256 << 20), Request::new(Body::empty()), Vec::new());
        for number in 0..1000 {
            let (client, before) = (Client::Remote { address: std::net::Ipv4Addr::from_bits(number).into(), account: None }, held.len());
            held.extend(std::iter::from_fn(|| reserve(&budget, &client, Lane::Query, &request).ok()));
            assert!(held.len() > before, "client {number}");
        }
    }

    #[test]
    fn a_refused_write_is_not_told_to_raise_a_setting_of_queries() {
        let settings = Settings::read(&Layers::defaults(Manual::read())).expect("the defaults");
        let (lanes, request) = (Lanes::new(&settings), Request::new(Body::empty()));
        let mut held = Vec::new();
        let refusal = loop {
            match reserve(&lanes.write_budget, &Client::numbered(1), Lane::Write, &request) {
                Ok(request) => held.push(request),
                Err(failure) => break failure.text,
            }
        };
        assert!(refusal.contains("writes") && !refusal.contains("query."), "{refusal}");
    }

    impl Read {
        pub async fn of_test() -> Read {
            let (client, minute) = (Client::Node, Duration::from_secs(60));
            let admitted = Admission::new("queries", 1, minute).enter(&client).await.expect("free");
            let budget = ReadBudget::new(1 << 20);
            Read {
                admitted,
                delivery: Delivery {
                    budget,
                    client,
                    slot_pool: "queries",
                    encoding: Encoding::Identity,
                    deadline: Instant::now() + minute,
                    memory: Weak::new(),
                },
            }
        }
    }
}
