//! Accounts for the memory of large messages from other nodes, and decodes them on blocking threads. Otherwise tonic would decode them on
//! the threads that carry heartbeats. The same holds for large answers; see [`large_answer`] and [`receive_answer`].

use std::convert::Infallible;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryFutureExt};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use hyper::{Request, Response};
use model::heap::{FREE_MULTIPLE, ReadMemory};
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;

use crate::fairness::{FairBudget, Lease, Share};
use crate::system::blocking::run_in_slot;

/// A message up to this size is decoded in a millisecond or two. It is never refused, so that large ones cannot keep it out.
const SMALL_BYTES: usize = 256 << 10;
/// An answer, and the buffer that grows while it is encoded.
const ENCODING_COPIES: usize = 3;
static DECODERS: Semaphore = Semaphore::const_new(4);
static ENCODERS: Semaphore = Semaphore::const_new(4);
/// Enough for two answers of the largest size, or many smaller ones.
static ANSWER_MEMORY: LazyLock<Arc<FairBudget>> = LazyLock::new(|| FairBudget::new(768 << 20, "the memory for answers to other nodes"));

/// Calls `copy` for an answer of about `bytes`, which count until the connection has sent or dropped them: a call's slot is free before
/// that. One that does not fit is `Unavailable`, so its caller asks another replica. The server must be wrapped in [`LargeCalls`].
pub fn large_answer<T>(bytes: usize, copy: impl FnOnce() -> T) -> Result<tonic::Response<T>, Status> {
    answer_within(&ANSWER_MEMORY, bytes, copy)
}

fn answer_within<T>(budget: &Arc<FairBudget>, bytes: usize, copy: impl FnOnce() -> T) -> Result<tonic::Response<T>, Status> {
    if bytes <= SMALL_BYTES {
        return Ok(tonic::Response::new(copy()));
    }
    let mut memory = budget.share().lease();
    memory.grow(bytes).map_err(|full| Status::unavailable(format!("{full}; select less, or try again later")))?;
    let copies = ReadMemory::default();
    if !copies.resize(FREE_MULTIPLE * ENCODING_COPIES * bytes) {
        return Err(Status::unavailable(ReadMemory::REFUSAL));
    }
    let mut response = tonic::Response::new(copy());
    response.extensions_mut().insert(Arc::new(copies));
    response.extensions_mut().insert(Arc::new(memory));
    Ok(response)
}

/// The same bytes, which keep `held` until the connection has sent or dropped them.
pub fn holding<T: Send + 'static>(bytes: Bytes, held: T) -> Bytes {
    struct Holding<T>(Bytes, T);

    impl<T> AsRef<[u8]> for Holding<T> {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }

    Bytes::from_owner(Holding(bytes, held))
}

/// Encodes a [`large_answer`] on a blocking thread, and moves its lease to its body and its bytes, which outlive the head.
async fn encode_large(mut response: Response<Body>) -> Result<Response<Body>, Status> {
    let Some(memory) = response.extensions_mut().remove::<Arc<Lease>>() else { return Ok(response) };
    let counted = move |bytes| holding(bytes, Arc::clone(&memory));
    let copies = response.extensions_mut().remove::<Arc<ReadMemory>>();
    let encode = move |body: Body| {
        let _until_encoded = copies;
        let mut frames = StreamExt::fuse(BodyStream::new(body.map_frame(move |frame| frame.map_data(&counted))));
        // The first poll encodes the message, and frees it.
        let first = frames.next().now_or_never().flatten();
        Body::new(StreamBody::new(futures::stream::iter(first).chain(frames)))
    };
    run_in_slot(&ENCODERS, move || response.map(encode)).await.map_err(|error| Status::internal(error.to_string()))
}

