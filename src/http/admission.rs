//! Lets a request in before its handler runs. It is counted against its client's share of the read budget, gets a place in its [`Lane`], runs
//! on a thread that suits it, and its answer is counted until it is sent.
//!
//! Reading a long query, compiling its patterns or listing all alerts can take longer than a thread may be held up that also answers
//! `/-/healthy`. So only writes of samples and queries that are quickly read stay on the thread that they arrived at.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::{FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use crate::config::Settings;
use crate::fairness::Client;
use crate::http::App;
use crate::http::failure::native::NativeFailure;
use crate::http::failure::{Failure, Kind, add_retry_after, is_native};
use crate::http::params::{Params, has_form};
use crate::http::transport::answer::{Delivery, deliver};
use crate::http::transport::body::Received;
use crate::http::transport::encoding::Encoding;
use crate::http::transport::read_budget::{REQUEST_BYTES, ReadBudget};
use crate::query::admission::{Admission, Admitted};
use crate::query::failure::QueryFailure;
use crate::system::blocking::spawn_blocking;

/// Parameters up to this size are read in a fraction of a millisecond, unless there are patterns in them.
const QUICK_BYTES_MAX: usize = 4 << 10;
/// What a parsed parameter takes beside its text.
const PARAMETER_BYTES: usize = 128;
/// Room for thousands of writes.
const WRITE_HEADS_BYTES_MAX: usize = 64 << 20;
/// How often a request that waits for a place looks for clients that hold one without reading.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// A query that has waited this long is attempted out of turn,
const ATTEMPT_AFTER: Duration = Duration::from_millis(20);
/// and cancelled when it takes longer than this. Then it waits for its turn and begins again.
const ATTEMPT_TIME: Duration = Duration::from_millis(100);

/// How long the answer of an attempt may wait for room in the read budget.
const ATTEMPT_DELIVERY_TIME: Duration = Duration::from_secs(5);

/// Requests that wait together. One lane that is full does not hold up the others: in an incident alerts are seen although queries wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Writes of samples. The writer gives them their places, when it knows how large they are.
    Write,
    /// Queries and look-ups of labels, whose handlers pass all heavy work to `query::Runner`.
    Query,
    /// Other reads of series. They share the places of queries.
    Metadata,
    /// Whole series, which may take an hour.
    BulkRead,
    /// Lists that grow with what the cluster holds: alerts, rules, targets, dashboards.
    List,
    /// Answers of a bounded size about the node, and the web page.
    Status,
    /// Alerts, silences, rules and documents that are sent, and administration.
    Change,
}

impl Lane {
    fn body_bytes_max(self) -> usize {
        match self {
            // Prometheus' own bound of a remote read request.
            Lane::Query | Lane::Metadata | Lane::BulkRead => 32 << 20,
            // Prometheus sends 256 alerts at once.
            Lane::Change => 16 << 20,
            _ => 64 << 10,
        }
    }

    /// How long an answer that waits for a slow client may keep its place.
    fn delivery_timeout(self, settings: &Settings) -> Duration {
        if self == Lane::BulkRead { settings.bulk_read.timeout } else { settings.query.timeout.saturating_add(settings.web.write_timeout) }
    }

    /// Whether handlers end with their client. The others run to their end, for they would leave work behind that holds no place.
    fn is_cancellable(self) -> bool {
        matches!(self, Lane::Query | Lane::Metadata | Lane::BulkRead)
    }
}

/// The places of all lanes; one a node.
pub struct Lanes {
    query: Admission,
    query_attempt: Admission,
    bulk_read: Admission,
    list: Admission,
    status: Admission,
    change: Admission,
    /// For the heads of writes and their answers, so that readers cannot have them refused.
    write_budget: Arc<ReadBudget>,
}

impl Lanes {
    pub fn new(settings: &Settings) -> Lanes {
        let (query, bulk_read) = (&settings.query, &settings.bulk_read);
        Lanes {
            query: Admission::new("queries (query.concurrency)", query.concurrency, query.timeout),
            query_attempt: Admission::for_attempts("queries (query.concurrency)", query.concurrency, query.timeout),
            bulk_read: Admission::new("reads of whole series (bulk_read.concurrency)", bulk_read.concurrency, bulk_read.timeout),
            list: Admission::new("requests for lists", 4, query.timeout),
            status: Admission::new("requests for the status", 8, query.timeout),
            // These mostly wait for a commit.
            change: Admission::new("changes", 32, query.timeout),
            write_budget: ReadBudget::new(WRITE_HEADS_BYTES_MAX),
        }
    }

    fn of(&self, lane: Lane) -> Option<&Admission> {
        match lane {
            Lane::Write => None,
            Lane::Query | Lane::Metadata => Some(&self.query),
            Lane::BulkRead => Some(&self.bulk_read),
            Lane::List => Some(&self.list),
            Lane::Status => Some(&self.status),
            Lane::Change => Some(&self.change),
        }
    }
}

/// What a handler works with: the place that its request has, and the way of its answer.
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

