//! `discovery/`: lists of targets.

use scraping::discovery::limits::DiscoveryBudget;
use scraping::discovery::target_list::{read_answer, read_file};
use scraping::target_group::TargetGroup;

use crate::support::{folder, text};

#[test]
fn lists_of_targets_are_read_whole_or_refused() {
    let Some(folder) = folder().map(|folder| folder.join("discovery")) else { return };
    let read = |file: &str| read_file(file, &text(&folder.join(file)), DiscoveryBudget::new(1 << 20));
    let shape = |groups: Vec<TargetGroup>| groups.iter().map(|group| (group.targets.len(), group.labels.len())).collect::<Vec<_>>();
    for (file, expected) in [
        ("valid.json", vec![(2, 2), (1, 1)]),
        ("valid.yml", vec![(2, 2), (1, 1)]),
        ("valid2.yml", vec![(1, 1), (1, 3), (1, 2)]),
        ("valid3.yml", vec![(2, 2), (1, 1)]),
    ] {
        assert_eq!(shape(read(file).unwrap()), expected, "{file}");
    }
    for file in ["invalid_nil.json", "invalid_nil.yml"] {
        assert!(read(file).is_err(), "{file}");
    }
    let groups = read_answer("http://x/", text(&folder.join("http_sd.good.json")).as_bytes(), DiscoveryBudget::new(1 << 20)).unwrap();
    assert_eq!((groups[0].source.as_str(), groups[0].labels.get("__meta_url")), ("http://x/:0", "http://x/"));
}
