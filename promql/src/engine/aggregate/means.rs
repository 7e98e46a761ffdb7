//! Running sums and means of one group at all steps, as columns, so that a series is added with vector instructions.

use model::{kahan, simd, vectorized};

use super::super::column::{ABSENT, is_absent};
use super::super::functions::Mean;

/// A sum of values up to this magnitude cannot overflow, however many there are.
const SAFE_MAX: f64 = 1e280;

/// One [`Mean`] per step, stored as columns.
#[derive(Clone, Debug)]
pub struct Means {
    /// Absent before the first value.
    sums: Vec<f64>,
    compensations: Vec<f64>,
    counts: Vec<f64>,
    incremental: Vec<bool>,
    /// Whether a sum may overflow and have to become an incremental mean. If so, steps are updated one by one, not vectorized.
    may_overflow: bool,
}

impl Means {
    pub const STEP_BYTES: usize = 3 * size_of::<f64>() + 1;

    pub fn new(steps: usize) -> Means {
        let (sums, incremental) = (vec![ABSENT; steps], vec![false; steps]);
        Means { sums, compensations: vec![0.0; steps], counts: vec![0.0; steps], incremental, may_overflow: false }
    }

    pub fn steps(&self) -> usize {
        self.sums.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = Option<Mean>> {
        (0..self.steps()).map(|step| self.get(step))
    }

    /// Adds one value per step, skipping absent ones.
    pub fn add(&mut self, values: &[f64]) {
        if self.may_overflow || simd::any(values, |value| value.abs() > SAFE_MAX) {
            let present = values.iter().enumerate().filter(|(_, value)| !is_absent(**value));
            return present.for_each(|(step, &value)| self.update(step, Mean::new(value), |mean| mean.add(value)));
        }
        vectorized!({
            add_to_sums(values, &mut self.sums, &mut self.compensations);
            for (count, value) in self.counts.iter_mut().zip(values) {
                *count += if is_absent(*value) { 0.0 } else { 1.0 };
            }
        });
    }

    /// Merges the means of other series.
    pub fn merge(&mut self, other: &Means) {
        if !self.may_overflow && !other.may_overflow {
            return vectorized!({
                merge_sums((&other.sums, &other.compensations), &mut self.sums, &mut self.compensations);
                self.counts.iter_mut().zip(&other.counts).for_each(|(count, other)| *count += other);
            });
        }
        self.merge_each(other.iter());
    }

    /// Merges one mean per step.
    pub fn merge_each(&mut self, others: impl Iterator<Item = Option<Mean>>) {
        for (step, other) in others.enumerate().filter_map(|(step, other)| Some((step, other?))) {
            self.update(step, other, |mean| mean.merge(other));
        }
    }

    #[inline]
    fn get(&self, step: usize) -> Option<Mean> {
        let parts = (self.sums[step], self.compensations[step], self.counts[step], self.incremental[step]);
        (!is_absent(parts.0)).then(|| Mean::from_parts(parts))
    }

    /// Applies `change` to the mean of a step, or sets it to `first` if there is none yet.
    #[inline]
    fn update(&mut self, step: usize, first: Mean, change: impl FnOnce(&mut Mean)) {
        let mut mean = self.get(step);
        if let Some(mean) = &mut mean {
            change(mean);
        }
        (self.sums[step], self.compensations[step], self.counts[step], self.incremental[step]) = mean.unwrap_or(first).parts();
        self.may_overflow = true;
    }
}

/// Adds one value per step. The sum is computed even for absent values and then discarded, so that the loop has no branch.
#[inline(always)]
pub fn add_to_sums(values: &[f64], sums: &mut [f64], compensations: &mut [f64]) {
    for ((&value, sum), compensation) in values.iter().zip(sums).zip(compensations) {
        let added = kahan::add(value, *sum, *compensation);
        let only = if is_absent(value) { *sum } else { value };
        (*sum, *compensation) = std::hint::select_unpredictable(is_absent(value) | is_absent(*sum), (only, *compensation), added);
    }
}

/// Adds other sums with their compensations, like [`add_to_sums`].
#[inline(always)]
pub fn merge_sums(others: (&[f64], &[f64]), sums: &mut [f64], compensations: &mut [f64]) {
    for (((&other, &other_compensation), sum), compensation) in others.0.iter().zip(others.1).zip(sums).zip(compensations) {
        let added = kahan::add(other, *sum, *compensation + other_compensation);
        let only = std::hint::select_unpredictable(is_absent(other), (*sum, *compensation), (other, other_compensation));
        (*sum, *compensation) = std::hint::select_unpredictable(is_absent(other) | is_absent(*sum), only, added);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn columns_give_the_bits_of_single_means(
            series in prop::collection::vec(prop::array::uniform5(prop_oneof![30 => -1e9..1e9, 8 => Just(ABSENT), 1 => 1e308..f64::MAX]), 1..30)
        ) {
            let mut means = Means::new(5);
            series.iter().for_each(|values| means.add(values));
            let (mut at_once, mut one_by_one, mut others) = (means.clone(), means.clone(), Means::new(5));
            series.iter().skip(1).step_by(2).for_each(|values| others.add(values));
            at_once.merge(&others);
            one_by_one.merge_each(others.iter());
            let bits = |means: Means| Vec::from_iter(means.iter().map(|mean| mean.map(|mean| mean.value().to_bits())));
            prop_assert_eq!(bits(at_once), bits(one_by_one));
            for (step, found) in means.iter().enumerate() {
                let mut values = series.iter().map(|values| values[step]).filter(|value| !is_absent(*value));
                let mut expected = values.next().map(Mean::new);
                expected.iter_mut().for_each(|mean| values.by_ref().for_each(|value| mean.add(value)));
                prop_assert_eq!(found.map(|mean| mean.value().to_bits()), expected.map(|mean| mean.value().to_bits()));
            }
        }
    }
}