/// Answers a request of `client` through `next`, or refuses it: with 503 when the client's share of the queue or of the budget is full.
pub async fn admit(app: &App, lane: Lane, client: Client, request: Request, next: Next) -> Response {
    let is_native = is_native(request.uri().path());
    let is_search = request.uri().path().starts_with("/api/v1/search/");
    let delivery = Delivery {
        budget: Arc::clone(if lane == Lane::Write { &app.lanes.write_budget } else { &app.read_budget }),
        client,
        places: app.lanes.of(lane).map_or("", Admission::name),
        encoding: Encoding::negotiate(request.headers()),
        deadline: Instant::now() + lane.delivery_timeout(&app.settings),
    };
    let refusal = match try_admit(app, lane, &delivery, request, next).await {
        Ok(response) => return response,
        Err(failure) if is_native => NativeFailure::from(failure).into_response(),
        Err(failure) if is_search => failure.for_search().into_response(),
        Err(failure) => failure.into_response(),
    };
    deliver(delivery, refusal, ()).await
}

async fn try_admit(app: &App, lane: Lane, delivery: &Delivery, request: Request, next: Next) -> Result<Response, Failure> {
    let mut held = delivery.budget.held(&delivery.client);
    held.grow(head_bytes(&request)).map_err(|error| Failure::new(Kind::Unavailable, error.to_string()))?;
    let Some(admission) = app.lanes.of(lane) else { return Ok(write(delivery, request, next).await) };
    // A request whose body does not come holds no place.
    let (mut parts, body) = request.into_parts();
    let body = Received::read(body, lane.body_bytes_max(), app.settings.web.read_timeout, held).await?;
    let is_quick = matches!(lane, Lane::Query | Lane::Metadata) && read_if_quick(app, &mut parts, &body)?;
    let call = Call { parts, body, next, delivery: delivery.clone(), lane, is_in_place: is_quick && lane == Lane::Query };
    let mut turn = pin!(enter(app, admission, &delivery.client));
    let attempt = async {
        tokio::time::sleep(ATTEMPT_AFTER).await;
        app.lanes.query_attempt.enter(&delivery.client).await
    };
    let attempt = tokio::select! {
        biased;
        admitted = &mut turn => return call.run(admitted?).await,
        Ok(attempt) = attempt, if is_quick => attempt,
    };
    // What a query costs is known only afterwards. So a cheap one gets past expensive ones of its own client by trying.
    let mut first = call.clone();
    first.delivery.deadline = Instant::now() + ATTEMPT_DELIVERY_TIME;
    if let Ok(response) = tokio::time::timeout(ATTEMPT_TIME, Box::pin(first.run(attempt))).await {
        return response;
    }
    Box::pin(call.run(turn.await?)).await
}

/// What a request holds before its body is read.
fn head_bytes(request: &Request) -> usize {
    let headers: usize = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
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

/// Waits for a place. Whoever holds one and does not read its answer loses it meanwhile.
async fn enter(app: &App, admission: &Admission, client: &Client) -> Result<Admitted, QueryFailure> {
    let mut entering = pin!(admission.enter(client));
    loop {
        match tokio::time::timeout(LOOK_INTERVAL, &mut entering).await {
            Ok(admitted) => return admitted,
            Err(_) => app.read_budget.give_up_stalled_writer(admission.name()),
        }
    }
}

/// Reads the parameters of a small request for its handler, and says whether the rest is quickly read too: patterns take long to
/// compile, but for those of queries that are known.
fn read_if_quick(app: &App, parts: &mut Parts, body: &Received) -> Result<bool, Failure> {
    let body = body.bytes();
    if body.len() + parts.uri.query().map_or(0, str::len) > QUICK_BYTES_MAX || !(body.is_empty() || has_form(parts)) {
        return Ok(false);
    }
    let params = Params::of_request(parts, body)?;
    let is_known = |name, value| matches!(name, "query" | "expr") && app.queries.has_parsed(value);
    let may_compile = |value: &str| value.contains('~') || value.contains("label_replace");
    let has_pattern = params.iter().any(|(name, value)| name.contains("pattern") || (may_compile(value) && !is_known(name, value)));
    parts.extensions.insert(params);
    Ok(!has_pattern)
}

/// A request that has arrived whole, and its handler.
#[derive(Clone)]
struct Call {
    parts: Parts,
    body: Received,
    next: Next,
    delivery: Delivery,
    lane: Lane,
    is_in_place: bool,
}

impl Call {
    async fn run(self, admitted: Admitted) -> Result<Response, Failure> {
        let Call { mut parts, body, next, delivery, lane, is_in_place } = self;
        parts.extensions.insert(Read { admitted: admitted.clone(), delivery: delivery.clone() });
        parts.extensions.insert(body.clone());
        let answer = async move {
            let response = next.run(Request::from_parts(parts, Body::empty())).await;
            drop(body);
            deliver(delivery, response, admitted).await
        };
        if is_in_place {
            return Ok(answer.await);
        }
        let gone = CancellationToken::new();
        let _gone_when_dropped = lane.is_cancellable().then(|| gone.clone().drop_guard());
        let runtime = Handle::current();
        match spawn_blocking(move || runtime.block_on(gone.run_until_cancelled(answer))).await {
            Ok(response) => response.ok_or_else(|| Failure::new(Kind::Canceled, "the client has gone")),
            // Around every request there is one that tells of panics.
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(error) => Err(Failure::new(Kind::Internal, error.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Read {
        pub async fn of_test() -> Read {
            let (client, minute) = (Client::Node, Duration::from_secs(60));
            let admitted = Admission::new("queries", 1, minute).enter(&client).await.expect("free");
            let budget = ReadBudget::new(1 << 20);
            Read {
                admitted,
                delivery: Delivery { budget, client, places: "queries", encoding: Encoding::Identity, deadline: Instant::now() + minute },
            }
        }
    }
}
