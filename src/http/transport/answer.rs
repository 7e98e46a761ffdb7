//! Sends responses. Every response counts against the [`ReadBudget`] until it is sent. A blocking thread writes a large response while the
//! client reads it, so that no response is in memory twice.
//!
//! A failure before the headers are sent becomes an ordinary error response. After that the connection is aborted:
//! a client must never mistake a partial response for a complete one.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io::{self, Write};
use std::pin::Pin;
use std::sync::{Arc, LazyLock, Weak};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use axum::body::{Body, HttpBody};
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::{Stream, StreamExt};
use http_body_util::BodyExt;
use model::heap::ReadMemory;
use raft::RateLimitedLog;

use crate::fairness::Client;
use crate::http::failure::Failure;
use crate::http::transport::encoding::{Compressor, Encoding, compress_whole};
use crate::http::transport::read_budget::{AnswerReceiver, AnswerSender, ReadBudget};
use crate::query::admission::{Cancel, QueryDeadline};
use crate::query::failure::QueryFailure;
use crate::system::blocking::spawn_blocking;
use crate::system::throttle;

/// The size of one piece of a streamed response.
const PIECE_BYTES: usize = 32 << 10;
/// A writer checks its deadline after so many bytes, before compression.
const CHECKED_BYTES: usize = 256 << 10;
/// The largest response that is sent with a `Content-Length` instead of being streamed.
pub const WHOLE_BYTES_MAX: usize = 128 << 10;
/// Up to this size a body may wait for the budget uncounted, holding its slot, so that `/metrics` is served when the budget is full.
const SLOT_BYTES_MAX: usize = 1 << 20;
/// After the first piece, how long the headers are held back in case the response ends.
const END_WAIT: Duration = Duration::from_millis(50);

/// Rate-limits the warning about aborted responses, which any reader can cause.
static CUT_SHORT: LazyLock<RateLimitedLog> = LazyLock::new(RateLimitedLog::default);

/// How a response is delivered to its client.
#[derive(Clone)]
pub struct Delivery {
    pub budget: Arc<ReadBudget>,
    pub client: Client,
    /// The name of the slot pool in which the request holds a slot.
    pub slot_pool: &'static str,
    pub encoding: Encoding,
    /// By this time the client must have read all but the last pieces.
    pub deadline: Instant,
    /// What the request holds beside its response, such as the result of a query.
    pub memory: Weak<ReadMemory>,
}

/// The writer for a response body.
pub struct AnswerWriter {
    compressor: Compressor<Pieces>,
    sender: Arc<AnswerSender>,
    /// Bytes written since the deadline was checked. Those that are sent say little: zstd may make one piece of a gigabyte.
    unchecked_bytes: usize,
    /// For work that writes nothing for a while. It also expires when the client disconnects.
    pub deadline: QueryDeadline,
}

impl Write for AnswerWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unchecked_bytes >= CHECKED_BYTES {
            self.deadline.check("writing the response").map_err(|error| abort(&self.sender, error.into()))?;
            self.unchecked_bytes = 0;
        }
        let taken = self.compressor.write(&bytes[..bytes.len().min(CHECKED_BYTES)])?;
        self.unchecked_bytes += taken;
        Ok(taken)
    }

    /// Sends what was written so far, compressed or not.
    fn flush(&mut self) -> io::Result<()> {
        self.compressor.flush()
    }
}

/// Collects bytes and hands them to the connection a piece at a time.
struct Pieces {
    buffer: Vec<u8>,
    sender: Arc<AnswerSender>,
    deadline: Instant,
}

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(PIECE_BYTES - self.buffer.len());
        // A piece is counted by its length, so it must have no spare capacity.
        self.buffer.reserve_exact(PIECE_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..taken]);
        if self.buffer.len() == PIECE_BYTES {
            self.flush()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        throttle::checkpoint(Instant::now());
        self.buffer.shrink_to_fit();
        match std::mem::take(&mut self.buffer) {
            piece if piece.is_empty() => Ok(()),
            piece => self.sender.send(piece, self.deadline).map_err(|failure| abort(&self.sender, failure)),
        }
    }
}

/// Reports a failure directly, because a serializer may replace or ignore the I/O error.
fn abort(sender: &AnswerSender, failure: QueryFailure) -> io::Error {
    sender.end(Err(failure.clone()));
    io::Error::other(failure)
}

