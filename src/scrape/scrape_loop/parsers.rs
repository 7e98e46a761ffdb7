//! Limits how many scrape responses are parsed at once. The parser's working memory, tens of MiB for some small pages, is not part of
//! `scraping.bytes_in_flight_max`.
//!
//! Pages queue by their target's recent parse times (a multilevel feedback queue): each level has its own parsers and a time limit, and a
//! page that exceeds it starts again on the next.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use crate::fairness::{FairSemaphore, with_reserved, without_turns};
use crate::system::blocking::spawn_blocking;
use crate::system::cpu_time::CpuTimer;
use crate::system::memory_limiter;

/// More than a small machine has cores, so that a few large pages do not hold up the others.
const PARSERS_MIN: usize = 3;
/// The CPU time of a page on each level.
const LEVELS: [Option<Duration>; 3] = [Some(Duration::from_millis(10)), Some(Duration::from_millis(200)), None];
/// A target returns to the previous level after this many pages that were quick enough for it.
const PAGES_PER_LEVEL: usize = 16;

/// The parsers of a node, or those of a Kubernetes cluster and then its node. Each is shared out by the address of the one before it.
#[derive(Clone)]
pub struct SharedParsers(Vec<[Arc<FairSemaphore<usize>>; LEVELS.len()]>);

/// The parsers of one job or namespace.
pub struct Parsers {
    /// Shared out by target; one whose page took long gives way to the others. Pages that have just exceeded the previous level count as
    /// one target, `None`: if many become slow at once, the level's own targets do not wait for all of them.
    own: [Arc<FairSemaphore<Option<u64>>>; LEVELS.len()],
    shared: SharedParsers,
}

/// Where a target's next page starts, in units of 1/[`PAGES_PER_LEVEL`].
#[derive(Default)]
pub struct Level(AtomicUsize);

/// The largest page to try within `time_max`. Not all of the parser can be interrupted, and those parts take up to 20 ns a byte.
pub fn page_bytes_max(time_max: Duration) -> usize {
    usize::try_from(time_max.as_nanos() / 20).unwrap_or(usize::MAX).max(1 << 20)
}

static PERMITS: LazyLock<usize> = LazyLock::new(|| memory_limiter::cores().max(PARSERS_MIN));

impl Default for SharedParsers {
    /// Those of a node: as many as one cluster can use.
    fn default() -> SharedParsers {
        SharedParsers(vec![LEVELS.map(|_| FairSemaphore::new(with_reserved(with_reserved(*PERMITS)), usize::MAX))])
    }
}

impl SharedParsers {
    /// Those of a cluster on this node: as many as one namespace can use.
    pub fn for_cluster(&self) -> SharedParsers {
        SharedParsers([&[LEVELS.map(|_| FairSemaphore::new(with_reserved(*PERMITS), usize::MAX))], &self.0[..]].concat())
    }

    pub fn share(&self) -> Parsers {
        Parsers { own: LEVELS.map(|_| FairSemaphore::new(*PERMITS, usize::MAX)), shared: self.clone() }
    }
}

