//! Extrapolating an increase between samples to the whole range: what `rate`, `increase` and `delta` have in common.

use super::super::plan::seconds_of_ms;

/// What a function makes of the values in a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RateKind {
    /// `rate`: of a counter, per second.
    Rate,
    /// `increase`: of a counter, over the range.
    Increase,
    /// `delta`: of a gauge, over the range.
    Delta,
}

impl RateKind {
    pub fn is_counter(self) -> bool {
        self != RateKind::Delta
    }

    /// The divisor for an increase over a range of this length.
    pub fn divisor(self, range_ms: i64) -> f64 {
        if self == RateKind::Rate { seconds_of_ms(range_ms) } else { 1.0 }
    }
}

/// How far an increase is extrapolated beyond the first and last sample of a range, in seconds. It depends only on timestamps, so it serves
/// all series with the same timestamps.
///
/// If the first or last sample is within 1.1 times the average sample interval of the edge, the increase is extrapolated to the edge;
/// otherwise by half the average interval.
#[derive(Clone, Copy, Debug)]
pub struct Extrapolation {
    /// From the first sample, or from the counter's start, to the last.
    pub sampled: f64,
    pub to_start: f64,
    pub to_end: f64,
}

impl Extrapolation {
    /// Of `samples` samples from `first_ms` to `last_ms` in the range from `start_ms` to `end_ms`.
    #[inline]
    pub fn new((first_ms, last_ms): (i64, i64), samples: usize, (start_ms, end_ms): (i64, i64)) -> Extrapolation {
        let sampled = (last_ms - first_ms) as f64 / 1000.0;
        let intervals = samples - 1;
        let average = if intervals > 0 { sampled / intervals as f64 } else { 0.0 };
        let threshold = average * 1.1;
        let bounded = |distance: f64| if distance >= threshold { average / 2.0 } else { distance };
        let to_start = bounded((first_ms - start_ms) as f64 / 1000.0);
        let to_end = bounded((end_ms - last_ms) as f64 / 1000.0);
        Extrapolation { sampled, to_start, to_end }
    }

    /// The counter started at this time within the range, at zero: nothing to extrapolate on the left.
    pub fn since_counter_start(self, counter_start_ms: i64, last_ms: i64) -> Extrapolation {
        Extrapolation { sampled: (last_ms - counter_start_ms) as f64 / 1000.0, to_start: 0.0, ..self }
    }

    /// A counter is not extrapolated below zero: extrapolation stops where the increase `value` would take `first_value` back to zero.
    #[inline]
    pub fn not_below_zero(self, value: f64, first_value: f64) -> Extrapolation {
        let to_zero = self.sampled * (first_value / value);
        // Bits, not branches: the loop over many windows becomes vector instructions.
        let goes_below = (value > 0.0) & (first_value >= 0.0) & (to_zero < self.to_start);
        Extrapolation { to_start: if goes_below { to_zero } else { self.to_start }, ..self }
    }

    /// The factor that extrapolates the increase to the range.
    #[inline]
    pub fn factor(self) -> f64 {
        let factor = (self.sampled + self.to_start + self.to_end) / self.sampled;
        if self.sampled == 0.0 { 1.0 } else { factor }
    }
}
