//! Consul: `/v1/catalog/services` names the services, `/v1/health/service/NAME` their instances.

use model::labels::LabelSet;
use serde_json::Value;

use crate::target_group::{ADDRESS, TargetGroup};

use super::json::{DiscoveryError, MetaLabels, STRING_BYTES_MAX, address, list, parse_list, raw_parts, raw_text, text};
use super::limits::DiscoveryBudget;

/// The services of a catalogue to watch: those in `wanted` (all if it is empty) that have all the tags. No tree is built, so the tags of
/// one service cannot make the catalogue too large to parse.
pub fn services(body: &[u8], wanted: &[String], tags: &[String]) -> Result<impl Iterator<Item = String>, DiscoveryError> {
    let services = raw_parts(body, b'{', b'}').ok_or_else(|| DiscoveryError("the list of services is no object".to_owned()))?;
    Ok(services.filter_map(|service| {
        let mut strings = serde_json::Deserializer::from_slice(service).into_iter::<String>();
        let name = strings.next()?.ok().filter(|name| name.len() <= STRING_BYTES_MAX && (wanted.is_empty() || wanted.contains(name)))?;
        let own_tags = service.get(strings.byte_offset()..)?.trim_ascii().strip_prefix(b":")?;
        let has = |tag: &String| raw_parts(own_tags, b'[', b']').into_iter().flatten().any(|own| raw_text(own, &[]) == *tag);
        tags.iter().all(has).then_some(name)
    }))
}

/// The instances of one service. The tag list starts and ends with the separator, so that a relabel rule need not consider a tag's
/// position.
pub fn group(
    service: &str,
    datacenter: &str,
    tag_separator: &str,
    body: &[u8],
    mut budget: DiscoveryBudget,
) -> Result<TargetGroup, DiscoveryError> {
    budget.check_json(body)?;
    let instances = parse_list(body, "the list of instances")?;
    let mut common = MetaLabels::new("__meta_consul_");
    common.set("service", service);
    common.set("dc", datacenter);
    let mut for_targets = budget;
    let targets = for_targets.collect(instances.iter().map(|instance| target(instance, tag_separator)))?;
    budget.admit(TargetGroup { source: service.to_owned(), labels: common.labels, targets })
}

fn target(instance: &Value, tag_separator: &str) -> LabelSet {
    let mut meta = MetaLabels::new("__meta_consul_");
    meta.set_all(
        instance,
        &[
            ("address", "/Node/Address"),
            ("node", "/Node/Node"),
            ("namespace", "/Service/Namespace"),
            ("partition", "/Service/Partition"),
            ("service_address", "/Service/Address"),
            ("service_port", "/Service/Port"),
            ("service_id", "/Service/ID"),
        ],
    );
    let tags: Vec<&str> = list(instance, "/Service/Tags").iter().filter_map(Value::as_str).collect();
    meta.set("tags", format!("{tag_separator}{}{tag_separator}", tags.join(tag_separator)));
    meta.set("health", health(list(instance, "/Checks")));
    meta.set_map("metadata_", instance, "/Node/Meta");
    meta.set_map("service_metadata_", instance, "/Service/Meta");
    meta.set_map("tagged_address_", instance, "/Node/TaggedAddresses");
    let service_address = text(instance, "/Service/Address");
    let host = if service_address.is_empty() { text(instance, "/Node/Address") } else { service_address };
    meta.labels.set(ADDRESS, address(&host, text(instance, "/Service/Port")));
    meta.labels
}

/// The worst of all checks; maintenance takes precedence.
fn health(checks: &[Value]) -> &'static str {
    let is_maintenance = |check: &Value| {
        let id = text(check, "/CheckID");
        id == "_node_maintenance" || id.starts_with("_service_maintenance:")
    };
    let has = |status: &str| checks.iter().any(|check| text(check, "/Status") == status);
    match () {
        () if checks.iter().any(is_maintenance) => "maintenance",
        () if has("critical") => "critical",
        () if has("warning") => "warning",
        () => "passing",
    }
}
