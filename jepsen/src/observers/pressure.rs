//! Records whether the machine had enough processors for a run. The checkers of alerts and targets judge time, so a saturated machine
//! fails them; the ledger then shows it. The verdict does not depend on it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Linux' pressure stall information: <https://docs.kernel.org/accounting/psi.html>.
const FILE: &str = "/proc/pressure/cpu";
const INTERVAL: Duration = Duration::from_secs(5);

/// The highest share of a minute in which some task of the machine waited for a processor.
pub struct CpuPressure(Arc<AtomicU64>);

impl CpuPressure {
    /// Samples until the result is dropped. `None` if the kernel does not report pressure.
    pub fn watch() -> Option<CpuPressure> {
        let read = || last_minute(&std::fs::read_to_string(FILE).ok()?);
        let highest = Arc::new(AtomicU64::new(read()?));
        let shared = Arc::downgrade(&highest);
        tokio::spawn(async move {
            while shared.upgrade().map(|highest| highest.fetch_max(read().unwrap_or(0), Ordering::Relaxed)).is_some() {
                tokio::time::sleep(INTERVAL).await;
            }
        });
        Some(CpuPressure(highest))
    }

    /// In percent.
    pub fn highest(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

fn last_minute(text: &str) -> Option<u64> {
    let mut fields = text.lines().find_map(|line| line.strip_prefix("some "))?.split(' ');
    let percent: f64 = fields.find_map(|field| field.strip_prefix("avg60="))?.parse().ok()?;
    Some(percent.round() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_minute_of_some_tasks_is_read() {
        let text = "some avg10=99.04 avg60=95.65 avg300=85.31 total=33270664841\nfull avg10=0.00 avg60=0.00 avg300=0.00 total=0\n";
        assert_eq!([last_minute(text), last_minute("")], [Some(96), None]);
    }
}
