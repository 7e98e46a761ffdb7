//! Finds the records of a series in a table, on disk or in memory, by their times.
//!
//! A series has a record for every 8192 floats or 256 KiB of histograms (megabytes of very wide ones), and may have thousands. Their keys
//! are numbered and have no time, so a reader would fetch them all for a single sample. But they are in the order of time, which allows a
//! binary search.

use crate::fault::Result;
use crate::histogram::{EncodedSamples, Reread, partition_point};

/// Which samples of chunks are decoded.
#[derive(Clone, Copy)]
pub(crate) enum WantedTimes<'a> {
    /// Both ends are inclusive.
    Range(i64, i64),
    /// Those at these times, which are sorted.
    At(&'a [i64]),
}

impl WantedTimes<'_> {
    /// Appends the wanted histograms of a record; see [`EncodedSamples::add`].
    pub fn add_histograms(self, record: &[u8], base_ms: i64, reread: Option<Reread>, samples: &mut EncodedSamples) -> Result<()> {
        match self {
            WantedTimes::Range(start_ms, end_ms) => samples.add(record, base_ms, start_ms..=end_ms, reread),
            WantedTimes::At(times) => samples.add_at(record, base_ms, times, reread),
        }
    }

    /// So many records of a series are read in any case, together with those of its neighbours. Few for single times: a batch of late
    /// samples pays this for each of its series, while the shard waits.
    pub fn scanned_parts(self) -> u16 {
        if matches!(self, WantedTimes::At(_)) { 2 } else { 16 }
    }

    /// Calls `each` with those of a series' `records` in memory that may have a wanted sample. See [`each_wanted`].
    #[inline]
    pub fn each_of<'r>(
        self,
        mut records: impl Iterator<Item = &'r [u8]>,
        first_time: impl Fn(&[u8]) -> Result<i64>,
        mut each: impl FnMut(&[u8]) -> Result<()>,
    ) -> Result<()> {
        for _ in 0..self.scanned_parts() {
            let Some(record) = records.next() else { return Ok(()) };
            each(record)?;
        }
        let later: Vec<&[u8]> = records.collect();
        let get = |part: u16| Ok(later.get(usize::from(part - self.scanned_parts())));
        each_wanted(self, first_time, get, |_, record| each(record))
    }

    /// The first wanted time that is not before this one.
    fn first_from(self, time_ms: i64) -> Option<i64> {
        match self {
            WantedTimes::Range(start_ms, end_ms) => Some(time_ms.max(start_ms)).filter(|first_ms| *first_ms <= end_ms),
            WantedTimes::At(times) => times.get(times.partition_point(|wanted_ms| *wanted_ms < time_ms)).copied(),
        }
    }

    /// The range to decode of a chunk from `first_ms` to `last_ms`.
    #[inline]
    pub fn of_chunk(self, first_ms: i64, last_ms: i64) -> Option<(i64, i64)> {
        match self {
            WantedTimes::Range(start_ms, end_ms) => Some((start_ms, end_ms)),
            WantedTimes::At(times) => {
                let inside = times.get(times.partition_point(|time| *time < first_ms)..times.partition_point(|time| *time <= last_ms))?;
                Some((*inside.first()?, *inside.last()?))
            }
        }
    }
}

/// Calls `each` with those records after [`WantedTimes::scanned_parts`] that may have a wanted sample, in order. `get` reads the record
/// with a number; the numbers have no gaps. `first_time` gives the time of a record's first sample.
pub fn each_wanted<R: AsRef<[u8]>>(
    wanted: WantedTimes,
    first_time: impl Fn(&[u8]) -> Result<i64>,
    get: impl Fn(u16) -> Result<Option<R>>,
    mut each: impl FnMut(u16, &[u8]) -> Result<()>,
) -> Result<()> {
    let read = |part: usize| match u16::try_from(part).ok().map(&get).transpose()?.flatten() {
        Some(record) => first_time(record.as_ref()).map(|first_ms| Some((first_ms, record))),
        None => Ok(None),
    };
    let mut part = usize::from(wanted.scanned_parts());
    while let Some((first_ms, record)) = read(part)?
        && let Some(wanted_ms) = wanted.first_from(first_ms)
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
    use crate::histogram::{chunk, first_time_ms, samples};

    /// The records that are found of 5000, each with the times `10 * part..10 * part + 10`, and how many were read.
    fn found(wanted: WantedTimes) -> (Vec<u16>, usize) {
        let (reads, mut parts) = (Cell::new(0), Vec::new());
        let get = |part: u16| {
            reads.set(reads.get() + 1);
            let mut record = Vec::new();
            chunk::encode(&mut Encoder::new(), 0, &[(10 * i64::from(part), samples::latencies(1))], &mut record);
            Ok((part < 5000).then_some(record))
        };
        let each = |part, _: &[u8]| {
            parts.push(part);
            Ok(())
        };
        each_wanted(wanted, |record| first_time_ms(record, 0), get, each).unwrap();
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
