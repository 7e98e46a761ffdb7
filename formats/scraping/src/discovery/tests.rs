//! Shortened responses of the real services, and the targets that they produce.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use model::labels::LabelSet;
use proptest::prelude::*;

use crate::prometheus_config::kubernetes_sd::{AttachMetadata, KubernetesRole};
use crate::prometheus_config::service_discovery::DockerSd;
use crate::target_group::{ADDRESS, TargetGroup};

use super::kubernetes::{Cluster, Event, Item, Kind, ListReader, Object};
use super::limits::DiscoveryBudget;
use super::*;

fn ample() -> DiscoveryBudget {
    DiscoveryBudget::new(256 << 20)
}

/// Checks some labels of a target; the names are given without their prefix.
fn expect(target: &LabelSet, prefix: &str, expected: &[(&str, &str)]) {
    for (name, value) in expected {
        let name = if name.starts_with("__") || *name == "instance" { (*name).to_owned() } else { format!("{prefix}{name}") };
        assert_eq!(target.get(&name), *value, "{name} in {target:?}");
    }
}

#[test]
fn dns_records_have_a_port_or_get_one() {
    let records = [dns::DnsRecord::Srv { target: "a.b.".into(), port: 9 }, dns::DnsRecord::Address("::1".parse().unwrap())];
    let group = dns::group("n", &records, 80);
    expect(&group.targets[0], "__meta_dns_", &[(ADDRESS, "a.b:9"), ("name", "n"), ("srv_record_target", "a.b."), ("srv_record_port", "9")]);
    expect(&group.targets[1], "__meta_dns_", &[(ADDRESS, "[::1]:80"), ("srv_record_port", "")]);
}

#[test]
fn consul_services_have_framed_tags_and_the_worst_health() {
    let catalogue = br#"{"web": ["a", "b"], "db": ["a"]}"#;
    assert_eq!(consul::services(catalogue, &[], &["b".into()]).unwrap().collect::<Vec<_>>(), ["web"]);
    assert_eq!(consul::services(catalogue, &["db".into()], &[]).unwrap().collect::<Vec<_>>(), ["db"]);
    let body = br#"[{"Node": {"Node": "n1", "Address": "10.0.0.1", "Meta": {"rack-no": "7"}, "TaggedAddresses": {"lan": "10.0.0.1"}},
        "Service": {"ID": "web1", "Tags": ["a", "b"], "Address": "", "Port": 80, "Meta": {"v": "2"}},
        "Checks": [{"Status": "passing"}, {"Status": "warning"}]}]"#;
    let group = consul::group("web", "dc1", ",", body, ample()).unwrap();
    let expected = [
        (ADDRESS, "10.0.0.1:80"),
        ("tags", ",a,b,"),
        ("health", "warning"),
        ("metadata_rack_no", "7"),
        ("service_metadata_v", "2"),
        ("tagged_address_lan", "10.0.0.1"),
        ("service_port", "80"),
    ];
    expect(&group.targets[0], "__meta_consul_", &expected);
    expect(&group.labels, "__meta_consul_", &[("service", "web"), ("dc", "dc1")]);
}

const NETWORKS: &[u8] =
    br#"[{"Id": "n1", "Name": "front", "Scope": "local", "Internal": false, "Ingress": false, "Labels": {"a.b": "c"}}]"#;

