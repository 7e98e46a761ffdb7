//! The tasks that serve one connection, and the request bodies that they hold.
//!
//! A server may answer before it has read a request's body, and then never read it. The tasks would keep the body after its sender has
//! released its memory, once more for each retry.

use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::fairness::OutgoingQuota;
use crate::system::yielding::by_cpu_time;

/// Over HTTP/1 each piece of a body is copied into a buffer, which the connection keeps.
const PIECE_BYTES: usize = 64 << 10;

/// Shared by a connection and its responses. If a body is unsent when the last of them is dropped, the tasks are aborted. Otherwise they
/// close the connection in an orderly way.
pub struct Tasks {
    pub executor: Executor,
    /// Each unsent body holds a receiver.
    bodies: watch::Sender<()>,
}

/// Spawns the tasks.
#[derive(Clone)]
pub struct Executor {
    abort: CancellationToken,
    quota: Arc<OutgoingQuota>,
}

/// What is left of a body. It is handed over in pieces.
pub struct RequestBody(Bytes);

struct Tracked {
    bytes: Bytes,
    _held: watch::Receiver<()>,
}

impl Tasks {
    pub fn new(quota: &Arc<OutgoingQuota>) -> Tasks {
        Tasks { executor: Executor { abort: CancellationToken::new(), quota: Arc::clone(quota) }, bodies: watch::Sender::default() }
    }

    /// The body counts as unsent until all its pieces are dropped.
    pub fn track(&self, body: &Bytes) -> RequestBody {
        let tracked = || Tracked { bytes: body.clone(), _held: self.bodies.subscribe() };
        RequestBody(if body.is_empty() { Bytes::new() } else { Bytes::from_owner(tracked()) })
    }

    pub fn has_unsent_body(&self) -> bool {
        !self.bodies.is_closed()
    }

    /// Waits until every body is sent, or the server has closed the connection or stream.
    pub async fn until_sent(&self) {
        self.bodies.closed().await;
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        if self.has_unsent_body() {
            self.executor.abort.cancel();
        }
    }
}

impl AsRef<[u8]> for Tracked {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let piece = if self.0.len() > PIECE_BYTES { self.0.split_to(PIECE_BYTES) } else { std::mem::take(&mut self.0) };
        Poll::Ready((!piece.is_empty()).then(|| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.len() as u64)
    }
}

impl<F: Future<Output: Send> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, task: F) {
        let (Executor { abort, quota }, task) = (self.clone(), Box::pin(task));
        tokio::spawn(abort.run_until_cancelled_owned(async move { by_cpu_time(pin!(quota.run(task))).await }));
    }
}
