//! Points of one series that fall into one millisecond.
//!
//! InfluxDB stores nanoseconds, and load testers write one point per event. A Tern series has one sample per millisecond, so keeping only
//! one of them would make every count too low. Instead they keep their order, and each takes the next free millisecond. The result depends
//! only on the request, so resending it changes nothing.
//!
//! Points of other requests are not visible here. So a request with moved points never overwrites a stored value: conflicting points are
//! rejected.

/// How far a point may be moved. A series that has more than one point per millisecond for long would drift into its next request.
pub const DELAY_MS_MAX: i64 = 100;

/// When a point was measured. Ordered by series, then time, then position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PointTime {
    /// Hash of the labels.
    pub series: u64,
    pub timestamp_ms: i64,
    /// Nanoseconds after that.
    pub fraction_ns: u32,
    /// Among the points of the request, from 0.
    pub position: u32,
}

/// A point that cannot keep its millisecond.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    pub position: u32,
    /// None if no millisecond is free within [`DELAY_MS_MAX`].
    pub timestamp_ms: Option<i64>,
}

/// The points that have to move, by position. Points of exactly the same time stay together: as in InfluxDB, they are the same point.
pub fn moves(mut points: Vec<PointTime>) -> Vec<Move> {
    let mut moves = Vec::new();
    if points.iter().all(|point| point.fraction_ns == 0) {
        return moves;
    }
    points.sort_unstable();
    for series in points.chunk_by(|one, other| one.series == other.series) {
        let mut free_ms = i64::MIN;
        for same in series.chunk_by(|one, other| (one.timestamp_ms, one.fraction_ns) == (other.timestamp_ms, other.fraction_ns)) {
            let own_ms = same[0].timestamp_ms;
            let timestamp_ms = Some(own_ms.max(free_ms)).filter(|moved_ms| moved_ms - own_ms <= DELAY_MS_MAX);
            free_ms = timestamp_ms.map_or(free_ms, |taken_ms| taken_ms.saturating_add(1));
            if timestamp_ms != Some(own_ms) {
                moves.extend(same.iter().map(|point| Move { position: point.position, timestamp_ms }));
            }
        }
    }
    moves.sort_unstable_by_key(|one| one.position);
    moves
}