/// Reserves memory for each large message of another node's answer, as soon as its length has arrived. Near `memory_limit` the answer
/// ends with `Unavailable` instead.
pub fn receive_answer<B>(response: Response<B>) -> Response<Body>
where
    B: hyper::body::Body<Data = Bytes, Error: Into<tower::BoxError>> + Send + 'static,
{
    /// The message, and what is decoded from it.
    const COPIES: usize = 2;
    let (mut lengths, memory) = (MessageLengths::default(), ReadMemory::default());
    let reserve = move |frame: Result<hyper::body::Frame<Bytes>, Status>| {
        let frame = frame?;
        let reserved = frame.data_ref().and_then(|data| lengths.longest_in(data)).map(|bytes| FREE_MULTIPLE * COPIES * bytes);
        match reserved {
            Some(bytes) if !memory.resize(bytes) && bytes > ReadMemory::SMALL_BYTES => Err(Status::unavailable(ReadMemory::REFUSAL)),
            _ => Ok(frame),
        }
    };
    response.map(|body| Body::new(StreamBody::new(BodyStream::new(Body::new(body)).map(reserve))))
}

/// Follows the messages in a body. Each begins with a flag and its length in four bytes ("gRPC over HTTP2", Length-Prefixed-Message).
#[derive(Default)]
struct MessageLengths {
    /// What has arrived of the next prefix.
    prefix: Vec<u8>,
    /// The bytes of the current message that are yet to come.
    left: usize,
}

impl MessageLengths {
    /// The length of the longest message whose prefix ends in this next piece of the body.
    fn longest_in(&mut self, mut piece: &[u8]) -> Option<usize> {
        let mut longest = None;
        while let Some([byte, rest @ ..]) = piece.get(self.left..) {
            (piece, self.left) = (rest, 0);
            self.prefix.push(*byte);
            if let Ok([_flag, length @ ..]) = <[u8; 5]>::try_from(&self.prefix[..]) {
                self.left = u32::from_be_bytes(length) as usize;
                self.prefix.clear();
                longest = longest.max(Some(self.left));
            }
        }
        self.left -= piece.len();
        longest
    }
}

/// Wraps a generated gRPC server. Each of its calls must send one message: a request is read to its end before the server sees it.
#[derive(Clone)]
pub struct LargeCalls<S> {
    server: S,
    /// Each message is a part of it, so that near `memory_limit` they count together.
    messages: Arc<Share>,
}

impl<S> LargeCalls<S> {
    /// The budget has room for one message of `message_bytes_max`, or several smaller ones.
    pub fn new(server: S, message_bytes_max: usize) -> LargeCalls<S> {
        LargeCalls { server, messages: FairBudget::new(message_bytes_max / 2 * 3, "the memory for large calls of other nodes").share() }
    }
}

impl<S: NamedService> NamedService for LargeCalls<S> {
    const NAME: &'static str = S::NAME;
}

type Answer = BoxFuture<'static, Result<Response<Body>, Infallible>>;

impl<S> Service<Request<Body>> for LargeCalls<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Answer;

    /// Generated servers are always ready.
    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Answer {
        let mut server = self.server.clone();
        let begin = Box::new(move |request: Request<Body>| -> Answer { Box::pin(server.call(request)) });
        let answer = receive(self.messages.part().lease(), request, begin);
        Box::pin(answer.and_then(encode_large).map(|answer| Ok::<_, Infallible>(answer.unwrap_or_else(Status::into_http::<Body>))))
    }
}

