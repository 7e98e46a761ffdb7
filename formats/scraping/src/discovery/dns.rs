//! DNS service discovery.

use std::net::IpAddr;

use crate::target_group::{ADDRESS, TargetGroup};

use super::json::{MetaLabels, address};

/// What a name resolved to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DnsRecord {
    Srv { target: String, port: u16 },
    Mx(String),
    Ns(String),
    Address(IpAddr),
}

/// The targets of one name. `port` is that of the configuration, for all records but SRV.
pub fn group(name: &str, records: &[DnsRecord], port: u16) -> TargetGroup {
    let target = |record: &DnsRecord| {
        let mut meta = MetaLabels::new("__meta_dns_");
        meta.set("name", name);
        let (host, port) = match record {
            DnsRecord::Srv { target, port } => {
                meta.set("srv_record_target", target);
                meta.set("srv_record_port", port.to_string());
                (target.trim_end_matches('.').to_owned(), *port)
            }
            DnsRecord::Mx(target) => {
                meta.set("mx_record_target", target);
                (target.trim_end_matches('.').to_owned(), port)
            }
            DnsRecord::Ns(target) => {
                meta.set("ns_record_target", target);
                (target.trim_end_matches('.').to_owned(), port)
            }
            DnsRecord::Address(ip) => (ip.to_string(), port),
        };
        meta.labels.set(ADDRESS, address(&host, port));
        meta.labels
    };
    TargetGroup { source: name.to_owned(), targets: records.iter().map(target).collect(), ..TargetGroup::default() }
}
