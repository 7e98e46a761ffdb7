//! Arithmetic, comparison and trimming between two vectors.
//!
//! At every step each series of the "many" side (of one-to-one matches: the left) is matched with the series of the "one" side with the
//! same signature that has a sample at this step. Each pair of series is processed over all steps at once.

use hashbrown::HashMap;
use model::labels::Labels;
use model::sample::SampleValue;

use super::super::budget::{Budget, Charge, Ticker, check_buckets};
use super::super::column::{ABSENT, Column, SAMPLE_BYTES, is_absent};
use super::super::error::{QueryError, shortened};
use super::super::grid::Grid;
use super::super::notes::Notes;
use super::super::plan::VectorVector;
use super::element::{Operation, arithmetic, changes_meaning};
pub use super::result_labels::NameRemoval;
use super::result_labels::result_labels;
use super::signatures::{Signatures, by_signature, matched_labels, work};
use crate::ast::Cardinality;

/// The matched series of `left` and `right`.
pub fn match_vectors(
    operation: &VectorVector,
    left: &[Column],
    right: &[Column],
    (grid, budget): (&Grid, &Budget),
    removal: NameRemoval,
    notes: &mut Notes,
) -> Result<Vec<Column>, QueryError> {
    let mut signatures = Signatures::new(left, right, &operation.matching, &mut budget.ticker())?;
    let (mut many, mut one) = (left, right);
    if operation.matching.cardinality == Cardinality::OneToMany {
        std::mem::swap(&mut many, &mut one);
        std::mem::swap(&mut signatures.left, &mut signatures.right);
    }
    let ones = by_signature(&signatures.right, signatures.count);
    let mut many_of = vec![0u32; signatures.count];
    signatures.left.iter().for_each(|signature| many_of[*signature] += 1);
    let (mut ticker, mut charge) = (budget.ticker(), budget.charge());
    charge.add_bytes(signatures.count * grid.steps * size_of::<u32>())?;
    let (results, by_key, matched) = (Vec::new(), HashMap::new(), Vec::new());
    let mut matcher = SeriesPairs { operation, removal, grid, charge, results, by_key, matched };
    matcher.matched.resize(signatures.count, Vec::new());
    matcher.check_one_side(many, one, &ones, &mut ticker)?;
    for (column, signature) in many.iter().zip(&signatures.left) {
        ticker.tick(grid.steps + work(column, &operation.matching))?;
        if let ([only], 1, true) = (&ones[*signature][..], many_of[*signature], operation.matching.fill.is_empty()) {
            matcher.only_pair(column, &one[*only], notes)?;
            continue;
        }
        let mut unmatched: Vec<bool> = (0..grid.steps).map(|step| column.is_present(step)).collect();
        for partner in ones[*signature].iter().map(|at| &one[*at]) {
            ticker.tick(grid.steps + work(column, &operation.matching) + work(partner, &operation.matching))?;
            let steps = (0..grid.steps).filter(|step| column.is_present(*step) && partner.is_present(*step));
            let steps: Vec<usize> = steps.inspect(|step| unmatched[*step] = false).collect();
            matcher.pair(Side::Column(column), Side::Column(partner), *signature, &steps, notes)?;
        }
        if let Some(fill) = operation.matching.fill.right {
            let labels = matched_labels(&column.labels, &operation.matching);
            let steps: Vec<usize> = (0..grid.steps).filter(|step| unmatched[*step]).collect();
            matcher.pair(Side::Column(column), Side::Fill(&labels, fill), *signature, &steps, notes)?;
        }
    }
    if let Some(fill) = operation.matching.fill.left {
        for (column, signature) in one.iter().zip(&signatures.right) {
            ticker.tick(grid.steps + work(column, &operation.matching))?;
            let labels = matched_labels(&column.labels, &operation.matching);
            let free = |step: &usize| column.is_present(*step) && matcher.matched[*signature].get(*step).is_none_or(|pairs| *pairs == 0);
            let steps: Vec<usize> = (0..grid.steps).filter(free).collect();
            matcher.pair(Side::Fill(&labels, fill), Side::Column(column), *signature, &steps, notes)?;
        }
    }
    Ok(matcher.results.into_iter().map(|result| result.column).filter(|column| !column.is_empty()).collect())
}

