//! Converts matchers, labels and query parts to and from the messages between nodes.

use std::collections::hash_map::{Entry, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use model::heap::{self, ReadMemory};
use model::labels::{Label, Labels};
use model::matcher::{MatchOp, Matcher};
use promql::ParserOptions;
use promql::source::SourceError;
use promql::subplan::{QueryText, SUBPLAN_VERSION, Subplan};
use proto::query as wire;

use crate::query::admission::QueryDeadline;

/// Compiles the selectors of one call, which can take seconds. Equal matchers share their pattern: the caller has copied its enforced
/// matchers into every selector, and has counted their memory only once.
pub fn selectors_from_wire(sets: &[wire::MatcherSet], deadline: &QueryDeadline) -> Result<Vec<Vec<Matcher>>, SourceError> {
    let mut known = HashMap::<&wire::Matcher, Matcher>::new();
    let mut compile = |sent| match known.entry(sent) {
        Entry::Occupied(entry) => Ok(entry.get().clone()),
        Entry::Vacant(entry) => {
            deadline.check("compiling regular expressions")?;
            Ok(entry.insert(matcher_from_wire(sent)?).clone())
        }
    };
    let compile_all = || sets.iter().map(|set| set.matchers.iter().map(&mut compile).collect()).collect();
    let is_canceled = Arc::clone(&deadline.is_canceled);
    let compiled = heap::serve_request(Arc::default(), move || is_canceled.load(Ordering::Relaxed), compile_all);
    compiled.unwrap_or_else(|| Err(SourceError::Unavailable(ReadMemory::REFUSAL.to_owned())))
}

pub fn matchers_to_wire(matchers: &[Matcher]) -> Vec<wire::Matcher> {
    matchers
        .iter()
        .map(|matcher| wire::Matcher {
            name: matcher.name.to_string(),
            value: matcher.value.to_string(),
            operator: match matcher.op {
                MatchOp::Equal => wire::MatchOperator::Equal,
                MatchOp::NotEqual => wire::MatchOperator::NotEqual,
                MatchOp::Regex => wire::MatchOperator::Regex,
                MatchOp::NotRegex => wire::MatchOperator::NotRegex,
            }
            .into(),
        })
        .collect()
}

fn matcher_from_wire(matcher: &wire::Matcher) -> Result<Matcher, SourceError> {
    let op = match matcher.operator() {
        wire::MatchOperator::Equal => MatchOp::Equal,
        wire::MatchOperator::NotEqual => MatchOp::NotEqual,
        wire::MatchOperator::Regex => MatchOp::Regex,
        wire::MatchOperator::NotRegex => MatchOp::NotRegex,
    };
    Matcher::new(op, matcher.name.as_str(), matcher.value.as_str()).map_err(|error| SourceError::Failed(error.to_string()))
}

/// The request to a peer that holds the shard of `selection`.
pub fn subplan_to_wire(subplan: &Subplan, selection: wire::Selection, conditions: &[Matcher]) -> wire::EvaluateRequest {
    let parser = subplan.query.parser;
    let conditions = Vec::from_iter((!conditions.is_empty()).then(|| wire::MatcherSet { matchers: matchers_to_wire(conditions) }));
    wire::EvaluateRequest {
        selection: Some(selection),
        version: SUBPLAN_VERSION,
        text: subplan.query.text.to_string(),
        experimental_functions: parser.experimental_functions,
        extended_range_selectors: parser.extended_range_selectors,
        fill_modifiers: parser.fill_modifiers,
        run_start_ms: subplan.run_start_ms,
        run_end_ms: subplan.run_end_ms,
        run_step_ms: subplan.run_step_ms,
        subquery_step_ms: subplan.subquery_step_ms,
        node: subplan.node,
        grid_start_ms: subplan.grid_start_ms,
        grid_step_ms: subplan.grid_step_ms,
        grid_steps: subplan.grid_steps,
        lookback_ms: subplan.lookback_ms,
        delayed_name_removal: subplan.delayed_name_removal,
        type_and_unit_labels: subplan.type_and_unit_labels,
        start_timestamps: subplan.start_timestamps,
        samples_max: subplan.samples_max,
        conditions,
    }
}

/// `None` if the request has another version. The caller has already applied its `query.text_bytes`.
pub fn subplan_from_wire(request: &wire::EvaluateRequest) -> Option<Subplan> {
    if request.version != SUBPLAN_VERSION {
        return None;
    }
    let parser = ParserOptions {
        experimental_functions: request.experimental_functions,
        extended_range_selectors: request.extended_range_selectors,
        fill_modifiers: request.fill_modifiers,
        text_bytes_max: request.text.len(),
        ..ParserOptions::default()
    };
    Some(Subplan {
        query: QueryText { text: request.text.as_str().into(), parser },
        run_start_ms: request.run_start_ms,
        run_end_ms: request.run_end_ms,
        run_step_ms: request.run_step_ms,
        subquery_step_ms: request.subquery_step_ms,
        node: request.node,
        grid_start_ms: request.grid_start_ms,
        grid_step_ms: request.grid_step_ms,
        grid_steps: request.grid_steps,
        lookback_ms: request.lookback_ms,
        delayed_name_removal: request.delayed_name_removal,
        type_and_unit_labels: request.type_and_unit_labels,
        start_timestamps: request.start_timestamps,
        samples_max: request.samples_max,
    })
}

/// As canonical label bytes, for a peer.
pub fn labels_to_canonical(labels: &Labels) -> Vec<u8> {
    let mut out = Vec::new();
    for text in labels.iter().flat_map(|label| [&label.name, &label.value]) {
        storage::varint::put_bytes(&mut out, text.as_bytes());
    }
    out
}

/// `canonical` are label bytes of a peer.
pub fn labels_from_canonical(canonical: &[u8]) -> Labels {
    let labels = storage::labels::iter(canonical);
    Labels::from_sorted(labels.map(|(name, value)| Label { name: Arc::from(name), value: Arc::from(value) }).collect())
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    fn later() -> QueryDeadline {
        QueryDeadline::at(Instant::now() + Duration::from_secs(600))
    }

    #[test]
    fn a_pattern_that_is_in_every_selector_is_compiled_once_and_only_until_the_deadline() {
        let filter = Matcher::new(MatchOp::Regex, "tenant", "a.*b").expect("valid");
        let sets = ["x", "y"].map(|name| wire::MatcherSet { matchers: matchers_to_wire(&[filter.clone(), Matcher::equal(name, "1")]) });
        let selectors = selectors_from_wire(&sets, &later()).expect("valid");
        assert!(std::ptr::eq(selectors[0][0].regex().unwrap(), selectors[1][0].regex().unwrap()));
        assert_ne!(selectors[0][1], selectors[1][1]);
        assert!(matches!(selectors_from_wire(&sets, &QueryDeadline::at(Instant::now())), Err(SourceError::Timeout(_))));
    }

    #[test]
    fn matchers_keep_their_meaning_over_the_wire() {
        let matchers: Vec<Matcher> =
            [(MatchOp::Equal, "a", "1"), (MatchOp::NotEqual, "b", ""), (MatchOp::Regex, "c", "x.*"), (MatchOp::NotRegex, "d", "y|z")]
                .into_iter()
                .map(|(op, name, value)| Matcher::new(op, name, value).expect("valid"))
                .collect();
        let sent = wire::MatcherSet { matchers: matchers_to_wire(&matchers) };
        assert_eq!(selectors_from_wire(&[sent], &later()).expect("valid"), [matchers]);
    }

    #[test]
    fn a_subplan_travels_with_its_conditions_and_its_version() {
        let conditions = vec![Matcher::equal("tenant", "a"), Matcher::equal("zone", "b")];
        let subplan = Subplan {
            query: QueryText { text: "up".into(), parser: ParserOptions::default() },
            run_start_ms: 0,
            run_end_ms: 0,
            run_step_ms: 0,
            subquery_step_ms: 0,
            node: 0,
            grid_start_ms: 0,
            grid_step_ms: 1,
            grid_steps: 1,
            lookback_ms: 0,
            delayed_name_removal: false,
            type_and_unit_labels: false,
            start_timestamps: false,
            samples_max: 0,
        };
        let plain = subplan_to_wire(&subplan, wire::Selection::default(), &[]);
        assert_eq!((plain.version, subplan_from_wire(&plain).is_some()), (SUBPLAN_VERSION, true));
        let conditional = subplan_to_wire(&subplan, wire::Selection::default(), &conditions);
        assert_eq!(selectors_from_wire(&conditional.conditions, &later()).expect("valid"), [conditions]);
        assert!(subplan_from_wire(&wire::EvaluateRequest { version: SUBPLAN_VERSION + 1, ..conditional }).is_none());
    }

    #[test]
    fn a_peer_parses_a_query_that_is_longer_than_the_default_limit() {
        let text = " ".repeat(ParserOptions::default().text_bytes_max) + "up";
        let request = wire::EvaluateRequest { version: SUBPLAN_VERSION, text, ..Default::default() };
        let query = subplan_from_wire(&request).expect("this version").query;
        assert!(promql::parse(&query.text, query.parser).is_ok());
    }

    #[test]
    fn labels_of_a_peer_read_as_they_were_written() {
        let mut canonical = Vec::new();
        storage::labels::canonicalize(&mut vec![("job", "a"), ("__name__", "up")], &mut canonical).expect("valid");
        assert_eq!(labels_from_canonical(&canonical), Labels::from_pairs([("__name__", "up"), ("job", "a")]));
    }
}
