//! Accounts for HTTP/2 request bodies that have arrived but that their handler has not read yet.
//!
//! Flow control limits their length, not their memory: a frame of one byte keeps a whole receive buffer alive, with whatever else arrived
//! in it. So all that a connection receives is counted while it has an unread body, and at intervals the waiting frames are copied, which
//! frees the buffers.
//!
//! A stream outlives its handler while its response is unsent. What arrives for it then, trailers included, is discarded at once.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, LazyLock, Weak};
use std::task::{Context, Poll, Waker};

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use hyper::body::Frame;

use crate::fairness::Client;
use crate::http::transport::release::on_release;
use crate::ingest::budget::{ByteBudget, Reservation};
use crate::system::mutex::Mutex;

/// When this is used up, frames are copied sooner.
static BUFFERS: LazyLock<Arc<ByteBudget>> = LazyLock::new(|| ByteBudget::new(128 << 20));
/// When this is used up, the body fails.
static COPIES: LazyLock<Arc<ByteBudget>> = LazyLock::new(|| ByteBudget::new(64 << 20));

/// The flow control window of a connection.
pub const WINDOW_BYTES: u32 = 1 << 20;
/// A buffer may be half empty: it is replaced when the next frame does not fit.
const BUFFER_FACTOR: usize = 2;
/// Copying reopens the flow control window. The limit is two windows, so that the data this lets in does not trigger the next copy.
const BUFFER_BYTES_MAX: usize = BUFFER_FACTOR * 2 * WINDOW_BYTES as usize;
/// Memory overhead of a copy.
const COPY_BYTES: usize = 256;

/// The status is 503.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("this client's HTTP/2 request bodies arrive faster than they are processed; try again with fewer at once, or over HTTP/1.1")]
pub struct TooMuchUnread;

/// The request bodies of one connection.
pub struct UnreadBodies {
    client: Client,
    bodies: Vec<Weak<Mutex<Unread>>>,
    /// For the receive buffers since the last copy.
    buffers: Reservation,
}

struct Unread {
    client: Client,
    /// Pieces that precede the rest of `source`.
    copied: VecDeque<Result<Bytes, axum::Error>>,
    /// `None` after its end or an error.
    source: Option<Body>,
    /// False once the handler has dropped the body, or the body has failed.
    is_wanted: bool,
    /// The handler's waker. Polling `source` with another one would replace it.
    waker: Waker,
}

/// Keep it until the response is sent: without it, nothing discards the rest of a body that its handler has dropped.
pub struct OpenBody {
    _unread: Arc<Mutex<Unread>>,
}

impl UnreadBodies {
    pub fn new(address: IpAddr) -> UnreadBodies {
        let client = Client::Remote { address, account: None };
        UnreadBodies { buffers: BUFFERS.reservation(client.clone()), client, bodies: Vec::new() }
    }

    /// Returns the body for the handler, without trailers. Its copies are charged to `address`.
    pub fn add(&mut self, source: Body, address: IpAddr) -> (Body, Option<OpenBody>) {
        if source.is_end_stream() {
            return (source, None);
        }
        let client = Client::Remote { address, account: None };
        let unread = Unread { client, copied: VecDeque::new(), source: Some(source), is_wanted: true, waker: Waker::noop().clone() };
        let unread = Arc::new(Mutex::new(unread));
        self.bodies.push(Arc::downgrade(&unread));
        (Body::new(SharedBody(Arc::clone(&unread))), Some(OpenBody { _unread: unread }))
    }

    /// To be called after each poll of the connection, with the number of bytes that it has read.
    pub fn received(&mut self, bytes: usize) {
        let mut has_unread = false;
        self.bodies.retain(|body| {
            let Some(body) = body.upgrade() else { return false };
            let mut body = body.lock();
            body.discard_if_unwanted();
            has_unread |= body.is_wanted && body.source.is_some();
            body.source.is_some()
        });
        if has_unread && self.buffers.bytes() < BUFFER_BYTES_MAX && self.buffers.grow(BUFFER_FACTOR * bytes).is_ok() {
            return;
        }
        for body in self.bodies.iter().filter_map(Weak::upgrade) {
            body.lock().copy_waiting_frames();
        }
        if self.buffers.bytes() > 0 {
            self.buffers = BUFFERS.reservation(self.client.clone());
        }
    }
}

impl Unread {
    fn poll_source(&mut self) -> Poll<Option<Result<Bytes, axum::Error>>> {
        let Some(source) = &mut self.source else { return Poll::Ready(None) };
        let polled = Pin::new(source).poll_frame(&mut Context::from_waker(&self.waker));
        let polled = polled.map(|frame| frame.and_then(|frame| frame.map(|frame| frame.into_data().ok()).transpose()));
        if matches!(polled, Poll::Ready(None | Some(Err(_)))) {
            self.source = None;
        }
        polled
    }

