//! Finds the records of a series' histograms in a table, on disk or in memory, by their times.
//!
//! A series has a record for every 256 KiB, and may have thousands. Their keys are numbered and have no time, so a reader would fetch them
//! all for a single sample. But they are in the order of time, which allows a binary search.

use crate::fault::Result;
use crate::histogram::{first_time_ms, partition_point};

/// So many records are read in any case, together with those of the neighbouring series.
pub const SCANNED_PARTS: u16 = 16;

/// Calls `each` with those records from [`SCANNED_PARTS`] on that may have a wanted sample, in order. `get` reads the record with a number;
/// the numbers have no gaps. `first_wanted` gives the first wanted time from a time on. Times in a record are relative to `base_ms`.
pub fn each_wanted<R: AsRef<[u8]>>(
    first_wanted: impl Fn(i64) -> Option<i64>,
    base_ms: i64,
    get: impl Fn(u16) -> Result<Option<R>>,
    mut each: impl FnMut(u16, &[u8]) -> Result<()>,
) -> Result<()> {
    let read = |part: usize| match u16::try_from(part).ok().map(&get).transpose()?.flatten() {
        Some(record) => first_time_ms(record.as_ref(), base_ms).map(|first_ms| Some((first_ms, record))),
        None => Ok(None),
    };
    let mut part = usize::from(SCANNED_PARTS);
    while let Some((first_ms, record)) = read(part)?
        && let Some(wanted_ms) = first_wanted(first_ms)
    {
        let begins_in_time = |part| Ok(read(part)?.is_some_and(|(first_ms, _)| first_ms <= wanted_ms));
        // Wanted times that are close together are found in few steps: the distance doubles until it is too long.
        let mut distance = 1;
        while wanted_ms > first_ms && begins_in_time(part + distance)? {
            distance *= 2;
        }
        if distance == 1 {
            each(part as u16, record.as_ref())?;
            part += 1;
        } else {
            part = partition_point(part + distance / 2 + 1..part + distance, begins_in_time)? - 1;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::chunk::Encoder;
    use crate::histogram::{chunk, samples};
    use crate::state_db::sorted_table::WantedTimes;

    /// The records that are found of 5000, each with the times `10 * part..10 * part + 10`, and how many were read.
    fn found(wanted: WantedTimes) -> (Vec<u16>, usize) {
        let (reads, mut parts) = (Cell::new(0), Vec::new());
        let get = |part: u16| {
            reads.set(reads.get() + 1);
            let mut record = Vec::new();
            chunk::encode(&mut Encoder::new(), 0, &[(10 * i64::from(part), samples::latencies(1))], &mut record);
            Ok(Some(record).filter(|_| part < 5000))
        };
        let each = |part, _: &[u8]| {
            parts.push(part);
            Ok(())
        };
        each_wanted(|time_ms| wanted.first_from(time_ms), 0, get, each).unwrap();
        (parts, reads.get())
    }

    #[test]
    fn only_the_records_of_the_wanted_times_are_read() {
        let cases: [(WantedTimes, &[u16]); 7] = [
            (WantedTimes::Range(0, 159), &[]),
            (WantedTimes::Range(0, 170), &[16, 17]),
            (WantedTimes::Range(31_005, 31_029), &[3100, 3101, 3102]),
            (WantedTimes::Range(49_990, i64::MAX), &[4999]),
            (WantedTimes::Range(90_000, 90_001), &[4999]),
            (WantedTimes::At(&[3, 169, 170, 20_000, 20_009]), &[16, 17, 2000]),
            (WantedTimes::At(&[]), &[]),
        ];
        for (wanted, expected) in cases {
            let (parts, reads) = found(wanted);
            assert!(parts == expected && reads < 40, "{parts:?} in {reads} reads, expected {expected:?}");
        }
        assert_eq!(found(WantedTimes::Range(i64::MIN, i64::MAX)), (Vec::from_iter(16..5000), 4985));
    }
}