impl Parsers {
    /// Runs `parse` on a blocking thread, when the target with this hash has its turn. It gets its level's limit, and returns `None` if it
    /// needs more.
    pub async fn run<T, P>(&self, target: u64, start: &Level, mut parse: P) -> Result<T, String>
    where
        T: Send + 'static,
        P: FnMut(Option<Duration>) -> Result<Option<T>, String> + Send + 'static,
    {
        let before = start.0.load(Ordering::Relaxed);
        for (level, time_max) in LEVELS.into_iter().enumerate().skip(before / PAGES_PER_LEVEL) {
            let has_exceeded = level > before / PAGES_PER_LEVEL;
            let (own, full) = (&self.own[level], |_| "too many scrapes wait to be parsed");
            let permit = own.acquire((!has_exceeded).then_some(target)).await.map_err(full)?;
            let parsing = async {
                let (mut shared, mut client) = (Vec::new(), Arc::as_ptr(own).addr());
                for levels in &self.shared.0 {
                    shared.push(levels[level].acquire(client).await.map_err(full)?);
                    client = Arc::as_ptr(&levels[level]).addr();
                }
                let parsing = spawn_blocking(move || {
                    let timer = CpuTimer::start();
                    let (parsed, took) = (parse(time_max), timer.elapsed());
                    drop(shared);
                    permit.charge(if has_exceeded { Duration::ZERO } else { took });
                    (parsed, took, parse)
                });
                parsing.await.map_err(|error| error.to_string())
            };
            let (parsed, took, again) = without_turns(Box::pin(parsing)).await?;
            if let Some(parsed) = parsed? {
                let exceeded = LEVELS.iter().flatten().filter(|limit| took > **limit).count();
                let needed = if has_exceeded { level.max(exceeded) } else { exceeded };
                start.0.store(before.max((needed + 1) * PAGES_PER_LEVEL) - 1, Ordering::Relaxed);
                return Ok(parsed);
            }
            parse = again;
        }
        Err("a parse without a time limit was given up".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_slow_target_waits_for_other_slow_ones_and_a_quick_one_does_not() {
        let (parsers, quick, slow) = (SharedParsers::default().share(), Level::default(), Level::default());
        let its_limit = |time_max| Ok(Some(time_max));
        assert_eq!(parsers.run(1, &slow, |time_max| Ok(time_max.is_none().then_some(7))).await, Ok(7));
        let taken = Vec::from_iter((10..).map_while(|target| parsers.own[2].acquire(Some(target)).now_or_never()));
        let mut waiting = pin!(parsers.run(1, &slow, its_limit));
        assert!(waiting.as_mut().now_or_never().is_none() && parsers.own[2].is_awaited());
        assert_eq!(parsers.run(2, &quick, its_limit).await, Ok(LEVELS[0]));
        drop(taken);
        assert_eq!(waiting.await, Ok(None));
        for page in 1..=PAGES_PER_LEVEL {
            assert_eq!(parsers.run(1, &slow, its_limit).await, Ok(LEVELS[2 - page / PAGES_PER_LEVEL]), "page {page}");
        }
    }

    #[tokio::test]
    async fn a_target_does_not_wait_for_all_that_have_just_become_slow() {
        let (parsers, begun) = (SharedParsers::default().share(), Arc::new(AtomicUsize::new(0)));
        let page = || {
            let begun = Arc::clone(&begun);
            move |time_max| Ok((time_max != LEVELS[0]).then(|| begun.fetch_add(1, Ordering::Relaxed)))
        };
        let mut taken = Vec::from_iter((100..).map_while(|target| parsers.own[1].acquire(Some(target)).now_or_never()));
        let (levels, own) = ([(); 20].map(|()| Level::default()), Level(PAGES_PER_LEVEL.into()));
        let mut slow = pin!(futures::future::join_all((1..).zip(&levels).map(|(target, level)| parsers.run(target, level, page()))));
        assert!(tokio::time::timeout(Duration::from_millis(200), &mut slow).await.is_err());
        let (place, (), _) = tokio::join!(parsers.run(0, &own, page()), async { drop(taken.pop()) }, slow);
        assert!(matches!(place, Ok(0 | 1)), "{place:?}");
    }

    #[tokio::test]
    async fn a_job_or_namespace_does_not_wait_for_the_pages_of_another_or_of_many_namespaces() {
        let nodes = [(); 3].map(|()| SharedParsers::default());
        let clusters = nodes.each_ref().map(SharedParsers::for_cluster);
        for (busy, other) in [
            (vec![nodes[0].share()], nodes[0].share()),
            (vec![clusters[1].share()], clusters[1].share()),
            (Vec::from_iter((0..100).map(|_| clusters[2].share())), nodes[2].share()),
        ] {
            let (level, held) = (Level::default(), Arc::new(tokio::sync::RwLock::new(1)));
            let _holding = held.write().await;
            let endless = |target: usize| {
                let held = Arc::clone(&held);
                busy[target % busy.len()].run(target as u64, &level, move |_| Ok(Some(*held.blocking_read())))
            };
            let mut waiting = Vec::from_iter((0..100 * *PERMITS).map(|target| Box::pin(tokio::task::unconstrained(endless(target)))));
            assert!(waiting.iter_mut().all(|page| page.now_or_never().is_none()));
            assert_eq!(tokio::time::timeout(Duration::from_secs(60), other.run(0, &level, |_| Ok(Some(7)))).await, Ok(Ok(7)));
        }
    }
}
