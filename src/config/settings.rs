//! The typed settings, read once at the start.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use formats::otlp::settings::OtlpSettings;
use go_regex::AnchoredRegex;
use ipnet::IpNet;

use super::alertmanager::AlertmanagerSettings;
use super::bulk_read::BulkReadSettings;
use super::by_selector::{BySelector, by_selector};
use super::features::Features;
use super::layers::Layers;
use super::log::{LogSettings, read_log};
use super::otlp;
use super::peers::{Peer, parse_peers};
use super::push::PushSettings;
use super::rules::RuleSettings;
use super::scraping::ScrapeSettings;
use super::security::{AuthSettings, TlsSettings};
use super::storage::StorageSettings;
use super::{ConfigError, memory, value};

/// gRPC listens this many ports above HTTP by default.
pub const GRPC_PORT_OFFSET: u16 = 100;

/// Which samples a query result must include.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// Everything acknowledged before the query began; needs a quorum.
    Strong,
    /// Whatever this node has; needs no quorum.
    Eventual,
}

impl Consistency {
    pub fn parse(text: &str) -> Result<Consistency, String> {
        match text {
            "strong" => Ok(Consistency::Strong),
            "eventual" => Ok(Consistency::Eventual),
            _ => Err("write strong or eventual".to_string()),
        }
    }
}

/// Who may call the administrative endpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdminAccess {
    Loopback,
    Any,
    Nobody,
}

/// How a new node finds the cluster to join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Join {
    /// Through the HTTP address of a member, which must be reachable without TLS and credentials.
    Ask(String),
    /// Through a list of known members.
    Members(Vec<Peer>),
}

#[derive(Clone, Debug)]
pub struct ClusterSettings {
    /// `None`: chosen from the number of initial members.
    pub shards_per_node: Option<u32>,
    pub replication_factor: u32,
    /// None: never.
    pub replace_after: Option<Duration>,
}

#[derive(Clone, Debug)]
pub struct RaftSettings {
    pub heartbeat: Duration,
    pub election_timeout_min: Duration,
    pub election_timeout_max: Duration,
    pub merge_wait: Duration,
    pub merge_bytes: usize,
    pub in_flight_bytes: usize,
    pub quorum_wait: Duration,
    pub log_retain_bytes: usize,
    /// `None`: leaders are never rebalanced.
    pub balance_after: Option<Duration>,
    pub consistency_check_interval: Option<Duration>,
    pub threads: usize,
}

#[derive(Clone, Debug)]
pub struct IngestSettings {
    pub body_bytes: usize,
    pub decompressed_bytes: usize,
    pub bytes_in_flight_max: usize,
    pub timeout: Duration,
    pub concurrency: usize,
    pub future_limit: Duration,
    pub series_cache_entries: usize,
    pub series_limits: SeriesLimitSettings,
    pub dedup: DedupSettings,
}

/// Limits on the number of series in the cluster.
#[derive(Clone, Debug, Default)]
pub struct SeriesLimitSettings {
    /// 0: no limit.
    pub series_max: usize,
    /// Limit on series that are new today (UTC); 0: no limit.
    pub new_series_max: usize,
    /// Limit on the memory of a node's series.
    pub series_bytes_max: usize,
    pub by_selector: Vec<BySelector<usize>>,
}

/// Deduplication of samples from HA pairs of Prometheus servers.
#[derive(Clone, Debug)]
pub struct DedupSettings {
    /// The external label in which the two differ.
    pub label: Arc<str>,
    /// The shortest time between two scrapes of a target. Zero disables deduplication.
    pub interval: Duration,
}

