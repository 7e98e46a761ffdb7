//! Answers of range queries that are asked again and again: a dashboard that shows an hour asks each minute for one more step.
//!
//! An answer is kept with a mark of each shard. When it is asked for again, the shards tell from which time on samples have changed since
//! ([`storage::Shard::changed_since`]); steps before that are taken from it, and only the others are evaluated. So late samples and deletions are seen at once,
//! and an answer is the same to the bit with and without memory.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use promql::ast::Expr;
use promql::engine::QueryOutput;
use promql::value::{Series, Value};
use storage::ChangeMark;

use crate::query::in_parts::{self, bytes_of};
use crate::query::replicas::Replicas;
use crate::query::step_wise;
use crate::query::tracking::times::Times;

/// No answer may take a greater part of the memory.
const SHARE_MAX: usize = 8;
/// What an answer takes beside its texts and series.
const ANSWER_BYTES: usize = 1024;

/// A query as far as its answer depends on it.
pub struct Question<'a> {
    pub text: &'a str,
    pub expression: &'a Expr,
    pub times: Times,
    pub lookback_ms: i64,
    pub subquery_step_ms: i64,
    /// Samples before this are hidden, whether they are there or not.
    pub oldest_ms: i64,
}

/// What answers of the same steps have in common.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Name {
    text: Arc<str>,
    step_ms: i64,
    /// Of the first step; steps are the same when this is.
    phase_ms: i64,
    /// From the first to the last step: panels with the same query over an hour and a day do not take each other's place.
    span_ms: i64,
    lookback_ms: i64,
    subquery_step_ms: i64,
}

struct Answer {
    /// The first and the last step.
    start_ms: i64,
    end_ms: i64,
    /// One of each shard, from before the evaluation.
    marks: Vec<ChangeMark>,
    series: Vec<Series>,
    bytes: usize,
}

#[derive(Default)]
struct Known {
    /// With when each was used last, counted in uses.
    answers: HashMap<Name, (Arc<Answer>, u64)>,
    by_use: BTreeMap<u64, Name>,
    bytes: usize,
    uses: u64,
}

/// One a node.
pub struct RememberedAnswers {
    known: Mutex<Known>,
    bytes_max: usize,
    /// Answers that took less are had as fast by evaluating them.
    took_min: Duration,
}

/// One query on its way: what is known of its answer, and what is to be remembered.
pub struct Recall {
    name: Name,
    times: (i64, i64),
    marks: Vec<ChangeMark>,
    /// With the last step of it that still holds.
    known: Option<(Arc<Answer>, i64)>,
}

impl RememberedAnswers {
    /// With `bytes_max` 0 nothing is remembered.
    pub fn new(bytes_max: usize, took_min: Duration) -> RememberedAnswers {
        RememberedAnswers { known: Mutex::default(), bytes_max, took_min }
    }

    /// Looks a query up, behind its read barrier. `None`: it has to be evaluated, and its answer is not one to remember.
    pub fn recall(&self, question: &Question, replicas: &Replicas) -> Option<Recall> {
        let Times::Range { start_ms, end_ms, step_ms } = question.times else { return None };
        if self.bytes_max == 0 || step_ms <= 0 {
            return None;
        }
        let first_ms = start_ms.checked_sub(step_wise::reach_ms(question.expression, question.lookback_ms)?)?;
        let shards = (0..replicas.shards()).map(|shard| replicas.local(shard).filter(|replica| !replica.is_remainder()));
        let shards: Vec<_> = shards.collect::<Option<_>>()?;
        // Where samples leave one by one, or have become aggregates, a step depends on its neighbours and on the time of the question.
        if first_ms < question.oldest_ms || shards.iter().any(|shard| shard.has_rollups_since(first_ms)) {
            return None;
        }
        let marks = shards.iter().map(|shard| shard.change_mark()).collect();
        let phase_ms = start_ms.rem_euclid(step_ms);
        let span_ms = end_ms - start_ms;
        let name = Name {
            text: question.text.into(),
            step_ms,
            phase_ms,
            span_ms,
            lookback_ms: question.lookback_ms,
            subquery_step_ms: question.subquery_step_ms,
        };
        let answer = self
            .use_answer(&name)
            .filter(|answer| (answer.start_ms..=answer.end_ms).contains(&start_ms) && answer.marks.len() == shards.len());
        let known = answer.and_then(|answer| {
            let changed = shards.iter().zip(&answer.marks).filter_map(|(shard, mark)| shard.changed_since(*mark)).min();
            let last_ms = answer.end_ms.min(changed.map_or(i64::MAX, |changed| changed.saturating_sub(1))).min(end_ms);
            let last_step_ms = start_ms + (last_ms.checked_sub(start_ms)?.div_euclid(step_ms)) * step_ms;
            (last_step_ms >= start_ms).then_some((answer, last_step_ms))
        });
        Some(Recall { name, times: (start_ms, end_ms), marks, known })
    }

    fn use_answer(&self, name: &Name) -> Option<Arc<Answer>> {
        let mut known = self.known.lock();
        let Known { answers, by_use, uses, .. } = &mut *known;
        let (answer, used) = answers.get_mut(name)?;
        *uses += 1;
        by_use.remove(used);
        by_use.insert(*uses, name.clone());
        *used = *uses;
        Some(Arc::clone(answer))
    }

