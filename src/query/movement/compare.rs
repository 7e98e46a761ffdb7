//! Compares one series before and after a time: whether it moved, and how much.
//!
//! Gauges are compared by their values, counters by their rates. A series has moved when the two means differ by a tenth, by more than its
//! variation before, and by more than chance would give among very many series (Welch's t). Otherwise the longest run of
//! samples far outside the earlier range is compared in the same way, so that a short outage is found too.

use model::sample::is_stale;

/// The minimum change, as a fraction of the larger mean.
const RELATIVE_MIN: f64 = 0.1;
/// The minimum change, in standard deviations of the earlier values.
const DEVIATIONS_MIN: f64 = 2.0;
/// The minimum change, in standard errors of the difference.
const T_MIN: f64 = 4.0;
/// The minimum number of samples in a run of outliers, and in the baseline before it.
const RUN_SAMPLES_MIN: i64 = 3;
const USUAL_SAMPLES_MIN: i64 = 8;
/// A temporary change scores lower than a lasting one.
const RUN_WEIGHT: f64 = 0.6;
/// A series has begun or ended when this many of its samples are missing at an edge of the range.
const MISSING_SAMPLES_MIN: i64 = 4;
/// A series that begins or ends ranks below a value that clearly doubles or more, and above smaller changes.
const BEGAN_OR_ENDED_SCORE: f64 = 0.45;

/// The times that are compared: `start_ms..time_ms` with `time_ms..=end_ms`.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    pub start_ms: i64,
    pub time_ms: i64,
    pub end_ms: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Direction {
    Rose,
    Fell,
    Began,
    Ended,
    /// The start time of a process or machine has changed.
    Restarted,
}

/// How a series moved.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Movement {
    pub direction: Direction,
    /// From 0 to 1: the size of the change relative to the larger mean, lessened by noise.
    pub score: f64,
    /// Whether `before` and `after` are rates per second.
    pub is_rate: bool,
    /// The means; `None` without samples. `after` may cover only a run of outliers.
    pub before: Option<f64>,
    pub after: Option<f64>,
}

/// `None` when the series did not move. The samples lie within the window, in the order of time.
pub fn compare(metric: &str, timestamps: &[i64], values: &[f64], window: Window) -> Option<Movement> {
    let samples = || timestamps.iter().copied().zip(values.iter().copied()).filter(|(_, value)| value.is_finite());
    let ((first_ms, first), (last_ms, last)) = (samples().next()?, samples().next_back()?);
    if metric.ends_with("_start_time_seconds") || metric.ends_with("_boot_time_seconds") {
        // Some programs compute it from the clock at each scrape, so it varies by a second or two.
        if last - first > 10.0 {
            return Some(Movement { direction: Direction::Restarted, score: 1.0, is_rate: false, before: Some(first), after: Some(last) });
        }
        return None;
    }
    let is_rate = is_counter(metric, samples().map(|(_, value)| value));
    let mut sides = Sides::default();
    let mut previous: Option<(i64, f64)> = None;
    for (time_ms, value) in samples() {
        let point = match previous.replace((time_ms, value)) {
            _ if !is_rate => value,
            Some((earlier_ms, earlier)) => (if value < earlier { value } else { value - earlier }) * 1000.0 / (time_ms - earlier_ms) as f64,
            None => continue,
        };
        if time_ms < window.time_ms { sides.before.add(point) } else { sides.add_after(point) }
    }
    let Sides { before, after, longest_run, .. } = sides;
    let movement = |direction, score| Some(Movement { direction, score, is_rate, before: before.mean(), after: after.mean() });
    let gaps = before.count + after.count - i64::from(!is_rate);
    // With fewer samples the sample interval is unknown.
    let missing_ms = if gaps >= 2 { (last_ms - first_ms) / gaps * MISSING_SAMPLES_MIN } else { i64::MAX };
    let has_ended = values.last().is_some_and(|&value| is_stale(value)) || window.end_ms - last_ms > missing_ms;
    // The requested time is approximate, so the second half of the range before it counts too.
    let near_ms = window.start_ms.midpoint(window.time_ms);
    if has_ended && last_ms >= near_ms {
        return movement(Direction::Ended, BEGAN_OR_ENDED_SCORE);
    }
    let has_run = longest_run.count >= RUN_SAMPLES_MIN && before.count >= USUAL_SAMPLES_MIN;
    let of_run = || Some((longest_run, RUN_WEIGHT * score(&before, &longest_run).filter(|_| has_run)?));
    if let Some((later, score)) = score(&before, &after).map(|score| (after, score)).or_else(of_run) {
        let direction = if later.mean() > before.mean() { Direction::Rose } else { Direction::Fell };
        return Some(Movement { direction, score, is_rate, before: before.mean(), after: later.mean() });
    }
    if first_ms >= near_ms && first_ms - window.start_ms > missing_ms {
        return movement(Direction::Began, BEGAN_OR_ENDED_SCORE);
    }
    None
}

/// Decided from the samples, because many counters have neither metadata nor a suffix, and some gauges end in `_count` or `_total`.
fn is_counter(metric: &str, mut values: impl Iterator<Item = f64>) -> bool {
    let has_suffix = ["_total", "_count", "_sum"].iter().any(|suffix| metric.ends_with(suffix));
    let Some(mut earlier) = values.next() else { return false };
    let (mut rises, mut resets) = (0, 0);
    for value in values {
        if value < earlier && (!has_suffix || value > earlier / 2.0) {
            return false;
        }
        rises += u32::from(value > earlier);
        resets += u32::from(value < earlier);
        earlier = value;
    }
    rises >= 3 * (resets + 1)
        || (resets == 0 && ["_total", "_sum", "_seconds_count", "_bytes_count"].iter().any(|suffix| metric.ends_with(suffix)))
}