#[derive(Clone, Debug)]
pub struct InfluxSettings {
    /// The separator between measurement and field in a metric name.
    pub separator: String,
    /// What `SHOW DATABASES` returns.
    pub databases: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct QuerySettings {
    pub consistency: Consistency,
    pub timeout: Duration,
    pub barrier_timeout: Duration,
    /// Never zero: the default is already resolved.
    pub concurrency: usize,
    pub samples_max: usize,
    pub memory_bytes: usize,
    /// The read budget: memory for all requests and unsent responses.
    pub bytes_in_flight_max: usize,
    pub points_max: usize,
    pub lookback: Duration,
    pub text_bytes: usize,
    pub series_max: usize,
    pub slow_log: Duration,
    /// The size of the results cache, and the minimum duration of a query that is cached.
    pub results_cache_bytes: usize,
    pub results_cache_after: Duration,
    /// How many finished queries are kept for the list of top queries.
    pub history: usize,
}

#[derive(Clone, Debug)]
pub struct WebSettings {
    pub connections: usize,
    pub header_timeout: Duration,
    pub header_bytes: usize,
    pub headers_max: usize,
    pub idle_timeout: Duration,
    pub read_timeout: Duration,
    pub body_timeout: Duration,
    /// Bytes per second; 0 disables the check.
    pub body_rate_min: usize,
    pub write_timeout: Duration,
    pub http2_streams: u32,
    pub http2_resets: usize,
    pub admin: AdminAccess,
    pub enable_admin_api: bool,
    /// Whether `/-/quit` and `/-/reload` work.
    pub lifecycle: bool,
    /// Must match a page's whole origin for its scripts to read responses.
    pub cors_origin: AnchoredRegex,
    /// Additional host names, in lower case, under which browsers may reach a node without accounts. `*` allows any.
    pub hosts: Vec<String>,
    /// Proxies whose `X-Forwarded-For` header is trusted.
    pub trusted_proxies: Vec<IpNet>,
    /// The names accepted for the single tenant in other systems' paths and headers. `*` accepts any.
    pub tenant: Vec<String>,
    /// Empty, or a path prefix under which all routes are served as well.
    pub route_prefix: String,
    /// Has no trailing slash. `None`: the node's own address.
    pub external_url: Option<String>,
    /// Limit on the results of one search; 0: no limit.
    pub search_limit: usize,
    pub notification_subscribers: usize,
    /// Never zero: the default is already resolved.
    pub threads: usize,
    pub shutdown_timeout: Duration,
}

#[derive(Clone, Debug)]
pub struct Settings {
    pub data_dir: PathBuf,
    /// In bytes.
    pub memory_limit: usize,
    pub http: SocketAddr,
    pub grpc: SocketAddr,
    pub advertise_http: String,
    pub advertise_grpc: String,
    pub node_id: u64,
    pub peers: Vec<Peer>,
    pub join: Option<Join>,
    pub features: Features,
    pub cluster: ClusterSettings,
    pub raft: RaftSettings,
    pub storage: StorageSettings,
    pub ingest: IngestSettings,
    pub otlp: OtlpSettings,
    pub influx: InfluxSettings,
    pub push: PushSettings,
    pub query: QuerySettings,
    pub bulk_read: BulkReadSettings,
    pub rules: RuleSettings,
    pub alertmanager: AlertmanagerSettings,
    pub scraping: ScrapeSettings,
    pub web: WebSettings,
    pub log: LogSettings,
    pub tls: TlsSettings,
    pub auth: AuthSettings,
}

impl Settings {
    pub fn read(layers: &Layers) -> Result<Settings, ConfigError> {
        let http = layers.read("http", value::socket_address)?;
        let grpc = layers.read("grpc", |text| if text.is_empty() { grpc_address_for(http) } else { value::socket_address(text) })?;
        let peers = layers.read("peers", parse_peers)?;
        let join = layers.read("join", |text| parse_join(text, &peers))?;
        let node_id = layers.read("node_id", |text| parse_node_id(text, &peers))?;
        let this_peer = peers.iter().find(|peer| peer.id == node_id);
        let advertise = |name, listen: SocketAddr, in_peers: Option<&String>| {
            let default = in_peers.filter(|_| listen.ip().is_unspecified()).map_or_else(|| listen.to_string(), String::clone);
            layers.read(name, |text| if text.is_empty() { Ok(default.clone()) } else { value::dial_address(text) })
        };
        let settings = Settings {
            data_dir: layers.read("data_dir", parse_data_dir)?,
            memory_limit: memory::limit(layers)?,
            http,
            grpc,
            advertise_http: advertise("advertise_http", http, this_peer.map(|this_peer| &this_peer.http))?,
            advertise_grpc: advertise("advertise_grpc", grpc, this_peer.map(|this_peer| &this_peer.grpc))?,
            node_id,
            peers,
            join,
            features: layers.read("features", Features::parse)?,
            cluster: read_cluster(layers)?,
            raft: read_raft(layers)?,
            storage: StorageSettings::read(layers)?,
            ingest: read_ingest(layers)?,
            otlp: otlp::read(layers)?,
            influx: read_influx(layers)?,
            push: PushSettings::read(layers)?,
            query: read_query(layers)?,
            bulk_read: BulkReadSettings::read(layers)?,
            rules: RuleSettings::read(layers)?,
            alertmanager: AlertmanagerSettings::read(layers)?,
            scraping: ScrapeSettings::read(layers)?,
            web: read_web(layers)?,
            log: read_log(layers)?,
            tls: TlsSettings::read(layers)?,
            auth: AuthSettings::read(layers)?,
        };
        check_encrypted(layers, &settings)?;
        Ok(settings)
    }

