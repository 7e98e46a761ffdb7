//! Turns the section `alerting.alertmanagers` and its discovered targets into the URLs to which alerts are posted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::labels::LabelSet;

use crate::prometheus_config::alerting::AlertmanagerConfig;
use crate::relabel::relabel;
use crate::scrape_target::scrape_url;
use crate::target_group::ADDRESS;

const SCHEME: &str = "__scheme__";
const PATH: &str = "__alerts_path__";
/// A URL is a label of the node's own metrics, and is logged with every failure.
pub const URL_BYTES_MAX: usize = 2048;

/// URLs, each once. None is longer than [`URL_BYTES_MAX`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AlertmanagerUrls {
    pub active: BTreeSet<String>,
    /// Those that `relabel_configs` dropped.
    pub dropped: BTreeSet<String>,
    /// Addresses that are invalid, or whose URL is too long.
    pub failed: BTreeSet<String>,
}

/// The URLs of one section, from the labels of each target's group and its own. Source: Prometheus `notifier/alertmanager.go`.
pub fn alertmanager_urls(config: &AlertmanagerConfig, targets: impl Iterator<Item = (Arc<LabelSet>, LabelSet)>) -> AlertmanagerUrls {
    let mut urls = AlertmanagerUrls::default();
    for (group, target) in targets {
        let mut labels = target.clone();
        labels.set(SCHEME, config.scheme.as_str());
        labels.set(PATH, format!("/{}/api/v2/alerts", config.path_prefix.trim_matches('/')).replace("//", "/"));
        labels.extend(group.iter().filter(|(name, _)| !target.contains(name)));
        labels.retain(|_, value| !value.is_empty());
        let discovered = url(&labels);
        if !relabel(&config.relabel_configs, &mut labels) {
            insert(&mut urls.dropped, shortened(&discovered));
            continue;
        }
        let (address, url) = (labels.get(ADDRESS), url(&labels));
        match address.is_empty() || address.contains('/') || url.len() > URL_BYTES_MAX {
            true => insert(&mut urls.failed, shortened(address)),
            false => insert(&mut urls.active, url),
        }
    }
    urls
}

/// Discovery may find millions of targets. Far fewer get alerts.
fn insert(urls: &mut BTreeSet<String>, url: String) {
    const URLS_MAX: usize = 30_000;
    if urls.len() < URLS_MAX {
        urls.insert(url);
    }
}

fn shortened(text: &str) -> String {
    text[..text.floor_char_boundary(URL_BYTES_MAX)].to_owned()
}

fn url(labels: &LabelSet) -> String {
    scrape_url(labels.get(SCHEME), labels.get(ADDRESS), labels.get(PATH), &BTreeMap::new())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prometheus_config::setting::{Context, Setting};
    use crate::target_group::TargetGroup;

    fn urls(section: &str, groups: &str) -> AlertmanagerUrls {
        let config = AlertmanagerConfig::read(&yaml::parse(section).expect("YAML"), &Context::default()).expect("a section");
        let groups = yaml::parse(groups).expect("YAML");
        let groups: Vec<_> = groups.elements().expect("a list").iter().map(|group| TargetGroup::read(group).expect("a group")).collect();
        alertmanager_urls(&config, groups.into_iter().flat_map(TargetGroup::into_targets))
    }

    #[test]
    fn addresses_are_made_as_prometheus_makes_them() {
        let groups = "[{targets: [a:9093, b:9093, a:9093]}, {targets: [c:1], labels: {__scheme__: https, __alerts_path__: /x}}]";
        let urls = urls("{path_prefix: am/, relabel_configs: [{source_labels: [__address__], regex: 'b:.*', action: drop}]}", groups);
        assert_eq!(urls.active.iter().collect::<Vec<_>>(), ["http://a:9093/am/api/v2/alerts", "https://c:1/x"]);
        assert_eq!(urls.dropped.iter().collect::<Vec<_>>(), ["http://b:9093/am/api/v2/alerts"]);
    }

    #[test]
    fn what_is_no_address_is_named() {
        let urls = urls("{scheme: https, relabel_configs: [{target_label: __address__, replacement: 'a/b'}]}", "[{targets: [a:1]}]");
        assert_eq!((urls.active.len(), urls.failed.first().map(String::as_str)), (0, Some("a/b")));
    }

    #[test]
    fn an_empty_label_is_no_label() {
        let urls = urls("{relabel_configs: [{action: labelmap, regex: 'own(.*)'}]}", "[{targets: [a:1], labels: {own__address__: ''}}]");
        assert_eq!(urls.active.iter().collect::<Vec<_>>(), ["http://a:1/api/v2/alerts"]);
    }

    #[test]
    fn a_long_url_gets_no_alerts_and_is_not_kept_whole() {
        let long = "x".repeat(10_000);
        let groups = format!("[{{targets: [a:1, b:1], labels: {{__alerts_path__: /{long}}}}}, {{targets: [{long}]}}]");
        let urls = urls("{relabel_configs: [{source_labels: [__address__], regex: 'b:.*', action: drop}]}", &groups);
        assert_eq!((urls.active.len(), urls.dropped.len(), urls.failed.len()), (0, 1, 2));
        assert!(urls.dropped.iter().chain(&urls.failed).all(|text| text.len() <= URL_BYTES_MAX));
    }
}
