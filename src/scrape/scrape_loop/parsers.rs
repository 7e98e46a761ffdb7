//! Limits how many scrape responses are parsed at once. The parser's working memory, tens of MiB for some small pages, is not part of
//! `scraping.bytes_in_flight_max`.

use std::sync::Arc;

use crate::fairness::FairSemaphore;
use crate::system::blocking::spawn_blocking;
use crate::system::cpu_time::CpuTimer;

/// More than a small machine has cores, so that a few large pages do not hold up the others.
const PARSERS_MIN: usize = 4;

/// Shared out by target; one whose page took long gives way to the others.
pub struct Parsers(Arc<FairSemaphore<u64>>);

impl Default for Parsers {
    fn default() -> Parsers {
        Parsers(FairSemaphore::new(std::thread::available_parallelism().map_or(0, usize::from).max(PARSERS_MIN), usize::MAX))
    }
}

impl Parsers {
    /// Runs `parse` on a blocking thread, when the target with this hash has its turn.
    pub async fn run<T: Send + 'static>(&self, target: u64, parse: impl FnOnce() -> T + Send + 'static) -> Result<T, String> {
        let permit = self.0.acquire(target).await.map_err(|_| "too many scrapes wait to be parsed")?;
        let parsing = spawn_blocking(move || {
            let timer = CpuTimer::start();
            let parsed = parse();
            permit.charge(timer.elapsed());
            parsed
        });
        parsing.await.map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_parse_waits_for_a_free_parser() {
        let parsers = Parsers(FairSemaphore::new(1, usize::MAX));
        let (finish, finished) = std::sync::mpsc::channel::<()>();
        let mut first = pin!(parsers.run(1, move || finished.recv().is_ok()));
        assert!(first.as_mut().now_or_never().is_none());
        let _reserved = parsers.0.acquire(2).now_or_never().expect("the reserved permit");
        assert!(parsers.0.acquire(3).now_or_never().is_none());
        finish.send(()).expect("the parse waits");
        assert_eq!(first.await, Ok(true));
        assert_eq!(parsers.run(3, || 7).await, Ok(7));
    }
}
