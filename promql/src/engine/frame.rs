//! The frames of a part's response: each has some series or groups, and the last has notes or an error.
//!
//! A frame is its version, its kind, and entries up to its end. See `wire` for how entries look.

use std::cell::Cell;

use model::heap;
use model::labels::Labels;

use super::aggregate::groups::Accumulator;
use super::budget::Budget;
use super::column::{Column, SAMPLE_BYTES};
use super::error::QueryError;
use super::notes::Notes;
use super::wire::{Malformed, Reader, Wire, Writer};
use crate::operator::AggregateOp;
use crate::source::SourceError;

const VERSION: u8 = 1;
const COLUMNS: u8 = 1;
const GROUPS: u8 = 2;
const END: u8 = 3;
const FAILED: u8 = 4;

/// A frame is sent when it holds this much.
const FRAME_BYTES: usize = 256 * 1024;
/// Limit on the histograms of a column. A part sends any number of them, and while they are under way they count for no query. A histogram is
/// written anew for each step, so 11 000 steps of 360 buckets reach it.
const COLUMN_BYTES_MAX: usize = 32 << 20;
/// The same for a group, as it is encoded. A sum has a second histogram at each step, for its rounding errors.
const GROUP_BYTES_MAX: usize = 2 * COLUMN_BYTES_MAX;

/// A frame that was read.
#[derive(Debug)]
pub enum Frame {
    Columns(Vec<Column>),
    Groups(Vec<(Labels, Accumulator)>),
    /// The last frame, on success.
    End(Notes),
    /// The last frame, on failure.
    Failed(QueryError),
}

impl From<Malformed> for QueryError {
    fn from(malformed: Malformed) -> QueryError {
        SourceError::Failed(malformed.to_string()).into()
    }
}

impl Frame {
    /// Reads a frame about a grid of `steps` steps. Groups are those of `op`.
    pub fn read(bytes: &[u8], steps: usize, op: Option<AggregateOp>, budget: &Budget) -> Result<Frame, QueryError> {
        let refusal = Cell::new(None);
        let may_decode = |floats| budget.check_work(floats + 1).map_err(|error| refusal.set(Some(error))).is_ok();
        Frame::take(Reader::new(bytes).asking(&may_decode), steps, op)
            .map_err(|malformed| refusal.take().unwrap_or_else(|| malformed.into()))
    }

    fn take(mut from: Reader, steps: usize, op: Option<AggregateOp>) -> Result<Frame, Malformed> {
        if from.byte()? != VERSION {
            return Err(Malformed("another version"));
        }
        let frame = match (from.byte()?, op) {
            (COLUMNS, _) => Frame::Columns(entries(&mut from, |from| Column::take(steps, from))?),
            (GROUPS, Some(op)) => Frame::Groups(entries(&mut from, |from| Ok((Labels::take(from)?, Accumulator::take(op, steps, from)?)))?),
            (END, _) => Frame::End(Notes::take(steps, &mut from)?),
            (FAILED, _) => Frame::Failed(QueryError::take(&mut from)?),
            _ => return Err(Malformed("an unexpected kind of frame")),
        };
        from.end()?;
        Ok(frame)
    }
}

fn entries<T>(from: &mut Reader, take: impl Fn(&mut Reader) -> Result<T, Malformed>) -> Result<Vec<T>, Malformed> {
    let mut entries = Vec::new();
    while !from.is_at_end() {
        entries.push(take(from)?);
    }
    Ok(entries)
}

/// Receives finished frames. Fails if the receiver is gone.
pub type Send<'s> = &'s (dyn Fn(Vec<u8>) -> Result<(), QueryError> + Sync);

/// Collects entries of one kind and sends them a frame at a time.
pub struct FrameWriter<'s> {
    kind: u8,
    out: Writer,
    send: Send<'s>,
}