#[test]
fn a_chain_of_shared_networks_is_followed_only_so_far() {
    let sharing =
        |number: usize| format!(r#"{{"Id": "{number}", "Names": ["/c"], "HostConfig": {{"NetworkMode": "container:{}"}}}},"#, number - 1);
    let first = r#"{"Id": "0", "Names": ["/c"], "NetworkSettings": {"Networks": {"n": {"IPAddress": "10.0.0.2"}}}}"#;
    let containers = format!("[{}{first}]", (1..100).map(sharing).collect::<String>());
    assert_eq!(docker::group(&DockerSd::default(), containers.as_bytes(), NETWORKS, ample()).unwrap().targets.len(), 16);
}

#[test]
fn containers_have_a_target_for_each_tcp_port() {
    let containers = br#"[
        {"Id": "c1", "Names": ["/web"], "Image": "i", "Labels": {"x.y": "z"}, "HostConfig": {"NetworkMode": "front"},
         "Ports": [{"PrivatePort": 80, "PublicPort": 8080, "IP": "0.0.0.0", "Type": "tcp"}, {"PrivatePort": 53, "Type": "udp"}],
         "NetworkSettings": {"Networks": {"z": {"IPAddress": "1.1.1.1", "NetworkID": "n2"}, "front": {"IPAddress": "10.0.0.2", "NetworkID": "n1"}}}},
        {"Id": "c2", "Names": ["/side"], "HostConfig": {"NetworkMode": "container:c1"}, "Ports": [], "NetworkSettings": {"Networks": {}}},
        {"Id": "c3", "Names": ["/host"], "HostConfig": {"NetworkMode": "host"}, "NetworkSettings": {"Networks": {"host": {"IPAddress": ""}}}}]"#;
    let group = docker::group(&DockerSd::default(), containers, NETWORKS, ample()).unwrap();
    let expected = [
        (ADDRESS, "10.0.0.2:80"),
        ("container_name", "/web"),
        ("container_label_x_y", "z"),
        ("network_name", "front"),
        ("network_label_a_b", "c"),
        ("network_ingress", "false"),
        ("port_public", "8080"),
        ("port_public_ip", "0.0.0.0"),
    ];
    expect(&group.targets[0], "__meta_docker_", &expected);
    expect(&group.targets[1], "__meta_docker_", &[(ADDRESS, "10.0.0.2:80"), ("container_name", "/side")]);
    expect(&group.targets[2], "__meta_docker_", &[(ADDRESS, "localhost")]);
    assert_eq!(group.targets.len(), 3);
}

#[test]
fn a_swarm_has_nodes_services_and_tasks() {
    let nodes = br#"[{"ID": "m1", "Spec": {"Role": "manager", "Availability": "active", "Labels": {"l": "1"}}, "Description": {"Hostname": "h",
        "Platform": {"Architecture": "x86_64", "OS": "linux"}, "Engine": {"EngineVersion": "29"}}, "Status": {"State": "ready", "Addr": "10.0.0.1"},
        "ManagerStatus": {"Leader": true, "Reachability": "reachable", "Addr": "10.0.0.1:2377"}}]"#;
    let expected = [(ADDRESS, "10.0.0.1:80"), ("node_manager_leader", "true"), ("node_label_l", "1"), ("node_engine_version", "29")];
    expect(&docker_swarm::nodes(80, nodes, ample()).unwrap().targets[0], "__meta_dockerswarm_", &expected);
    let services = br#"[{"ID": "s1", "Spec": {"Name": "web", "Mode": {"Replicated": {"Replicas": 2}}, "TaskTemplate": {"ContainerSpec": {"Image": "i"}}},
        "Endpoint": {"Ports": [{"Name": "http", "Protocol": "tcp", "PublishedPort": 8080, "PublishMode": "ingress"}],
        "VirtualIPs": [{"NetworkID": "n1", "Addr": "10.1.0.5/24"}]}}]"#;
    let service = docker_swarm::services(80, services, NETWORKS, ample()).unwrap();
    let expected =
        [(ADDRESS, "10.1.0.5:8080"), ("service_mode", "replicated"), ("service_endpoint_port_name", "http"), ("network_name", "front")];
    expect(&service.targets[0], "__meta_dockerswarm_", &expected);
    let tasks = br#"[{"ID": "t1", "ServiceID": "s1", "NodeID": "m1", "Slot": 2, "DesiredState": "running", "Status": {"State": "running",
        "ContainerStatus": {"ContainerID": "c"}, "PortStatus": {"Ports": [{"Protocol": "tcp", "PublishedPort": 90, "PublishMode": "host"}]}},
        "NetworksAttachments": [{"Network": {"ID": "n1"}, "Addresses": ["10.1.0.7/24"]}]}]"#;
    let group = docker_swarm::tasks(80, tasks, services, nodes, NETWORKS, ample()).unwrap();
    let addresses: Vec<&str> = group.targets.iter().map(|target| target.get(ADDRESS)).collect();
    assert_eq!(addresses, ["10.0.0.1:90", "10.1.0.7:8080"]);
    expect(&group.targets[1], "__meta_dockerswarm_", &[("task_slot", "2"), ("service_name", "web"), ("node_hostname", "h")]);
}

