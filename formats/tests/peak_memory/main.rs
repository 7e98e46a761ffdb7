//! For any body, the peak memory of decoding stays within a multiple of its length, or within what was reserved.
//!
//! Decoders of requests come from the table of the fuzz targets, with their seeds, so a new one is tested without being listed here.

#[path = "../../../promql/tests/peak_memory/allocator.rs"]
mod allocator;
#[path = "../properties/mod.rs"]
mod properties;
mod grow;
mod budget;

use std::path::Path;
use std::time::Duration;

use formats::columns::SampleColumns;
use model::labels::LabelSet;
use scraping::discovery::limits::DiscoveryBudget;
use scraping::discovery::{consul, docker, docker_swarm, target_list};
use scraping::exposition::Format;
use scraping::prometheus_config::setting::Context;
use scraping::prometheus_config::{Global, ScrapeConfig};
use scraping::scrape_target::{Batch, Scrape, ScrapeResponse, ScrapeState, targets_of};
use scraping::target_group::TargetGroup;

use allocator::peak_of;
use grow::{delimited, field};

const MIB: usize = 1 << 20;

fn seeds(target: &str) -> Vec<Vec<u8>> {
    let folder = std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/seeds").join(target)).expect("a folder of seeds");
    folder.map(|entry| std::fs::read(entry.expect("listed").path()).expect("readable")).collect()
}

fn check(name: &str, inputs: impl Iterator<Item = (String, Vec<u8>)>, bytes_max: impl Fn(usize) -> usize, read: impl Fn(&[u8])) {
    let mut tried = 0;
    for (how, input) in inputs {
        let peak = peak_of(|| read(&input));
        assert!(peak <= bytes_max(input.len()), "{name}, {how}: {} KiB take {} MiB", input.len() >> 10, peak / MIB);
        tried += 1;
    }
    assert!(tried > 0, "{name}: no input was made");
}

/// The properties also build a batch and read it again, which takes several times what was staged. A text of 12 000 bytes that is copied
/// for each of thousands of repetitions is still far beyond the bound.
#[test]
fn decoders_of_requests() {
    // Uncompressing has its limits as arguments, and its seeds are not made of texts and parts.
    for (name, property) in properties::PROPERTIES.into_iter().filter(|(name, _)| *name != "decompression") {
        let inputs = seeds(name).into_iter().flat_map(|seed| {
            // The first byte may select a variant.
            let first = seed.first().copied().unwrap_or_default();
            let behind_first =
                grow::messages(seed.get(1..).unwrap_or_default()).map(move |(how, body)| (how, [vec![first], body].concat()));
            grow::messages(&seed).chain(behind_first).step_by(3).chain(grow::texts(&seed, 100))
        });
        check(name, inputs, |bytes| 24 * MIB + 300 * bytes, property);
    }
}

/// A request of remote write 2.0 with 10 000 series of so many metrics, each with the same records attached.
fn request_with(metrics: usize, attached: &[u8]) -> Vec<u8> {
    let symbols = [&b""[..], b"__name__", &[b'h'; 30_000], b"a", &[b'e'; 120]].map(|symbol| field(4, symbol)).concat();
    let names = (0..metrics).flat_map(|number| field(4, format!("m{number}").as_bytes()));
    let series = (0..10_000).flat_map(|number| {
        let name = 5 + number % metrics;
        field(5, &[&field(1, &[1, name as u8 | 0x80, (name >> 7) as u8]), &field(2, &[0x10, 1]), attached].concat())
    });
    symbols.into_iter().chain(names).chain(series).collect()
}

#[test]
fn symbols_that_every_series_names() {
    let decode = |body: &[u8]| formats::remote_write::v2::decode(body, &mut SampleColumns::new());
    let attached = [("help", field(5, &[0x18, 2])), ("unit", field(5, &[0x20, 2])), ("exemplars", field(4, &field(1, &[3, 4])).repeat(9))];
    let inputs = attached.iter().map(|(how, attached)| (how.to_string(), request_with(10_000, attached)));
    check("remote write 2.0", inputs, |bytes| 3 * MIB + 10 * bytes, |body| drop(decode(body)));
    for (how, attached) in &attached {
        assert_eq!(decode(&request_with(20, attached)), Ok(()), "series of a few metrics may take turns with a long {how}");
    }
}

fn job(settings: &str) -> ScrapeConfig {
    let config = yaml::parse(&format!("job_name: j\n{settings}")).expect("valid YAML");
    ScrapeConfig::read_effective(&config, &Global::default(), &Context::default()).expect("a valid job")
}

/// One scrape that is granted 2 MiB, by a store that keeps the labels of each series.
fn scrape(job: &ScrapeConfig, target_label: &str, format: Format, body: &[u8]) {
    let labels = [("long", target_label)].into_iter().collect();
    let target =
        targets_of(job, &[TargetGroup { labels, targets: vec![TargetGroup::target("h:1")], ..TargetGroup::default() }]).active.remove(0);
    let scrape = Scrape { job, target: &target, time_ms: 0, duration: Duration::ZERO };
    let (mut left, mut stored) = (2 * MIB, String::new());
    let reserve = &mut |bytes| left.checked_sub(bytes).map(|rest| left = rest).ok_or_else(String::new);
    let store = &mut |labels: &LabelSet| labels.iter().for_each(|(_, value)| stored.push_str(value));
    ScrapeState::new(1).apply(&scrape, Ok(ScrapeResponse { format, body, reserve }), store, &mut Batch::default());
}

