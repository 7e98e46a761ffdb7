//! Discovery against servers that fail in part.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use scraping::prometheus_config::Setting;
use scraping::prometheus_config::setting::Context;
use scraping::target_group::TargetGroup;
use tern_jepsen::wait;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::packed::PackedGroups;
use super::{Discoverer, DiscoveryManager, Provider};
use crate::system::mutex::Mutex;

const LIMIT: Duration = Duration::from_secs(60);
/// In place of a body: the request gets no answer.
const HANG: &str = "hang";

/// Answers a request line with a body, or else with status 403. Returns its address and the request lines so far.
async fn serve(answer: fn(&str) -> Option<&'static str>) -> (String, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let (address, requests) = (listener.local_addr().expect("an address").to_string(), Arc::new(Mutex::new(Vec::new())));
    let seen = Arc::clone(&requests);
    tokio::spawn(async move {
        let mut hanging = Vec::new();
        while let Ok((stream, _)) = listener.accept().await {
            let (mut stream, mut head) = (BufReader::new(stream), String::new());
            while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await.is_ok_and(|length| length > 0) {}
            let line = head.lines().next().unwrap_or_default().to_owned();
            let (status, body) = answer(&line).map_or((403, ""), |body| (200, body));
            seen.lock().push(line);
            if body == HANG {
                hanging.push(stream);
                continue;
            }
            let response = format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            let _ = stream.write_all(response.as_bytes()).await;
        }
    });
    (address, requests)
}

fn section<T: Setting>(text: &str) -> Box<T> {
    Box::new(T::read(&yaml::parse(text).expect("YAML"), &Context::default()).expect("a section"))
}

fn group(source: &str) -> TargetGroup {
    TargetGroup { source: source.to_owned(), targets: vec![TargetGroup::target("h:1")], ..TargetGroup::default() }
}

fn manager() -> DiscoveryManager {
    DiscoveryManager::new(16 << 20, Arc::default())
}

async fn groups_when(discoverer: &Discoverer, is_ready: impl Fn(&[TargetGroup]) -> bool) -> Vec<TargetGroup> {
    let look = || {
        let groups = Vec::from_iter(discoverer.groups().unwrap_or_default().groups());
        std::future::ready(if is_ready(&groups) { Ok(groups) } else { Err(format!("{groups:?}")) })
    };
    wait::until("the groups", LIMIT, look).await.expect("the groups")
}

/// The first result of a new leader that has inherited `known`.
async fn first_result(provider: Provider, known: Vec<TargetGroup>) -> Vec<TargetGroup> {
    let discoverer = manager().begin(provider, Some(Arc::new(PackedGroups::from_iter(known.clone()))));
    groups_when(&discoverer, |groups| groups != known).await
}

fn sources(groups: &[TargetGroup]) -> Vec<&str> {
    groups.iter().map(|group| group.source.as_str()).collect()
}

