//! Reading the parts of a selection on several threads.
//!
//! A part with many series is split into slices, and each free thread computes the columns of the next slice. Each thread then passes its
//! columns on in source order, slice after slice. So the result is bit-identical to that of a single thread.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use super::super::column::Column;
use super::super::error::QueryError;
use super::super::notes::Notes;
use super::Evaluator;
use super::reading::{Each, Reading, Scratch, consume};
use super::sink::Push;
use crate::source::{Part, SeriesCursor};

/// Limit on the columns that a thread buffers until its turn; beyond it the thread waits.
const HELD_BYTES_MAX: usize = 4 << 20;
/// With this many slices per thread, all threads finish at about the same time.
const SLICES_A_THREAD: usize = 4;
/// Who waits for its turn looks so often whether the query goes on at all.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

type Cursor<'p> = Box<dyn SeriesCursor + Send + 'p>;

/// The shared state of one part.
struct PartState<S> {
    outcome: Mutex<Outcome<S>>,
    changed: Condvar,
}

struct Outcome<S> {
    /// The slice whose columns are passed on now.
    turn: usize,
    /// None while a whole part is read.
    state: Option<S>,
    notes: Notes,
}

/// The next thing to do for a thread.
enum Task<'p> {
    Part(usize, Part<'p>),
    /// The number of the part, that of the slice in it, and its series.
    Slice(usize, usize, Cursor<'p>),
}

/// Local series come first: they keep the threads busy while other nodes evaluate.
struct Tasks<'p> {
    slices: Vec<(usize, usize, Cursor<'p>)>,
    parts: VecDeque<(usize, Part<'p>)>,
    slice_series: usize,
    /// For each part, how many threads work on it.
    workers: Vec<usize>,
}

impl<'p> Tasks<'p> {
    /// A thread stays with its part as long as possible. Threads that read the same part contend for the reference counts of its label
    /// strings.
    fn next(&mut self, own: &mut Option<usize>) -> Option<Task<'p>> {
        let before = own.take();
        before.inspect(|part| self.workers[*part] -= 1);
        let rank = |(part, _, cursor): &(usize, usize, Cursor)| {
            (Some(*part) != before, self.workers[*part], std::cmp::Reverse(cursor.series_left()))
        };
        let Some(at) = (0..self.slices.len()).min_by_key(|at| rank(&self.slices[*at])) else {
            return self.parts.pop_front().map(|(number, part)| Task::Part(number, part));
        };
        let (part, number, mut cursor) = self.slices.swap_remove(at);
        if cursor.series_left().is_some_and(|left| left > self.slice_series)
            && let Some(rest) = cursor.split_off(self.slice_series)
        {
            self.slices.push((part, number + 1, rest));
        }
        self.workers[part] += 1;
        *own = Some(part);
        Some(Task::Slice(part, number, cursor))
    }
}

/// The states of all parts in their order, each with its notes.
pub(super) fn read<S: Send>(
    evaluator: &Evaluator,
    parts: Vec<Part>,
    threads: usize,
    slice_series_min: usize,
    how: &Reading<S>,
) -> Result<Vec<(S, Notes)>, QueryError> {
    let new = |_: &Part| {
        let outcome = Outcome { turn: 0, state: Some((how.parts.new)()), notes: Notes::new(how.grid) };
        PartState { outcome: Mutex::new(outcome), changed: Condvar::new() }
    };
    let places: Vec<PartState<S>> = parts.iter().map(new).collect();
    let (slices, rest, workers) = (Vec::new(), VecDeque::new(), vec![0; places.len()]);
    let series: usize = parts.iter().filter_map(Part::series_left).sum();
    let slice_series = series.div_ceil(threads * SLICES_A_THREAD).max(slice_series_min).min(evaluator.options.slice_series).max(1);
    let mut tasks = Tasks { slices, parts: rest, slice_series, workers };
    for (number, part) in parts.into_iter().enumerate() {
        match (part, how.each) {
            (Part::Series(cursor), Each::Column { .. }) => tasks.slices.push((number, 0, cursor)),
            (part @ Part::Series(_), Each::Series(_)) => tasks.parts.push_front((number, part)),
            (part @ Part::Evaluated(_), _) => tasks.parts.push_back((number, part)),
        }
    }
    let tasks = Mutex::new(tasks);
    let work = || {
        let _alarm = Alarm(&how.failure);
        let (mut held, mut own, mut scratch) = (Vec::new(), None, Scratch::default());
        // In the condition of `while let` the lock would be held until the task is done.
        let mut next = || lock(&tasks).next(&mut own);
        while let Some(task) = next() {
            let done = match task {
                Task::Part(number, part) => read_part(evaluator, part, &places[number], &mut scratch, how),
                Task::Slice(part, number, cursor) => read_slice(evaluator, cursor, number, &places[part], &mut held, &mut scratch, how),
            };
            if let Err(error) = done {
                let _ = how.failure.set(error);
                break;
            }
        }
    };
    std::thread::scope(|scope| {
        // If no thread can be spawned, this one does all the work.
        let spawn = |_| std::thread::Builder::new().spawn_scoped(scope, evaluator.budget.for_other_thread(work)).ok();
        let others: Vec<_> = (1..threads).map_while(spawn).collect();
        work();
        for other in others {
            if let Err(panic) = other.join() {
                std::panic::resume_unwind(panic);
            }
        }
    });
    if let Some(error) = how.failure.get() {
        return Err(error.clone());
    }
    let outcomes = places.into_iter().map(|place| place.outcome.into_inner().unwrap_or_else(|poisoned| poisoned.into_inner()));
    // Invariant: without a failure every part was read to its end.
    Ok(outcomes.map(|outcome| (outcome.state.expect("a part that was read"), outcome.notes)).collect())
}

fn read_part<S>(
    evaluator: &Evaluator,
    part: Part,
    place: &PartState<S>,
    scratch: &mut Scratch,
    how: &Reading<S>,
) -> Result<(), QueryError> {
    let Outcome { state, notes, .. } = &mut *lock(&place.outcome);
    if let Some(before) = state.take() {
        *state = Some(evaluator.read(part, how, before, scratch, notes)?);
    }
    Ok(())
}

/// Makes the columns of a slice and hands them over when its turn comes. `held` is reused from slice to slice.
fn read_slice<'p, S>(
    evaluator: &Evaluator,
    mut cursor: Cursor<'p>,
    number: usize,
    place: &PartState<S>,
    held: &mut Vec<Column>,
    scratch: &mut Scratch,
    how: &Reading<S>,
) -> Result<(), QueryError> {
    // If it is its turn already, no column has to wait.
    if let Ok(mut outcome) = place.outcome.try_lock()
        && outcome.turn == number
    {
        let Outcome { state, notes, .. } = &mut *outcome;
        if let Some(before) = state.take() {
            *state = Some(evaluator.read(Part::Series(cursor), how, before, scratch, notes)?);
        }
        outcome.turn += 1;
        drop(outcome);
        place.changed.notify_all();
        return Ok(());
    }
    let Each::Column { make, take } = how.each else { return Ok(()) };
    let (mut charge, mut held_charge) = (evaluator.budget.charge(), evaluator.budget.charge());
    let mut notes = Notes::new(how.grid);
    let (mut count, mut bytes) = (0, 0);
    while evaluator.next_series(&mut cursor, scratch, how, &mut charge)? {
        make(scratch, &mut notes)?;
        if scratch.column.is_empty() {
            continue;
        }
        if held.len() == count {
            held.push(Column::default());
        }
        let column_bytes = scratch.column.bytes();
        held_charge.add_bytes(column_bytes)?;
        std::mem::swap(&mut held[count], &mut scratch.column);
        (count, bytes) = (count + 1, bytes + column_bytes);
        if bytes > HELD_BYTES_MAX {
            drop(hand_over(evaluator, &mut held[..count], number, place, *take, &mut notes, how)?);
            (count, bytes, held_charge) = (0, 0, evaluator.budget.charge());
        }
    }
    let mut outcome = hand_over(evaluator, &mut held[..count], number, place, *take, &mut notes, how)?;
    outcome.turn += 1;
    outcome.notes.merge(notes);
    drop(outcome);
    place.changed.notify_all();
    Ok(())
}

