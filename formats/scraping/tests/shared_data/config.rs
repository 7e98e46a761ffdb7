//! `config/`: whole configuration files, valid and invalid, and the resulting jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use model::labels::NameValidation;
use proptest::prelude::*;
use scraping::duration;
use scraping::exposition::Escaping;
use scraping::prometheus_config::service_discovery::OTHER_KINDS;
use scraping::prometheus_config::setting::Context;
use scraping::prometheus_config::{Config, Disk, Files, HttpConfig, ScrapeConfig, Setting};
use yaml::{Kind, Node};

use crate::support::{all, field, folder, text};

/// The same document without kinds of discovery that we lack, which `conf.good.yml` and `roundtrip.good.yml`
/// use all of.
fn without_other_kinds(node: &Node) -> Node {
    let is_other = |name: &str| name.strip_suffix("_sd_configs").is_some_and(|kind| OTHER_KINDS.contains(&kind));
    let kind = match &node.kind {
        Kind::Map(entries) => {
            let kept = entries.iter().filter(|(key, _)| !is_other(&key.name));
            Kind::Map(kept.map(|(key, node)| (key.clone(), without_other_kinds(node))).collect())
        }
        Kind::List(elements) => Kind::List(elements.iter().map(without_other_kinds).collect()),
        other => other.clone(),
    };
    Node { position: node.position, kind }
}

/// The disk, with those kinds taken out of files that use them.
struct KnownKinds;

impl Files for KnownKinds {
    fn read(&self, path: &Path) -> io::Result<String> {
        let text = Disk.read(path)?;
        let uses_others = OTHER_KINDS.iter().any(|kind| text.contains(&format!("{kind}_sd_configs")));
        let tree = if uses_others { yaml::parse(&text).ok() } else { None };
        Ok(tree.map_or(text, |tree| yaml::write(&without_other_kinds(&tree))))
    }

    fn matching(&self, pattern: &Path) -> io::Result<Vec<PathBuf>> {
        Disk.matching(pattern)
    }

    fn variable(&self, name: &str) -> Option<String> {
        Disk.variable(name)
    }
}

fn load(path: &Path) -> Result<Config, String> {
    Config::load(path, &KnownKinds).map_err(|error| error.to_string())
}

/// Files that must be rejected, with the reason.
fn invalid(folder: &Path) -> BTreeMap<String, String> {
    let rows = text(&folder.join("invalid.tsv"));
    rows.lines().skip(1).filter_map(|row| row.split_once('\t')).map(|(file, reason)| (file.to_owned(), reason.to_owned())).collect()
}

fn files(folder: &Path) -> Vec<String> {
    let names = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let is_config = |name: &String| (name.ends_with(".yml") || name.ends_with(".yaml")) && name != "effective.yaml";
    names.filter(is_config).collect::<BTreeSet<_>>().into_iter().collect()
}

#[test]
fn files_are_taken_and_refused_as_prometheus_does() {
    let Some(folder) = folder().map(|folder| folder.join("config")) else { return };
    let invalid = invalid(&folder);
    let cases = files(&folder).into_iter().map(|file| (file.clone(), file)).collect();
    all(cases, |file: &String| match (load(&folder.join(file)), invalid.get(file)) {
        (Ok(_), Some(reason)) => Err(format!("accepted in spite of {reason}")),
        (Err(error), None) => Err(error),
        (Err(error), Some(reason)) => {
            println!("{reason}\n    {}", error.replace(folder.to_str().unwrap(), ""));
            if error.contains(":0: ") { Err(format!("no line: {error}")) } else { Ok(()) }
        }
        (Ok(_), None) => Ok(()),
    });
}

#[test]
fn http_settings_are_taken_and_refused_as_prometheus_does() {
    let Some(folder) = folder().map(|folder| folder.join("config")) else { return };
    let invalid = invalid(&folder);
    let cases = files(&folder.join("http")).into_iter().map(|file| (file.clone(), file)).collect();
    all(cases, |file: &String| {
        let tree = yaml::parse(&text(&folder.join("http").join(file))).unwrap();
        match (HttpConfig::read(&tree, &Context::default()), invalid.get(&format!("http/{file}"))) {
            (Ok(_), Some(reason)) => Err(format!("accepted in spite of {reason}")),
            (Err(error), None) => Err(error.to_string()),
            _ => Ok(()),
        }
    });
}

fn effective(job: &ScrapeConfig) -> BTreeMap<&'static str, String> {
    let is_on = |switch: Option<bool>| switch.unwrap().to_string();
    BTreeMap::from([
        ("interval", duration::format(job.scrape_interval)),
        ("timeout", duration::format(job.scrape_timeout)),
        ("accept", job.accept_header()),
        ("validation", if job.names() == NameValidation::Utf8 { "utf8" } else { "legacy" }.to_owned()),
        ("escaping", job.metric_name_escaping_scheme.unwrap_or(Escaping::AllowUtf8).as_str().to_owned()),
        ("native_histograms", is_on(job.scrape_native_histograms)),
        ("classic_too", is_on(job.always_scrape_classic_histograms)),
        ("convert_to_nhcb", is_on(job.convert_classic_histograms_to_nhcb)),
        ("extra_metrics", is_on(job.extra_scrape_metrics)),
    ])
}