/// One side of a pair: a series, or a value that stands in for a missing one.
#[derive(Clone, Copy)]
enum Side<'a> {
    Column(&'a Column),
    Fill(&'a Labels, f64),
}

impl<'a> Side<'a> {
    fn labels(self) -> &'a Labels {
        match self {
            Side::Column(column) => &column.labels,
            Side::Fill(labels, _) => labels,
        }
    }

    /// The value at a step where it is known to be present.
    fn value(self, step: usize) -> SampleValue {
        match self {
            Side::Column(column) => column.value(step).unwrap_or(SampleValue::Float(f64::NAN)),
            Side::Fill(_, value) => SampleValue::Float(value),
        }
    }

    /// The floats of all steps, when there is nothing else.
    fn floats(self, step: usize) -> Option<f64> {
        match self {
            Side::Column(column) if column.histograms.is_empty() => Some(column.floats[step]),
            Side::Column(_) => None,
            Side::Fill(_, value) => Some(value),
        }
    }
}

/// The result for two values, and whether a comparison holds. `None` if there is no result.
fn outcome(element: Operation, left: Side, right: Side, step: usize, notes: &mut Notes) -> Option<(SampleValue, bool)> {
    match (left.floats(step), right.floats(step)) {
        (Some(left), Some(right)) => element.of_floats(left, right, notes).map(|(value, holds)| (SampleValue::Float(value), holds)),
        _ => element.of_values(&left.value(step), &right.value(step), notes).map(|outcome| (outcome.value, outcome.holds)),
    }
}

/// The output value, after applying `bool` or the comparison's filter.
fn given(operation: &VectorVector, value: SampleValue, holds: bool) -> Option<SampleValue> {
    if operation.return_bool { Some(SampleValue::Float(f64::from(u8::from(holds)))) } else { holds.then_some(value) }
}

/// A series of the result.
struct ResultSeries {
    column: Column,
    /// The steps at which a pair produced a value, including filtered ones.
    taken: Vec<bool>,
}

struct SeriesPairs<'a> {
    operation: &'a VectorVector,
    removal: NameRemoval,
    grid: &'a Grid,
    charge: Charge<'a>,
    results: Vec<ResultSeries>,
    by_key: HashMap<(usize, Labels), usize>,
    /// For each signature, the number of matched pairs at each step; empty until there is one.
    matched: Vec<Vec<u32>>,
}

