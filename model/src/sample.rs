//! What a sample is: a time in milliseconds and a float or a native histogram.

use std::sync::Arc;

use crate::histogram::FloatHistogram;
pub use crate::stale::{STALE_MARKER, STALE_MARKER_BITS, is_stale};

/// The value of one sample.
#[derive(Clone, Debug)]
pub enum SampleValue {
    Float(f64),
    Histogram(Arc<FloatHistogram>),
}

impl SampleValue {
    pub fn float(&self) -> Option<f64> {
        match self {
            SampleValue::Float(value) => Some(*value),
            SampleValue::Histogram(_) => None,
        }
    }

    pub fn histogram(&self) -> Option<&Arc<FloatHistogram>> {
        match self {
            SampleValue::Float(_) => None,
            SampleValue::Histogram(histogram) => Some(histogram),
        }
    }
}
