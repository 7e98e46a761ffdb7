//! Limits the resolution of a job's native histograms: `native_histogram_min_bucket_factor` and `native_histogram_bucket_limit`.

use model::histogram::{CUSTOM_BUCKETS_SCHEMA, Histogram};

/// The coarsest and the finest resolution that is stored.
const SCHEMA_MIN: i32 = -4;
const SCHEMA_MAX: i32 = 8;

/// Reduces the resolution until neighbouring bounds differ by at least `min_bucket_factor` and there are at most `bucket_limit` buckets (0
/// is no limit). Custom buckets cannot be merged, so too many of them are an error.
pub fn limit(histogram: &mut Histogram, min_bucket_factor: f64, bucket_limit: usize) -> Result<(), &'static str> {
    if histogram.schema != CUSTOM_BUCKETS_SCHEMA && min_bucket_factor > 1.0 {
        histogram.lower(schema_for_factor(min_bucket_factor));
    }
    while bucket_limit > 0 && histogram.bucket_count() > bucket_limit {
        if histogram.schema <= SCHEMA_MIN {
            return Err("the histogram has more buckets than native_histogram_bucket_limit, and they cannot be joined");
        }
        histogram.lower(histogram.schema - 1);
    }
    Ok(())
}

/// The finest schema whose buckets grow by at least this factor: `2^(2^-schema) >= factor`.
fn schema_for_factor(factor: f64) -> i32 {
    let schema = -factor.log2().log2();
    (schema.floor() as i32).clamp(SCHEMA_MIN, SCHEMA_MAX)
}

#[cfg(test)]
mod tests {
    use model::histogram::{Counts, Span};

    use super::*;

    fn histogram(schema: i32, buckets: u32) -> Histogram {
        let positive = vec![1; buckets as usize];
        let counts = Counts::Integer { count: u64::from(buckets), zero_count: 0, positive, negative: vec![] };
        Histogram { schema, sum: 1.0, counts, positive_spans: vec![Span { offset: 0, length: buckets }], ..Histogram::stale() }
    }

    #[test]
    fn limits_lower_the_resolution_and_refuse_custom_buckets() {
        let mut wide = histogram(8, 100);
        limit(&mut wide, 0.0, 10).unwrap();
        assert!(wide.bucket_count() <= 10 && wide.schema == 4 && wide.validate().is_ok(), "{wide:?}");
        let mut coarse = histogram(8, 1);
        limit(&mut coarse, 2.0, 0).unwrap();
        assert_eq!(coarse.schema, 0, "a factor of 2 is schema 0");
        let mut custom = Histogram { custom_values: vec![1.0, 2.0], ..histogram(CUSTOM_BUCKETS_SCHEMA, 3) };
        assert!(limit(&mut custom, 2.0, 2).is_err() && limit(&mut custom, 2.0, 3).is_ok());
        assert_eq!(custom.validate(), Ok(()));
    }
}
