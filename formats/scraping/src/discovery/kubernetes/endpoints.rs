//! Role `endpoints`: the older list of a service's addresses.

use model::labels::LabelSet;
use serde_json::Value;

use crate::discovery::json::{DiscoveryError, MetaLabels, address, list, text};
use crate::target_group::ADDRESS;

use super::cluster::{Cluster, PREFIX, key, object_labels};
use super::endpoint_pods::EndpointPods;
use super::object::Kind;
use super::service::service_labels;

pub fn endpoints_labels(cluster: &Cluster<'_>, endpoints: &Value) -> LabelSet {
    let mut meta = MetaLabels::new(PREFIX);
    meta.set("namespace", text(endpoints, "/metadata/namespace"));
    // The service of the same name.
    if let Some(service) = cluster.get(Kind::Service, &key(endpoints)) {
        meta.add(&service_labels(&service));
    }
    object_labels(&mut meta, endpoints, "endpoints");
    meta.labels
}

pub fn add_targets(endpoints: &Value, pods: &mut EndpointPods<'_>) -> Result<(), DiscoveryError> {
    for subset in list(endpoints, "/subsets") {
        for port in list(subset, "/ports") {
            for (addresses, ready) in [("/addresses", "true"), ("/notReadyAddresses", "false")] {
                for endpoint in list(subset, addresses) {
                    let mut meta = MetaLabels::new(PREFIX);
                    meta.set_all(port, &[("endpoint_port_name", "/name"), ("endpoint_port_protocol", "/protocol")]);
                    meta.set("endpoint_ready", ready);
                    let fields = [
                        ("endpoint_address_target_kind", "/targetRef/kind"),
                        ("endpoint_address_target_name", "/targetRef/name"),
                        ("endpoint_node_name", "/nodeName"),
                        ("endpoint_hostname", "/hostname"),
                    ];
                    meta.set_all(endpoint, &fields);
                    let number = text(port, "/port");
                    meta.labels.set(ADDRESS, address(&text(endpoint, "/ip"), &number));
                    pods.add(meta, endpoint.pointer("/targetRef"), &text(endpoint, "/nodeName"), &number)?;
                }
            }
        }
    }
    Ok(())
}
