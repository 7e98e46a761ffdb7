//! Validates histograms, with the rules and the error messages of Prometheus.

use super::{BUCKETS_MAX, CUSTOM_BUCKETS_SCHEMA, Counts, Histogram, Span, is_exponential_schema};

/// Why a histogram is refused; the sender must change it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HistogramProblem {
    /// A schema that is neither exponential nor custom.
    #[error("histogram schema {0} is not one of -4 to 8 or -53")]
    Schema(i32),
    /// Spans that do not match the buckets.
    #[error("{side} side: {detail}")]
    Spans {
        /// `positive` or `negative`.
        side: &'static str,
        /// What was seen.
        detail: String,
    },
    /// A count below zero.
    #[error("{0}: histogram has a bucket whose observation count is negative")]
    NegativeCount(&'static str),
    /// The delta of this bucket (counted from 1) makes its count negative or larger than 63 bits.
    #[error(
        "bucket number {0} has an observation count below zero or too large: histogram has a bucket whose observation count is negative"
    )]
    BucketCount(usize),
    /// The buckets and the zero bucket hold more than all observations.
    #[error("{in_buckets} observations found in buckets, but the Count field is {count}: {rule}")]
    Count {
        /// Observations in all buckets.
        in_buckets: u128,
        /// The histogram's count.
        count: u64,
        /// The rule that is broken.
        rule: &'static str,
    },
    /// A histogram with custom buckets has a field that only exponential ones may have.
    #[error("custom buckets: must not have {0}")]
    CustomWith(&'static str),
    /// Bounds of custom buckets that are not in order, not finite or too few.
    #[error("custom buckets: {0}")]
    CustomBounds(String),
    /// An exponential histogram that has custom bounds.
    #[error("histogram with exponential schema must not have custom bounds")]
    ExponentialWithCustom,
}

impl Histogram {
    /// Checks it by Prometheus' rules. Call [`Self::reduced`] first if its resolution may be finer than what is stored.
    pub fn validate(&self) -> Result<(), HistogramProblem> {
        if self.schema == CUSTOM_BUCKETS_SCHEMA {
            check_custom(self)?;
        } else if !is_exponential_schema(self.schema) {
            return Err(HistogramProblem::Schema(self.schema));
        } else if !self.custom_values.is_empty() {
            return Err(HistogramProblem::ExponentialWithCustom);
        }
        let (positives, negatives) = match &self.counts {
            Counts::Integer { positive, negative, .. } => (positive.len(), negative.len()),
            Counts::Float { positive, negative, .. } => (positive.len(), negative.len()),
        };
        check_spans("positive", &self.positive_spans, positives)?;
        check_spans("negative", &self.negative_spans, negatives)?;
        if positives + negatives > BUCKETS_MAX {
            return Err(HistogramProblem::Spans {
                side: "negative",
                detail: format!("more than {BUCKETS_MAX} buckets with the positive side"),
            });
        }
        check_counts(self)
    }
}

/// Converts delta-encoded bucket counts, as remote write sends them, to absolute ones.
pub fn absolute_counts(deltas: &[i64]) -> Result<Vec<u64>, HistogramProblem> {
    let mut count = 0i64;
    let next = |(position, delta): (usize, &i64)| {
        count = count.checked_add(*delta).filter(|count| *count >= 0).ok_or(HistogramProblem::BucketCount(position + 1))?;
        Ok(count as u64)
    };
    deltas.iter().enumerate().map(next).collect()
}

fn check_spans(side: &'static str, spans: &[Span], buckets: usize) -> Result<(), HistogramProblem> {
    let problem = |detail| Err(HistogramProblem::Spans { side, detail });
    let (mut spanned, mut end) = (0usize, 0i32);
    for (number, span) in spans.iter().enumerate() {
        if number > 0 && span.offset < 0 {
            return problem(format!(
                "span number {} with offset {}: histogram has a span whose offset is negative",
                number + 1,
                span.offset
            ));
        }
        spanned = spanned.saturating_add(span.length as usize);
        let length = i32::try_from(span.length).ok().filter(|_| spanned <= BUCKETS_MAX);
        let next = length.and_then(|length| end.checked_add(span.offset)?.checked_add(length));
        let Some(next) = next else {
            return problem(format!("span number {}: more than {BUCKETS_MAX} buckets, or beyond the last index", number + 1));
        };
        end = next;
    }
    if spanned == buckets {
        return Ok(());
    }
    problem(format!(
        "spans need {spanned} buckets, have {buckets} buckets: histogram spans specify different number of buckets than provided"
    ))
}

fn check_counts(histogram: &Histogram) -> Result<(), HistogramProblem> {
    match &histogram.counts {
        Counts::Integer { count, zero_count, positive, negative } => {
            let in_buckets = positive.iter().chain(negative).chain([zero_count]).map(|&bucket| u128::from(bucket)).sum();
            let problem = |rule| Err(HistogramProblem::Count { in_buckets, count: *count, rule });
            // NaN observations are counted but fall into no bucket; a stale marker counts nothing.
            if in_buckets > u128::from(*count) {
                return problem("histogram's observation count should be at least the number of observations found in the buckets");
            }
            if !histogram.sum.is_nan() && in_buckets != u128::from(*count) {
                return problem(
                    "histogram's observation count should equal the number of observations found in the buckets (in absence of NaN)",
                );
            }
            Ok(())
        }
        Counts::Float { count, zero_count, positive, negative } => {
            let sides: [(&str, &[f64]); 4] =
                [("zero bucket", &[*zero_count]), ("count", &[*count]), ("positive side", positive), ("negative side", negative)];
            match sides.iter().find(|(_, counts)| counts.iter().any(|count| *count < 0.0)) {
                Some((place, _)) => Err(HistogramProblem::NegativeCount(place)),
                None => Ok(()),
            }
        }
    }
}

fn check_custom(histogram: &Histogram) -> Result<(), HistogramProblem> {
    let has_zero_count = match &histogram.counts {
        Counts::Integer { zero_count, .. } => *zero_count != 0,
        Counts::Float { zero_count, .. } => *zero_count != 0.0,
    };
    let with = |what| Err(HistogramProblem::CustomWith(what));
    if has_zero_count {
        return with("zero bucket count");
    }
    if histogram.zero_threshold != 0.0 {
        return with("zero threshold");
    }
    if !histogram.negative_spans.is_empty() {
        return with("negative spans");
    }
    let bounds = &histogram.custom_values;
    let problem = |detail| Err(HistogramProblem::CustomBounds(detail));
    if let Some(bound) = bounds.iter().find(|bound| !bound.is_finite()) {
        return problem(format!("histogram custom bounds must be finite, got {bound}"));
    }
    if let Some(at) = (1..bounds.len()).find(|&at| bounds[at] <= bounds[at - 1]) {
        let rule = "histogram custom bounds must be in strictly increasing order";
        return problem(format!("previous bound is {} and current is {}: {rule}", bounds[at - 1], bounds[at]));
    }
    if bounds.len() > BUCKETS_MAX {
        return problem(format!("more than {BUCKETS_MAX} bounds"));
    }
    if histogram.positive_spans.first().is_some_and(|span| span.offset < 0) {
        return problem("histogram has a span whose offset is negative".to_string());
    }
    let reach: i64 = histogram.positive_spans.iter().map(|span| i64::from(span.offset) + i64::from(span.length)).sum();
    if reach > bounds.len() as i64 + 1 {
        let rule = "histogram custom bounds are too few";
        return problem(format!(
            "only {} custom bounds defined which is insufficient to cover total span length of {reach}: {rule}",
            bounds.len()
        ));
    }
    Ok(())
}