/// Runs `write` on a blocking thread and responds with its output. `head` carries the status and headers.
pub async fn respond<W>(delivery: Delivery, mut head: Response, write: W) -> Result<Response, QueryFailure>
where
    W: FnOnce(&mut AnswerWriter) -> Result<(), QueryFailure> + Send + 'static,
{
    let Delivery { budget, client, slot_pool, encoding, deadline, memory } = delivery;
    let (sender, mut receiver) = budget.answer(&client, slot_pool);
    let fits = move || memory.upgrade().is_none_or(|memory| memory.bytes() <= ReadMemory::SMALL_BYTES || memory.resize(memory.bytes()));
    let sender = Arc::new(sender.waiting_only_if(fits));
    let cancel = Cancel::default();
    let deadline = cancel.deadline(deadline);
    spawn_blocking(move || {
        let pieces = Pieces { buffer: Vec::new(), sender: Arc::clone(&sender), deadline: deadline.at };
        sender.end(write_whole(encoding, pieces, deadline, write));
    });
    let Some(first) = poll_fn(|context| receiver.poll_piece(context)).await.transpose()? else { return Ok(head) };
    encoding.name_in(head.headers_mut());
    head.extensions_mut().insert(Counted);
    // A small response ends soon after its first piece. The wait is limited, because a writer that flushes may delay the next piece.
    let rest = tokio::time::timeout(END_WAIT, poll_fn(|context| receiver.poll_rest(WHOLE_BYTES_MAX, context))).await;
    *head.body_mut() = match rest.unwrap_or(Ok(None))? {
        Some(rest) => {
            let whole = [&first[..], &rest].concat();
            drop((first, receiver));
            Body::from(budget.count(&client, whole.into())?)
        }
        None => Body::from_stream(AnswerBody { first: Some(first), receiver, _cancel: cancel }),
    };
    Ok(head)
}

fn write_whole<W>(encoding: Encoding, pieces: Pieces, deadline: QueryDeadline, write: W) -> Result<(), QueryFailure>
where
    W: FnOnce(&mut AnswerWriter) -> Result<(), QueryFailure>,
{
    let sender = Arc::clone(&pieces.sender);
    let mut writer = AnswerWriter { compressor: Compressor::new(encoding, pieces)?, sender, unchecked_bytes: 0, deadline };
    write(&mut writer)?;
    Ok(writer.compressor.finish()?.flush()?)
}

/// A small JSON response, for [`deliver`].
pub fn json(value: serde_json::Value) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], value.to_string()).into_response()
}

// `axum::Json` would do the same, but it turns on serde_json's feature `raw_value`. With that, one request overflowed a node's stack. If a
// dependency turns it on again, the name below is ambiguous and this does not compile.
#[allow(dead_code, unused_imports)]
mod without_raw_value {
    use self::own::*;
    use serde_json::value::*;

    mod own {
        pub struct RawValue;
    }

    type Unambiguous = RawValue;
}

/// Marks a response whose body is accounted for.
#[derive(Clone)]
struct Counted;

/// Accounts for and compresses a handler's response, unless it came from [`respond`] or [`events`]. `slot` is held while a large response
/// waits for budget, so that the number of slots limits how many are in memory. A body above `SLOT_BYTES_MAX` is refused at once if
/// [`ReadBudget::hold_body`] fails.
pub async fn deliver(mut delivery: Delivery, response: Response, slot: impl Send + 'static) -> Response {
    if response.extensions().get::<Counted>().is_some() || response.body().is_end_stream() {
        return response;
    }
    let (parts, body) = response.into_parts();
    // Cannot fail: only this module makes bodies that are not in memory (`tests/tidy`).
    let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    let mut head = Response::from_parts(parts, Body::empty());
    if head.headers().contains_key(header::CONTENT_ENCODING) {
        delivery.encoding = Encoding::Identity;
    }
    if body.len() > WHOLE_BYTES_MAX {
        let held = (body.len() > SLOT_BYTES_MAX).then(|| delivery.budget.hold_body(&delivery.client, body.len()));
        if let Some(Err(error)) = held {
            return Failure::from(QueryFailure::from(error)).into_response();
        }
        head.headers_mut().insert(header::CONTENT_LENGTH, body.len().into());
        let written = respond(delivery, head, move |out| {
            let _held = (slot, held);
            Ok(out.write_all(&body)?)
        });
        return written.await.unwrap_or_else(|failure| Failure::from(failure).into_response());
    }
    let (encoding, body) = compress_whole(delivery.encoding, body).await;
    encoding.name_in(head.headers_mut());
    head.extensions_mut().insert(Counted);
    match delivery.budget.count(&delivery.client, body) {
        Ok(body) => head.map(|_| Body::from(body)),
        Err(error) => Failure::from(QueryFailure::from(error)).into_response(),
    }
}