#[test]
fn instances_of_ec2_have_their_tags_and_zones() {
    let body = r#"<?xml version="1.0"?><DescribeInstancesResponse xmlns="http://ec2.amazonaws.com/doc/2016-11-15/"><reservationSet><item>
        <ownerId>o</ownerId><instancesSet><item><instanceId>i-1</instanceId><imageId>ami</imageId><instanceState><code>16</code><name>running</name>
        </instanceState><instanceType>t3</instanceType><placement><availabilityZone>eu-1a</availabilityZone></placement><vpcId>v</vpcId>
        <subnetId>s1</subnetId><privateIpAddress>10.0.0.9</privateIpAddress><networkInterfaceSet><item><subnetId>s1</subnetId></item><item>
        <subnetId>s2</subnetId></item></networkInterfaceSet><tagSet><item><key>team:x</key><value>core</value></item></tagSet></item>
        <item><instanceId>i-2</instanceId></item></instancesSet></item></reservationSet><nextToken>more</nextToken></DescribeInstancesResponse>"#;
    let page = ec2::page("eu", 80, &HashMap::from([("eu-1a".to_owned(), "z7".to_owned())]), body, &mut ample()).unwrap();
    let expected = [
        (ADDRESS, "10.0.0.9:80"),
        ("tag_team_x", "core"),
        ("availability_zone_id", "z7"),
        ("subnet_id", ",s1,s2,"),
        ("instance_state", "running"),
    ];
    expect(&page.targets[0], "__meta_ec2_", &expected);
    assert_eq!((page.targets.len(), page.next_token.as_deref()), (1, Some("more")));
    let error = "<Response><Errors><Error><Code>AuthFailure</Code><Message>no</Message></Error></Errors></Response>";
    assert_eq!(ec2::error_message(error).as_deref(), Some("AuthFailure: no"));
}

const POD: &str = r#"{"metadata": {"name": "cart-7f", "namespace": "shop", "uid": "u", "labels": {"app.io/name": "cart"}, "annotations": {"p/port": "9"},
    "ownerReferences": [{"kind": "ReplicaSet", "name": "cart-7", "controller": true}]},
    "spec": {"nodeName": "n1", "containers": [{"name": "main", "image": "i", "ports": [{"name": "http", "containerPort": 80, "protocol": "TCP"},
    {"name": "admin", "containerPort": 81, "protocol": "TCP"}]}], "initContainers": [{"name": "init", "image": "j"}]},
    "status": {"podIP": "10.2.0.7", "phase": "Running", "hostIP": "10.0.0.1", "conditions": [{"type": "Ready", "status": "True"}],
    "containerStatuses": [{"name": "main", "containerID": "containerd://c"}]}}"#;