#[tokio::test]
async fn a_consul_service_fails_alone_and_keeps_its_targets() {
    fn answer(line: &str) -> Option<&'static str> {
        if line.contains("/catalog/") { Some(r#"{"failing": [], "new": []}"#) } else { line.contains("/service/new").then_some("[]") }
    }
    let (address, _) = serve(answer).await;
    let provider = Provider::Consul(section(&format!("{{server: '{address}', datacenter: one}}")));
    assert_eq!(sources(&first_result(provider, vec![group("failing"), group("gone")]).await), ["failing", "new"]);
}

#[tokio::test]
async fn a_kubernetes_namespace_fails_alone_and_keeps_its_targets() {
    const PODS: &str = r#"{"metadata": {"resourceVersion": "1"}, "items": [{"metadata": {"namespace": "a", "name": "new"}}]}"#;
    let (address, _) = serve(|line| line.contains("/namespaces/a/pods?resourceVersion").then_some(PODS)).await;
    let provider = Provider::Kubernetes(section(&format!("{{api_server: 'http://{address}', role: pod, namespaces: {{names: [a, b]}}}}")));
    let pod = |namespace: &str| {
        let mut pod = group(&format!("pod/{namespace}/old"));
        pod.labels.set("__meta_kubernetes_namespace", namespace);
        pod
    };
    assert_eq!(sources(&first_result(provider, vec![pod("a"), pod("b")]).await), ["pod/a/new", "pod/b/old"]);
}

#[tokio::test]
async fn a_kubernetes_list_may_be_longer_than_all_limits() {
    static LIST: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| {
        let pod = |name| format!(r#"{{"metadata": {{"namespace": "a", "name": "{name}"}}, "env": ["{}"]}}"#, "x".repeat(400_000));
        format!(r#"{{"items": [{}]}}"#, Vec::from_iter((0..25).map(pod)).join(","))
    });
    let (address, _) = serve(|line| line.contains("pods?resourceVersion").then_some(&LIST)).await;
    let provider = Provider::Kubernetes(section(&format!("{{api_server: 'http://{address}', role: pod}}")));
    groups_when(&DiscoveryManager::new(1 << 20, Arc::default()).begin(provider, None), |groups| groups.len() == 25).await;
}

#[tokio::test]
async fn sections_share_lists_unless_their_credentials_differ() {
    let (address, requests) = serve(|line| Some(if line.contains("watch=1") { HANG } else { r#"{"items": [{}]}"# })).await;
    let (manager, mut running, mut lists) = (manager(), Vec::new(), Vec::new());
    for more in ["role: endpoints", "role: pod", "role: endpointslice", "role: pod, authorization: {credentials: other}"] {
        let discoverer = manager.begin(Provider::Kubernetes(section(&format!("{{api_server: 'http://{address}', {more}}}"))), None);
        groups_when(&discoverer, |groups| !groups.is_empty()).await;
        running.push(discoverer);
        lists.push(requests.lock().iter().filter(|line| !line.contains("watch=1")).count());
    }
    assert_eq!(lists, [3, 3, 4, 5]);
}

#[tokio::test]
async fn a_namespace_is_built_again_when_an_object_outside_it_changes() {
    static STEP: AtomicUsize = AtomicUsize::new(0);
    const SLICES: &str = r#"{"items": [
        {"metadata": {"namespace": "a", "name": "s"}, "ports": [{}], "endpoints": [{"addresses": ["1"], "nodeName": "n"}]},
        {"metadata": {"namespace": "b", "name": "s"}, "ports": [{}],
         "endpoints": [{"addresses": ["1"], "targetRef": {"kind": "Pod", "namespace": "c", "name": "p"}}]}]}"#;
    let (address, _) = serve(|line| match STEP.load(Ordering::SeqCst) {
        _ if line.contains("watch=1") => None,
        step if step < 3 && line.contains("/endpointslices") => Some(SLICES),
        1.. if line.contains("/nodes") => Some(r#"{"items": [{"metadata": {"name": "n"}}]}"#),
        2.. if line.contains("/pods") => Some(r#"{"items": [{"metadata": {"namespace": "c", "name": "p"}}]}"#),
        _ => Some(r#"{"items": []}"#),
    })
    .await;
    let config = format!("{{api_server: 'http://{address}', role: endpointslice, attach_metadata: {{node: true}}}}");
    let discoverer = manager().begin(Provider::Kubernetes(section(&config)), None);
    for (at, label) in [(0, "__address__"), (0, "__meta_kubernetes_node_name"), (1, "__meta_kubernetes_pod_name")] {
        groups_when(&discoverer, |groups| groups.get(at).is_some_and(|group| group.targets[0].contains(label))).await;
        STEP.fetch_add(1, Ordering::SeqCst);
    }
    groups_when(&discoverer, <[_]>::is_empty).await;
}

#[tokio::test]
async fn a_namespace_that_is_slow_to_build_delays_no_other() {
    static LIST: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| {
        let slice = |namespace: &str, name: usize, size: usize| {
            let (ports, endpoints) = (vec![0; size], [serde_json::json!({"addresses": vec!["1"; size]})]);
            serde_json::json!({"metadata": {"namespace": namespace, "name": name.to_string()}, "ports": ports, "endpoints": endpoints})
        };
        serde_json::json!({"items": Vec::from_iter((0..15).map(|name| slice("a", name, 100)).chain([slice("b", 0, 1)]))}).to_string()
    });
    let (address, _) = serve(|line| match () {
        () if line.contains("watch=1") => Some(HANG),
        () => Some(if line.contains("/endpointslices") { &LIST } else { r#"{"items": []}"# }),
    })
    .await;
    let provider = Provider::Kubernetes(section(&format!("{{api_server: 'http://{address}', role: endpointslice}}")));
    let discoverer = DiscoveryManager::new(256 << 20, Arc::default()).begin(provider, None);
    assert_eq!(sources(&groups_when(&discoverer, |groups| !groups.is_empty()).await), ["endpointslice/b/0"]);
    groups_when(&discoverer, |groups| groups.len() > 1).await;
}

#[tokio::test]
async fn many_tags_or_a_long_name_of_one_consul_service_hide_no_other() {
    static CATALOG: std::sync::LazyLock<String> =
        std::sync::LazyLock::new(|| serde_json::json!({"a".repeat(200_000): [], "good": [], "tagged": vec![""; 300_000]}).to_string());
    let (address, _) = serve(|line| Some(if line.contains("/catalog/") { &CATALOG } else { "[]" })).await;
    let provider = Provider::Consul(section(&format!("{{server: '{address}', datacenter: one}}")));
    assert_eq!(sources(&first_result(provider, Vec::new()).await), ["good", "tagged"]);
}

#[tokio::test]
async fn ec2_keeps_the_ids_of_zones_that_cannot_be_listed() {
    const INSTANCES: &str = "<r><reservationSet><item><instancesSet><item><privateIpAddress>10.0.0.1</privateIpAddress>
        <placement><availabilityZone>a</availabilityZone></placement></item></instancesSet></item></reservationSet></r>";
    let (address, _) = serve(|line| line.contains("DescribeInstances").then_some(INSTANCES)).await;
    let provider = Provider::Ec2(section(&format!("{{endpoint: 'http://{address}', region: r, access_key: a, secret_key: s}}")));
    let mut known = group("r");
    known.targets[0].set("__meta_ec2_availability_zone", "a");
    known.targets[0].set("__meta_ec2_availability_zone_id", "az1");
    assert_eq!(first_result(provider, vec![known]).await[0].targets[0].get("__meta_ec2_availability_zone_id"), "az1");
}

#[tokio::test]
async fn a_watch_that_ends_at_once_has_failed() {
    let (address, requests) = serve(|line| Some(if line.contains("watch=1") { "" } else { r#"{"items": []}"# })).await;
    let provider = Provider::Kubernetes(section(&format!("{{api_server: 'http://{address}', role: pod}}")));
    let _discoverer = manager().begin(provider, None);
    // Only a failure, with its pause, leads to a second list.
    let look = || {
        let lists = requests.lock().iter().filter(|line| !line.contains("watch=1")).count();
        std::future::ready(if lists > 1 { Ok(()) } else { Err(format!("{lists} lists")) })
    };
    wait::until("a second list", LIMIT, look).await.expect("a second list");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_node_parses_a_large_answer_only_for_a_section_without_targets() {
    if !crate::system::is_alone_or_run_alone() {
        return;
    }
    let (address, requests) = serve(|line| match line.split(' ').nth(1)? {
        path if path.starts_with("/v1/catalog") => Some(r#"{"s": []}"#),
        _ => Some(format!(r#"[{{"Node": {{"Address": "new"}}, "Service": {{"Port": 1}}}}]{}"#, " ".repeat(1 << 20)).leak()),
    })
    .await;
    model::heap::set_holder_bytes_max(4 << 20);
    let provider = || Provider::Consul(section(&format!("{{server: '{address}', datacenter: d, refresh_interval: 1s}}")));
    let address_of = |groups: Vec<TargetGroup>| groups[0].targets[0].get("__address__").to_owned();
    let managers = [manager(), manager()];
    let with_targets = managers[0].begin(provider(), Some(Arc::new(PackedGroups::from_iter([group("s")]))));
    // Until its second refresh has begun.
    while requests.lock().len() < 3 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(address_of(groups_when(&with_targets, |groups| !groups.is_empty()).await), "h:1");
    let without = managers[1].begin(provider(), None);
    assert_eq!(address_of(groups_when(&without, |groups| !groups.is_empty()).await), "new:1");
}