fn score(before: &Moments, after: &Moments) -> Option<f64> {
    if before.count < 2 || after.count < 2 {
        return None;
    }
    let (earlier, later) = (before.mean()?, after.mean()?);
    let difference = (later - earlier).abs();
    let relative = (difference / earlier.abs().max(later.abs())).min(1.0);
    let error = (before.variance() / before.count as f64 + after.variance() / after.count as f64).sqrt();
    let deviation = before.variance().sqrt();
    let has_moved = difference > DEVIATIONS_MIN * deviation && difference > T_MIN * error && relative >= RELATIVE_MIN;
    let score = relative * difference / (difference + deviation + error);
    (has_moved && score.is_finite()).then_some(score)
}

#[derive(Default)]
struct Sides {
    before: Moments,
    after: Moments,
    /// Consecutive values after the time that are further from the earlier range than that range is wide.
    run: Moments,
    longest_run: Moments,
}

impl Sides {
    fn add_after(&mut self, value: f64) {
        self.after.add(value);
        let Moments { least, most, .. } = self.before;
        if (least - value).max(value - most) <= most - least {
            self.run = Moments::default();
            return;
        }
        self.run.add(value);
        if self.run.count > self.longest_run.count {
            self.longest_run = self.run;
        }
    }
}

/// Sums of the distances from the first value, which keeps the variance of large values exact.
#[derive(Clone, Copy, Default)]
struct Moments {
    count: i64,
    first: f64,
    least: f64,
    most: f64,
    sum: f64,
    squares: f64,
}

impl Moments {
    fn add(&mut self, value: f64) {
        if self.count == 0 {
            (self.first, self.least, self.most) = (value, value, value);
        }
        (self.least, self.most) = (self.least.min(value), self.most.max(value));
        self.count += 1;
        self.sum += value - self.first;
        self.squares += (value - self.first) * (value - self.first);
    }

    fn mean(&self) -> Option<f64> {
        (self.count > 0).then(|| self.first + self.sum / self.count as f64)
    }

    /// Requires at least two values.
    fn variance(&self) -> f64 {
        ((self.squares - self.sum * self.sum / self.count as f64) / (self.count - 1) as f64).max(0.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Forty samples, ten seconds apart; the twentieth is the first after the marked time.
    fn moved(metric: &str, value: impl Fn(i64) -> Option<f64>) -> Option<Movement> {
        let (timestamps, values): (Vec<i64>, Vec<f64>) = (0..40).filter_map(|at| Some((at * 10_000, value(at)?))).unzip();
        compare(metric, &timestamps, &values, Window { start_ms: 0, time_ms: 200_000, end_ms: 400_000 })
    }

    fn direction(metric: &str, value: impl Fn(i64) -> Option<f64>) -> Option<Direction> {
        moved(metric, value).map(|movement| movement.direction)
    }

    #[test]
    fn a_step_is_a_movement_and_noise_or_one_spike_is_not() {
        let noise = |at: i64| (at * 7 % 5) as f64;
        assert_eq!(direction("queue", |at| Some(noise(at) + if at < 20 { 10.0 } else { 30.0 })), Some(Direction::Rose));
        assert_eq!(direction("up", |at| Some(if at < 23 { 1.0 } else { 0.0 })), Some(Direction::Fell));
        assert_eq!(direction("queue", |at| Some(noise(at))), None);
        assert_eq!(direction("queue", |at| Some(if at == 25 { 900.0 } else { 0.0 })), None);
        assert_eq!(direction("memory_bytes", |at| Some(if at < 20 { 1e12 } else { 1.01e12 })), None);
        assert_eq!(direction("queue", |_| Some(f64::NAN)), None);
    }

    #[test]
    fn counters_are_compared_by_rate_across_resets() {
        let faster = moved("untyped", |at| Some((at * 10 + (at - 19).max(0) * 40) as f64)).expect("a movement");
        assert_eq!((faster.is_rate, faster.before, faster.after), (true, Some(1.0), Some(5.0)));
        assert_eq!(direction("requests_total", |at| Some((at * 10) as f64)), None);
        assert_eq!(direction("requests_total", |at| Some(if at < 25 { 1000 + at * 10 } else { (at - 24) * 10 } as f64)), None);
        let gauge = moved("connections_count", |at| Some(if at < 20 { 5.0 } else { 50.0 })).expect("a movement");
        assert_eq!((gauge.is_rate, gauge.after), (false, Some(50.0)));
    }

    #[test]
    fn a_short_outage_is_a_movement_and_rare_events_are_not() {
        let outage = moved("up", |at| Some(if (22..25).contains(&at) { 0.0 } else { 1.0 })).expect("a movement");
        assert_eq!((outage.direction, outage.after), (Direction::Fell, Some(0.0)));
        assert_eq!(direction("errors_total", |at| Some((at.clamp(21, 25) * 100) as f64)), Some(Direction::Rose));
        assert_eq!(direction("errors_total", |at| Some(((at - 15).max(0) / 7) as f64)), None);
        assert_eq!(direction("duration_seconds_sum", |at| Some(if at < 20 { 0.001 } else { 0.03 })), None);
    }

    #[test]
    fn series_begin_and_end_and_processes_restart() {
        assert_eq!(direction("up", |at| (at >= 18).then_some(1.0)), Some(Direction::Began));
        assert_eq!(direction("up", |at| (at < 22).then_some(1.0)), Some(Direction::Ended));
        assert_eq!(direction("up", |at| (at % 12 == 11).then_some(1.0)), None, "a series with few samples");
        assert_eq!(
            direction("process_start_time_seconds", |at| Some(if at < 20 { 1.7e9 } else { 1.7e9 + 600.0 })),
            Some(Direction::Restarted)
        );
    }
}
