//! Matching signatures: series of two vectors match if they agree in the matching labels.

use std::hash::{BuildHasher, Hash, Hasher};

use hashbrown::{DefaultHashBuilder, HashTable};
use model::labels::{Label, Labels, METRIC_NAME};

use super::super::budget::Ticker;
use super::super::column::{Column, SAMPLE_BYTES, series_bytes};
use super::super::error::QueryError;
use super::super::plan::has_name;
use crate::ast::{MatchingMode, VectorMatching};

/// The labels that are matched on.
pub fn matched_labels(labels: &Labels, matching: &VectorMatching) -> Labels {
    labels.filter(|name| is_matched(name, matching))
}

fn is_matched(name: &str, matching: &VectorMatching) -> bool {
    let is_listed = || has_name(&matching.labels, name);
    match matching.mode {
        MatchingMode::On => is_listed(),
        MatchingMode::Ignoring => name != METRIC_NAME && !is_listed(),
    }
}

/// An upper bound on the cost, in samples, of matching a series' labels. The names to include are looked up even for a series without
/// labels.
pub fn work(column: &Column, matching: &VectorMatching) -> usize {
    column.labels.len().max(1) * (matching.labels.len() + matching.include.len()) + series_bytes(&column.labels) / SAMPLE_BYTES
}

/// A number for each series of both sides; series with the same number match.
#[derive(Debug)]
pub struct Signatures {
    pub left: Vec<usize>,
    pub right: Vec<usize>,
    pub count: usize,
}

impl Signatures {
    pub fn new<'c>(
        left: &'c [Column],
        right: &'c [Column],
        matching: &VectorMatching,
        ticker: &mut Ticker,
    ) -> Result<Signatures, QueryError> {
        let hasher = DefaultHashBuilder::default();
        let hash = |labels: &Labels| {
            let mut state = hasher.build_hasher();
            matched(labels, matching).for_each(|label| label.hash(&mut state));
            state.finish()
        };
        // The first series of each signature, by number, so that no label set is built for comparisons.
        let mut firsts: Vec<&Labels> = Vec::new();
        let mut numbers: HashTable<usize> = HashTable::with_capacity(left.len().max(right.len()));
        let mut number = |column| -> usize {
            let labels: &Labels = column;
            let hash_here = hash(labels);
            if let Some(known) = numbers.find(hash_here, |known| matched(firsts[*known], matching).eq(matched(labels, matching))) {
                return *known;
            }
            firsts.push(labels);
            numbers.insert_unique(hash_here, firsts.len() - 1, |known| hash(firsts[*known]));
            firsts.len() - 1
        };
        let mut numbers_of = |columns: &'c [Column]| {
            let numbered = |column: &'c Column| ticker.tick(work(column, matching)).map(|()| number(&column.labels));
            columns.iter().map(numbered).collect::<Result<Vec<usize>, QueryError>>()
        };
        let (left, right) = (numbers_of(left)?, numbers_of(right)?);
        Ok(Signatures { left, right, count: firsts.len() })
    }
}

fn matched<'l>(labels: &'l Labels, matching: &VectorMatching) -> impl Iterator<Item = &'l Label> {
    labels.iter().filter(|label| is_matched(&label.name, matching))
}

/// For each signature the positions of its series.
pub fn by_signature(signatures: &[usize], count: usize) -> Vec<Vec<usize>> {
    let mut positions = vec![Vec::new(); count];
    for (position, signature) in signatures.iter().enumerate() {
        positions[*signature].push(position);
    }
    positions
}
