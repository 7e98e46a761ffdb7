//! The cost of matching. Patterns and label values both come from clients and the time is their product, so the cost is charged before the
//! work is done.
//!
//! The unit is a step: about what a simple pattern needs for one byte, a few nanoseconds.
//!
//! The cost of a regular expression is an estimate, and can be a hundred times too low. So matches are also timed.

use std::time::{Duration, Instant};

use model::matcher::Matcher;

/// The time of a step on a slow machine.
const STEP_NANOS: u64 = 10;
/// A task fails once its matches have taken this much longer than their steps.
const OVERRUN_MAX: Duration = Duration::from_millis(300);
/// A shorter overrun is not counted: the first matches of any pattern are slow.
const OVERRUN_MIN: Duration = Duration::from_millis(5);
/// A match cannot be interrupted, so none begins that may visit more states: about [`OVERRUN_MAX`].
const MATCH_VISITS_MAX: usize = 20_000_000;

/// The remaining steps of one task.
pub struct Work {
    steps_max: usize,
    steps_left: usize,
    overrun: Duration,
}

/// The task would exceed its step limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooMuchWork;

impl Work {
    pub fn new(steps_max: usize) -> Work {
        Work { steps_max, steps_left: steps_max, overrun: Duration::ZERO }
    }

    /// Charges steps that are about to be taken. Fails, and charges nothing, if fewer are left.
    pub fn spend(&mut self, steps: usize) -> Result<(), TooMuchWork> {
        self.steps_left = self.steps_left.checked_sub(steps).ok_or(TooMuchWork)?;
        Ok(())
    }

    /// Runs `task` with the limit for matching one alert against the routes, or against the inhibition rules. Adds what it took to `taken`.
    pub fn for_config<T>(taken: &mut u64, task: impl FnOnce(&mut Work) -> T) -> T {
        const STEPS_MAX: usize = 30_000_000;
        let mut work = Work::new(STEPS_MAX);
        let result = task(&mut work);
        *taken += work.steps_taken();
        result
    }

    /// Charges `steps`, and returns whether `value` passes. Also fails if this match may take long, or if the task
    /// [has overrun](Self::has_overrun).
    pub fn matches(&mut self, matcher: &Matcher, value: &str, steps: usize) -> Result<bool, TooMuchWork> {
        self.spend(steps)?;
        let Some(regex) = matcher.regex() else { return Ok(matcher.matches(value)) };
        let running = matcher.cost().filter(|cost| value.as_bytes().starts_with(&cost.prefix));
        if self.has_overrun() || running.is_some_and(|cost| cost.visits_per_byte.saturating_mul(value.len()) > MATCH_VISITS_MAX) {
            return Err(TooMuchWork);
        }
        let start = Instant::now();
        let passes = matcher.matches(value);
        // Capped at the worst case, in case the thread was preempted. An empty value can cost as much as one byte.
        let took = start.elapsed().min(regex.match_time_max(if value.is_empty() { " " } else { value }));
        self.overrun += took.saturating_sub(Duration::from_nanos(steps as u64 * STEP_NANOS));
        Ok(passes)
    }

    /// Whether its matches have taken far longer than their steps.
    pub fn has_overrun(&self) -> bool {
        self.overrun > OVERRUN_MAX
    }

    /// The steps that were charged, plus the overrun converted to steps.
    pub fn steps_taken(&self) -> u64 {
        (self.steps_max - self.steps_left) as u64 + self.overrun.saturating_sub(OVERRUN_MIN).as_nanos() as u64 / STEP_NANOS
    }
}

/// Estimates from its text the time to compile a pattern. The time is expressed in bytes of compiled pattern, about 30 per microsecond, so
/// that one limit covers both time and memory. Every new leader compiles the stored silences again.
pub fn compile_bytes(text: &str) -> usize {
    let tables = text.matches("\\p").count() + text.matches("\\P").count();
    let sets_case_flag = |flags: &str| flags.chars().take_while(|flag| "imsU-".contains(*flag)).any(|flag| flag == 'i');
    if !text.split("(?").skip(1).any(sets_case_flag) {
        return text.len() * 8 + tables * (2 << 10);
    }
    // Ignoring case visits every character of a class, and a range can have a million.
    let wide_ranges =
        text.split('-').skip(1).filter(|rest| rest.starts_with(|end: char| end > '\u{7ff}') || rest.starts_with("\\x")).count();
    let complements = ["\\D", "\\S", "\\W", "[:^"].iter().map(|class| text.matches(class).count()).sum::<usize>();
    text.len() * 32 + (tables + wide_ranges + complements) * (256 << 10)
}

#[cfg(test)]
mod tests {
    use model::matcher::MatchOp;

    use super::*;

    #[test]
    fn matches_that_were_charged_too_little_end_the_task() {
        let (matcher, value) = (Matcher::new(MatchOp::Regex, "x", ".*a.*b.*").unwrap(), "a".repeat(1 << 20));
        let mut work = Work::new(100);
        assert!((0..100_000).any(|_| work.matches(&matcher, &value, 0) == Err(TooMuchWork)));
        assert!(work.steps_taken() > 20_000_000);
    }

    #[test]
    fn a_match_that_may_take_long_does_not_begin() {
        let matcher = Matcher::new(MatchOp::Regex, "x", ".*(word){500}").unwrap();
        let matches = |bytes: usize| Work::new(100).matches(&matcher, &"-".repeat(bytes), 0);
        assert_eq!((matches(900), matches(60_000)), (Ok(false), Err(TooMuchWork)));
    }

    #[test]
    fn matches_of_a_missing_label_are_timed_too() {
        let (matcher, mut work) = (Matcher::new(MatchOp::Regex, "x", "(?:a?){1000}".repeat(10)).unwrap(), Work::new(100));
        assert!((0..200_000).any(|_| work.matches(&matcher, "", 0) == Err(TooMuchWork)));
    }
}