    fn discard_if_unwanted(&mut self) {
        while !self.is_wanted && matches!(self.poll_source(), Poll::Ready(Some(_))) {}
    }

    fn give_up(&mut self) {
        self.is_wanted = false;
        self.copied.clear();
        self.discard_if_unwanted();
    }

    fn copy_waiting_frames(&mut self) {
        let (mut frames, mut failure) = (Vec::new(), None);
        while let Poll::Ready(Some(frame)) = self.poll_source() {
            match frame {
                Ok(frame) => frames.push(frame),
                Err(error) => failure = Some(error),
            }
        }
        if !frames.is_empty() {
            let mut reservation = COPIES.reservation(self.client.clone());
            if reservation.grow(COPY_BYTES + frames.iter().map(Bytes::len).sum::<usize>()).is_ok() {
                self.copied.push_back(Ok(on_release(frames.concat(), move || drop(reservation))));
            } else {
                self.give_up();
                failure = Some(axum::Error::new(TooMuchUnread));
            }
        }
        self.copied.extend(failure.map(Err));
    }
}

struct SharedBody(Arc<Mutex<Unread>>);

impl HttpBody for SharedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let mut unread = self.0.lock();
        unread.waker.clone_from(context.waker());
        match unread.copied.pop_front() {
            Some(piece) => Poll::Ready(Some(piece.map(Frame::data))),
            None if unread.is_wanted => unread.poll_source().map_ok(Frame::data),
            None => Poll::Ready(None),
        }
    }
}

impl Drop for SharedBody {
    fn drop(&mut self) {
        self.0.lock().give_up();
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use axum::http::{HeaderMap, HeaderValue, header};
    use futures::channel::mpsc::{UnboundedSender, unbounded};
    use http_body_util::{BodyExt, StreamBody};

    use super::*;
    use crate::http::transport::paced_body::cause;

    fn connection(host: u8) -> (UnreadBodies, UnboundedSender<Result<Bytes, Infallible>>, Body) {
        let (address, (sender, frames)) = (IpAddr::from([192, 0, 2, host]), unbounded());
        let mut bodies = UnreadBodies::new(address);
        let (body, _) = bodies.add(Body::from_stream(frames), address);
        (bodies, sender, body)
    }

    #[tokio::test]
    async fn small_frames_keep_no_more_buffers_than_are_counted() {
        let (mut bodies, sender, body) = connection(1);
        let buffers: Vec<_> = (0..=255_u8).map(|number| Bytes::from(vec![number; 64 << 10])).collect();
        for buffer in &buffers {
            sender.unbounded_send(Ok(buffer.slice(..1))).unwrap();
            bodies.received(buffer.len());
            let kept: usize = buffers.iter().filter(|buffer| !buffer.is_unique()).map(Bytes::len).sum();
            assert!(kept <= bodies.buffers.bytes() && kept <= BUFFER_BYTES_MAX, "{kept}");
        }
        drop(sender);
        assert_eq!(body.collect().await.unwrap().to_bytes(), Vec::from_iter(0..=255_u8));
        bodies.received(0);
        assert_eq!(bodies.buffers.bytes(), 0);
    }

    #[test]
    fn what_arrives_for_a_dropped_body_is_discarded() {
        let (address, (sender, frames)) = (IpAddr::from([192, 0, 2, 3]), unbounded::<Result<Frame<Bytes>, Infallible>>());
        let mut bodies = UnreadBodies::new(address);
        let (body, _open) = bodies.add(Body::new(StreamBody::new(frames)), address);
        let buffer = Bytes::from(b"text".to_vec());
        sender.unbounded_send(Ok(Frame::data(buffer.clone()))).unwrap();
        drop(body);
        assert!(buffer.is_unique());

        let trailers = HeaderMap::from_iter([(header::ETAG, HeaderValue::from_maybe_shared(buffer.clone()).unwrap())]);
        for frame in [Frame::data(buffer.clone()), Frame::trailers(trailers)] {
            sender.unbounded_send(Ok(frame)).expect("the body is still read");
            bodies.received(buffer.len());
            assert_eq!(bodies.buffers.bytes(), 0);
        }
        assert!(buffer.is_unique() && bodies.bodies.is_empty());
    }

    #[tokio::test]
    async fn a_body_whose_copies_do_not_fit_fails() {
        let (mut bodies, sender, body) = connection(2);
        let frame = Bytes::from(vec![0; 1 << 20]);
        for _ in 0..100 {
            if sender.unbounded_send(Ok(frame.clone())).is_ok() {
                bodies.received(BUFFER_BYTES_MAX);
            }
        }
        drop(sender);
        let error = body.collect().await.expect_err("too much");
        assert!(cause::<TooMuchUnread>(&error).is_some(), "{error}");
    }
}
