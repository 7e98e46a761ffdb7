//! Records the samples of a scrape that never reach the writer.

use formats::columns::SampleColumns;
use scraping::scrape_target::{Batch, Failure, Report};

use super::keys::SeriesKeys;
use crate::ingest::origin::Origin;
use crate::ingest::refusal_log::RefusalLog;
use crate::ingest::refusals::RefusalCause;

/// An unreachable target loses no samples. A rejected response loses all of them, and one with malformed lines only those.
pub fn record(log: &RefusalLog, origin: &Origin, report: &Report, batch: &Batch<u32>, keys: &SeriesKeys) {
    if let Some(failure) = &report.failure {
        let reason = failure.to_string();
        let cause = if let Failure::Quoting { failure, .. } = failure { failure } else { failure };
        match cause {
            _ if report.malformed > 0 => log.record_samples(origin, RefusalCause::Malformed, report.malformed as u64, &reason),
            Failure::Request(_) | Failure::Status(_) | Failure::TargetLimit { .. } => {}
            Failure::SampleLimit { samples, .. } => log.record_samples(origin, RefusalCause::TooLarge, *samples as u64, &reason),
            Failure::BodyTooLarge { .. } | Failure::Refused(_) => log.record_request(origin, RefusalCause::TooLarge, &reason),
            _ => log.record_request(origin, RefusalCause::Malformed, &reason),
        }
        if report.malformed == 0 {
            return;
        }
    }
    if let Some((count, reason)) = &report.left_out {
        log.record_samples(origin, RefusalCause::InvalidValue, *count as u64, reason);
    }
    if let count @ 1.. = report.exemplars_refused {
        let reason = format!("{count} exemplars are left out: their labels are too long or invalid, or they lack a timestamp");
        log.record_samples(origin, RefusalCause::InvalidExemplar, count as u64, &reason);
    }
    let kinds = [
        (RefusalCause::Conflict, report.duplicates, batch.first_duplicate, "the series stands twice in one answer, after relabelling"),
        (RefusalCause::TooFarInFuture, report.out_of_bounds, batch.first_out_of_bounds, "the timestamp is more than 10 minutes ahead"),
    ];
    for (cause, count, first, reason) in kinds {
        let (Some((series, time_ms, value)), mut columns) = (first, SampleColumns::new()) else { continue };
        if keys.begin(series, &mut columns).is_ok() {
            columns.push_sample(time_ms, value);
            log.record_samples(origin, cause, count as u64, &format!("{reason}: {}", columns.describe_sample(&[], 0, 0)));
        }
    }
}