#[test]
fn pages_of_targets() {
    let bytes_max = |bytes| 6 * MIB + 64 * bytes;
    let composite =
        b"# TYPE h histogram\nh{a=\"b\"} {count:1,sum:2,bucket:[1:1,2:1,+Inf:1]} # {t=\"x\"} 1 1 # {u=\"y\"} 1 1\n# EOF\n".to_vec();
    let label = field(1, &[field(1, b"a"), field(2, b"b")].concat());
    let bucket = field(3, &[&[0x08, 1][..], &field(3, &label)].concat());
    let histogram = field(7, &[bucket, field(12, &[0x10, 1]), field(13, &[2])].concat());
    let family = [field(1, b"h"), field(2, b"help"), vec![0x18, 4], field(4, &[label, histogram].concat())].concat();
    for job in ["", "convert_classic_histograms_to_nhcb: true\nscrape_native_histograms: true"].map(job) {
        for format in [Format::Text, Format::OpenMetrics] {
            let pages = seeds("exposition").into_iter().chain([composite.clone()]).flat_map(|seed| grow::texts(&seed, 40));
            check("text", pages, bytes_max, |body| scrape(&job, "", format, body));
        }
        let families = grow::messages(&family).map(|(how, family)| (how, delimited(&family)));
        check("protobuf", families, bytes_max, |body| scrape(&job, "", Format::Protobuf, body));
    }
    let series: String = (0..10_000).map(|number| format!("m{number} 1\n")).collect();
    let page = [("a long label of the target".to_owned(), series.into_bytes())].into_iter();
    check("text", page, bytes_max, |body| scrape(&job(""), &"t".repeat(12_000), Format::Text, body));
}

#[test]
fn answers_of_service_discovery() {
    let (budget, job) = (DiscoveryBudget::new(4 * MIB), job(""));
    let bytes_max = |_| 16 * MIB;
    let list = br#"[{"labels":{"a":"b"},"targets":["a:1","b:1","c:1"]},{},{"targets":["d:1"]}]"#;
    check("http_sd", grow::texts(list, 300), bytes_max, |body| {
        drop(target_list::read_answer("http://list/", body, budget).map(|groups| targets_of(&job, &groups)));
    });
    let object = br#"[{"Names":["n"],"Labels":{"a":"b"},"Spec":{"Labels":{"a":"b"}},"NetworkSettings":{"Networks":{"n":{}}},
        "Ports":[{"Type":"tcp"},{"Type":"tcp"},{}],"Endpoint":{"VirtualIPs":[{},{},{}],"Ports":[{"Protocol":"tcp"},{"Protocol":"tcp"},{}]}}]"#;
    check("Docker and Consul", grow::texts(object, 600), bytes_max, |body| {
        if budget.check_json(body).is_ok() {
            drop(docker::group(&Default::default(), body, b"[]", budget));
            drop(docker_swarm::services(80, body, b"[]", budget));
            drop(docker_swarm::nodes(80, body, budget));
            drop(consul::group("service", "dc", ",", body, budget));
        }
    });
}

#[test]
fn files_of_service_discovery() {
    let budget = DiscoveryBudget::new(16 * MIB);
    let labels: String = (0..400_000).map(|number| format!("l{number:x},")).collect();
    let files = [
        ("targets", format!("- targets: [{}]", "a,".repeat(MIB))),
        ("fewer targets", format!("- targets: [{}]", "a,".repeat(200_000))),
        ("aliases", format!("- targets: [&a {}, {}]", "a".repeat(63), "*a,".repeat(MIB))),
        ("groups", format!("[{}]", "{},".repeat(MIB))),
        ("labels", format!("- labels: {{{labels}}}")),
    ];
    let read = |text: &[u8]| target_list::read_file("a.yml", str::from_utf8(text).expect("UTF-8"), budget);
    let refuse = |text: &[u8]| assert!(read(text).is_err_and(|error| error.0.contains("scraping.discovery_bytes_max")));
    check("file_sd", files.into_iter().map(|(how, text)| (how.to_owned(), text.into())), |_| 32 * MIB, refuse);
    let ordinary = "- {targets: ['10.0.0.1:9100'], labels: {rack: '7', zone: a, team: b}}\n".repeat(1500);
    assert_eq!(read(ordinary.as_bytes()).map(|groups| groups.len()), Ok(1500));
}

#[test]
fn aliases_of_yaml() {
    let text = format!("a: &a {}\nb: [{}]", "x".repeat(10_000), "*a,".repeat(10_000));
    assert!(yaml::parse(&text).is_err_and(|error| error.message.contains("aliases")), "40 kB must not stand for 100 MB");
}
