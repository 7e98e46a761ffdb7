//! `targets.yaml` and `samples.yaml`

use model::labels::LabelSet;
use scraping::duration;
use scraping::prometheus_config::setting::Context;
use scraping::prometheus_config::{Global, ScrapeConfig};
use scraping::scrape_target::{stored_labels, targets_of};
use scraping::target_group::TargetGroup;
use yaml::Node;

use crate::relabel::names;
use crate::support::{all, cases, field, is_true, labels};

fn job(config: &Node) -> ScrapeConfig {
    ScrapeConfig::read_effective(config, &Global::default(), &Context::default()).unwrap_or_else(|error| panic!("{error}"))
}

#[test]
fn discovered_targets_become_what_prometheus_scrapes() {
    all(cases("targets.yaml"), |case| {
        let common = case.get("group").map(labels).unwrap_or_default();
        let group = TargetGroup { labels: common, targets: vec![labels(case.get("target").unwrap())], ..TargetGroup::default() };
        let targets = targets_of(&job(case.get("config").unwrap()), &[group]);
        if let Some((_, failure)) = &targets.first_failure {
            let reason = failure.to_string();
            return if case.get("failed").is_some() { Ok(()) } else { Err(reason) };
        }
        let Some(target) = targets.active.first() else {
            return if is_true(case, "dropped") && targets.dropped.len() == 1 { Ok(()) } else { Err("it was dropped".into()) };
        };
        let found = (&target.labels, target.url.as_str(), duration::format(target.interval), duration::format(target.timeout));
        let expected = case.get("labels").map(labels).ok_or("it should not be scraped")?;
        let (interval, timeout) = (field(case, "interval").to_owned(), field(case, "timeout").to_owned());
        if found == (&expected, field(case, "url"), interval, timeout) { Ok(()) } else { Err(format!("{found:?}")) }
    });
}

/// The case as a scrape config.
fn job_of(case: &Node) -> ScrapeConfig {
    let mut entries = vec![("job_name", Node::from_text("j")), ("honor_labels", Node::plain(is_true(case, "honor_labels")))];
    if let Some(rules) = case.get("rules") {
        entries.push(("metric_relabel_configs", rules.clone()));
    }
    if names(case) == model::labels::NameValidation::Legacy {
        entries.push(("metric_name_validation_scheme", Node::from_text("legacy")));
    }
    let limits = case.get("limits").and_then(Node::entries).unwrap_or_default();
    entries.extend(limits.iter().map(|(key, limit)| (key.name.as_str(), limit.clone())));
    job(&yaml::parse(&yaml::write(&Node::from_entries(entries))).unwrap())
}

#[test]
fn exposed_samples_become_the_stored_series() {
    all(cases("samples.yaml"), |case| {
        let (target, exposed) = (labels(case.get("target").unwrap()), labels(case.get("exposed").unwrap()));
        let expected = case.get("stored").map(labels);
        match stored_labels(&job_of(case), &target, &exposed).map_err(|error| error.to_string()) {
            Err(reason) if !field(case, "failed").is_empty() => {
                let is_named = reason.contains(field(case, "failed"));
                if is_named { Ok(()) } else { Err(format!("the reason is {reason:?}")) }
            }
            Ok(None) if is_true(case, "dropped") => Ok(()),
            Ok(stored) if stored == expected && expected.is_some() => Ok(()),
            other => Err(format!("{other:?}, not {expected:?}")),
        }
    });
}

#[test]
fn the_phase_of_a_target_never_changes() {
    let groups = [TargetGroup { targets: vec![TargetGroup::target("h:1")], ..TargetGroup::default() }];
    let config = yaml::parse("job_name: j").unwrap();
    let first = targets_of(&job(&config), &groups).active.remove(0);
    assert_eq!(first.labels, [("instance", "h:1"), ("job", "j")].into_iter().collect::<LabelSet>());
    // This number is the same on every node and in every version.
    assert_eq!(first.phase_ms(), 38_377);
}
