//! The samples of an evaluation that are not written yet.

use std::collections::HashSet;

use alerting::rules::{Rule, RuleKind};
use model::labels::METRIC_NAME;
use model::matcher::MatchOp;
use promql::ast::VectorSelector;
use promql::value::Sample;

use super::samples::staged_bytes;

/// Buffered samples are flushed at this count or size, even if no later rule reads them.
const UNWRITTEN_MAX: usize = 50_000;
const UNWRITTEN_BYTES_MAX: usize = 8 << 20;

/// Buffered samples. Most rules of a group do not read each other's results, and one write is cheaper than many.
#[derive(Default)]
pub struct Unwritten {
    /// The index, name and samples of each rule.
    pub rules: Vec<(usize, String, Vec<Sample>)>,
    names: HashSet<String>,
    count: usize,
    bytes: usize,
}

impl Unwritten {
    pub fn add(&mut self, index: usize, rule: &Rule, samples: Vec<Sample>) {
        if samples.is_empty() {
            return;
        }
        self.count += samples.len();
        self.bytes += samples.iter().map(staged_bytes).sum::<usize>();
        self.rules.push((index, rule.definition.name.clone(), samples));
        match rule.definition.is_alert() {
            true => self.names.extend(["ALERTS".to_owned(), "ALERTS_FOR_STATE".to_owned()]),
            false => self.names.extend([rule.definition.name.clone()]),
        }
    }

    pub fn samples(&self) -> impl Iterator<Item = &Sample> {
        self.rules.iter().flat_map(|(.., samples)| samples)
    }

    pub fn is_full(&self) -> bool {
        self.count >= UNWRITTEN_MAX || self.bytes >= UNWRITTEN_BYTES_MAX
    }

    pub fn may_be_read_by(&self, rule: &Rule) -> bool {
        let may_select = |selector: &VectorSelector| {
            // Any selector without an exact metric name is assumed to match. At worst, the samples are written earlier than needed.
            let of_name = selector.matchers.iter().find(|matcher| &*matcher.name == METRIC_NAME && matcher.op == MatchOp::Equal);
            of_name.is_none_or(|matcher| self.names.contains(&*matcher.value))
        };
        !self.names.is_empty() && (has_in_templates(rule, "query") || rule.expr.selectors().into_iter().any(may_select))
    }
}

/// Whether a label or annotation of an alerting rule holds this text.
pub fn has_in_templates(rule: &Rule, part: &str) -> bool {
    let definition = &rule.definition;
    let annotations = match &definition.kind {
        RuleKind::Alert { annotations, .. } => annotations,
        RuleKind::Record => return false,
    };
    definition.labels.values().chain(annotations.values()).any(|text| text.contains(part))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use model::histogram::FloatHistogram;
    use model::labels::{LabelSet, Labels};
    use model::sample::SampleValue;

    use super::*;
    use alerting::rules::RuleDefinition;
    use promql::parser::ParserOptions;

    fn rule(name: &str, expr: &str) -> Rule {
        let definition = RuleDefinition {
            name: name.to_owned(),
            expr: expr.to_owned(),
            count_first_value: false,
            labels: LabelSet::new(),
            kind: RuleKind::Record,
        };
        Rule::new(definition, ParserOptions::default()).expect("a rule")
    }

    #[test]
    fn samples_are_written_before_a_rule_that_may_read_them() {
        let mut unwritten = Unwritten::default();
        assert!(!unwritten.may_be_read_by(&rule("b", "a")));
        unwritten.add(0, &rule("a", "x"), vec![Sample { labels: Labels::empty(), time_ms: 0, value: SampleValue::Float(1.0) }]);
        for reader in
            ["a", "sum(rate(a[5m]))", "{__name__=~\"a|b\"}", "{job=\"x\"}", "{__name__!=\"a\",job=\"x\"}", "c or (d + a offset 5m)"]
        {
            assert!(unwritten.may_be_read_by(&rule("r", reader)), "{reader}");
        }
        for other in ["b", "1", "{__name__=\"b\",job=\"x\"}", "rate(ab[5m])"] {
            assert!(!unwritten.may_be_read_by(&rule("r", other)), "{other}");
        }
    }

    #[test]
    fn few_large_histograms_fill_the_buffer() {
        let histogram = Arc::new(FloatHistogram { positive_buckets: vec![1.0; 2000], ..FloatHistogram::default() });
        let sample = Sample { labels: Labels::empty(), time_ms: 0, value: SampleValue::Histogram(histogram) };
        let mut unwritten = Unwritten::default();
        unwritten.add(0, &rule("a", "x"), vec![sample.clone()]);
        assert!(!unwritten.is_full());
        unwritten.add(1, &rule("b", "x"), vec![sample; 1000]);
        assert!(unwritten.is_full());
    }
}
