//! Tracks what a connection is doing. This determines its timeouts, and which connection is closed when the connection limit is reached.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::http::transport::release::on_release;
use crate::system::mutex::Mutex;

/// The parameters of a longer target can take too long to parse for a request that has no permit.
const SHORT_TARGET_BYTES_MAX: usize = 2 << 10;

/// After an HTTP/1 request head of more than this, hyper's buffers are large. It includes what the last read took of a body.
const SHORT_HEAD_BYTES_MAX: usize = 16 << 10;

/// Shared by a connection's socket and its requests.
pub struct Activity {
    state: Mutex<State>,
}

struct State {
    running: usize,
    /// The number of requests that wait for body data, and when the latest began to wait.
    awaiting_body: (usize, Instant),
    had_requests: bool,
    has_streams: bool,
    /// When the latest request began.
    busy_since: Instant,
    quiet_since: Instant,
    head_since: Option<Instant>,
    /// When the client stopped reading.
    blocked_since: Option<Instant>,
    /// HTTP/2: the number of response frames that are not sent yet, and since when none was sent.
    unsent: (usize, Instant),
    /// How much more the connection may read in this turn; `None` if it takes no turns.
    turn_bytes: Option<usize>,
    /// Whether an HTTP/1 request has begun in this turn.
    turn_has_request: bool,
    /// Whether the latest HTTP/1 request has a chunked body.
    is_chunked: bool,
    /// Bytes that have arrived since [`Activity::take_received`].
    heard_bytes: usize,
    /// Bytes that have arrived since the last request ended, and the most that ever did between two requests.
    head_bytes: (usize, usize),
}

impl State {
    /// Since when an HTTP/2 client has read none of its pending responses. They are blocked by flow control, not by the socket.
    fn unread_since(&self) -> Option<Instant> {
        (self.unsent.0 > 0).then_some(self.unsent.1)
    }
}

/// The state of a connection, and how long it has lasted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// No request has arrived yet.
    New(Duration),
    /// Between requests. `head`: how long the headers of the next HTTP/1 request have been arriving.
    Idle { time: Duration, head: Option<Duration> },
    /// The node waits for the client to send a body or to read a response. `busy`: the age of the latest request.
    Stalled { time: Duration, busy: Duration },
    /// The node works on a request, or has it in a queue.
    Busy(Duration),
}

impl Activity {
    /// The activity of a new connection.
    pub fn begin() -> Arc<Activity> {
        let now = Instant::now();
        let state = State {
            running: 0,
            awaiting_body: (0, now),
            had_requests: false,
            has_streams: false,
            busy_since: now,
            quiet_since: now,
            head_since: None,
            blocked_since: None,
            unsent: (0, now),
            turn_bytes: None,
            turn_has_request: false,
            is_chunked: false,
            heard_bytes: 0,
            head_bytes: (0, 0),
        };
        Arc::new(Activity { state: Mutex::new(state) })
    }

    /// Marks a request as running until the result is dropped. `has_streams` is set for HTTP/2, where incoming bytes need not start a
    /// request. The second HTTP/1 request of a turn ends the turn.
    pub fn request(self: &Arc<Activity>, has_streams: bool) -> Running {
        let mut state = self.state.lock();
        state.running += 1;
        state.had_requests = true;
        state.has_streams = has_streams;
        state.busy_since = Instant::now();
        if !has_streams {
            // The first goes on until more bytes count for the turn.
            let is_first = !std::mem::replace(&mut state.turn_has_request, true);
            state.turn_bytes = state.turn_bytes.map(|_| usize::from(is_first));
        }
        Running(Arc::clone(self))
    }

    /// Records the head of the HTTP/1 request that has just begun. A long target ends the turn, in however many parts it has arrived.
    pub fn head(&self, target_bytes: usize, is_chunked: bool) {
        let mut state = self.state.lock();
        state.is_chunked = is_chunked;
        if target_bytes > SHORT_TARGET_BYTES_MAX {
            state.turn_bytes = state.turn_bytes.map(|_| 0);
        }
    }

    /// Marks a request as waiting for body data until the result is dropped.
    pub fn await_body(self: &Arc<Activity>) -> AwaitingBody {
        let mut state = self.state.lock();
        state.awaiting_body = (state.awaiting_body.0 + 1, Instant::now());
        AwaitingBody(Arc::clone(self))
    }

