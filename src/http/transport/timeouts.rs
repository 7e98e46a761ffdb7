//! Connection timeouts: for request headers, for idle time between requests, and for a response that the client does not read.
//! (`paced_body` checks the rate of request bodies, and `running_body` the responses of single HTTP/2 streams.)
//!
//! hyper's header timeout covers neither the first bytes of a connection nor HTTP/2, and does not distinguish slow headers from an idle
//! connection. So this layer sits between the socket and hyper.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

use crate::http::transport::activity::{Activity, Phase};

/// The minimum interval between checks of a connection while a request runs.
const POLL_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The timeouts of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// From the first byte of a request to the end of its headers; for the first request, from the start of the connection.
    pub head: Duration,
    /// From a response to the next request.
    pub idle: Duration,
    /// For the client to read some of a response.
    pub write: Duration,
}

impl Timeouts {
    /// The earliest time at which the connection can time out. A running request or a response being sent may finish at any moment.
    fn deadline(&self, activity: &Activity) -> Instant {
        let now = Instant::now();
        match activity.phase(now) {
            Phase::New(time) | Phase::Idle { head: Some(time), .. } => now + self.head - time,
            Phase::Idle { time, head: None } => now + self.idle - time,
            Phase::Stalled { .. } | Phase::Busy(_) => now + self.idle.max(POLL_INTERVAL_MIN),
        }
    }
}

/// A socket that fails on timeout.
pub struct TimedStream<S> {
    stream: S,
    activity: Arc<Activity>,
    timeouts: Timeouts,
    read_alarm: Alarm,
    write_alarm: Alarm,
    /// When the client stopped reading.
    stuck_since: Option<Instant>,
}

impl<S> TimedStream<S> {
    pub fn new(stream: S, activity: Arc<Activity>, timeouts: Timeouts) -> TimedStream<S> {
        TimedStream { stream, activity, timeouts, read_alarm: Alarm::default(), write_alarm: Alarm::default(), stuck_since: None }
    }

    /// Passes a write result through, or fails if writing has made no progress for too long.
    fn written<T>(&mut self, context: &mut Context<'_>, result: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if result.is_ready() {
            if self.stuck_since.take().is_some() {
                self.activity.set_blocked(None);
            }
            return result;
        }
        let since = *self.stuck_since.get_or_insert_with(|| {
            let now = Instant::now();
            self.activity.set_blocked(Some(now));
            now
        });
        ready!(self.write_alarm.poll(context, since + self.timeouts.write));
        Poll::Ready(Err(timed_out("nobody takes the answer")))
    }
}

/// A lazily created timer. When the deadline is postponed, which happens with every request, the timer still fires and is reset only then.
#[derive(Default)]
struct Alarm {
    sleep: Option<Pin<Box<Sleep>>>,
}

impl Alarm {
    fn poll(&mut self, context: &mut Context<'_>, at: Instant) -> Poll<()> {
        let sleep = self.sleep.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(at)));
        if sleep.deadline() > at {
            sleep.as_mut().reset(at);
        }
        while sleep.as_mut().poll(context).is_ready() {
            if sleep.deadline() >= at {
                return Poll::Ready(());
            }
            sleep.as_mut().reset(at);
        }
        Poll::Pending
    }
}

fn timed_out(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, what)
}