/// A large message counts until its call is answered. One that does not fit is `Unavailable`, so its sender tries again.
async fn receive(
    mut memory: Lease,
    request: Request<Body>,
    begin: Box<dyn FnOnce(Request<Body>) -> Answer + Send>,
) -> Result<Response<Body>, Status> {
    let (head, mut body) = request.into_parts();
    let (mut frames, mut bytes) = (Vec::new(), 0);
    while let Some(frame) = body.frame().await {
        let frame = frame?;
        bytes += frame.data_ref().map_or(0, Bytes::len);
        if bytes > SMALL_BYTES {
            memory.resize(bytes).map_err(|full| Status::unavailable(format!("{full}; try again")))?;
        }
        frames.push(Ok::<_, Infallible>(frame));
    }
    let mut call = begin(Request::from_parts(head, Body::new(StreamBody::new(futures::stream::iter(frames)))));
    if bytes <= SMALL_BYTES {
        let Ok(response) = call.await;
        return Ok(response);
    }
    // The whole message is there, so the first poll decodes it. The handler then waits without a thread.
    let decode = move || ((&mut call).now_or_never(), call, memory);
    let (early, call, _memory) = run_in_slot(&DECODERS, decode).await.map_err(|error| Status::internal(error.to_string()))?;
    let Ok(response) = match early {
        Some(answer) => answer,
        None => call.await,
    };
    Ok(response)
}

#[cfg(test)]
mod tests {
    use http_body_util::Full;
    use tokio::sync::mpsc;
    use tonic::Code;

    use super::*;

    #[test]
    fn lengths_are_found_wherever_a_body_is_split() {
        let body = [3_u32, 0, 300, 1].map(|length| [&[0][..], &length.to_be_bytes(), &vec![0xff; length as usize]].concat()).concat();
        for size in 1..=body.len() {
            let mut lengths = MessageLengths::default();
            let found = Vec::from_iter(body.chunks(size).filter_map(|piece| lengths.longest_in(piece)));
            assert!(if size <= 5 { found == [3, 0, 300, 1] } else { found.iter().max() == Some(&300) }, "{size}: {found:?}");
        }
    }

    #[tokio::test]
    async fn a_large_message_is_read_on_another_thread_and_counts_until_it_is_answered() {
        let (sender, mut readers) = mpsc::unbounded_channel();
        let never_answers = tower::service_fn(move |request: Request<Body>| {
            let sender = sender.clone();
            async move {
                let bytes = request.into_body().collect().await.unwrap().to_bytes().len();
                sender.send((bytes, std::thread::current().id())).unwrap();
                std::future::pending::<Result<Response<Body>, Infallible>>().await
            }
        });
        let (large, here) = (4 * SMALL_BYTES, std::thread::current().id());
        let mut server = LargeCalls::new(never_answers, large);
        let message = |bytes: usize| Request::new(Body::new(Full::new(Bytes::from(vec![0_u8; bytes]))));

        let _first = tokio::spawn(server.call(message(large)));
        assert!(readers.recv().await.is_some_and(|(bytes, thread)| bytes == large && thread != here));

        let Ok(refused) = server.call(message(large)).await;
        assert_eq!(Status::from_header_map(refused.headers()).map(|status| status.code()), Some(Code::Unavailable));

        let _small = tokio::spawn(server.call(message(SMALL_BYTES)));
        assert_eq!(readers.recv().await, Some((SMALL_BYTES, here)));
    }

    #[tokio::test]
    async fn a_large_answer_is_encoded_on_another_thread_and_counts_until_its_bytes_are_sent() {
        let budget = FairBudget::new(4 * SMALL_BYTES, "a test");
        let here = std::thread::current().id();
        let encode = move |frame: hyper::body::Frame<Bytes>| {
            assert_ne!(std::thread::current().id(), here);
            frame
        };
        let answer = || answer_within(&budget, 2 * SMALL_BYTES, || Body::new(Full::new(Bytes::from_static(b"answer")).map_frame(encode)));
        let (_, body, extensions) = answer().expect("it fits").into_parts();
        let mut response = Response::new(body);
        *response.extensions_mut() = extensions;
        let mut body = encode_large(response).await.expect("encoded").into_body();
        let unsent = body.frame().await;
        drop(body);
        assert_eq!(answer().err().map(|refusal| refusal.code()), Some(tonic::Code::Unavailable));
        assert!(answer_within(&budget, SMALL_BYTES, || ()).is_ok());
        drop(unsent);
        assert_eq!(budget.used(), 0);
    }
}