    /// Records that bytes have arrived. An HTTP/1 body of known length does not count for the turn: it is read only as fast as it is used.
    pub fn heard(&self, bytes: usize) {
        let mut state = self.state.lock();
        state.heard_bytes = state.heard_bytes.saturating_add(bytes);
        if state.has_streams || state.is_chunked || state.running == 0 {
            state.turn_bytes = state.turn_bytes.map(|left| left.saturating_sub(bytes));
        }
        if state.running == 0 {
            state.head_since.get_or_insert_with(Instant::now);
            let current = state.head_bytes.0.saturating_add(bytes);
            state.head_bytes = (current, current.max(state.head_bytes.1));
        }
    }

    /// Whether an HTTP/1 connection has ever received a long request head, complete or not.
    pub fn had_long_head(&self) -> bool {
        self.state.lock().head_bytes.1 > SHORT_HEAD_BYTES_MAX
    }

    /// How many bytes have arrived since the last call.
    pub fn take_received(&self) -> usize {
        std::mem::take(&mut self.state.lock().heard_bytes)
    }

    /// Lets the connection read about `bytes`. After that its reads are pending without a wakeup, so the caller must poll it again.
    pub fn begin_turn(&self, bytes: usize) {
        let mut state = self.state.lock();
        (state.turn_bytes, state.turn_has_request) = (Some(bytes), false);
    }

    pub fn is_turn_over(&self) -> bool {
        self.state.lock().turn_bytes == Some(0)
    }

    /// Records that the client has read nothing since `since`; `None` when it reads again.
    pub fn set_blocked(&self, since: Option<Instant>) {
        let mut state = self.state.lock();
        state.blocked_since = since;
        state.quiet_since = Instant::now();
    }

    pub fn phase(&self, now: Instant) -> Phase {
        let state = self.state.lock();
        let busy = now - state.busy_since;
        // hyper considers a request finished once the end of its response is buffered.
        match (state.blocked_since.or(state.unread_since()), state.running) {
            (Some(since), _) => Phase::Stalled { time: now - since, busy },
            (None, 0) if !state.had_requests => Phase::New(now - state.quiet_since),
            (None, 0) => Phase::Idle {
                time: now - state.quiet_since,
                head: state.head_since.filter(|_| !state.has_streams).map(|since| now - since),
            },
            (None, running) if running == state.awaiting_body.0 => Phase::Stalled { time: now - state.awaiting_body.1, busy },
            (None, _) => Phase::Busy(busy),
        }
    }
}

/// A request in progress.
pub struct Running(Arc<Activity>);

impl Running {
    /// Whether its connection has no other request.
    pub fn is_alone(&self) -> bool {
        self.0.state.lock().running == 1
    }

    /// Marks a frame of an HTTP/2 response as unsent until the connection drops it.
    pub fn until_sent(&self, frame: Bytes) -> Bytes {
        let mut state = self.0.state.lock();
        if !state.has_streams {
            return frame;
        }
        state.unsent = (state.unsent.0 + 1, state.unread_since().unwrap_or_else(Instant::now));
        let activity = Arc::clone(&self.0);
        on_release(frame, move || {
            let (mut state, now) = (activity.state.lock(), Instant::now());
            state.unsent = (state.unsent.0 - 1, now);
            state.quiet_since = now;
        })
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.running -= 1;
        state.quiet_since = Instant::now();
        (state.head_since, state.head_bytes.0) = (None, 0);
    }
}

/// Marks a request as waiting for body data while it exists.
pub struct AwaitingBody(Arc<Activity>);

impl Drop for AwaitingBody {
    fn drop(&mut self) {
        self.0.state.lock().awaiting_body.0 -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ends_turn(target_bytes: usize, is_chunked: bool, body_bytes: usize) -> bool {
        let activity = Activity::begin();
        activity.begin_turn(1000);
        let _running = activity.request(false);
        activity.head(target_bytes, is_chunked);
        activity.heard(body_bytes);
        activity.is_turn_over()
    }

    #[test]
    fn long_targets_and_chunked_bodies_take_turns() {
        assert!(!ends_turn(SHORT_TARGET_BYTES_MAX, false, 5000));
        assert!(ends_turn(SHORT_TARGET_BYTES_MAX + 1, false, 0));
        assert!(!ends_turn(10, true, 0));
        assert!(ends_turn(10, true, 5000));
    }
}