fn list_of(object: &str) -> Vec<u8> {
    format!(r#"{{"kind": "List", "metadata": {{"resourceVersion": "5"}}, "items": [{object}]}}"#).into_bytes()
}

/// The items and the version of a list that arrives in pieces of `step` bytes.
fn read_list(body: &[u8], step: usize, budget: DiscoveryBudget) -> Result<(Vec<Item>, String), DiscoveryError> {
    let (mut reader, mut items) = (ListReader::default(), Vec::new());
    body.chunks(step).for_each(|piece| reader.push(piece, budget, |item| items.push(item)));
    reader.finish().map(|version| (items, version))
}

/// By kind and namespace, then by name.
#[derive(Default)]
struct Objects(BTreeMap<(Kind, String), BTreeMap<String, Arc<Object>>>);

impl Objects {
    fn add(&mut self, kind: Kind, list: &[u8]) -> Result<String, DiscoveryError> {
        let (items, version) = read_list(list, usize::MAX, ample())?;
        for Item { namespace, name, object } in items {
            self.0.entry((kind, namespace)).or_default().extend(object.map(|object| (name, Arc::new(object))));
        }
        Ok(version)
    }

    fn groups(&self, role: KubernetesRole, attach: &AttachMetadata, budget: DiscoveryBudget) -> Vec<Result<TargetGroup, String>> {
        let find = |kind, namespace: &str, name: &str| self.0.get(&(kind, namespace.to_owned()))?.get(name).cloned();
        let namespaces = self.0.iter().filter(|((kind, _), _)| *kind == role.kind());
        namespaces.flat_map(|(_, all)| Vec::from_iter(Cluster::new(&find, budget).groups(role, attach, all.values().cloned()))).collect()
    }
}

fn cluster() -> Objects {
    let mut cluster = Objects::default();
    let service = r#"{"metadata": {"name": "cart", "namespace": "shop", "labels": {"tier": "web"}},
        "spec": {"type": "ClusterIP", "clusterIP": "10.9.0.1", "ports": [{"name": "http", "port": 80, "protocol": "TCP"}]}}"#;
    let replica_set = r#"{"metadata": {"name": "cart-7", "namespace": "shop",
        "ownerReferences": [{"kind": "Deployment", "name": "cart", "controller": true}]}}"#;
    let node = r#"{"metadata": {"name": "n1", "labels": {"zone": "a"}}, "spec": {"providerID": "p"}, "status": {"addresses":
        [{"type": "Hostname", "address": "n1.local"}, {"type": "InternalIP", "address": "10.0.0.1"}],
        "conditions": [{"type": "Ready", "status": "True"}], "daemonEndpoints": {"kubeletEndpoint": {"Port": 10250}}}}"#;
    let endpoints = r#"{"metadata": {"name": "cart", "namespace": "shop"}, "subsets": [{"ports": [{"name": "http", "port": 80, "protocol": "TCP"}],
        "addresses": [{"ip": "10.2.0.7", "nodeName": "n1", "targetRef": {"kind": "Pod", "name": "cart-7f", "namespace": "shop"}}],
        "notReadyAddresses": [{"ip": "10.2.0.8"}]}]}"#;
    let slice = r#"{"metadata": {"name": "cart-x", "namespace": "shop", "labels": {"kubernetes.io/service-name": "cart"}}, "addressType": "IPv4",
        "ports": [{"name": "http", "port": 80, "protocol": "TCP"}], "endpoints": [{"addresses": ["10.2.0.7"], "conditions": {"ready": true},
        "nodeName": "n1", "zone": "a", "targetRef": {"kind": "Pod", "name": "cart-7f", "namespace": "shop"}}]}"#;
    let ingress = r#"{"metadata": {"name": "web", "namespace": "shop"}, "spec": {"ingressClassName": "nginx", "tls": [{"hosts": ["*.shop.example"]}],
        "rules": [{"host": "a.shop.example", "http": {"paths": [{"path": "/x"}, {}]}}, {"host": "b.example"}]}}"#;
    let objects = [
        (Kind::Pod, POD),
        (Kind::Service, service),
        (Kind::ReplicaSet, replica_set),
        (Kind::Node, node),
        (Kind::Endpoints, endpoints),
        (Kind::EndpointSlice, slice),
        (Kind::Ingress, ingress),
        (Kind::Namespace, r#"{"metadata": {"name": "shop", "labels": {"team": "core"}}}"#),
    ];
    for (kind, object) in objects {
        assert_eq!(cluster.add(kind, &list_of(object)).unwrap(), "5");
    }
    cluster
}

const META: &str = "__meta_kubernetes_";

#[test]
fn pods_have_a_target_for_each_port() {
    let attach = AttachMetadata { deployment: true, node: true, namespace: true, ..AttachMetadata::default() };
    let group = cluster().groups(KubernetesRole::Pod, &attach, ample()).remove(0).unwrap();
    let of_group = [
        ("namespace", "shop"),
        ("pod_name", "cart-7f"),
        ("pod_ready", "true"),
        ("pod_label_app_io_name", "cart"),
        ("pod_labelpresent_app_io_name", "true"),
        ("pod_annotation_p_port", "9"),
        ("pod_controller_kind", "ReplicaSet"),
        ("pod_deployment_name", "cart"),
        ("node_label_zone", "a"),
        ("namespace_label_team", "core"),
    ];
    expect(&group.labels, META, &of_group);
    let addresses: Vec<&str> = group.targets.iter().map(|target| target.get(ADDRESS)).collect();
    assert_eq!((group.source.as_str(), addresses), ("pod/shop/cart-7f", vec!["10.2.0.7:80", "10.2.0.7:81", "10.2.0.7"]));
    let of_first = [("pod_container_id", "containerd://c"), ("pod_container_port_number", "80"), ("pod_container_init", "false")];
    expect(&group.targets[0], META, &of_first);
}

