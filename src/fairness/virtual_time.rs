//! A semaphore that shares time among flows of work, by fair queueing (Demers, Keshav and Shenker, 1989).
//!
//! The *virtual time* passes as the share of one flow does: the more flows wait, the slower. Each flow has a *tag*, which begins at the
//! virtual time and grows by the time that the flow uses. The lowest tag is served first, so light flows overtake heavy ones.
//! But every second permit goes to the oldest waiter, so that heavy work does not wait for many rounds and miss its deadline.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::system::mutex::Mutex;

/// A flow keeps its tag until it has used this much, so that it queues only once for many tiny pieces of work.
const QUANTUM: Duration = Duration::from_millis(50);

/// The virtual time, and a number that makes it unique.
type Tag = (Duration, u64);

/// Bounds how much work runs at once.
pub struct VirtualTimeQueue {
    permits: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    now: Duration,
    advanced_at: Option<Instant>,
    arrivals: u64,
    is_oldest_next: bool,
    held: usize,
    waiting: BTreeMap<Tag, Waiter>,
    by_arrival: BTreeMap<u64, Tag>,
}

struct Waiter {
    arrival: u64,
    grant: oneshot::Sender<()>,
}

impl State {
    /// The virtual time does not pass a waiter, or new flows would queue behind the whole backlog.
    fn advance(&mut self) {
        let real = Instant::now();
        let share = (real - self.advanced_at.replace(real).unwrap_or(real)) / (self.waiting.len() as u32 + 1);
        let first = self.waiting.keys().next().map_or(Duration::MAX, |tag| tag.0);
        self.now = self.now.max(first.min(self.now + share));
    }

    fn remove(&mut self, tag: Tag) -> Option<Waiter> {
        self.waiting.remove(&tag).inspect(|waiter| _ = self.by_arrival.remove(&waiter.arrival))
    }
}

/// A sequence of work in one queue, one piece at a time.
#[derive(Default)]
pub struct Flow {
    tag: Option<Tag>,
    usage: Arc<Mutex<Usage>>,
}

#[derive(Default)]
struct Usage {
    /// The virtual time of the last tag.
    time: Duration,
    /// What was used since then.
    used: Duration,
}

impl Flow {
    /// Counts time that the flow has used, or is expected to use.
    pub fn charge(&self, time: Duration) {
        self.usage.lock().used += time;
    }

    /// A flow that queues anew, and shares its used time with this one.
    pub fn resume(&self) -> Flow {
        Flow { tag: None, usage: Arc::clone(&self.usage) }
    }

    fn tag(&mut self, now: Duration, arrival: u64) -> Tag {
        let Usage { time, used } = &mut *self.usage.lock();
        self.tag.take_if(|_| *used >= QUANTUM);
        *self.tag.get_or_insert_with(|| {
            *time = now.max(*time) + std::mem::take(used);
            (*time, arrival)
        })
    }
}

/// Dropping it gives the permit back.
pub struct FlowPermit<'a> {
    queue: &'a VirtualTimeQueue,
    tag: Tag,
}

impl VirtualTimeQueue {
    pub fn new(permits: usize) -> VirtualTimeQueue {
        VirtualTimeQueue { permits, state: Mutex::default() }
    }

    /// How much work may run at once.
    pub fn permits(&self) -> usize {
        self.permits
    }

    /// Waits for a permit. Dropping the future leaves the queue. The flow's previous permit must have been dropped.
    pub async fn acquire(&self, flow: &mut Flow) -> FlowPermit<'_> {
        let (grant, granted) = oneshot::channel();
        let permit = {
            let state = &mut *self.state.lock();
            state.advance();
            state.arrivals += 1;
            let tag = flow.tag(state.now, state.arrivals);
            state.waiting.insert(tag, Waiter { arrival: state.arrivals, grant });
            state.by_arrival.insert(state.arrivals, tag);
            self.grant(state);
            FlowPermit { queue: self, tag }
        };
        // Cannot fail: the sender is dropped only by a grant, or by the permit.
        let _ = granted.await;
        permit
    }

    fn grant(&self, state: &mut State) {
        while state.held < self.permits {
            let next = if state.is_oldest_next { state.by_arrival.values().next() } else { state.waiting.keys().next() };
            let Some(Waiter { grant, .. }) = next.copied().and_then(|tag| state.remove(tag)) else { return };
            state.is_oldest_next ^= true;
            state.held += 1;
            // A waiter that has just left gives the permit back when it is dropped.
            let _ = grant.send(());
        }
    }
}

impl Drop for FlowPermit<'_> {
    fn drop(&mut self) {
        let state = &mut *self.queue.state.lock();
        state.advance();
        if state.remove(self.tag).is_none() {
            state.held -= 1;
            self.queue.grant(state);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::{sleep, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn endless_cheap_flows_starve_no_heavy_one_and_leave_no_permit_behind() {
        let (queue, start) = (VirtualTimeQueue::new(1), Instant::now());
        let cheap = async |_| {
            while start.elapsed() < Duration::from_secs(600) {
                let _permit = queue.acquire(&mut Flow::default()).await;
                sleep(QUANTUM).await;
            }
        };
        let heavy = async {
            let mut flow = Flow::default();
            for _ in 0..3 {
                flow.charge(10 * QUANTUM);
                let _permit = queue.acquire(&mut flow).await;
                sleep(10 * QUANTUM).await;
            }
            start.elapsed()
        };
        let (_, took) = tokio::join!(biased; timeout(Duration::from_secs(60), join_all((0..4).map(cheap))), heavy);
        assert!(took < Duration::from_secs(4), "{took:?}");
        let state = queue.state.lock();
        assert_eq!((state.held, state.by_arrival.len(), state.waiting.len()), (0, 0, 0));
    }
}
