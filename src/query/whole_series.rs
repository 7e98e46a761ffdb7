//! Reads whole series from the cluster, sorted by labels and merged across all shards and selectors, each series once.
//!
//! It is opened in two stages. The read barrier is asynchronous and is passed once ([`Runner::whole_series`]); selecting and reading block,
//! and happen on the thread that writes the response ([`WholeSeries::select`]).

use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use formats::stored_series::StoredSeries;
use futures::FutureExt;
use model::heap::{self, ReadMemory};
use model::matcher::Matcher;
use promql::source::SourceError;
use proto::query::MatcherSet;
use storage::labels::ShardId;

use crate::config::Consistency;
use crate::fairness::{Client, Lease, Permit};
use crate::query::admission::{Admitted, QueryDeadline};
use crate::query::failure::QueryFailure;
use crate::query::runner::Runner;
use crate::query::shards::convert::matchers_to_wire;
use crate::query::shards::label_memory::LABEL_MEMORY;
use crate::query::shards::local::select_until;
use crate::query::shards::ordered::OrderedCursor;
use crate::query::shards::remote::RemoteCursor;
use crate::query::shards::source::ClusterSource;
use crate::system::mutex::Mutex;

/// Limit on selectors for a remote shard: every series that arrives is matched against them.
const REMOTE_SELECTORS_MAX: usize = 100;
/// Reads that hold more memory than this need a permit of [`Admitted::large_reads`].
const LARGE_BYTES: usize = 48 << 20;
/// How often a waiting read checks for a permit and for its deadline.
const TURN_INTERVAL: Duration = Duration::from_millis(20);
/// What a read may take beside what it counts: the records of wide histograms from each table, the piece that it writes, and its text.
const WORKING_BYTES: usize = 24 << 20;

/// The [`Admitted::queue_id`] of each read. Their slots keep them few.
static RUNNING: Mutex<Vec<u64>> = Mutex::new(Vec::new());

/// An entry of [`RUNNING`].
struct Running(u64);

impl Running {
    /// A client's first read in each queue always begins. A further one waits until the node has [`WORKING_BYTES`] for each that the client
    /// has already.
    async fn begin(queue_id: u64) -> Running {
        let try_begin = || {
            let mut running = RUNNING.lock();
            let of_client = running.iter().filter(|other| Client::id_in(**other) == Client::id_in(queue_id)).count();
            let fits = !running.contains(&queue_id) || heap::may_hold(0, of_client * WORKING_BYTES);
            fits.then(|| running.push(queue_id)).is_some()
        };
        while !try_begin() {
            tokio::time::sleep(TURN_INTERVAL).await;
        }
        Running(queue_id)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let mut running = RUNNING.lock();
        if let Some(at) = running.iter().position(|other| *other == self.0) {
            running.swap_remove(at);
        }
    }
}

/// A read of whole series, with the replicas that it reads.
pub struct WholeSeries {
    source: ClusterSource,
    pub warnings: Vec<String>,
    /// Whether all but the newest sample of each series may be left out.
    pub only_newest: bool,
    /// Keeps the slot until the read ends.
    admitted: Admitted,
    _running: Running,
    /// See [`LARGE_BYTES`].
    turn: OnceLock<Permit<u64>>,
    memory: ReadMemory,
    /// The bytes of each [`Held`], which add up to `memory`.
    held: Mutex<[usize; 3]>,
}

/// What a read holds at the same time.
#[derive(Clone, Copy)]
pub enum Held {
    /// Those of its largest selection so far, so that a backup is not refused for selecting as much again.
    Labels,
    /// The pieces of one series.
    Pieces,
    /// What it has collected for its response.
    Response,
}

impl Runner {
    /// Passes the read barrier that the consistency asks for. First waits until the node has memory for one more read of this client.
    pub async fn whole_series(&self, consistency: Consistency, admitted: Admitted) -> Result<WholeSeries, QueryFailure> {
        let deadline = admitted.deadline();
        let _running = tokio::time::timeout_at(deadline.into(), Running::begin(admitted.queue_id())).await;
        let _running = _running.map_err(|_| QueryFailure::Unavailable(ReadMemory::REFUSAL.to_owned()))?;
        let (replicas, warnings) = self.read_barrier(consistency, deadline).await?;
        Ok(WholeSeries {
            source: self.source(replicas, consistency, &admitted, QueryDeadline::at(deadline)),
            warnings,
            only_newest: false,
            admitted,
            _running,
            turn: OnceLock::new(),
            memory: ReadMemory::default(),
            held: Mutex::default(),
        })
    }
}

