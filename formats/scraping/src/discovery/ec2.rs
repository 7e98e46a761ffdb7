//! Amazon's EC2: the XML of `DescribeInstances` and `DescribeAvailabilityZones` (API version 2016-11-15).

use std::collections::{HashMap, HashSet};

use model::labels::LabelSet;
use roxmltree::{Document, Node};

use crate::target_group::{ADDRESS, TargetGroup};

use super::json::{DiscoveryError, MetaLabels, STRING_BYTES_MAX, address};
use super::limits::DiscoveryBudget;

/// One page of instances.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Page {
    pub targets: Vec<LabelSet>,
    /// To be sent as `NextToken` for the next page.
    pub next_token: Option<String>,
}

fn document(body: &str) -> Result<Document<'_>, DiscoveryError> {
    let document = Document::parse(body).map_err(|error| DiscoveryError(format!("the answer of EC2 is no valid XML: {error}")))?;
    if document.descendants().filter_map(|node| node.text()).any(|text| text.len() > STRING_BYTES_MAX) {
        return Err(DiscoveryError(format!("a text in the answer of EC2 has more than {STRING_BYTES_MAX} bytes; check the endpoint")));
    }
    Ok(document)
}

/// The child element at a path of names.
fn child<'a, 'i>(node: Node<'a, 'i>, path: &str) -> Option<Node<'a, 'i>> {
    path.split('/').try_fold(node, |node, name| node.children().find(|child| child.has_tag_name(name) || child.tag_name().name() == name))
}

fn text(node: Node<'_, '_>, path: &str) -> String {
    child(node, path).and_then(|node| node.text()).unwrap_or_default().to_owned()
}

/// The `item` elements of a set.
fn items<'a, 'i>(node: Node<'a, 'i>, path: &str) -> impl Iterator<Item = Node<'a, 'i>> {
    child(node, path).into_iter().flat_map(|set| set.children()).filter(|child| child.tag_name().name() == "item")
}

/// The service's error message, if the response is an error.
pub fn error_message(body: &str) -> Option<String> {
    let document = document(body).ok()?;
    let error = document.descendants().find(|node| node.tag_name().name() == "Error")?;
    Some(format!("{}: {}", text(error, "Code"), text(error, "Message")))
}

/// From the names of availability zones to their ids.
pub fn zone_ids(body: &str) -> Result<HashMap<String, String>, DiscoveryError> {
    let document = document(body)?;
    Ok(items(document.root_element(), "availabilityZoneInfo").map(|zone| (text(zone, "zoneName"), text(zone, "zoneId"))).collect())
}

/// All pages together as one group.
pub fn group(region: &str, targets: Vec<LabelSet>) -> TargetGroup {
    TargetGroup { source: region.to_owned(), targets, ..TargetGroup::default() }
}

/// Reads one page.
pub fn page(
    region: &str,
    port: u16,
    zones: &HashMap<String, String>,
    body: &str,
    budget: &mut DiscoveryBudget,
) -> Result<Page, DiscoveryError> {
    let document = document(body)?;
    let root = document.root_element();
    let mut page = Page { targets: Vec::new(), next_token: Some(text(root, "nextToken")).filter(|token| !token.is_empty()) };
    for reservation in items(root, "reservationSet") {
        let owner = text(reservation, "ownerId");
        for instance in items(reservation, "instancesSet") {
            // Only targets are charged, so nothing shared is copied for other instances.
            let Some(mut meta) = target(instance, port) else { continue };
            meta.set("region", region);
            meta.set("owner_id", owner.clone());
            meta.set("availability_zone_id", zones.get(&text(instance, "placement/availabilityZone")).cloned().unwrap_or_default());
            budget.push(&mut page.targets, meta.labels)?;
        }
    }
    Ok(page)
}

/// Fields of an instance that become labels unchanged.
const FIELDS: [(&str, &str); 13] = [
    ("ami", "imageId"),
    ("architecture", "architecture"),
    ("availability_zone", "placement/availabilityZone"),
    ("instance_id", "instanceId"),
    ("instance_lifecycle", "instanceLifecycle"),
    ("instance_state", "instanceState/name"),
    ("instance_type", "instanceType"),
    ("platform", "platform"),
    ("private_dns_name", "privateDnsName"),
    ("private_ip", "privateIpAddress"),
    ("public_dns_name", "dnsName"),
    ("public_ip", "ipAddress"),
    ("vpc_id", "vpcId"),
];

/// `None` for an instance without an address, such as a terminated one.
fn target(instance: Node<'_, '_>, port: u16) -> Option<MetaLabels<'static>> {
    let mut meta = MetaLabels::new("__meta_ec2_");
    FIELDS.iter().for_each(|(name, path)| meta.set(name, text(instance, path)));
    let (all, primary) = ipv6_addresses(instance);
    let default = primary.iter().chain(&all).find(|address| !address.is_empty()).cloned().unwrap_or_default();
    let private = text(instance, "privateIpAddress");
    let host = if private.is_empty() { &default } else { &private };
    if host.is_empty() {
        return None;
    }
    meta.labels.set(ADDRESS, address(host, port));
    meta.set("default_ipv6_address", default.clone());
    meta.set("ipv6_addresses", framed(&all));
    meta.set("primary_ipv6_addresses", framed(&primary));
    if !text(instance, "vpcId").is_empty() {
        meta.set("primary_subnet_id", text(instance, "subnetId"));
        let (all, mut seen) = (items(instance, "networkInterfaceSet").map(|interface| text(interface, "subnetId")), HashSet::new());
        let subnets: Vec<String> = all.filter(|subnet| !subnet.is_empty() && seen.insert(subnet.clone())).collect();
        meta.set("subnet_id", format!(",{},", subnets.join(",")));
    }
    let tags: Vec<_> = items(instance, "tagSet").map(|tag| (text(tag, "key"), text(tag, "value"))).collect();
    meta.set_keys("tag_", tags.iter().map(|(key, value)| (key.as_str(), value.as_str())));
    Some(meta)
}

/// Lists start and end with a comma, so that a relabel rule need not consider positions.
fn framed(addresses: &[String]) -> String {
    if addresses.is_empty() { String::new() } else { format!(",{},", addresses.join(",")) }
}

/// Far above the few dozen interfaces that an instance can have.
const INTERFACES_MAX: usize = 256;

/// All IPv6 addresses, and the primary ones at the indexes of their interfaces.
fn ipv6_addresses(instance: Node<'_, '_>) -> (Vec<String>, Vec<String>) {
    let (mut all, mut primary) = (Vec::new(), Vec::new());
    for interface in items(instance, "networkInterfaceSet").filter(|interface| child(*interface, "subnetId").is_some()) {
        let place = text(interface, "attachment/deviceIndex").parse().unwrap_or(0).min(INTERFACES_MAX);
        for entry in items(interface, "ipv6AddressesSet") {
            let address = text(entry, "ipv6Address");
            if text(entry, "isPrimaryIpv6") == "true" {
                if primary.len() <= place {
                    primary.resize(place + 1, String::new());
                }
                primary[place].clone_from(&address);
            }
            all.push(address);
        }
    }
    (all, primary)
}
