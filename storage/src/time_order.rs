//! Puts columns of samples into the order of time.

/// Whether the times increase strictly. They nearly always do, so it does not exit early.
pub(crate) fn rises(timestamps: &[i64]) -> bool {
    let later = timestamps.get(1..).unwrap_or_default();
    model::vectorized!(timestamps.iter().zip(later).fold(0u64, |falls, (left, right)| falls + u64::from(left >= right))) == 0
}

/// Makes times rise strictly: sorts if needed, and of equal times keeps the last, which is the newest. Only the samples from the
/// first late one on are copied.
pub(crate) fn merge(timestamps: &mut Vec<i64>, values: &mut Vec<f64>) {
    if rises(timestamps) {
        return;
    }
    let mut in_order = 1 + timestamps.windows(2).take_while(|pair| pair[0] < pair[1]).count();
    let mut others: Vec<(i64, f64)> = timestamps[in_order..].iter().copied().zip(values[in_order..].iter().copied()).collect();
    others.sort_by_key(|sample| sample.0);
    // Merged from the back. The result so far begins at `merged`.
    let mut merged = timestamps.len();
    for &(time, value) in others.iter().rev() {
        while in_order > 0 && timestamps[in_order - 1] >= time {
            in_order -= 1;
            if timestamps[in_order] > time {
                merged -= 1;
                (timestamps[merged], values[merged]) = (timestamps[in_order], values[in_order]);
            }
        }
        if timestamps.get(merged) != Some(&time) {
            merged -= 1;
            (timestamps[merged], values[merged]) = (time, value);
        }
    }
    timestamps.drain(in_order..merged);
    values.drain(in_order..merged);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn behaves_like_a_map(first in prop::collection::btree_set(0..30i64, 0..20), late in prop::collection::vec(0..30i64, 0..20)) {
            let (mut timestamps, mut values): (Vec<_>, Vec<_>) = first.into_iter().chain(late).zip((0..).map(f64::from)).unzip();
            let expected = BTreeMap::from_iter(timestamps.clone().into_iter().zip(values.clone()));
            merge(&mut timestamps, &mut values);
            prop_assert_eq!((timestamps, values), expected.into_iter().unzip());
        }
    }
}
