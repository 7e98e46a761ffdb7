//! The allowed differences between Tern and Debian's Prometheus 2.42. Each rule matches only its own difference, so that it excuses nothing
//! else.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use tern_jepsen::remote_read::Series;

use super::comparison::{Difference, Record, Written};

struct Rule {
    name: &'static str,
    reason: &'static str,
    applies: fn(&Difference) -> bool,
}

const RULES: [Rule; 7] = [
    Rule {
        name: "samples beside a malformed line",
        reason: "both write up 0; Prometheus drops all samples of the body, Tern only the malformed line",
        applies: |difference| {
            let is_partial = |turn| difference.says(turn, "up", 0.0) && !difference.says(turn, "scrape_samples_scraped", 0.0);
            let is_exposed = difference.name() != "up" && !difference.name().starts_with("scrape_");
            let is_stored = matches!(difference.tern, Some(Written::Value(_)));
            difference.target.starts_with("broken") && is_partial(difference.turn) && is_exposed && is_stored
        },
    },
    Rule {
        name: "late samples",
        reason: "Prometheus drops what is older than the newest sample of its series; Tern keeps it",
        applies: |difference| difference.name() == "timed_late" && difference.prometheus.is_none(),
    },
    Rule {
        name: "leaving at another moment",
        reason: "Prometheus watches files and gives up a scrape that is under way, Tern looks at them every two seconds; both write their markers in the turn \
                 behind their last scrape",
        applies: |difference| {
            let [old, new] = difference.records.map(|record| record.requests.last_turn());
            let ends = |record: &Record, last: i64| {
                let samples = record.series.get(difference.labels);
                samples.and_then(|samples| samples.get(&(last + 1))) == Some(&Written::StaleMarker)
            };
            let [prometheus, tern] = difference.records;
            let is_between = (old.min(new) + 1..=old.max(new) + 1).contains(&difference.turn);
            let is_given_up = difference.turn == old && prometheus.series.values().all(|samples| !samples.contains_key(&old));
            difference.target.starts_with("leaving") && (is_between || is_given_up) && ends(prometheus, old) && ends(tern, new)
        },
    },
    Rule {
        name: "no Content-Type",
        reason: "Prometheus 2 takes it for text; Prometheus 3 and Tern fail the scrape unless the job has a fallback_scrape_protocol",
        applies: |difference| difference.target.starts_with("untyped") && difference.says(difference.turn, "up", 0.0),
    },
    Rule {
        name: "a target's own up",
        reason: "Prometheus writes it in the place of its own; Tern calls it exported_up, so that up always says whether the scrape succeeded",
        applies: |difference| difference.target.starts_with("own-up") && matches!(difference.name(), "up" | "exported_up"),
    },
    Rule {
        name: "markers of a body that fails half-way",
        reason: "Prometheus does not end the series that it had read before the failure, so they look alive for five minutes, and one scrape later it \
                 ends some that it never stored; Tern ends at once all that were alive",
        applies: |difference| {
            let mut written = [difference.prometheus, difference.tern].into_iter().flatten();
            let is_marker = written.all(|written| written == Written::StaleMarker);
            let fails_half_way = |turn| difference.says(turn, "up", 0.0) && !difference.says(turn, "scrape_samples_scraped", 0.0);
            let turn = if difference.tern.is_some() { difference.turn } else { difference.turn - 1 };
            is_marker && fails_half_way(turn)
        },
    },
    Rule {
        name: "texts that become one series",
        reason: "Prometheus counts in scrape_series_added each new text of series that metric_relabel_configs make equal; Tern counts series",
        applies: |difference| difference.target.starts_with("relabelled") && difference.name() == "scrape_series_added",
    },
];

/// What was excused, and how often.
#[derive(Default)]
pub struct Rules {
    renamed: usize,
    excused: BTreeMap<&'static str, (usize, &'static str)>,
}

impl Rules {
    /// Gives the bounds of histograms and the quantiles of summaries in texts the form that Prometheus 3 gives them.
    pub fn rename(&mut self, all: &mut [Series]) {
        let is_text = |series: &&mut Series| series.labels.iter().any(|(name, value)| name == "job" && value == "histograms");
        for series in all.iter_mut().filter(is_text) {
            for (_, value) in series.labels.iter_mut().filter(|(name, _)| name == "le" || name == "quantile") {
                let canonical = match value.as_str() {
                    "1" => "1.0",
                    "0.50" => "0.5",
                    _ => continue,
                };
                self.renamed += 1;
                *value = canonical.to_owned();
            }
        }
    }

    /// Whether a rule knows this difference.
    pub fn excuse(&mut self, difference: &Difference) -> bool {
        let rule = RULES.iter().find(|rule| (rule.applies)(difference));
        if let Some(rule) = rule {
            self.excused.entry(rule.name).or_insert((0, rule.reason)).0 += 1;
        }
        rule.is_some()
    }

    pub fn report(&self) -> String {
        let mut text = format!("{} series: Prometheus 3 writes le=\"1.0\" for le=\"1\", so that all formats agree\n", self.renamed);
        for (name, (count, reason)) in &self.excused {
            let _ = writeln!(text, "{count} samples: {name}: {reason}");
        }
        text
    }
}