/// Waits until all earlier slices are consumed, then passes on the columns of this one.
fn hand_over<'o, S>(
    evaluator: &Evaluator,
    columns: &mut [Column],
    number: usize,
    place: &'o PartState<S>,
    take: Push<S>,
    notes: &mut Notes,
    how: &Reading<S>,
) -> Result<MutexGuard<'o, Outcome<S>>, QueryError> {
    let mut outcome = lock(&place.outcome);
    while outcome.turn != number {
        if let Some(error) = how.failure.get() {
            return Err(error.clone());
        }
        let waited = place.changed.wait_timeout(outcome, POLL_INTERVAL).unwrap_or_else(|poisoned| poisoned.into_inner());
        outcome = waited.0;
        if outcome.turn != number {
            // The check may sleep.
            drop(outcome);
            evaluator.budget.check()?;
            outcome = lock(&place.outcome);
        }
    }
    if let Some(state) = &mut outcome.state {
        columns.iter_mut().try_for_each(|column| consume(take, state, column, notes))?;
    }
    Ok(outcome)
}

/// Notifies the other threads of a panic; otherwise they would wait for this thread's slice.
struct Alarm<'f>(&'f OnceLock<QueryError>);

impl Drop for Alarm<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let _ = self.0.set(QueryError::execution("a thread of the query panicked"));
        }
    }
}

/// Ignores poisoning: a panic ends the query, so nobody uses what it left behind.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
}
