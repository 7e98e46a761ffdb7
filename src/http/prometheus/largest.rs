//! `keep=largest`: when `limit=` truncates a result, keeps the series whose latest values are largest. By default the limit cuts in label
//! order, where the interesting series are rarely first.

use model::sample::SampleValue;
use promql::value::Value;

use crate::http::failure::Failure;
use crate::http::params::Params;

/// Drops the smallest series beyond the limit and keeps the order of the rest. Returns whether any were dropped.
pub fn keep(value: &mut Value, params: &Params, limit: Option<usize>) -> Result<bool, Failure> {
    match params.get("keep") {
        None => return Ok(false),
        Some("largest") => {}
        Some(other) => return Err(Failure::parameter("keep", format!("{other:?} is not \"largest\""))),
    }
    let Some(limit) = limit else { return Ok(false) };
    match value {
        Value::Vector(samples) => Ok(keep_largest(samples, limit, |sample| match &sample.value {
            SampleValue::Float(value) => *value,
            SampleValue::Histogram(histogram) => histogram.count,
        })),
        Value::Matrix(series) => Ok(keep_largest(series, limit, |series| series.floats.last().map_or(f64::INFINITY, |(_, value)| *value))),
        _ => Ok(false),
    }
}

fn keep_largest<T>(items: &mut Vec<T>, limit: usize, size: impl Fn(&T) -> f64) -> bool {
    if items.len() <= limit {
        return false;
    }
    let key = |value: f64| if value.is_nan() { f64::NEG_INFINITY } else { value };
    let mut order: Vec<usize> = (0..items.len()).collect();
    order.sort_by(|&one, &other| key(size(&items[other])).total_cmp(&key(size(&items[one]))).then(one.cmp(&other)));
    let mut stays = vec![false; items.len()];
    // Cannot fail: there are more than `limit`.
    order[..limit].iter().for_each(|&index| stays[index] = true);
    let mut stays = stays.into_iter();
    items.retain(|_| stays.next().unwrap_or(false));
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_stay_in_their_order() {
        let mut items = vec![1.0, 9.0, f64::NAN, 7.0, 8.0, -1.0];
        assert!(keep_largest(&mut items, 3, |value| *value));
        assert_eq!(items, [9.0, 7.0, 8.0]);
        assert!(!keep_largest(&mut items, 3, |value| *value));
    }

    #[test]
    fn another_word_is_refused() {
        let mut value = Value::Vector(Vec::new());
        assert!(keep(&mut value, &Params::from_query("keep=smallest"), Some(1)).is_err());
        assert!(matches!(keep(&mut value, &Params::from_query(""), Some(1)), Ok(false)));
    }
}