    /// Puts what was evaluated behind what was known, and remembers both. `output` is `None` when there was nothing to evaluate.
    pub fn complete(&self, recall: Recall, output: Option<QueryOutput>, took: Duration) -> QueryOutput {
        let Recall { name, times: (start_ms, end_ms), marks, known } = recall;
        let is_whole = output.is_none();
        let mut output = output.unwrap_or_else(|| QueryOutput {
            value: Value::Matrix(Vec::new()),
            annotations: Default::default(),
            stats: Default::default(),
        });
        let Value::Matrix(series) = &mut output.value else { return output };
        let was_known = known.is_some();
        if let Some((answer, last_ms)) = known {
            *series = joined(&answer.series, (start_ms, last_ms), std::mem::take(series));
        }
        // Annotations tell of samples, and nobody knows of which.
        if !is_whole && output.annotations.is_empty() && (was_known || took >= self.took_min) {
            self.remember(name, (start_ms, end_ms), marks, series);
        }
        output
    }

    fn remember(&self, name: Name, (start_ms, end_ms): (i64, i64), marks: Vec<ChangeMark>, series: &[Series]) {
        let bytes = ANSWER_BYTES + 2 * name.text.len() + series.iter().map(bytes_of).sum::<usize>();
        if bytes > self.bytes_max / SHARE_MAX {
            return;
        }
        let answer = Arc::new(Answer { start_ms, end_ms, marks, series: series.to_vec(), bytes });
        let mut known = self.known.lock();
        let Known { answers, by_use, bytes: all_bytes, uses } = &mut *known;
        *uses += 1;
        by_use.insert(*uses, name.clone());
        *all_bytes += bytes;
        if let Some((replaced, used)) = answers.insert(name, (answer, *uses)) {
            by_use.remove(&used);
            *all_bytes -= replaced.bytes;
        }
        while *all_bytes > self.bytes_max
            && let Some((_, name)) = by_use.pop_first()
        {
            *all_bytes -= answers.remove(&name).map_or(0, |(answer, _)| answer.bytes);
        }
    }
}

impl Recall {
    pub fn knows_some(&self) -> bool {
        self.known.is_some()
    }

    /// What is still to be evaluated; `None`: nothing.
    pub fn rest(&self) -> Option<Times> {
        let (start_ms, end_ms) = self.times;
        let step_ms = self.name.step_ms;
        let start_ms = self.known.as_ref().map_or(start_ms, |(_, last_ms)| last_ms + step_ms);
        (start_ms <= end_ms).then_some(Times::Range { start_ms, end_ms, step_ms })
    }
}

/// Steps of `before` from the first to the last time, and `after` behind them.
fn joined(before: &[Series], (first_ms, last_ms): (i64, i64), after: Vec<Series>) -> Vec<Series> {
    let cut = before.iter().map(|one| Series {
        labels: one.labels.clone(),
        floats: between(&one.floats, first_ms, last_ms).to_vec(),
        histograms: between(&one.histograms, first_ms, last_ms).to_vec(),
    });
    let kept = cut.filter(|series| !series.floats.is_empty() || !series.histograms.is_empty());
    in_parts::joined(kept.collect(), after)
}

fn between<T>(points: &[(i64, T)], first_ms: i64, last_ms: i64) -> &[(i64, T)] {
    let start = points.partition_point(|(time, _)| *time < first_ms);
    let end = points.partition_point(|(time, _)| *time <= last_ms);
    &points[start..end.max(start)]
}

#[cfg(test)]
mod tests {
    use promql::labels::{Label, Labels};

    use super::*;

    #[test]
    fn the_answers_used_last_stay_within_the_bound() {
        let remembered = RememberedAnswers::new(400_000, Duration::ZERO);
        let name = |number: i64| Name { text: "q".into(), step_ms: 1, phase_ms: number, span_ms: 5, lookback_ms: 5, subquery_step_ms: 5 };
        for number in 0..1000 {
            remembered.remember(name(number), (0, 5), Vec::new(), &[series(&"x".repeat(1000), 0..5)]);
            assert!(remembered.use_answer(&name(0)).is_some());
        }
        assert!(remembered.use_answer(&name(999)).is_some() && remembered.use_answer(&name(500)).is_none());
        remembered.remember(name(7), (0, 5), Vec::new(), &[series(&"x".repeat(60_000), 0..5)]);
        assert!(remembered.use_answer(&name(7)).is_none(), "more than its share");
        let known = remembered.known.lock();
        assert!((100..200).contains(&known.answers.len()) && known.bytes <= 400_000, "{}", known.answers.len());
        assert_eq!(known.answers.len(), known.by_use.len());
    }

    fn series(name: &str, times: std::ops::Range<i64>) -> Series {
        let labels: Labels = [Label { name: "a".into(), value: name.into() }].into_iter().collect();
        Series { labels, floats: times.map(|time| (time, time as f64)).collect(), histograms: Vec::new() }
    }

    #[test]
    fn new_steps_stand_behind_the_known_ones() {
        let before = [series("b", 0..10), series("c", 0..3), series("d", 5..10)];
        let joined = joined(&before, (4, 8), vec![series("a", 9..11), series("b", 9..11), series("e", 9..10)]);
        let shape: Vec<_> = joined.iter().map(|one| (one.labels.get("a").to_owned(), one.floats[0].0, one.floats.len())).collect();
        let expected = [("a", 9, 2), ("b", 4, 7), ("d", 5, 4), ("e", 9, 1)];
        assert_eq!(shape, expected.map(|(name, first, count)| (name.to_owned(), first, count)));
    }
}