impl<'s> FrameWriter<'s> {
    pub fn columns(send: Send<'s>) -> FrameWriter<'s> {
        FrameWriter { kind: COLUMNS, out: Writer::default(), send }
    }

    pub fn groups(send: Send<'s>) -> FrameWriter<'s> {
        FrameWriter { kind: GROUPS, out: Writer::default(), send }
    }

    pub fn column(&mut self, column: &Column) -> Result<(), QueryError> {
        if column.histograms.iter().flatten().map(|histogram| histogram.size_in_samples() * SAMPLE_BYTES).sum::<usize>() > COLUMN_BYTES_MAX
        {
            let limit = COLUMN_BYTES_MAX >> 20;
            return Err(QueryError::execution(format!("one series from another node would take more than {limit} MiB; use fewer steps")));
        }
        self.begin();
        column.put(&mut self.out);
        self.flush_from(FRAME_BYTES)
    }

    pub fn group(&mut self, labels: &Labels, state: &Accumulator) -> Result<(), QueryError> {
        self.begin();
        labels.put(&mut self.out);
        state.put(&mut self.out, GROUP_BYTES_MAX);
        if self.out.bytes.len() > GROUP_BYTES_MAX {
            let limit = GROUP_BYTES_MAX >> 20;
            return Err(QueryError::execution(format!("one group from another node would take more than {limit} MiB; use fewer steps")));
        }
        self.flush_from(FRAME_BYTES)
    }

    /// Sends what is left.
    pub fn finish(mut self) -> Result<(), QueryError> {
        self.flush_from(1)
    }

    fn begin(&mut self) {
        if self.out.bytes.is_empty() {
            self.out = frame(self.kind);
        }
    }

    fn flush_from(&mut self, bytes: usize) -> Result<(), QueryError> {
        if self.out.bytes.len() < bytes {
            return Ok(());
        }
        let bytes = std::mem::take(&mut self.out).bytes;
        heap::give_away(bytes.capacity() as isize);
        (self.send)(bytes)
    }
}

/// The last frame of a response.
pub fn last(outcome: &Result<Notes, QueryError>) -> Vec<u8> {
    let mut out = match outcome {
        Ok(_) => frame(END),
        Err(_) => frame(FAILED),
    };
    match outcome {
        Ok(notes) => notes.put(&mut out),
        Err(error) => error.put(&mut out),
    }
    out.bytes
}

fn frame(kind: u8) -> Writer {
    Writer { bytes: vec![VERSION, kind] }
}

#[cfg(test)]
mod tests {
    use model::sample::SampleValue;

    use super::*;

    #[test]
    fn a_column_that_repeats_a_wide_histogram_is_refused() {
        let (positive_spans, positive_buckets) = (vec![model::histogram::Span { offset: 0, length: 4000 }], vec![0.5; 4000]);
        let wide = std::sync::Arc::new(model::histogram::FloatHistogram { positive_spans, positive_buckets, ..Default::default() });
        for (steps, fits) in [(500, true), (2000, false)] {
            let mut column = Column::empty(Labels::empty(), steps);
            (0..steps).for_each(|step| column.set(step, Some(SampleValue::Histogram(wide.clone()))));
            assert_eq!(FrameWriter::columns(&|_| Ok(())).column(&column).is_ok(), fits);
        }
    }

    #[test]
    fn a_group_that_repeats_a_wide_histogram_is_refused() {
        let positive_spans = vec![model::histogram::Span { offset: 0, length: 4000 }];
        let positive_buckets = (0..4000).map(|bucket| f64::from(bucket + 2).ln()).collect();
        let wide = std::sync::Arc::new(model::histogram::FloatHistogram { positive_spans, positive_buckets, ..Default::default() });
        let site = crate::engine::aggregate::groups::AggregationSite { op: AggregateOp::Sum, position: Default::default() };
        for (steps, fits) in [(500, true), (3000, false)] {
            let (mut column, mut sum) = (Column::empty(Labels::empty(), steps), Accumulator::new(site.op, steps));
            (0..steps).for_each(|step| column.set(step, Some(SampleValue::Histogram(wide.clone()))));
            let budget = Budget::new(&Default::default());
            sum.add(&column, site, &mut budget.ticker(), &mut Notes::default()).unwrap();
            assert_eq!(FrameWriter::groups(&|_| Ok(())).group(&Labels::empty(), &sum).is_ok(), fits);
        }
    }

    #[test]
    fn a_frame_is_not_decoded_beyond_the_memory_of_its_query() {
        let (mut out, steps, budget) = (frame(COLUMNS), 20_000, Budget::new(&Default::default()));
        Column::empty(Labels::empty(), steps).put(&mut out);
        assert!(Frame::read(&out.bytes, steps, None, &budget).is_ok());
        heap::give_away(-(1 << 40));
        assert!(matches!(Frame::read(&out.bytes, steps, None, &budget), Err(QueryError::TooMuchMemory(_))));
    }

    #[test]
    fn columns_and_the_end_come_back() {
        let mut column = Column::empty(Labels::from_pairs([("a", "1")]), 3);
        column.set(1, Some(SampleValue::Float(2.5)));
        let frames = std::sync::Mutex::new(Vec::new());
        let send = |frame| {
            frames.lock().unwrap().push(frame);
            Ok(())
        };
        let mut writer = FrameWriter::columns(&send);
        writer.column(&column).unwrap();
        writer.finish().unwrap();
        let frames = frames.into_inner().unwrap();
        let Ok(Frame::Columns(back)) = Frame::take(Reader::new(&frames[0]), 3, None) else { panic!("columns") };
        assert_eq!((back[0].labels.clone(), back[0].floats[1]), (column.labels, 2.5));
        assert_eq!(Frame::take(Reader::new(&frames[0]), 4, None).unwrap_err(), Malformed("cut short"));
        let failure = QueryError::execution("no");
        let Ok(Frame::Failed(back)) = Frame::take(Reader::new(&last(&Err(failure.clone()))), 3, None) else { panic!("failure") };
        assert_eq!(back, failure);
    }
}