#[test]
fn endpoints_and_slices_bring_the_labels_of_their_pods_and_services() {
    let cluster = cluster();
    let group = cluster.groups(KubernetesRole::Endpoints, &AttachMetadata::default(), ample()).remove(0).unwrap();
    expect(&group.labels, META, &[("endpoints_name", "cart"), ("service_label_tier", "web"), ("namespace", "shop")]);
    let addresses: Vec<&str> = group.targets.iter().map(|target| target.get(ADDRESS)).collect();
    assert_eq!(addresses, ["10.2.0.7:80", "10.2.0.8:80", "10.2.0.7:81"], "the last one is a port of the pod that no endpoint covers");
    expect(&group.targets[0], META, &[("endpoint_ready", "true"), ("pod_name", "cart-7f"), ("pod_container_port_name", "http")]);
    expect(&group.targets[1], META, &[("endpoint_ready", "false"), ("pod_name", "")]);
    let group = cluster.groups(KubernetesRole::EndpointSlice, &AttachMetadata::default(), ample()).remove(0).unwrap();
    expect(&group.labels, META, &[("endpointslice_name", "cart-x"), ("endpointslice_address_type", "IPv4"), ("service_name", "cart")]);
    let of_first =
        [("endpointslice_port", "80"), ("endpointslice_endpoint_conditions_ready", "true"), ("endpointslice_endpoint_zone", "a")];
    expect(&group.targets[0], META, &of_first);
    assert_eq!(group.targets.len(), 2);
}

#[test]
fn services_nodes_and_ingresses_are_targets_too() {
    let cluster = cluster();
    let first = |role| cluster.groups(role, &AttachMetadata::default(), ample()).remove(0).unwrap();
    let service = first(KubernetesRole::Service);
    expect(&service.targets[0], META, &[(ADDRESS, "cart.shop.svc:80"), ("service_cluster_ip", "10.9.0.1"), ("service_port_number", "80")]);
    let node = first(KubernetesRole::Node);
    expect(&node.targets[0], META, &[(ADDRESS, "10.0.0.1:10250"), ("instance", "n1"), ("node_address_Hostname", "n1.local")]);
    expect(&node.labels, META, &[("node_condition_ready", "true"), ("node_provider_id", "p")]);
    let ingress = first(KubernetesRole::Ingress);
    let found: Vec<_> = ingress
        .targets
        .iter()
        .map(|target| (target.get("__meta_kubernetes_ingress_scheme"), target.get("__meta_kubernetes_ingress_path")))
        .collect();
    assert_eq!(found, [("https", "/x"), ("https", "/"), ("http", "/")]);
}