/// Returns a response and its body, which they share. That is empty for a response that is streamed: once collected, it would no longer count
/// against the budget.
pub async fn with_body(response: Response) -> (Response, Bytes) {
    if response.body().size_hint().exact().is_none() {
        return (response, Bytes::new());
    }
    let (parts, body) = response.into_parts();
    let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    (Response::from_parts(parts, Body::from(body.clone())), body)
}

/// A response of short events, each produced when the connection asks for it. The stream must buffer no more than one event, apart from the
/// [`pieces`] of a delivered response.
pub fn events(head: impl IntoResponse, events: impl Stream<Item = Bytes> + Send + 'static) -> Response {
    let mut response = head.into_response().map(|_| Body::from_stream(events.map(Ok::<_, Infallible>)));
    response.extensions_mut().insert(Counted);
    response
}

/// The body of a delivered response, for embedding in another one. It ends early if the response is aborted.
pub fn pieces(response: Response) -> impl Stream<Item = Bytes> + Send {
    response.into_body().into_data_stream().scan((), |(), piece| std::future::ready(piece.ok()))
}

/// The pieces as the connection asks for them.
struct AnswerBody {
    first: Option<Bytes>,
    receiver: AnswerReceiver,
    _cancel: Cancel,
}

impl Stream for AnswerBody {
    type Item = Result<Bytes, QueryFailure>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(Ok(first)));
        }
        let next = self.receiver.poll_piece(context);
        if let Poll::Ready(Some(Err(failure))) = &next
            && CUT_SHORT.is_due()
        {
            tracing::warn!(%failure, "an answer was cut short");
        }
        next
    }
}