impl SeriesPairs<'_> {
    /// The fast path for two series that are the only ones with their signature, which needs no duplicate checks.
    fn only_pair(&mut self, many: &Column, one: &Column, notes: &mut Notes) -> Result<(), QueryError> {
        let operation = self.operation;
        let element = Operation { op: operation.op, position: operation.position };
        let swapped = operation.matching.cardinality == Cardinality::OneToMany;
        let (left, right) = if swapped { (one, many) } else { (many, one) };
        let mut column = Column { drop_name: operation.return_bool, ..Column::empty(Labels::empty(), self.grid.steps) };
        if left.histograms.is_empty() && right.histograms.is_empty() && changes_meaning(operation.op) {
            column.floats.clone_from(&left.floats);
            self.charge.ticker().map_floats(&mut column.floats, |step, left| {
                let right = right.floats.get(step).filter(|right| !is_absent(**right));
                right.and_then(|right| arithmetic(operation.op, left, *right)).unwrap_or(ABSENT)
            })?;
        } else {
            let mut ticker = self.charge.ticker();
            for step in (0..self.grid.steps).filter(|step| left.is_present(*step) && right.is_present(*step)) {
                ticker.tick(1)?;
                let Some((value, holds)) = outcome(element, Side::Column(left), Side::Column(right), step, notes) else { continue };
                if let SampleValue::Histogram(histogram) = &value {
                    check_buckets(histogram)?;
                    ticker.tick(histogram.size_in_samples())?;
                }
                column.set(step, given(operation, value, holds));
            }
        }
        if column.is_empty() {
            return Ok(());
        }
        column.labels = result_labels(operation, &many.labels, &one.labels, self.removal);
        self.charge.add_bytes(column.bytes())?;
        self.results.push(ResultSeries { column, taken: Vec::new() });
        Ok(())
    }

    /// Operates on two series at the steps where they match.
    fn pair(&mut self, many: Side, one: Side, signature: usize, steps: &[usize], notes: &mut Notes) -> Result<(), QueryError> {
        if steps.is_empty() {
            return Ok(());
        }
        let operation = self.operation;
        let element = Operation { op: operation.op, position: operation.position };
        let swapped = operation.matching.cardinality == Cardinality::OneToMany;
        let (left, right) = if swapped { (one, many) } else { (many, one) };
        let mut result: Option<usize> = None;
        let mut ticker = self.charge.ticker();
        for step in steps.iter().copied() {
            ticker.tick(1)?;
            let Some((value, holds)) = outcome(element, left, right, step, notes) else { continue };
            let at = match result {
                Some(at) => at,
                None => self.result_series(many.labels(), one.labels(), signature)?,
            };
            result = Some(at);
            self.take(at, signature, step)?;
            if let Some(value) = given(operation, value, holds) {
                if let SampleValue::Histogram(histogram) = &value {
                    check_buckets(histogram)?;
                    self.charge.add_bytes(histogram.size_in_samples() * SAMPLE_BYTES)?;
                }
                self.results[at].column.set(step, Some(value));
            }
        }
        Ok(())
    }

    /// The position of the series with the labels of this pair.
    fn result_series(&mut self, many: &Labels, one: &Labels, signature: usize) -> Result<usize, QueryError> {
        let labels = result_labels(self.operation, many, one, self.removal);
        if let Some(known) = self.by_key.get(&(signature, labels.clone())) {
            return Ok(*known);
        }
        let column = Column { drop_name: self.operation.return_bool, ..Column::empty(labels.clone(), self.grid.steps) };
        let taken = vec![false; self.grid.steps];
        self.charge.add_bytes(column.bytes() + taken.len())?;
        self.results.push(ResultSeries { column, taken });
        self.by_key.insert((signature, labels), self.results.len() - 1);
        Ok(self.results.len() - 1)
    }

    /// Records a match at a step; fails if another pair already matched there.
    fn take(&mut self, result: usize, signature: usize, step: usize) -> Result<(), QueryError> {
        let matched = &mut self.matched[signature];
        matched.resize(self.grid.steps, 0);
        let matched = &mut matched[step];
        if self.operation.matching.cardinality == Cardinality::OneToOne {
            if *matched > 0 {
                let text = "multiple matches for labels: many-to-one matching must be explicit (group_left/group_right)";
                return Err(QueryError::execution(text));
            }
        } else if std::mem::replace(&mut self.results[result].taken[step], true) {
            return Err(QueryError::execution("multiple matches for labels: grouping labels must ensure unique matches"));
        }
        *matched += 1;
        Ok(())
    }

    /// No two series of the "one" side may have a sample at the same step, unless there is nothing to match them with.
    fn check_one_side(&self, many: &[Column], one: &[Column], ones: &[Vec<usize>], ticker: &mut Ticker) -> Result<(), QueryError> {
        let fills = !self.operation.matching.fill.is_empty();
        for same in ones.iter().filter(|same| same.len() > 1) {
            for step in 0..self.grid.steps {
                ticker.tick(same.len())?;
                let mut present = same.iter().map(|at| &one[*at]).filter(|column| column.is_present(step));
                let (Some(first), Some(second)) = (present.next(), present.next()) else { continue };
                ticker.tick(many.len())?;
                if fills || many.iter().any(|column| column.is_present(step)) {
                    return Err(self.duplicate(&first.labels, &second.labels));
                }
            }
        }
        Ok(())
    }

    fn duplicate(&self, first: &Labels, second: &Labels) -> QueryError {
        let side = if self.operation.matching.cardinality == Cardinality::OneToMany { "left" } else { "right" };
        let group = shortened(&matched_labels(second, &self.operation.matching));
        let (mut first, mut second) = (shortened(first).to_string(), shortened(second).to_string());
        if first > second {
            std::mem::swap(&mut first, &mut second);
        }
        QueryError::execution(format!(
            "found duplicate series for the match group {group} on the {side} hand-side of the operation: [{first}, {second}];\
             many-to-many matching not allowed: matching labels must be unique on one side"
        ))
    }
}
