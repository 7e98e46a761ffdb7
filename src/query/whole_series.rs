//! Reads whole series from the cluster, sorted by labels and merged across all shards and selectors, each series once.
//!
//! It is opened in two stages. The read barrier is asynchronous and is passed once ([`Runner::whole_series`]); selecting and reading block,
//! and happen on the thread that writes the response ([`WholeSeries::select`]).

use std::sync::Arc;

use formats::stored_series::StoredSeries;
use model::matcher::Matcher;
use promql::source::SourceError;
use storage::labels::ShardId;

use crate::config::Consistency;
use crate::query::admission::{Admitted, QueryDeadline};
use crate::query::failure::QueryFailure;
use crate::query::runner::Runner;
use crate::query::shards::convert::matchers_to_wire;
use crate::query::shards::ordered::OrderedCursor;
use crate::query::shards::remote::RemoteCursor;
use crate::query::shards::source::ClusterSource;

/// Limit on selectors for a remote shard: each buffers about a megabyte of samples.
const REMOTE_SELECTORS_MAX: usize = 100;

/// A read of whole series, with the replicas that it reads.
pub struct WholeSeries {
    source: ClusterSource,
    pub warnings: Vec<String>,
    /// Keeps the slot until the read ends.
    _admitted: Admitted,
}

impl Runner {
    /// Passes the read barrier that the consistency asks for.
    pub async fn whole_series(&self, consistency: Consistency, admitted: Admitted) -> Result<WholeSeries, QueryFailure> {
        let deadline = admitted.deadline();
        let (replicas, warnings) = self.read_barrier(consistency, deadline).await?;
        Ok(WholeSeries { source: self.source(replicas, consistency, QueryDeadline::at(deadline)), warnings, _admitted: admitted })
    }
}

impl WholeSeries {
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
        let mut cursors = Vec::new();
        if start_ms <= end_ms {
            for shard in 0..source.replicas.shards() {
                match source.replicas.local(shard) {
                    Some(replica) => {
                        let metrics = Arc::clone(&source.metrics);
                        cursors.push(Cursor::Local(Box::new(OrderedCursor::open(
                            replica,
                            selectors,
                            (start_ms, end_ms),
                            deadline,
                            metrics,
                        )?)));
                    }
                    None => cursors.extend(self.remote(shard, selectors, start_ms, end_ms)?),
                }
            }
        }
        Ok(SeriesStream::over(cursors, deadline.clone())?)
    }

    /// One cursor per selector, because a request to a peer has one selector.
    fn remote(&self, shard: ShardId, selectors: &[Vec<Matcher>], start_ms: i64, end_ms: i64) -> Result<Vec<Cursor>, QueryFailure> {
        if selectors.len() > REMOTE_SELECTORS_MAX {
            return Err(QueryFailure::BadQuery(format!(
                "more than {REMOTE_SELECTORS_MAX} different selectors; ask for them one after the other"
            )));
        }
        let source = &self.source;
        let cursor = |selector: &Vec<Matcher>| {
            let selection = source.selection(shard, matchers_to_wire(selector), start_ms, end_ms);
            Cursor::Remote(RemoteCursor::open_by_labels(&source.peers, &source.runtime, selection))
        };
        Ok(selectors.iter().map(cursor).collect())
    }
}

/// The selected series of one shard, by labels.
enum Cursor {
    Local(Box<OrderedCursor>),
    Remote(RemoteCursor),
}

impl Cursor {
    fn next(&mut self) -> Result<Option<StoredSeries>, SourceError> {
        match self {
            Cursor::Local(cursor) => cursor.next(),
            Cursor::Remote(cursor) => cursor.next_stored(),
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

    /// The next series. One of more than some megabytes comes in pieces, one after the other in the order of time. Blocks.
    pub fn next(&mut self) -> Result<Option<StoredSeries>, SourceError> {
        self.deadline.check("reading whole series (bulk_read.timeout)")?;
        let Some(first) = self.position_of_first() else { return Ok(None) };
        self.heads.swap(0, first);
        // The same series through other selectors.
        while let Some(other) = (1..self.heads.len()).find(|&other| self.heads[other].0.labels == self.heads[0].0.labels) {
            self.advance(other)?;
        }
        self.advance(0).map(Some)
    }

    /// Whether another piece follows the one that [`Self::next`] has just returned.
    pub fn continues(&self, series: &StoredSeries) -> bool {
        self.heads.first().is_some_and(|(next, _)| next.labels == series.labels)
    }

    /// The next series with its pieces joined. Fails if it takes more than `bytes_max`.
    pub fn next_joined(&mut self, bytes_max: usize) -> Result<Option<StoredSeries>, QueryFailure> {
        let Some(mut series) = self.next()? else { return Ok(None) };
        while self.continues(&series) {
            if series.bytes() > bytes_max {
                let labels = &series.labels;
                return Err(QueryFailure::Execution(format!(
                    "{labels} takes more than {bytes_max} bytes in this range; ask for a shorter one"
                )));
            }
            let mut piece = self.advance(0)?;
            series.timestamps.append(&mut piece.timestamps);
            series.values.append(&mut piece.values);
            series.histograms.append(&mut piece.histograms);
        }
        Ok(Some(series))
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
