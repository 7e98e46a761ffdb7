//! Puts columns of samples into the order of time.

/// Whether the times increase strictly. They nearly always do, so it does not exit early.
pub(crate) fn rises(timestamps: &[i64]) -> bool {
    let later = timestamps.get(1..).unwrap_or_default();
    model::vectorized!(timestamps.iter().zip(later).fold(0u64, |falls, (left, right)| falls + u64::from(left >= right))) == 0
}

/// Makes times rise strictly: sorts if needed, and of equal times keeps the last, which is the newest.
pub(crate) fn merge(timestamps: &mut Vec<i64>, values: &mut Vec<f64>) {
    if rises(timestamps) {
        return;
    }
    let mut samples: Vec<(i64, f64)> = timestamps.iter().copied().zip(values.iter().copied()).collect();
    samples.sort_by_key(|sample| sample.0);
    timestamps.clear();
    values.clear();
    for (time, value) in samples {
        if timestamps.last() == Some(&time) {
            timestamps.pop();
            values.pop();
        }
        timestamps.push(time);
        values.push(value);
    }
}