    /// This node's gRPC address in `peers`, if its port is not the one that it listens on.
    pub fn dialled_at_another_port(&self) -> Option<&str> {
        let this_peer = self.peers.iter().find(|peer| peer.id == self.node_id)?;
        (!this_peer.grpc.ends_with(&format!(":{}", self.grpc.port()))).then_some(&this_peer.grpc)
    }

    /// The cluster's external URL, for links, without a trailing slash.
    pub fn external_url(&self) -> String {
        let scheme = if self.tls.web.is_some() { "https" } else { "http" };
        let default_url = || format!("{scheme}://{}{}", self.advertise_http, self.web.route_prefix);
        self.web.external_url.clone().unwrap_or_else(default_url)
    }
}

/// Rejects settings under which this node would exchange plaintext with nodes on other machines.
fn check_encrypted(layers: &Layers, settings: &Settings) -> Result<(), ConfigError> {
    let is_alone = settings.peers.len() < 2 && settings.join.is_none();
    let address = settings.grpc.ip();
    layers.read("cluster.insecure", |text| match value::flag(text)? {
        false if !is_alone && settings.tls.node.is_none() && !address.to_canonical().is_loopback() => Err(format!(
            "nodes would speak in the clear through {address}, where others can listen in and take part: set tls.node_ca, \
             tls.node_certificate and tls.node_key, or true if nobody else is on that network"
        )),
        _ => Ok(()),
    })
}

fn read_cluster(layers: &Layers) -> Result<ClusterSettings, ConfigError> {
    Ok(ClusterSettings {
        shards_per_node: layers.read("cluster.shards_per_node", |text| match text.parse::<u32>() {
            Ok(shards @ 1..=64) => Ok(Some(shards)),
            _ if text == "auto" => Ok(None),
            _ => Err("write a number of shards from 1 to 64, or auto".to_string()),
        })?,
        replication_factor: layers.read("cluster.replication_factor", |text| match text.parse::<u32>() {
            Ok(factor @ (1 | 3 | 5 | 7)) => Ok(factor),
            _ => Err("write 1, 3, 5 or 7: an even number survives no more failures than the odd one below it".to_string()),
        })?,
        replace_after: layers.read("cluster.replace_after", value::optional_duration)?,
    })
}

fn read_raft(layers: &Layers) -> Result<RaftSettings, ConfigError> {
    let heartbeat = layers.read("raft.heartbeat", value::duration_above_zero)?;
    let election_timeout_min = layers.read("raft.election_timeout_min", |text| {
        let value = value::duration_above_zero(text)?;
        if value < heartbeat * 2 { Err(format!("must be at least twice raft.heartbeat ({heartbeat:?})")) } else { Ok(value) }
    })?;
    let election_timeout_max = layers.read("raft.election_timeout_max", |text| {
        let value = value::duration_above_zero(text)?;
        if value <= election_timeout_min { Err("must be above raft.election_timeout_min".to_string()) } else { Ok(value) }
    })?;
    Ok(RaftSettings {
        heartbeat,
        election_timeout_min,
        election_timeout_max,
        merge_wait: layers.read("raft.merge_wait", value::duration)?,
        merge_bytes: layers.read("raft.merge_bytes", value::size_above_zero)?,
        in_flight_bytes: layers.read("raft.in_flight_bytes", value::size_above_zero)?,
        quorum_wait: layers.read("raft.quorum_wait", |text| {
            let (value, least) = (value::duration_above_zero(text)?, election_timeout_max * 2);
            if value < least {
                Err(format!("must be at least twice raft.election_timeout_max, {least:?}: that long is an election"))
            } else {
                Ok(value)
            }
        })?,
        log_retain_bytes: layers.read("raft.log_retain_bytes", value::parse_size)?,
        consistency_check_interval: layers.read("raft.consistency_check_interval", value::optional_duration)?,
        balance_after: layers.read("raft.balance_after", value::optional_duration)?,
        threads: layers.read("raft.threads", value::count_above_zero)?,
    })
}

fn read_ingest(layers: &Layers) -> Result<IngestSettings, ConfigError> {
    Ok(IngestSettings {
        body_bytes: layers.read("ingest.body_bytes", value::size_above_zero)?,
        decompressed_bytes: layers.read("ingest.decompressed_bytes", value::size_above_zero)?,
        bytes_in_flight_max: memory::size_or(layers, "ingest.bytes_in_flight_max", |limit| (limit / 4).min(1 << 30))?,
        timeout: layers.read("ingest.timeout", value::duration_above_zero)?,
        concurrency: layers.read("ingest.concurrency", value::count_above_zero)?,
        future_limit: layers.read("ingest.future_limit", value::duration)?,
        series_cache_entries: layers.read("ingest.series_cache_entries", value::count_above_zero)?,
        series_limits: SeriesLimitSettings {
            series_max: layers.read("ingest.series_max", value::count)?,
            new_series_max: layers.read("ingest.new_series_max", value::count)?,
            series_bytes_max: memory::size_or(layers, "ingest.series_bytes_max", |limit| limit / 3)?,
            by_selector: layers.read("ingest.series_max_by_selector", |text| by_selector(text, value::count_above_zero))?,
        },
        dedup: DedupSettings {
            label: layers.read("ingest.dedup_label", |text| Ok(Arc::from(text)))?,
            interval: layers.read("ingest.dedup_interval", value::duration)?,
        },
    })
}

fn read_influx(layers: &Layers) -> Result<InfluxSettings, ConfigError> {
    Ok(InfluxSettings {
        separator: layers.read("influx.separator", |text| Ok(text.to_string()))?,
        databases: layers.read("influx.databases", value::texts)?,
    })
}

fn read_query(layers: &Layers) -> Result<QuerySettings, ConfigError> {
    let (concurrency, for_memory) = (layers.read("query.concurrency", value::count)?, (memory::limit(layers)? >> 28).max(4));
    Ok(QuerySettings {
        consistency: layers.read("query.consistency", Consistency::parse)?,
        timeout: layers.read("query.timeout", value::duration_above_zero)?,
        barrier_timeout: layers.read("query.barrier_timeout", value::duration_above_zero)?,
        concurrency: if concurrency == 0 { (memory::cores(layers)? * 2).min(for_memory) } else { concurrency },
        samples_max: layers.read("query.samples_max", value::count_above_zero)?,
        memory_bytes: layers.read("query.memory_bytes", value::size_above_zero)?,
        bytes_in_flight_max: memory::size_or(layers, "query.bytes_in_flight_max", |limit| (limit / 16).min(256 << 20))?,
        points_max: layers.read("query.points_max", value::count_above_zero)?,
        lookback: layers.read("query.lookback", value::duration_above_zero)?,
        text_bytes: layers.read("query.text_bytes", value::size_above_zero)?,
        series_max: layers.read("query.series_max", value::count)?,
        slow_log: layers.read("query.slow_log", value::duration)?,
        results_cache_bytes: layers.read("query.remembered_bytes", value::parse_size)?,
        results_cache_after: layers.read("query.remembered_after", value::duration)?,
        history: layers.read("query.history", value::count)?,
    })
}

fn read_web(layers: &Layers) -> Result<WebSettings, ConfigError> {
    let threads = layers.read("web.threads", value::count)?;
    Ok(WebSettings {
        connections: layers.read("web.connections", value::count_above_zero)?,
        header_timeout: layers.read("web.header_timeout", value::duration_above_zero)?,
        header_bytes: layers.read("web.header_bytes", value::size_above_zero)?,
        headers_max: layers.read("web.headers_max", value::count_above_zero)?,
        idle_timeout: layers.read("web.idle_timeout", value::duration_above_zero)?,
        read_timeout: layers.read("web.read_timeout", value::duration_above_zero)?,
        body_timeout: layers.read("web.body_timeout", value::duration_above_zero)?,
        body_rate_min: layers.read("web.body_rate_min", value::parse_size)?,
        write_timeout: layers.read("web.write_timeout", value::duration_above_zero)?,
        http2_streams: layers.read("web.http2_streams", |text| {
            let streams = value::count_above_zero(text)?;
            u32::try_from(streams).map_err(|_| "write a number below 4 billion".to_string())
        })?,
        http2_resets: layers.read("web.http2_resets", value::count_above_zero)?,
        admin: layers.read("web.admin", |text| match text {
            "loopback" => Ok(AdminAccess::Loopback),
            "any" => Ok(AdminAccess::Any),
            "none" => Ok(AdminAccess::Nobody),
            _ => Err("write loopback, any or none".to_string()),
        })?,
        enable_admin_api: layers.read("web.enable_admin_api", value::flag)?,
        lifecycle: layers.read("web.lifecycle", value::flag)?,
        cors_origin: layers.read("web.cors_origin", |text| AnchoredRegex::new(text).map_err(|error| error.to_string()))?,
        hosts: layers.read("web.hosts", |text| value::list(text, value::host_name))?,
        trusted_proxies: layers.read("web.trusted_proxies", |text| value::list(text, value::network))?,
        external_url: layers.read("web.external_url", value::optional_url)?,
        tenant: layers.read("web.tenant", value::texts)?,
        route_prefix: layers.read("web.route_prefix", |text| {
            let is_path = text.starts_with('/') && !text.ends_with('/') && !text.contains(['{', '}', '?', '#', ' ']);
            if text.is_empty() || is_path { Ok(text.to_string()) } else { Err("write a path such as /tern".to_string()) }
        })?,
        search_limit: layers.read("web.search_limit", value::count)?,
        notification_subscribers: layers.read("web.notification_subscribers", value::count)?,
        threads: if threads == 0 { memory::cores(layers)? } else { threads },
        shutdown_timeout: layers.read("web.shutdown_timeout", value::duration)?,
    })
}

fn parse_data_dir(text: &str) -> Result<PathBuf, String> {
    if text.is_empty() { Err("write the folder that shall hold the data".to_string()) } else { Ok(PathBuf::from(text)) }
}

fn parse_join(text: &str, peers: &[Peer]) -> Result<Option<Join>, String> {
    if text.is_empty() {
        return Ok(None);
    }
    if !peers.is_empty() {
        return Err("a node either starts a cluster (peers) or joins one (join); leave one of them empty".to_string());
    }
    if text.contains('=') {
        return parse_peers(text).map(|members| Some(Join::Members(members)));
    }
    if text.starts_with("https://") {
        return Err("a cluster that speaks HTTPS is joined through ID=GRPC_ADDRESS/HTTP_ADDRESS,… of its members".to_string());
    }
    let address = text.strip_prefix("http://").unwrap_or(text).trim_end_matches('/');
    value::dial_address(address).map(|address| Some(Join::Ask(address)))
}

fn parse_node_id(text: &str, peers: &[Peer]) -> Result<u64, String> {
    let id: u64 = text.parse().map_err(|_| "not a whole number".to_string())?;
    match (id, peers.is_empty()) {
        (0, false) => Err("peers is set, so this node must say which of them it is".to_string()),
        (_, false) if peers.iter().all(|peer| peer.id != id) => Err("is not one of the ids in peers".to_string()),
        _ => Ok(id),
    }
}

fn grpc_address_for(http: SocketAddr) -> Result<SocketAddr, String> {
    let port = http.port().checked_add(GRPC_PORT_OFFSET).ok_or("the HTTP port is too high to add 100; set grpc")?;
    Ok(SocketAddr::new(http.ip(), port))
}

#[cfg(test)]
mod tests {
    use super::super::Manual;
    use super::*;

