//! Role `endpointslice`: parts of a service's addresses.

use std::rc::Rc;

use model::labels::LabelSet;
use serde_json::Value;

use crate::discovery::json::{DiscoveryError, MetaLabels, address, list, text, texts};
use crate::target_group::ADDRESS;

use super::cluster::{Cluster, PREFIX, namespaced, object_labels};
use super::endpoint_pods::EndpointPods;
use super::object::Kind;
use super::service::service_labels;

/// The service that a slice belongs to.
fn service_of(cluster: &Cluster<'_>, slice: &Value) -> Option<Rc<Value>> {
    let name = text(slice, "/metadata/labels/kubernetes.io~1service-name");
    cluster.get(Kind::Service, &namespaced(&text(slice, "/metadata/namespace"), &name))
}

pub fn slice_labels(cluster: &Cluster<'_>, slice: &Value) -> LabelSet {
    let mut meta = MetaLabels::new(PREFIX);
    meta.set("namespace", text(slice, "/metadata/namespace"));
    meta.set("endpointslice_address_type", text(slice, "/addressType"));
    object_labels(&mut meta, slice, "endpointslice");
    if let Some(service) = service_of(cluster, slice) {
        meta.add(&service_labels(&service));
    }
    meta.labels
}

/// A dual-stack service has each endpoint twice; only those of its primary IP family are used.
fn is_second_family(cluster: &Cluster<'_>, slice: &Value) -> bool {
    service_of(cluster, slice).is_some_and(|service| {
        let is_dual = matches!(text(&service, "/spec/ipFamilyPolicy").as_str(), "PreferDualStack" | "RequireDualStack");
        let first = text(&service, "/spec/ipFamilies/0");
        is_dual && !first.is_empty() && first != text(slice, "/addressType")
    })
}

pub fn add_targets(slice: &Value, pods: &mut EndpointPods<'_>) -> Result<(), DiscoveryError> {
    if is_second_family(pods.cluster, slice) {
        return Ok(());
    }
    for endpoint in list(slice, "/endpoints") {
        let ips: Vec<&str> = list(endpoint, "/addresses").iter().filter_map(Value::as_str).collect();
        // Only targets are charged, so no loop may run without making one.
        for port in list(slice, "/ports").iter().take_while(|_| !ips.is_empty()) {
            for &ip in &ips {
                let number = text(port, "/port");
                let mut meta = endpoint_labels(endpoint, port);
                meta.labels.set(ADDRESS, if number.is_empty() { ip.to_owned() } else { address(ip, &number) });
                pods.add(meta, endpoint.pointer("/targetRef"), &text(endpoint, "/nodeName"), &number)?;
            }
        }
    }
    Ok(())
}

fn endpoint_labels(endpoint: &Value, port: &Value) -> MetaLabels<'static> {
    let mut meta = MetaLabels::new(PREFIX);
    let of_port = [
        ("endpointslice_port", "/port"),
        ("endpointslice_port_name", "/name"),
        ("endpointslice_port_protocol", "/protocol"),
        ("endpointslice_port_app_protocol", "/appProtocol"),
    ];
    let of_endpoint = [
        ("endpointslice_endpoint_conditions_ready", "/conditions/ready"),
        ("endpointslice_endpoint_conditions_serving", "/conditions/serving"),
        ("endpointslice_endpoint_conditions_terminating", "/conditions/terminating"),
        ("endpointslice_endpoint_hostname", "/hostname"),
        ("endpointslice_endpoint_node_name", "/nodeName"),
        ("endpointslice_endpoint_zone", "/zone"),
        ("endpointslice_address_target_kind", "/targetRef/kind"),
        ("endpointslice_address_target_name", "/targetRef/name"),
    ];
    meta.set_all(port, &of_port);
    meta.set_all(endpoint, &of_endpoint);
    meta.set_map("endpointslice_endpoint_topology_", endpoint, "/deprecatedTopology");
    meta.set_keys("endpointslice_endpoint_topology_present_", texts(endpoint, "/deprecatedTopology").map(|(name, _)| (name, "true")));
    meta
}
