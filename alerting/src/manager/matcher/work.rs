//! The cost of matching. Patterns and label values both come from clients and the time is their product, so the cost is charged before the
//! work is done.
//!
//! The unit is a step: about what a simple pattern needs for one byte, a few nanoseconds.

/// The remaining steps of one task.
pub struct Work {
    steps_left: usize,
}

/// The task would exceed its step limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooMuchWork;

impl Work {
    pub fn new(steps_max: usize) -> Work {
        Work { steps_left: steps_max }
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
        *taken += (STEPS_MAX - work.steps_left) as u64;
        result
    }

    pub fn steps_left(&self) -> usize {
        self.steps_left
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