    fn with(flags: &[(&str, &str)]) -> Result<Settings, ConfigError> {
        let mut layers = Layers::defaults(Manual::read());
        for (name, value) in flags {
            layers.lay_flag(name, (*value).to_string())?;
        }
        Settings::read(&layers)
    }

    #[test]
    fn the_defaults_are_a_working_single_node() {
        let settings = with(&[]).expect("defaults are valid");
        assert_eq!(settings.grpc.port(), 9301);
        assert!(settings.peers.is_empty() && settings.join.is_none());
        assert_eq!(settings.ingest.body_bytes, 32 << 20);
        assert_eq!(settings.storage.retention, Duration::from_secs(15 * 86_400));
        assert_eq!(settings.storage.history(), Duration::from_secs(365 * 86_400));
    }

    #[test]
    fn peers_name_every_first_member() {
        let peers = "1=127.0.0.1:9301/127.0.0.1:9201, 2=127.0.0.1:9302/127.0.0.1:9202";
        let settings = with(&[("peers", peers), ("node_id", "2")]).expect("valid");
        assert_eq!(settings.peers[1], Peer { id: 2, grpc: "127.0.0.1:9302".into(), http: "127.0.0.1:9202".into() });
        assert_eq!(settings.dialled_at_another_port(), Some("127.0.0.1:9302"));
        assert_eq!(with(&[("peers", peers), ("node_id", "1")]).expect("valid").dialled_at_another_port(), None);
    }