#[test]
fn jobs_come_to_what_they_do_in_prometheus() {
    let Some(folder) = folder().map(|folder| folder.join("config")) else { return };
    let tree = yaml::parse(&text(&folder.join("effective.yaml"))).unwrap();
    let cases = tree.entries().unwrap().iter().map(|(file, jobs)| (file.name.clone(), (file.name.clone(), jobs.clone()))).collect();
    all(cases, |(file, jobs): &(String, Node)| {
        let config = load(&folder.join(file))?;
        let names: Vec<&str> = config.own_scrape_configs().iter().map(|job| job.job_name.as_str()).collect();
        let expected: Vec<&str> = jobs.entries().unwrap().iter().map(|(name, _)| name.name.as_str()).collect();
        if names != expected {
            return Err(format!("jobs {names:?}, not {expected:?}"));
        }
        for (job, (name, expected)) in config.own_scrape_configs().iter().zip(jobs.entries().unwrap()) {
            for (what, value) in effective(job) {
                if field(expected, what) != value {
                    return Err(format!("{}: {what} is {value}, not {}", name.name, field(expected, what)));
                }
            }
        }
        Ok(())
    });
}

#[test]
fn the_effective_configuration_reads_back_and_hides_secrets() {
    let Some(folder) = folder().map(|folder| folder.join("config")) else { return };
    let invalid = invalid(&folder);
    // A label value that contains a dollar after expansion is printed as it is, as in Prometheus.
    let reads_back = |file: &String| !invalid.contains_key(file) && file != "external_labels.good.yml";
    let cases = files(&folder).into_iter().filter(reads_back).map(|file| (file.clone(), file)).collect();
    all(cases, |file: &String| {
        let path = folder.join(file);
        let shown = load(&path)?.to_yaml();
        if shown.contains("mysecret") || shown.contains("testAppSecret") {
            return Err(format!("a secret is shown:\n{shown}"));
        }
        let again = Config::parse(&path, &shown, &KnownKinds).map_err(|error| format!("{error}\n{shown}"))?.to_yaml();
        if again == shown { Ok(()) } else { Err(format!("{again}\nis not\n{shown}")) }
    });
}

#[test]
fn external_labels_take_variables() {
    let config = Config::parse(Path::new("x.yml"), "global: {external_labels: {a: \"$${X}$NONE\", b: $NONE}}", &Disk).unwrap();
    assert_eq!(config.global.external_labels, BTreeMap::from([("a".to_owned(), "${X}".to_owned())]));
    assert_eq!(config.warnings.len(), 2);
}

#[test]
fn errors_say_where_and_what_to_change() {
    let error = |text: &str| Config::parse(Path::new("p.yml"), text, &Disk).unwrap_err().to_string();
    let job = "scrape_configs:\n  - job_name: a\n    ";
    assert_eq!(
        error(&format!("{job}scrape_intervall: 5s")),
        "p.yml:3: the field \"scrape_intervall\" is unknown in this section; did you mean scrape_interval?"
    );
    let shown = |typo| {
        let config = Config::parse(Path::new("p.yml"), &format!("{job}basic_auth: {{username: u, {typo}}}"), &Disk);
        config.map_or_else(|error| error.to_string(), |config| format!("{:?}", config.warnings))
    };
    for shown in ["password:hunter2", "password=hunter2", "password hunter2"].map(shown) {
        assert!(shown.contains("write a colon and a space after password") && !shown.contains("hunter2"), "{shown}");
    }
    for typo in ["password: *hunter2", "passwrod:hunter2"] {
        assert!(!shown(typo).contains("hunter2"), "{typo}");
    }
    for typo in ["X-Key:hunter2", "X-Key hunter2"] {
        assert!(!error(&format!("{job}http_headers: {{{typo}}}")).contains("hunter2"), "{typo}");
    }
    assert!(error(&format!("{job}gce_sd_configs: [{{}}]")).starts_with("p.yml:3: gce_sd_configs is not supported; let a small program"));
    assert!(error(&format!("{job}scrape_interval: soon")).starts_with("p.yml:3: expected a duration such as 15s"));
}

/// Small files that use many sections, for damage.
const FRAGILE: [&str; 3] = ["conf.good.yml", "external_labels.good.yml", "kubernetes_selectors_endpoints.good.yml"];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]
    #[test]
    fn a_damaged_configuration_is_no_panic(file in prop::sample::select(FRAGILE.to_vec()), place: usize, inserted in "[\\[\\]{}:,&*!|>\"$ \n0a-]{1,3}") {
        let Some(folder) = folder().map(|folder| folder.join("config")) else { return Ok(()) };
        let mut text = KnownKinds.read(&folder.join(file)).unwrap();
        let place = (0..=place % text.len()).rev().find(|place| text.is_char_boundary(*place)).unwrap_or(0);
        text.insert_str(place, &inserted);
        if let Ok(config) = Config::parse(&folder.join(file), &text, &KnownKinds) {
            config.to_yaml();
        }
    }
}