impl<S: AsyncRead + Unpin> AsyncRead for TimedStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let before = buffer.filled().len();
        if !this.activity.is_turn_over()
            && let Poll::Ready(result) = Pin::new(&mut this.stream).poll_read(context, buffer)
        {
            if buffer.filled().len() > before {
                this.activity.heard(buffer.filled().len() - before);
            }
            return Poll::Ready(result);
        }
        let deadline = this.timeouts.deadline(&this.activity);
        ready!(this.read_alarm.poll(context, deadline));
        Poll::Ready(Err(timed_out("no whole request came in time")))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TimedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.written(context, result)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_flush(context);
        self.written(context, result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_shutdown(context);
        self.written(context, result)
    }

    fn poll_write_vectored(mut self: Pin<&mut Self>, context: &mut Context<'_>, slices: &[io::IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.written(context, result)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::transport::running_body::RunningBody;
    use axum::body::HttpBody;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

    const TIMEOUTS: Timeouts = Timeouts { head: Duration::from_secs(10), idle: Duration::from_secs(100), write: Duration::from_secs(60) };

    fn connection() -> (DuplexStream, TimedStream<DuplexStream>, Arc<Activity>) {
        let (far, near) = tokio::io::duplex(16);
        let activity = Activity::begin();
        (far, TimedStream::new(near, Arc::clone(&activity), TIMEOUTS), activity)
    }

    /// Reads until an error, and returns how long that took.
    async fn given_up(near: &mut TimedStream<DuplexStream>) -> Duration {
        let begun = Instant::now();
        let mut buffer = [0; 16];
        loop {
            match near.read(&mut buffer).await {
                Ok(read) => assert!(read > 0, "the other end is open"),
                Err(error) => {
                    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
                    return begun.elapsed();
                }
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_head_must_come_in_time_whatever_trickles_in() {
        let (mut far, mut near, _turn) = connection();
        let trickle = tokio::spawn(async move {
            for _ in 0..100 {
                tokio::time::sleep(Duration::from_secs(3)).await;
                let _ = far.write_all(b"x").await;
            }
        });
        let took = given_up(&mut near).await;
        trickle.abort();
        assert!((TIMEOUTS.head..TIMEOUTS.head + Duration::from_millis(10)).contains(&took), "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_may_run_and_a_connection_rest_longer_than_a_head_may_take() {
        let (mut far, mut near, activity) = connection();
        let running = activity.request(false);
        assert!(tokio::time::timeout(Duration::from_secs(1000), given_up(&mut near)).await.is_err(), "while it runs");
        drop(running);
        let took = given_up(&mut near).await;
        assert!((TIMEOUTS.idle..TIMEOUTS.idle + Duration::from_millis(10)).contains(&took), "{took:?}");
        drop(activity.request(false));
        far.write_all(b"GET").await.unwrap();
        let took = given_up(&mut near).await;
        assert!((TIMEOUTS.head..TIMEOUTS.head + Duration::from_millis(10)).contains(&took), "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn who_waits_to_read_while_a_request_runs_hears_of_its_end() {
        let (_far, mut near, activity) = connection();
        let running = activity.request(false);
        let waiting = tokio::spawn(async move { given_up(&mut near).await });
        tokio::time::sleep(Duration::from_secs(1000)).await;
        drop(running);
        let took = waiting.await.unwrap().saturating_sub(Duration::from_secs(1000));
        assert!((TIMEOUTS.idle..TIMEOUTS.idle + Duration::from_millis(10)).contains(&took), "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn with_streams_other_frames_begin_no_head() {
        let (mut far, mut near, activity) = connection();
        drop(activity.request(true));
        far.write_all(b"PING").await.unwrap();
        let took = given_up(&mut near).await;
        assert!(took >= TIMEOUTS.idle, "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn with_streams_a_response_that_gets_no_window_stalls_the_connection_but_does_not_close_it() {
        let (_far, mut near, activity) = connection();
        let mut body = RunningBody::new(axum::body::Body::from("answer"), (activity.request(true), ()));
        let unsent = std::future::poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await;
        assert!(tokio::time::timeout(10 * TIMEOUTS.write, given_up(&mut near)).await.is_err());
        assert!(matches!(activity.phase(Instant::now()), Phase::Stalled { .. }));
        drop(unsent);
        assert!(matches!(activity.phase(Instant::now()), Phase::Busy(_)));
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_that_nobody_takes_is_given_up() {
        let (_far, mut near, activity) = connection();
        let _running = activity.request(false);
        let begun = Instant::now();
        let error = near.write_all(&[0; 100]).await.expect_err("nobody reads");
        assert_eq!((error.kind(), begun.elapsed().as_secs()), (io::ErrorKind::TimedOut, TIMEOUTS.write.as_secs()));
    }
}