    #[test]
    fn nodes_speak_in_the_clear_only_on_loopback_or_when_told() {
        let peers = [("peers", "1=10.0.0.1:9301/10.0.0.1:9201,2=10.0.0.2:9301/10.0.0.2:9201"), ("node_id", "1")];
        let refusal = |more: &[(&str, &str)]| with(&[&peers, more].concat()).map(drop).map_err(|error| error.to_string());
        for http in ["0.0.0.0:9201", "10.0.0.1:9201", "[::]:9201"] {
            let error = refusal(&[("http", http)]).expect_err(http);
            assert!(error.contains("cluster.insecure") && error.contains("tls.node_ca"), "{error}");
        }
        assert_eq!(refusal(&[("http", "10.0.0.1:9201"), ("cluster.insecure", "true")]), Ok(()));
        assert_eq!(refusal(&[("http", "10.0.0.1:9201"), ("grpc", "127.0.0.1:9301")]), Ok(()));
        let files = [("tls.node_ca", "a"), ("tls.node_certificate", "c"), ("tls.node_key", "k")];
        assert_eq!(refusal(&[&files[..], &[("http", "10.0.0.1:9201")]].concat()), Ok(()));
        assert!(with(&[("http", "0.0.0.0:9201")]).is_ok(), "alone there is nobody to speak to");
        assert!(with(&[("http", "0.0.0.0:9201"), ("join", "10.0.0.1:9201")]).is_err());
    }