impl WholeSeries {
    /// Reports the current size of a `part`. A large read blocks until it gets a permit, and keeps it until the read is dropped.
    pub fn hold(&self, part: Held, bytes: usize, deadline: &QueryDeadline) -> Result<(), QueryFailure> {
        let Some(bytes) = grown_sum(&mut self.held.lock(), part, bytes) else { return Ok(()) };
        let mut waiting = pin!(self.admitted.large_reads.acquire(self.admitted.queue_id()));
        while bytes > LARGE_BYTES && self.turn.get().is_none() {
            deadline.check("waiting for other large reads of whole series")?;
            match waiting.as_mut().now_or_never() {
                Some(turn) => drop(self.turn.set(turn.map_err(|_| QueryFailure::Unavailable("too many large reads are waiting".into()))?)),
                None => std::thread::sleep(TURN_INTERVAL),
            }
        }
        if self.memory.resize(bytes) { Ok(()) } else { Err(QueryFailure::Unavailable(ReadMemory::REFUSAL.to_owned())) }
    }

    /// The series of any of the selectors that have samples between the two times, which are inclusive. Blocks.
    pub fn select(
        &self,
        selectors: &[Vec<Matcher>],
        start_ms: i64,
        end_ms: i64,
        deadline: &QueryDeadline,
    ) -> Result<SeriesStream, QueryFailure> {
        let source = &self.source;
        let start_ms = start_ms.max(source.oldest_ms);
        let (mut cursors, mut bytes, share) = (Vec::new(), 0_usize, LABEL_MEMORY.share_of_read());
        if start_ms <= end_ms {
            for shard in 0..source.replicas.shards() {
                match source.replicas.local(shard) {
                    Some(replica) => {
                        let count = |more: usize| {
                            bytes += more;
                            self.hold(Held::Labels, bytes, deadline)
                        };
                        let metrics = Arc::clone(&source.metrics);
                        let mut cursor = OrderedCursor::open_counted(replica, selectors, (start_ms, end_ms), deadline, metrics, count)?;
                        cursor.set_only_newest(self.only_newest);
                        cursors.push(Cursor::Local(Box::new(cursor)));
                    }
                    None => cursors.extend(self.remote(shard, selectors, (start_ms, end_ms), deadline, share.lease())?),
                }
            }
        }
        Ok(SeriesStream::over(cursors, deadline.clone())?)
    }

    /// `None` without selectors.
    fn remote(
        &self,
        shard: ShardId,
        selectors: &[Vec<Matcher>],
        (start_ms, end_ms): (i64, i64),
        deadline: &QueryDeadline,
        memory: Lease,
    ) -> Result<Option<Cursor>, QueryFailure> {
        if selectors.len() > REMOTE_SELECTORS_MAX {
            return Err(QueryFailure::BadQuery(format!(
                "more than {REMOTE_SELECTORS_MAX} different selectors; ask for them one after the other"
            )));
        }
        let (source, Some((first, others))) = (&self.source, selectors.split_first()) else { return Ok(None) };
        // A 0.1.0 peer ignores `selectors`. So the selection has the matchers that begin every selector, and the result is filtered here.
        let common = (0..first.len()).take_while(|at| others.iter().all(|other| other.get(*at) == first.get(*at))).count();
        let selection = source.selection(shard, matchers_to_wire(&first[..common]), start_ms, end_ms);
        let several = if others.is_empty() { &[] } else { selectors };
        let sets = several.iter().map(|selector| MatcherSet { matchers: matchers_to_wire(selector) }).collect();
        let cursor = RemoteCursor::open_by_labels(&source.peers, &source.runtime, deadline, selection, sets, self.only_newest, memory);
        Ok(Some(Cursor::Remote(cursor, several.to_vec(), deadline.clone())))
    }
}

/// Sets the size of a `part`. Returns the sum of all parts if that has grown.
fn grown_sum(held: &mut [usize; 3], part: Held, bytes: usize) -> Option<usize> {
    let before = held[part as usize];
    held[part as usize] = if matches!(part, Held::Labels) { bytes.max(before) } else { bytes };
    (bytes > before).then(|| held.iter().sum())
}

/// The selected series of one shard, by labels.
enum Cursor {
    Local(Box<OrderedCursor>),
    /// With the selectors to filter by, if there are several.
    Remote(RemoteCursor, Vec<Vec<Matcher>>, QueryDeadline),
}

