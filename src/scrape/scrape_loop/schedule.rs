//! When a loop scrapes next, also after a missed scrape or a handover.

use std::time::Duration;

use scraping::scrape_target::Target;

use crate::clock;

/// A new owner also does a scrape that was due this recently, because the previous owner may have stopped just before it.
const HAND_OVER_MS: i64 = 1000;

/// The next scheduled time. The latest missed scrape is due at once; for a new loop, only if it was missed just now.
pub fn next_scrape_time(target: &Target, last_ms: Option<i64>, now_ms: i64) -> i64 {
    let coming_ms = target.next_scrape_ms(now_ms);
    let interval_ms = interval_ms(target);
    match last_ms {
        Some(last_ms) if last_ms < coming_ms - interval_ms => coming_ms - interval_ms,
        None if now_ms - (coming_ms - interval_ms) < hand_over_ms(target) => coming_ms - interval_ms,
        // If the timer fired early, the last scheduled time is still ahead.
        Some(last_ms) if last_ms == coming_ms => coming_ms + interval_ms,
        _ => coming_ms,
    }
}

/// For this long after a scheduled time, a new owner repeats the scrape. Both scrapes must then have the same timestamp.
pub fn hand_over_ms(target: &Target) -> i64 {
    HAND_OVER_MS.min(interval_ms(target) / 5)
}

pub fn interval_ms(target: &Target) -> i64 {
    i64::try_from(target.interval.as_millis()).unwrap_or(i64::MAX)
}

pub async fn sleep_until(time_ms: i64) {
    let pause = u64::try_from(time_ms.saturating_sub(clock::now_ms())).unwrap_or(0);
    tokio::time::sleep(Duration::from_millis(pause)).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use scraping::prometheus_config::setting::Context;
    use scraping::prometheus_config::{Global, ScrapeConfig};
    use scraping::scrape_target::targets_of;
    use scraping::target_group::TargetGroup;

    #[test]
    fn one_missed_moment_is_made_up_for() {
        let config = yaml::parse("{job_name: j, scrape_interval: 10s}").expect("valid YAML");
        let job = ScrapeConfig::read_effective(&config, &Global::default(), &Context::default()).expect("a valid job");
        let groups = [TargetGroup { targets: vec![TargetGroup::target("h:1")], ..TargetGroup::default() }];
        let target = targets_of(&job, &groups).active.remove(0);
        let first = target.next_scrape_ms(1_000_000);
        assert_eq!(next_scrape_time(&target, None, first - 10), first);
        assert_eq!(next_scrape_time(&target, None, first + 900), first, "the owner before may have missed it");
        assert_eq!(next_scrape_time(&target, None, first + 1100), first + 10_000);
        assert_eq!(next_scrape_time(&target, Some(first), first + 50), first + 10_000);
        assert_eq!(next_scrape_time(&target, Some(first), first - 1), first + 10_000, "the timer was early");
        assert_eq!(next_scrape_time(&target, Some(first), first + 10_500), first + 10_000, "the scrape took longer than planned");
        assert_eq!(next_scrape_time(&target, Some(first), first + 35_000), first + 30_000);
    }
}
