//! The threads that parse and encode writes.
//!
//! Each size of request has its own permits, one for each core, so that small ones never wait for large ones. Together that is more jobs
//! than cores, and they would outweigh rules and queries. So only as many as there are cores get the normal priority.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::fairness::{Client, FairSemaphore};
use crate::ingest::raw_body::{Parser, RawBody};
use crate::ingest::write_report::WriteFailure;
use crate::system::blocking::spawn_blocking;
use crate::system::cpu_time::CpuTimer;
use crate::system::inline_pause::InlinePause;
use crate::system::priority::as_batch;

/// After a [`Parser::Linear`] job has taken more CPU time, they go to blocking threads for a while. A full one takes half a millisecond.
const LINEAR_TIME_MAX: Duration = Duration::from_millis(3);

/// The result of `job`, and the CPU time that it took.
fn timed<T>(job: impl FnOnce() -> T) -> (T, Duration) {
    let timer = CpuTimer::start();
    (job(), timer.elapsed())
}

pub fn too_many_writes() -> WriteFailure {
    WriteFailure::Unavailable("too many writes under way (ingest.concurrency); try again".to_string())
}

/// Limits and runs the parse jobs of a node.
pub struct Parsers {
    large: Arc<FairSemaphore<Client>>,
    medium: Arc<FairSemaphore<Client>>,
    /// For medium requests of linear cost. They wait apart, because another medium request can take seconds.
    linear: Arc<FairSemaphore<Client>>,
    /// For small requests that are not parsed inline.
    small: Arc<FairSemaphore<Client>>,
    /// The runtime whose blocking threads have the normal priority. The low one would slow writes by a tenth.
    runtime: Handle,
    /// How many more jobs of clients may run there.
    normal_priority: Arc<Semaphore>,
    /// For all inline jobs, by the wall clock.
    pause: InlinePause,
    /// For [`Parser::Linear`], by CPU time.
    linear_pause: InlinePause,
}

impl Parsers {
    /// At most `bodies_max` jobs of each size but the smallest run at once, and a few more for clients that have none.
    pub fn new(cores: usize, bodies_max: usize, runtime: Handle) -> Parsers {
        // Only requests that have a slot wait here, and imports, whose decompressors count against the budget.
        let permits = |count| FairSemaphore::new(count, usize::MAX);
        Parsers {
            large: FairSemaphore::with_spare(cores.min(bodies_max)),
            medium: FairSemaphore::with_spare(cores.min(bodies_max)),
            linear: permits(cores.min(bodies_max)),
            small: permits(cores),
            runtime,
            normal_priority: Arc::new(Semaphore::new(cores)),
            pause: InlinePause::default(),
            linear_pause: InlinePause::after(LINEAR_TIME_MAX),
        }
    }

    /// Where a body of `client` is parsed now.
    pub fn choose(&self, client: &Client, body: &RawBody, has_linear_cost: bool) -> Parser {
        body.parser(has_linear_cost, self.pause.is_on(client, Instant::now()))
    }

    /// Runs `job` inline, or on a blocking thread with a permit. The job holds the permit until it ends, even if the client
    /// disconnects. Body size is a poor measure of cost, so the client is charged for the job's CPU time.
    pub async fn run<T: Send + 'static>(
        &self,
        parser: Parser,
        client: &Client,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, WriteFailure> {
        let permits = match parser {
            Parser::Inline => {
                let (begun, done) = (Instant::now(), job());
                self.pause.record(client, begun, Instant::now());
                return Ok(done);
            }
            Parser::Small => &self.small,
            Parser::Linear => &self.linear,
            Parser::Medium => &self.medium,
            Parser::Large => &self.large,
        };
        let permit = permits.acquire(client.clone()).await.map_err(|_| too_many_writes())?;
        let begun = Instant::now();
        if parser == Parser::Linear && !self.pause.is_on(client, begun) && !self.linear_pause.is_on(client, begun) {
            let (done, took) = timed(job);
            self.pause.record(client, begun, Instant::now());
            self.linear_pause.record(client, begun, begun + took);
            // The worker serves whatever else is ready, and polls its sockets, before the permit starts the next such job.
            tokio::task::yield_now().await;
            permit.charge(took);
            return Ok(done);
        }
        // `None` for the node's own scrapes and rules, which always have the normal priority.
        let place = client.is_remote().then(|| Arc::clone(&self.normal_priority).try_acquire_owned());
        let is_lowered = matches!(place, Some(Err(_)));
        let job = move || {
            let (done, took) = if is_lowered || parser == Parser::Small { timed(job) } else { as_batch(|| timed(job)) };
            drop(place);
            permit.charge(took);
            done
        };
        let done = if is_lowered { spawn_blocking(job).await } else { self.runtime.spawn_blocking(job).await };
        done.map_err(|error| WriteFailure::Internal(format!("parse or encode a write: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::system::blocking::BlockingPool;
    use crate::system::priority::is_lowered;

    #[tokio::test]
    async fn a_client_with_long_jobs_does_not_wait_for_another_and_leaves_a_permit_to_a_third() {
        let parsers = Parsers::new(2, 2, Handle::current());
        for permits in [&parsers.large, &parsers.medium] {
            let at_once = |client| permits.acquire(Client::numbered(client)).now_or_never().and_then(Result::ok);
            [1, 2, 3].into_iter().filter_map(at_once).for_each(|permit| permit.charge(Duration::from_secs(600)));
            assert_eq!([1, 1, 1, 2, 2, 3, 4].map(at_once).map(|permit| permit.is_some()), [true, true, false, true, false, false, true]);
        }
    }

    #[tokio::test]
    async fn jobs_of_clients_beyond_the_number_of_cores_have_a_low_priority() {
        BlockingPool::new().unwrap().use_on_this_thread();
        let (parsers, client) = (Parsers::new(1, 1, Handle::current()), Client::numbered(1));
        let (end, may_end) = std::sync::mpsc::channel::<()>();
        let mut first = Box::pin(parsers.run(Parser::Large, &client, move || (may_end.recv(), is_lowered()).1));
        assert!((&mut first).now_or_never().is_none());
        let lowered = async |parser, client| parsers.run(parser, client, is_lowered).await.unwrap();
        assert!(lowered(Parser::Medium, &client).await && lowered(Parser::Small, &client).await);
        assert!(!lowered(Parser::Medium, &Client::Node).await);
        drop(end);
        assert!(!first.await.unwrap() && !lowered(Parser::Medium, &client).await);
    }
}