impl Cursor {
    fn next(&mut self) -> Result<Option<StoredSeries>, SourceError> {
        match self {
            Cursor::Local(cursor) => cursor.next(),
            Cursor::Remote(cursor, selectors, deadline) => loop {
                let Some(series) = cursor.next_stored()? else { return Ok(None) };
                let mut passes = selectors.is_empty();
                for selector in selectors.iter() {
                    deadline.check("matching series")?;
                    let all_match = |matchers: &[Matcher]| matchers.iter().all(|matcher| matcher.matches(series.labels.get(&matcher.name)));
                    passes = select_until(selector, deadline, all_match)?;
                    if passes {
                        break;
                    }
                }
                if passes {
                    return Ok(Some(series));
                }
            },
        }
    }
}

/// Merges the series of several cursors in label order.
pub struct SeriesStream {
    /// Each cursor with its next series. Exhausted cursors are removed.
    heads: Vec<(StoredSeries, Cursor)>,
    deadline: QueryDeadline,
}

impl SeriesStream {
    fn over(cursors: Vec<Cursor>, deadline: QueryDeadline) -> Result<SeriesStream, SourceError> {
        let mut heads = Vec::with_capacity(cursors.len());
        for mut cursor in cursors {
            if let Some(first) = cursor.next()? {
                heads.push((first, cursor));
            }
        }
        Ok(SeriesStream { heads, deadline })
    }

    /// The next series. A series larger than a few megabytes is returned in consecutive pieces, in time order. Blocks.
    pub fn next(&mut self) -> Result<Option<StoredSeries>, SourceError> {
        self.deadline.check("reading whole series (bulk_read.timeout)")?;
        let Some(first) = self.position_of_first() else { return Ok(None) };
        self.heads.swap(0, first);
        self.advance(0).map(Some)
    }

    /// Whether another piece follows the one that [`Self::next`] has just returned.
    pub fn continues(&self, series: &StoredSeries) -> bool {
        self.heads.first().is_some_and(|(next, _)| next.labels == series.labels)
    }

    /// All pieces of the next series, which count as [`Held::Pieces`] of `read`. Fails if they take more than `bytes_max`.
    pub fn next_pieces(&mut self, read: &WholeSeries, bytes_max: usize) -> Result<Option<Vec<StoredSeries>>, QueryFailure> {
        let Some(first) = self.next()? else { return Ok(None) };
        let (mut bytes, mut later) = (first.bytes(), Vec::new());
        while self.continues(&first) {
            if bytes > bytes_max {
                let labels = &first.labels;
                return Err(QueryFailure::Execution(format!(
                    "{labels} takes more than {bytes_max} bytes in this range; ask for a shorter one"
                )));
            }
            read.hold(Held::Pieces, bytes, &self.deadline)?;
            let piece = self.advance(0)?;
            bytes += piece.bytes();
            later.push(piece);
        }
        later.insert(0, first);
        Ok(Some(later))
    }

    fn position_of_first(&self) -> Option<usize> {
        let labels = self.heads.iter().map(|(series, _)| &series.labels).enumerate();
        labels.min_by(|left, right| left.1.cmp(right.1)).map(|(position, _)| position)
    }

    /// Takes the series at the front of one cursor.
    fn advance(&mut self, position: usize) -> Result<StoredSeries, SourceError> {
        let (series, cursor) = &mut self.heads[position];
        match cursor.next()? {
            Some(next) => Ok(std::mem::replace(series, next)),
            None => Ok(self.heads.swap_remove(position).0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn near_the_memory_limit_the_reads_of_a_client_take_turns() {
        heap::set_holder_bytes_max(heap::FREE_MULTIPLE * WORKING_BYTES);
        let begin = async |client, queue: &str| {
            tokio::time::timeout(Duration::from_secs(60), Running::begin(Client::numbered(client).queue_id(queue))).await.ok()
        };
        let [first, second, third] = [begin(1, "exports").await, begin(1, "exports").await, begin(1, "exports").await];
        assert!(first.is_some() && second.is_some() && third.is_none());
        assert!(begin(1, "federations").await.is_some() && begin(2, "exports").await.is_some());
        let ending = async { tokio::time::sleep(Duration::from_secs(30)).map(|()| drop(first)).await };
        assert!(tokio::join!(begin(1, "exports"), ending).0.is_some());
    }

    #[test]
    fn the_parts_of_a_read_add_up_also_below_an_earlier_peak() {
        let mut held = [0; 3];
        let steps =
            [(Held::Labels, 5), (Held::Pieces, 240), (Held::Pieces, 0), (Held::Response, 230), (Held::Labels, 1), (Held::Pieces, 9)];
        assert_eq!(steps.map(|(part, bytes)| grown_sum(&mut held, part, bytes)), [Some(5), Some(245), None, Some(235), None, Some(244)]);
    }
}
