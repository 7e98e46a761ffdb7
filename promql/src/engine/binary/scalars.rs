//! Operators between a vector and a scalar: each series on its own.

use model::sample::SampleValue;

use super::super::budget::Ticker;
use super::super::column::{ABSENT, Column};
use super::super::error::QueryError;
use super::super::notes::Notes;
use super::super::plan::{ScalarSide, VectorScalar};
use super::element::{Operation, arithmetic};

/// Applies the operator to all values of a series. `scalars` has one value per step.
pub fn apply(
    operation: &VectorScalar,
    column: &mut Column,
    scalars: &[f64],
    mut ticker: Ticker,
    notes: &mut Notes,
) -> Result<(), QueryError> {
    if !column.has_histograms() && !operation.return_bool && arithmetic(operation.op, 1.0, 1.0).is_some() {
        column.histograms.clear();
        return ticker.map_floats(&mut column.floats, |step, value| {
            let (left, right) = match operation.side {
                ScalarSide::Left => (scalars[step], value),
                ScalarSide::Right => (value, scalars[step]),
            };
            arithmetic(operation.op, left, right).unwrap_or(ABSENT)
        });
    }
    let element = Operation { op: operation.op, position: operation.position };
    for (step, scalar) in scalars.iter().enumerate() {
        let Some(value) = column.value(step) else { continue };
        ticker.tick(value.histogram().map_or(1, |histogram| histogram.size_in_samples()))?;
        let scalar = SampleValue::Float(*scalar);
        let outcome = match operation.side {
            ScalarSide::Left => element.of_values(&scalar, &value, notes),
            ScalarSide::Right => element.of_values(&value, &scalar, notes),
        };
        let result = outcome.and_then(|outcome| {
            if operation.return_bool {
                return Some(SampleValue::Float(f64::from(u8::from(outcome.holds))));
            }
            // A comparison keeps the element of the vector, on whichever side it is.
            let kept = if operation.op.is_comparison() { value } else { outcome.value };
            outcome.holds.then_some(kept)
        });
        column.set(step, result);
    }
    Ok(())
}
