//! Discovery against servers that fail in part.

use std::sync::Arc;
use std::time::Duration;

use scraping::prometheus_config::Setting;
use scraping::prometheus_config::setting::Context;
use scraping::target_group::TargetGroup;
use tern_jepsen::wait;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::{Discoverer, Provider};
use crate::system::mutex::Mutex;

const LIMIT: Duration = Duration::from_secs(60);

/// Answers a request line with a body, or else with status 403. Returns its address and the request lines so far.
async fn serve(answer: fn(&str) -> Option<&'static str>) -> (String, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let (address, requests) = (listener.local_addr().expect("an address").to_string(), Arc::new(Mutex::new(Vec::new())));
    let seen = Arc::clone(&requests);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (mut stream, mut head) = (BufReader::new(stream), String::new());
            while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await.is_ok_and(|length| length > 0) {}
            let line = head.lines().next().unwrap_or_default().to_owned();
            let (status, body) = answer(&line).map_or((403, ""), |body| (200, body));
            seen.lock().push(line);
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

/// The first result of a new leader that has inherited `known`.
async fn first_result(provider: Provider, known: Vec<TargetGroup>) -> Vec<TargetGroup> {
    let known = Arc::new(known);
    let discoverer = Discoverer::begin(provider, Some(Arc::clone(&known)), Arc::default(), 16 << 20);
    let look = || std::future::ready(discoverer.groups().filter(|groups| *groups != known).ok_or_else(String::new));
    wait::until("a result", LIMIT, look).await.expect("a result").to_vec()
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
    assert_eq!(sources(&first_result(provider, vec![group("failing"), group("gone")]).await), ["new", "failing"]);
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
async fn large_kubernetes_lists_all_arrive_in_turns() {
    static PADDED: std::sync::LazyLock<[String; 5]> = std::sync::LazyLock::new(|| {
        let list =
            |namespace| format!(r#"{{"items": [{{"metadata": {{"namespace": "n{namespace}", "name": "p"}}}}]{}}}"#, " ".repeat(3 << 20));
        std::array::from_fn(list)
    });
    let list_of =
        |line: &str| (0..5).find(|namespace| line.contains(&format!("/n{namespace}/pods?resourceVersion"))).map(|at| PADDED[at].as_str());
    let (address, _) = serve(list_of).await;
    let config = format!("{{api_server: 'http://{address}', role: pod, namespaces: {{names: [n0, n1, n2, n3, n4]}}}}");
    let discoverer = Discoverer::begin(Provider::Kubernetes(section(&config)), None, Arc::default(), 16 << 20);
    let look = || std::future::ready(discoverer.groups().filter(|groups| groups.len() == 5).ok_or_else(String::new));
    wait::until("the pods of all namespaces", LIMIT, look).await.expect("all pods");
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
    let _discoverer = Discoverer::begin(provider, None, Arc::default(), 16 << 20);
    // Only a failure, with its pause, leads to a second list.
    let look = || {
        let lists = requests.lock().iter().filter(|line| !line.contains("watch=1")).count();
        std::future::ready(if lists > 1 { Ok(()) } else { Err(format!("{lists} lists")) })
    };
    wait::until("a second list", LIMIT, look).await.expect("a second list");
}