    #[test]
    fn a_cluster_is_joined_through_an_address_or_known_members() {
        let join = |text| with(&[("join", text)]).map(|settings| settings.join).map_err(|error| error.to_string());
        assert_eq!(join("http://a:9201/"), Ok(Some(Join::Ask("a:9201".into()))));
        let members = join("1=a:9301/a:9201,2=b:9301/b:9201").expect("valid").expect("to join");
        assert!(matches!(members, Join::Members(peers) if peers.len() == 2 && peers[1].grpc == "b:9301"));
        assert!(join("https://a:9201").expect_err("needs to trust it").contains("ID=GRPC_ADDRESS"));
    }

    #[test]
    fn errors_name_the_setting_the_origin_and_the_remedy() {
        let cases: [(&[(&str, &str)], &str); 7] = [
            (&[("query.timeout", "soon")], "setting query.timeout = \"soon\" (from flag --query-timeout): not a duration"),
            (&[("peers", "1=a:1/b:2")], "setting node_id"),
            (&[("peers", "1=a:1/b:2"), ("node_id", "3")], "not one of the ids"),
            (&[("peers", "1=a:1/b:2,1=c:1/d:2"), ("node_id", "1")], "repeats an id"),
            (&[("raft.election_timeout_min", "100ms")], "twice raft.heartbeat"),
            (&[("raft.quorum_wait", "1s")], "twice raft.election_timeout_max, 1.1s"),
            (&[("cluster.replication_factor", "2")], "write 1, 3, 5 or 7"),
        ];
        for (flags, expected) in cases {
            let error = with(flags).expect_err(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