/// Adds warnings as `Warning` headers, for formats whose body cannot carry them.
pub fn add_warnings(head: &mut Response, warnings: &[String]) {
    for warning in warnings {
        if let Ok(value) = HeaderValue::from_bytes(format!("199 tern {warning:?}").as_bytes()) {
            head.headers_mut().append(header::WARNING, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    const ENCODINGS: [(Encoding, &str); 3] = [(Encoding::Gzip, "gzip"), (Encoding::Deflate, "deflate"), (Encoding::Zstd, "zstd")];

    fn to(encoding: Encoding) -> Delivery {
        let deadline = Instant::now() + Duration::from_secs(60);
        Delivery { budget: ReadBudget::new(64 << 20), client: Client::Node, slot_pool: "queries", encoding, deadline, memory: Weak::new() }
    }

    fn fill(out: &mut AnswerWriter, bytes: usize) -> Result<(), QueryFailure> {
        for at in 0..bytes {
            out.write_all(&[b'a' + (at % 23) as u8])?;
        }
        Ok(())
    }

    async fn body_of(response: Response) -> Result<Bytes, axum::Error> {
        response.into_body().collect().await.map(|body| body.to_bytes())
    }

    fn unpacked(encoding: Encoding, body: &[u8]) -> Vec<u8> {
        let mut unpacked = Vec::new();
        match encoding {
            Encoding::Identity => unpacked.extend_from_slice(body),
            Encoding::Gzip => drop(flate2::read::GzDecoder::new(body).read_to_end(&mut unpacked).expect("gzip")),
            Encoding::Deflate => drop(flate2::read::ZlibDecoder::new(body).read_to_end(&mut unpacked).expect("zlib")),
            Encoding::Zstd => unpacked = zstd::decode_all(body).expect("zstd"),
        }
        unpacked
    }

    #[tokio::test]
    async fn answers_of_all_sizes_arrive_whole() {
        for length in [0, 1, PIECE_BYTES, WHOLE_BYTES_MAX, 3_000_017] {
            let response = respond(to(Encoding::Identity), ().into_response(), move |out| fill(out, length)).await.expect("good");
            assert_eq!(body_of(response).await.expect("whole").len(), length);
        }
    }

    #[tokio::test]
    async fn what_a_handler_returns_whole_is_counted_until_it_is_sent() {
        for (length, encoding, is_packed) in [
            (5, Encoding::Gzip, false),
            (20_000, Encoding::Gzip, true),
            (20_000, Encoding::Identity, false),
            (3_000_017, Encoding::Zstd, true),
        ] {
            let delivery = to(encoding);
            let budget = Arc::clone(&delivery.budget);
            let response = deliver(delivery, "x".repeat(length).into_response(), ()).await;
            assert!(budget.used() > 0, "{length}");
            assert_eq!(response.headers()[header::VARY], "Accept-Encoding");
            assert_eq!(response.headers().contains_key(header::CONTENT_ENCODING), is_packed);
            let body = body_of(response).await.expect("whole");
            assert_eq!(unpacked(if is_packed { encoding } else { Encoding::Identity }, &body), "x".repeat(length).as_bytes());
            drop(body);
            assert_eq!(budget.used(), 0, "{length}");
        }
    }

    #[tokio::test]
    async fn a_large_body_is_counted_while_it_waits_for_its_client() {
        // More than may be queued, so the writer keeps the body.
        let (delivery, length) = (to(Encoding::Identity), 30 << 20);
        let budget = Arc::clone(&delivery.budget);
        let unread = deliver(delivery, "x".repeat(length).into_response(), ()).await;
        assert!(budget.used() > length, "{}", budget.used());
        assert_eq!(pieces(unread).map(|piece| piece.to_vec()).concat().await.len(), length);
        assert_eq!(budget.used(), 0);
    }

    #[tokio::test]
    async fn a_response_stays_counted_when_its_body_is_looked_at() {
        for (length, seen_length) in [(100_000, 100_000), (3_000_000, 0)] {
            let delivery = to(Encoding::Identity);
            let budget = Arc::clone(&delivery.budget);
            let looked_at = with_body(deliver(delivery, "x".repeat(length).into_response(), ()).await).await;
            let (response, seen) = (looked_at.0, looked_at.1.len());
            drop(looked_at.1);
            // The last piece is not counted between the end of the writer and its flush.
            let counted = budget.used();
            assert!(seen == seen_length && counted >= length - PIECE_BYTES, "{length}: {seen} seen, {counted} counted");
            assert_eq!(body_of(response).await.expect("whole").len(), length);
        }
    }

    #[test]
    fn a_warning_that_is_not_ascii_is_sent() {
        let mut head = Response::default();
        add_warnings(&mut head, &["µs".to_owned()]);
        assert_eq!(head.headers()[header::WARNING].as_bytes(), "199 tern \"µs\"".as_bytes());
    }

    #[tokio::test]
    async fn one_body_above_the_budget_is_sent_beside_those_of_others() {
        let budget = ReadBudget::new(16 << 20);
        let send = |client, length| {
            let delivery = Delivery { budget: Arc::clone(&budget), client: Client::numbered(client), ..to(Encoding::Identity) };
            deliver(delivery, "x".repeat(length).into_response(), ())
        };
        let length = async |response| pieces(response).map(|piece| piece.to_vec()).concat().await.len();
        let _another_request = budget.count(&Client::numbered(2), Bytes::new());
        let unread = send(1, 20_000_000).await;
        assert_eq!(length(send(2, 1_500_000).await).await, 1_500_000);
        assert_eq!(send(3, 20_000_000).await.status(), 503);
        assert_eq!(length(unread).await, 20_000_000);
    }

    #[tokio::test]
    async fn a_large_body_is_sent_while_the_requests_of_another_client_fill_the_budget() {
        let delivery = Delivery { client: Client::numbered(1), ..to(Encoding::Identity) };
        let mut requests = delivery.budget.held(&Client::numbered(2));
        requests.grow(48 << 20).expect("its share");
        let response = deliver(delivery, "x".repeat(20_000_000).into_response(), ()).await;
        assert_eq!(response.status(), 200);
        assert_eq!(pieces(response).map(|piece| piece.to_vec()).concat().await.len(), 20_000_000);
    }

    #[tokio::test]
    async fn a_writer_stops_at_its_deadline_although_it_has_sent_nothing() {
        let delivery = Delivery { deadline: Instant::now(), ..to(Encoding::Zstd) };
        let answer = respond(delivery, ().into_response(), |out| Ok(out.write_all(&vec![0; 4 * CHECKED_BYTES])?)).await;
        assert!(matches!(answer, Err(QueryFailure::Timeout(_))));
    }

    #[tokio::test]
    async fn a_serializer_cannot_hide_why_a_piece_was_not_sent() {
        let delivery = Delivery { deadline: Instant::now(), ..to(Encoding::Identity) };
        let mut all = delivery.budget.held(&Client::Node);
        all.grow(64 << 20).expect("fits");
        let hiding = respond(delivery, ().into_response(), |out| {
            fill(out, PIECE_BYTES).map_err(|failure| QueryFailure::Internal(failure.to_string()))
        });
        assert!(matches!(hiding.await, Err(QueryFailure::Timeout(_))));
    }

    #[tokio::test]
    async fn a_compressed_answer_unpacks_to_the_same() {
        for (encoding, name) in ENCODINGS {
            let response = respond(to(encoding), ().into_response(), |out| fill(out, 500_000)).await.expect("good");
            assert_eq!(response.headers()[header::CONTENT_ENCODING], name);
            assert_eq!(response.headers()[header::VARY], "Accept-Encoding");
            let body = body_of(response).await.expect("whole");
            assert!(body.len() < 100_000, "{name}: {} bytes", body.len());
            assert_eq!(unpacked(encoding, &body).len(), 500_000);
        }
    }

    #[tokio::test]
    async fn what_is_flushed_arrives_before_the_writer_ends() {
        for encoding in [Encoding::Identity, Encoding::Gzip, Encoding::Deflate, Encoding::Zstd] {
            let (go_on, wait) = std::sync::mpsc::channel::<()>();
            let response = respond(to(encoding), ().into_response(), move |out| {
                out.write_all(b"first line\n")?;
                out.flush()?;
                wait.recv().map_err(io::Error::other)?;
                Ok(out.write_all(b"second line\n")?)
            });
            let mut body = response.await.expect("begun").into_body();
            let mut packed = body.frame().await.expect("a frame").expect("data").into_data().expect("data").to_vec();
            go_on.send(()).expect("the writer waits");
            packed.extend_from_slice(&body.collect().await.expect("whole").to_bytes());
            assert_eq!(unpacked(encoding, &packed), b"first line\nsecond line\n", "{encoding:?}");
        }
    }

    #[tokio::test]
    async fn a_failure_before_the_first_piece_is_an_answer() {
        let failure = || QueryFailure::Timeout("late".to_string());
        for encoding in [Encoding::Identity, Encoding::Gzip] {
            let result = respond(to(encoding), ().into_response(), move |_| Err(failure())).await;
            assert_eq!(result.expect_err("failed"), failure());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_while_the_headers_are_held_back_is_an_answer() {
        let (delivery, failure) = (to(Encoding::Identity), || QueryFailure::Execution("a histogram".to_string()));
        let budget = Arc::clone(&delivery.budget);
        let result = respond(delivery, ().into_response(), move |out| fill(out, 2 * PIECE_BYTES).and(Err(failure()))).await;
        assert_eq!((result.err(), budget.used()), (Some(failure()), 0));
    }

    #[tokio::test]
    async fn a_later_failure_or_a_panic_cuts_the_body() {
        let fails = respond(to(Encoding::Identity), ().into_response(), |out| {
            fill(out, 500_000)?;
            Err(QueryFailure::Timeout("late".to_string()))
        });
        assert!(body_of(fails.await.expect("begun")).await.is_err());
        let panics = respond(to(Encoding::Identity), ().into_response(), |out| {
            fill(out, 500_000)?;
            panic!("in the middle");
        });
        assert!(body_of(panics.await.expect("begun")).await.is_err());
    }

    #[tokio::test]
    async fn a_client_that_leaves_stops_the_writer() {
        let (sender, receiver) = std::sync::mpsc::channel();
        let response = respond(to(Encoding::Identity), ().into_response(), move |out| {
            let outcome = fill(out, usize::MAX);
            let _ = sender.send(outcome.clone());
            outcome
        });
        drop(response.await.expect("begun"));
        let outcome = tokio::task::spawn_blocking(move || receiver.recv_timeout(Duration::from_secs(60))).await.expect("joined");
        assert!(matches!(outcome.expect("stopped"), Err(QueryFailure::Canceled(_))));
    }
}
