//! Lowers the resolution of a [`Histogram`] by merging neighbouring buckets.

use std::ops::AddAssign;

use super::bounds::EXPONENTIAL_SCHEMA_MAX;
use super::sides::reduce;
use super::{Counts, Histogram, Span};

/// The finest resolution that the exposition format reserves.
const SCHEMA_RESERVED_MAX: i32 = 52;

impl Histogram {
    /// Reduces the resolution to the finest that is stored, if it is finer. An invalid histogram stays as it is, for validation to refuse.
    pub fn reduced(mut self) -> Self {
        let is_finer = (EXPONENTIAL_SCHEMA_MAX + 1..=SCHEMA_RESERVED_MAX).contains(&self.schema);
        if is_finer && (Histogram { schema: EXPONENTIAL_SCHEMA_MAX, ..self.clone() }).validate().is_ok() {
            self.lower(EXPONENTIAL_SCHEMA_MAX);
        }
        self
    }

    /// Lowers the resolution to a schema of -4 or more, if it is finer: neighbouring buckets become one. Custom buckets stay as they are.
    /// Only for histograms that are valid.
    pub fn lower(&mut self, schema: i32) {
        if self.schema <= schema {
            return;
        }
        let spans = [&mut self.positive_spans, &mut self.negative_spans];
        match &mut self.counts {
            Counts::Integer { positive, negative, .. } => reduce_sides(spans, [positive, negative], self.schema, schema),
            Counts::Float { positive, negative, .. } => reduce_sides(spans, [positive, negative], self.schema, schema),
        }
        self.schema = schema;
    }
}

fn reduce_sides<T: Copy + Default + AddAssign>(spans: [&mut Vec<Span>; 2], counts: [&mut Vec<T>; 2], from_schema: i32, to_schema: i32) {
    for (spans, counts) in spans.into_iter().zip(counts) {
        let layout = reduce(spans, counts, from_schema, to_schema);
        (*spans, *counts) = (layout.spans, layout.counts);
    }
}
