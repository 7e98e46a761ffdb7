//! Role `service`: each port at the name that the cluster's DNS knows.

use model::labels::LabelSet;
use serde_json::Value;

use crate::discovery::json::{DiscoveryError, MetaLabels, address, list, text};
use crate::discovery::limits::DiscoveryBudget;
use crate::target_group::ADDRESS;

use super::cluster::{PREFIX, object_labels};

pub fn service_labels(service: &Value) -> LabelSet {
    let mut meta = MetaLabels::new(PREFIX);
    meta.set("namespace", text(service, "/metadata/namespace"));
    object_labels(&mut meta, service, "service");
    meta.labels
}

pub fn targets(service: &Value, mut budget: DiscoveryBudget) -> Result<Vec<LabelSet>, DiscoveryError> {
    let host = format!("{}.{}.svc", text(service, "/metadata/name"), text(service, "/metadata/namespace"));
    let load_balancer_ips = load_balancer_ips(service);
    let target = |port: &Value| {
        let mut meta = MetaLabels::new(PREFIX);
        meta.set_all(port, &[("service_port_name", "/name"), ("service_port_number", "/port"), ("service_port_protocol", "/protocol")]);
        let service_type = text(service, "/spec/type");
        match service_type.as_str() {
            "ExternalName" => meta.set("service_external_name", text(service, "/spec/externalName")),
            _ => meta.set("service_cluster_ip", text(service, "/spec/clusterIP")),
        }
        if service_type == "LoadBalancer" {
            meta.set("service_loadbalancer_ip", &load_balancer_ips);
        }
        meta.set("service_type", service_type);
        meta.labels.set(ADDRESS, address(&host, text(port, "/port")));
        meta.labels
    };
    budget.collect(list(service, "/spec/ports").iter().map(target))
}

/// The load balancer IPs from the status, or else the requested one.
fn load_balancer_ips(service: &Value) -> String {
    let ips = list(service, "/status/loadBalancer/ingress").iter().map(|ingress| text(ingress, "/ip"));
    let reported = ips.filter(|ip| !ip.is_empty()).collect::<Vec<_>>().join(",");
    if reported.is_empty() { text(service, "/spec/loadBalancerIP") } else { reported }
}