#[test]
fn a_watch_changes_single_objects_and_says_when_to_list_again() {
    let event = |kind: &str, object: &str| Event::read(format!(r#"{{"type": "{kind}", "object": {object}}}"#).as_bytes(), ample());
    assert!(matches!(event("DELETED", POD).unwrap().0, Event::Deleted(item) if item.namespace == "shop" && item.name == "cart-7f"));
    assert_eq!(event("BOOKMARK", r#"{"metadata": {"resourceVersion": "9"}}"#).unwrap(), (Event::Bookmark, "9".into()));
    assert_eq!(event("ERROR", r#"{"code": 410}"#).unwrap().0, Event::Expired);
    assert!(event("ERROR", r#"{"code": 500, "message": "m"}"#).unwrap_err().to_string().ends_with("m"));
}

/// The sources of the groups that have targets, and the objects that are skipped.
fn found_and_skipped(cluster: &Objects, role: KubernetesRole, budget: DiscoveryBudget) -> (Vec<String>, Vec<String>) {
    let groups = cluster.groups(role, &AttachMetadata::default(), budget);
    let found = groups.iter().flatten().filter(|group| !group.targets.is_empty()).map(|group| group.source.clone()).collect();
    (found, groups.into_iter().filter_map(Result::err).collect())
}

#[test]
fn an_object_with_too_large_targets_is_skipped_by_itself() {
    // Has the fields of all roles.
    let object = |name: &str, size: usize| {
        let (long, many) = ("a".repeat(100 * size), vec!["{}"; size].join(","));
        format!(
            r#"{{"metadata": {{"name": "{name}"}}, "status": {{"podIP": "1"}}, "spec": {{"containers": [{{"image": "{long}", "ports": [{many}]}}],
            "clusterIP": "{long}", "ports": [{many}], "rules": [{{"host": "{long}", "http": {{"paths": [{many}]}}}}]}},
            "subsets": [{{"ports": [{many}], "addresses": [{{"ip": "{long}"}}]}}], "ports": [{many}], "endpoints": [{{"addresses": ["{long}"]}}]}}"#
        )
    };
    use KubernetesRole::{EndpointSlice, Endpoints, Ingress, Pod, Service};
    for role in [Pod, Service, Ingress, Endpoints, EndpointSlice] {
        let mut cluster = Objects::default();
        cluster.add(role.kind(), &list_of(&format!("{},{}", object("bad", 300), object("good", 1)))).unwrap();
        let expected = (vec![format!("{}/good", role.as_str())], vec!["bad".to_owned()]);
        assert_eq!(found_and_skipped(&cluster, role, DiscoveryBudget::new(4 << 20)), expected);
    }
}

#[test]
fn a_namespace_with_many_huge_objects_keeps_only_its_small_ones() {
    let service = |namespace: &str, name: &str, ports: usize| {
        let ports = vec!["{}"; ports].join(",");
        format!(r#"{{"metadata": {{"namespace": "{namespace}", "name": "{name}"}}, "spec": {{"ports": [{ports}]}}}}"#)
    };
    let mut services: Vec<String> = (0..8).map(|number| service("a", &number.to_string(), 600)).collect();
    services.extend([service("a", "medium", 200), service("a", "small", 1), service("b", "medium", 200)]);
    let mut cluster = Objects::default();
    cluster.add(Kind::Service, &list_of(&services.join(","))).unwrap();
    let (found, skipped) = found_and_skipped(&cluster, KubernetesRole::Service, DiscoveryBudget::new(16 << 20));
    assert_eq!(found, ["service/a/small", "service/b/medium"]);
    assert_eq!(skipped.len(), 9);
}

#[test]
fn a_namespace_whose_slices_keep_copying_a_large_service_is_given_up() {
    let slice = |namespace: &str, name: &str, service: &str| {
        let labels = format!(r#"{{"kubernetes.io/service-name": "{service}"}}"#);
        let endpoints = r#""ports": [{"port": 80}], "endpoints": [{"addresses": ["192.0.2.1"]}]"#;
        format!(r#"{{"metadata": {{"namespace": "{namespace}", "name": "{name}", "labels": {labels}}}, {endpoints}}}"#)
    };
    // Groups that count as small, groups that do not, and a field that becomes no label.
    for (field, bytes) in [("annotations", 100_000), ("annotations", 500_000), ("other", 400_000)] {
        let service = format!(r#"{{"metadata": {{"namespace": "a", "name": "large", "{field}": {{"x": "{}"}}}}}}"#, "x".repeat(bytes));
        let mut slices: Vec<String> = (0..600).map(|number| slice("a", &number.to_string(), "large")).collect();
        slices.extend([slice("a", "last", "none"), slice("b", "other", "none")]);
        let mut cluster = Objects::default();
        cluster.add(Kind::Service, &list_of(&service)).unwrap();
        cluster.add(Kind::EndpointSlice, &list_of(&slices.join(","))).unwrap();
        let (found, skipped) = found_and_skipped(&cluster, KubernetesRole::EndpointSlice, DiscoveryBudget::new(64 << 20));
        assert!(skipped.iter().any(|name| name.ends_with("a/last")), "{bytes}");
        assert!(found.iter().any(|name| name.ends_with("b/other")), "{bytes}");
        assert_eq!(found.len() + skipped.len(), 602);
    }
}

#[test]
fn a_slice_whose_pods_are_too_large_together_is_skipped_by_itself() {
    let pod = |number| POD.replace("cart-7f", &format!("{number}")).replace(r#""u""#, &format!("[{}0]", "{},".repeat(300)));
    let slice = |pods: usize| {
        let endpoint = |pod| serde_json::json!({"addresses": ["1"], "targetRef": {"kind": "Pod", "namespace": "shop", "name": pod}});
        serde_json::json!({"metadata": {"name": pods.to_string()}, "ports": [{}], "endpoints": Vec::from_iter((0..pods).map(endpoint))})
    };
    let mut cluster = Objects::default();
    cluster.add(Kind::Pod, &list_of(&Vec::from_iter((0..10).map(pod)).join(","))).unwrap();
    cluster.add(Kind::EndpointSlice, &list_of(&format!("{},{}", slice(10), slice(2)))).unwrap();
    let expected = (vec!["endpointslice/2".to_owned()], vec!["10".to_owned()]);
    assert_eq!(found_and_skipped(&cluster, KubernetesRole::EndpointSlice, DiscoveryBudget::new(16 << 20)), expected);
}

#[test]
fn an_object_that_cannot_be_parsed_is_skipped_by_itself() {
    for field in [r#"{"": 0},"#.repeat(5000) + "0", "[".repeat(130) + &"]".repeat(130), "1e999".to_owned()] {
        let bad = POD.replace("cart-7f", "bad").replace(r#""uid": "u""#, &format!(r#""x": [{field}]"#));
        let (items, _) = read_list(&list_of(&format!("{bad},{POD}")), 100, DiscoveryBudget::new(1 << 20)).unwrap();
        assert_eq!(Vec::from_iter(items.iter().map(|item| (&*item.name, item.object.is_some()))), [("bad", false), ("cart-7f", true)]);
    }
}

#[test]
fn a_list_may_arrive_in_any_pieces_but_must_be_whole() {
    let odd = POD.replace(r#""9""#, r#""]}\"[,\\""#);
    let body = format!(r#"{{"kind": "[", "items": [ {odd} , {POD} ], "metadata": {{"x": [{{}}], "resourceVersion": "5"}}}}"#).into_bytes();
    let whole = read_list(&body, usize::MAX, ample()).unwrap();
    assert_eq!((whole.0.iter().filter(|item| item.object.is_some()).count(), whole.1.as_str()), (2, "5"));
    assert!([1, 2, 7].into_iter().all(|step| read_list(&body, step, ample()).unwrap() == whole));
    assert!((0..body.len()).all(|end| read_list(&body[..end], usize::MAX, ample()).is_err()));
    assert!(read_list(br#"{"items": null}"#, 1, ample()).is_ok());
}

#[test]
fn ordinary_pods_fit_in_large_numbers() {
    // A hundredth of 50,000 pods with three targets each in a hundredth of the default budget.
    let managed = format!(r#""managedFields": [{}{{}}]"#, r#"{"f:a": {}},"#.repeat(100));
    let pod = |number: usize| POD.replace("cart-7f", &number.to_string()).replace("shop", &(number % 2).to_string());
    let pods: Vec<String> = (0..500).map(|number| pod(number).replace(r#""uid": "u""#, &managed)).collect();
    let budget = DiscoveryBudget::new((2 << 30) / 100);
    let mut cluster = Objects::default();
    cluster.add(Kind::Pod, &list_of(&pods.join(","))).unwrap();
    assert_eq!(found_and_skipped(&cluster, KubernetesRole::Pod, budget).0.len(), 500);
}

#[test]
fn labels_that_outlast_relabelling_are_charged_with_their_copies() {
    let fits = |name: &str| {
        let body = serde_json::json!([{"targets": vec!["a:1"; 40], "labels": {name: "%".repeat(5_500)}}]).to_string();
        target_list::read_answer("u", body.as_bytes(), DiscoveryBudget::new(1 << 20)).is_ok()
    };
    assert_eq!(["__meta_a", "a", "__metrics_path__"].map(fits), [true, false, false]);
}

#[test]
fn the_common_labels_of_a_group_are_limited() {
    let body = |bytes| serde_json::json!([{"labels": {"__meta_a": "x".repeat(bytes)}}]).to_string();
    assert_eq!([1 << 19, 1 << 20].map(|bytes| target_list::read_answer("u", body(bytes).as_bytes(), ample()).is_ok()), [true, false]);
}

#[test]
fn the_tree_of_xml_is_charged_before_it_is_built() {
    let fits = |items: usize| DiscoveryBudget::new(1 << 20).check_xml(&"<item>a</item>".repeat(items)).is_ok();
    assert_eq!([1_000, 10_000].map(fits), [true, false]);
}

#[test]
fn instances_of_ec2_are_charged_as_they_are_built() {
    let (owner, instances) = ("o".repeat(10_000), "<item><privateIpAddress>1</privateIpAddress></item>".repeat(1000));
    let body =
        format!("<r><reservationSet><item><ownerId>{owner}</ownerId><instancesSet>{instances}</instancesSet></item></reservationSet></r>");
    assert!(ec2::page("r", 1, &HashMap::new(), &body, &mut DiscoveryBudget::new(1 << 20)).is_err());
}

proptest! {
    #[test]
    fn damaged_answers_are_no_panic(place: usize, byte in "[\\[\\]{}\":,0nt]") {
        let mut pod = POD.to_owned();
        let place = (0..=place % pod.len()).rev().find(|place| pod.is_char_boundary(*place)).unwrap();
        pod.replace_range(place..place + 1, &byte);
        for (kind, role) in [(Kind::Pod, KubernetesRole::Pod), (Kind::Service, KubernetesRole::Service), (Kind::Ingress, KubernetesRole::Ingress)] {
            let mut cluster = Objects::default();
            if cluster.add(kind, &list_of(&pod)).is_ok() {
                cluster.groups(role, &AttachMetadata::default(), ample());
            }
        }
        let _ = consul::group("a", "b", ",", format!("[{pod}]").as_bytes(), ample());
        let _ = docker::group(&DockerSd::default(), format!("[{pod}]").as_bytes(), b"[]", ample());
        let _ = target_list::read_answer("u", pod.as_bytes(), ample());
        let _ = ec2::page("r", 1, &HashMap::new(), &pod, &mut ample());
    }
}

#[test]
fn external_names_become_label_names() {
    assert_eq!(super::json::sanitized("app.kubernetes.io/né"), "app_kubernetes_io_n_");
}

#[test]
fn instances_nodes_and_attributes_count_against_the_budget() {
    let (budget, list) = (DiscoveryBudget::new(1 << 20), |count| format!("[{}]", vec!["{}"; count].join(",")));
    for (count, fits) in [(10, true), (1000, false)] {
        assert_eq!(consul::group("a", "b", ",", list(count).as_bytes(), budget).is_ok(), fits);
        assert_eq!(docker_swarm::nodes(80, list(count).as_bytes(), budget).is_ok(), fits);
        assert_eq!(budget.check_xml(&format!("<a>{}</a>", "<b a='>' c = 'd'/>".repeat(count))).is_ok(), fits);
    }
    assert!(budget.check_xml(&"<value>a='b'</value>".repeat(1000)).is_ok(), "the text of a tag has no attributes");
}

#[test]
fn a_long_string_is_not_quoted_and_takes_no_other_service_along() {
    let long = "a".repeat(2 << 20);
    let errors = [
        target_list::read_answer("url", format!(r#"[{{"{long}": 1}}]"#).as_bytes(), ample()).err(),
        target_list::read_answer("url", format!(r#"[{{"labels": {{"{long}": 1}}}}]"#).as_bytes(), ample()).err(),
        Objects::default().add(Kind::Pod, format!(r#"{{"message": "{long}"}}"#).as_bytes()).err(),
        ec2::page("r", 80, &HashMap::new(), &format!("<a><nextToken>{long}</nextToken></a>"), &mut ample()).err(),
    ];
    assert_eq!(errors.map(|error| error.is_some_and(|error| error.0.len() < 400)), [true; 4]);
    let catalogue = format!(r#"{{"{long}": [], "good": [], "tagged": ["{long}"]}}"#);
    assert!(consul::services(catalogue.as_bytes(), &[], &[]).unwrap().eq(["good", "tagged"]));
}

#[test]
fn what_becomes_no_label_is_not_kept() {
    let kept = |object: &str| read_list(&list_of(object), usize::MAX, ample()).unwrap().0;
    let shadowed = r#"{"metadata": {"resourceVersion": "1", "annotations": {"a-b": "1", "a.b": "2", "a_b": "3", "c": "", "d": 0}}}"#;
    assert_eq!(kept(shadowed), kept(r#"{"metadata": {"resourceVersion": "2", "annotations": {"a_b": "3", "c": ""}}}"#));
    let reference = |namespace: &str| kept(&format!(r#"{{"endpoints": [{{"targetRef": {{"namespace": "{namespace}"}}}}]}}"#));
    assert!(reference(&"x".repeat(10_000)) == reference("") && reference("x") != reference(""));
}

#[test]
fn the_answers_of_a_docker_engine_share_one_budget_of_which_an_object_gets_a_part() {
    let budget = DiscoveryBudget::new(1_500_000);
    let answer = |objects: usize, labels: usize| {
        let labels = serde_json::Map::from_iter((0..labels).map(|number| (format!("l{number}"), "1".into())));
        serde_json::to_vec(&vec![serde_json::json!({"Labels": labels}); objects]).unwrap()
    };
    let (many, large, none) = (answer(20, 500), answer(1, 2000), answer(0, 0));
    for (first, networks, fits) in [(&many, &none, true), (&many, &many, false), (&large, &none, false), (&none, &large, false)] {
        assert_eq!(docker::group(&DockerSd::default(), first, networks, budget).is_ok(), fits);
        assert_eq!(docker_swarm::services(80, first, networks, budget).is_ok(), fits);
        assert_eq!(docker_swarm::tasks(80, b"[]", b"[]", first, networks, budget).is_ok(), fits);
    }
}
