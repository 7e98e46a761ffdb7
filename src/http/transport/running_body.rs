//! The body of a response while it is sent. It resets an HTTP/2 stream whose client reads nothing of it for `web.write_timeout`; the
//! connection's other streams go on.
//!
//! hyper does not poll a body while the stream's window is closed, so the body cannot fail. Instead the stream's task is dropped, which
//! resets the stream and discards its frames. For that, the task must live until its last frame is sent.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use futures::task::AtomicWaker;
use hyper::body::{Frame, SizeHint};
use tokio::time::Instant;

use crate::http::transport::activity::Running;
use crate::http::transport::release::on_release;
use crate::system::mutex::Mutex;

/// Keeps a very short timeout from causing a busy loop.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);

tokio::task_local! {
    static UNSENT: Arc<Unsent>;
}

/// The frames of one response that the connection has not sent yet.
struct Unsent {
    /// Their number, and since when none was sent.
    frames: Mutex<(usize, Instant)>,
    all_sent: AtomicWaker,
}

impl Unsent {
    /// How long the client has read nothing; `None` if nothing waits for it.
    fn waited(&self) -> Option<Duration> {
        let (count, since) = *self.frames.lock();
        (count > 0).then(|| since.elapsed())
    }

    async fn stalled_for(&self, timeout: Duration) {
        while self.waited().is_none_or(|waited| waited < timeout) {
            tokio::time::sleep(timeout.saturating_sub(self.waited().unwrap_or_default()).max(POLL_INTERVAL_MIN)).await;
        }
    }

    fn add(self: &Arc<Unsent>, frame: Bytes) -> Bytes {
        let mut frames = self.frames.lock();
        *frames = (frames.0 + 1, if frames.0 == 0 { Instant::now() } else { frames.1 });
        let unsent = Arc::clone(self);
        on_release(frame, move || {
            let mut frames = unsent.frames.lock();
            *frames = (frames.0 - 1, Instant::now());
            if frames.0 == 0 {
                unsent.all_sent.wake();
            }
        })
    }
}

/// Runs the tasks of HTTP/2 streams.
#[derive(Clone)]
pub struct StreamExecutor {
    pub write_timeout: Duration,
}

impl<F> hyper::rt::Executor<F> for StreamExecutor
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    fn execute(&self, stream: F) {
        let unsent = Arc::new(Unsent { frames: Mutex::new((0, Instant::now())), all_sent: AtomicWaker::new() });
        let (stream, timeout) = (Box::pin(UNSENT.scope(Arc::clone(&unsent), stream)), self.write_timeout);
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = stream => {}
                () = unsent.stalled_for(timeout) => tracing::debug!("reset a stream whose response is not read"),
            }
        });
    }
}

/// A response body that marks its request as running, and holds its stream's reservation `R`, until it is sent or dropped.
pub struct RunningBody<R> {
    body: Body,
    running: (Running, R),
    /// Set for an HTTP/2 stream with data. Its body ends only when all of that is sent.
    unsent: Option<Arc<Unsent>>,
    has_ended: bool,
    trailers: Option<Frame<Bytes>>,
}

impl<R> RunningBody<R> {
    /// The timeout applies if this is called in the task of an HTTP/2 stream.
    pub fn new(body: Body, running: (Running, R)) -> Self {
        let unsent = UNSENT.try_with(Arc::clone).ok().filter(|_| !body.is_end_stream());
        RunningBody { body, running, unsent, has_ended: false, trailers: None }
    }

    /// Counts a frame as unsent, for the stream and for its connection.
    fn until_sent(&self, frame: Bytes) -> Bytes {
        let frame = match &self.unsent {
            Some(unsent) => unsent.add(frame),
            None => frame,
        };
        self.running.0.until_sent(frame)
    }
}

impl<R: Unpin> HttpBody for RunningBody<R> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = &mut *self;
        if !this.has_ended {
            match ready!(Pin::new(&mut this.body).poll_frame(context)) {
                Some(Ok(frame)) if frame.is_data() => return Poll::Ready(Some(Ok(frame.map_data(|data| this.until_sent(data))))),
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                Some(Ok(trailers)) => this.trailers = Some(trailers),
                None => {}
            }
            this.has_ended = true;
        }
        if let Some(unsent) = &this.unsent {
            unsent.all_sent.register(context.waker());
            if unsent.waited().is_some() {
                return Poll::Pending;
            }
        }
        Poll::Ready(this.trailers.take().map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.unsent.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
