# Tern's configuration: every setting, its default, what it means and its unit. This file is also what the binary
# itself starts from (`tern config` prints it), so nothing here can differ from what runs.
#
# Order: these defaults < your file (--config FILE) < environment < flags. A setting `query.timeout` is the variable
# TERN_QUERY_TIMEOUT and the flag --query-timeout. A file need only hold what it changes.
# Durations: 500ms, 30s, 2m, 1h30m, 15d. Sizes: bytes or 64KiB, 32MiB, 2GiB.

# Folder with everything this node keeps: the Raft log, samples, its identity. Created when missing.
data_dir: ./data

# Address for HTTP: ingest, queries, administration, /metrics.
http: 127.0.0.1:9201

# Address for gRPC between nodes. Empty: the HTTP address with the port + 100.
grpc: ""

# Addresses other nodes use to reach this one, when they differ from the two above (containers, NAT). Empty: the same, or, in place
# of 0.0.0.0, this node's entry in `peers`.
advertise_http: ""
advertise_grpc: ""

# This node's number in `peers`, from 1. Needed with `peers` only; a joining node is given its number.
node_id: 0

# The first members of a new cluster, the same on each: ID=GRPC_ADDRESS/HTTP_ADDRESS,… Empty: one node alone.
# When addresses change, write the new ones here, under the same ids.
# Example: 1=10.0.0.1:9301/10.0.0.1:9201,2=10.0.0.2:9301/10.0.0.2:9201,3=10.0.0.3:9301/10.0.0.3:9201
peers: ""

# A running cluster that this new node shall join: the HTTP address of any member, or, where HTTP needs TLS or credentials, members as
# in peers. Empty: do not join.
join: ""

# Prometheus' configuration file, unchanged: its scrape_configs are shared out over all nodes. Read at the start, on SIGHUP and by
# POST /-/reload; the newest that any node was given holds for all, so give the same file to each. Files that it names for discovery
# (file_sd_configs), certificates and passwords must lie on every node. `tern check config FILE` checks it.
prometheus_config: ""

# Targets to scrape without any file, every minute: HOST:PORT (at /metrics) or a URL, with commas between them. An answer without a known
# Content-Type is read as text. Example: localhost:9100,http://localhost:9901/stats/prometheus
scrape: ""

# Parts that are off unless named here, separated by commas, by the names of Prometheus' --enable-feature:
# promql-experimental-functions, promql-extended-range-selectors, promql-binop-fill-modifiers,
# promql-delayed-name-removal, search-api.
features: ""

# ---- The cluster. Its shards and replicas are what a new one starts with; later changes have no effect on a running one ----
cluster:
  # Shards (Raft groups that series are spread over) for each first member. One core at a time applies a shard's log, but each shard has
  # messages and log entries of its own, so more of them make writes slower. auto: 1, and at least 3 in the whole cluster.
  shards_per_node: auto
  # Replicas of each shard, at most one on a node: 3 survives one failed node, 5 survives two.
  replication_factor: 3
  # Replicas of a node that has not answered for this long move to others, as far as there are nodes without one and most nodes answer. When
  # the node comes back, replicas move to it again. Each move copies a shard. 0s: never. Changes take effect with the next start.
  replace_after: 10m
  # true: nodes may speak to each other in the clear over addresses other than loopback. Whoever reaches grpc can then read, write and
  # take part in votes, so only for networks that nobody else is on. false: without tls.node_… a node refuses to start there.
  insecure: false

# ---- TLS; all files are PEM ----
tls:
  # Between nodes: the authority that all nodes' certificates come from, this node's certificate (then those that lead to the authority)
  # and its key. The certificate's subject alternative names must hold DNS:node-ID.tern for this node's id; a node that has yet to join
  # may ask for its id with any certificate of the authority. Each cluster needs an authority of its own. Empty: in the clear.
  node_ca: ""
  node_certificate: ""
  node_key: ""
  # For users: certificate and key of the address http, then spoken to with https (HTTP/1.1 and HTTP/2). Empty: HTTP without TLS.
  web_certificate: ""
  web_key: ""
  # The authority of certificates that users must show. Empty: they need none.
  web_client_ca: ""
  # These files and auth.file are looked at this often; what has changed is used for connections and requests that begin after that. What
  # is unusable is logged and changes nothing.
  reload_interval: 10s

# ---- Who may do what over HTTP ----
auth:
  # File of accounts, which holds hashes only. Empty: everybody may do everything. Roles: read (queries, status, /metrics), write (samples, alerts and silences),
  # admin (members, deletion, /debug, /-/quit and /-/reload; and everything else). Clients send basic authentication or a bearer token.
  #   users:
  #     - name: grafana
  #       password: $argon2id$v=19$m=19456,t=2,p=1$…    from `tern hash-password`, which reads it from standard input
  #       roles: [read]
  #   tokens:
  #     - name: prometheus
  #       sha256: 9f86d081884c7d65…    from `tern hash-token`; a token is long and random: openssl rand -hex 32
  #       roles: [read, write]
  file: ""
  # Whether /-/healthy and /-/ready answer without credentials.
  open_health: true
  # Passwords checked at once, each with 19 MiB and 20 ms of a core, and how many may wait; beyond that 503. A right one is remembered.
  password_concurrency: 2
  password_queue: 64

# ---- Agreement ----
raft:
  # How often a leader says that it is alive. Shorter finds a dead leader sooner and costs more messages.
  heartbeat: 75ms
  # A follower that hears nothing for the longer of these times and a random time between them asks to become leader.
  election_timeout_min: 275ms
  election_timeout_max: 550ms
  # Writes to a shard that has eight log entries under way wait for this long at most, or up to this size, to become one entry.
  merge_wait: 10ms
  merge_bytes: 1MiB
  # Bytes of writes under way on this node. Beyond it writes are answered 503 with Retry-After.
  in_flight_bytes: 64MiB
  # A node that has not heard of a leader for this long answers writes and strong reads 503 with Retry-After, because it is on the
  # smaller side of a partition. At least twice election_timeout_max.
  quorum_wait: 1800ms
  # Sealed log kept, a shard, so that a node that was away catches up from the log instead of copying the whole shard. At most 1/64 of the disk.
  log_retain_bytes: 128MiB
  # Leadership is spread evenly over the nodes after the cluster was calm for this long. 0s: never.
  balance_after: 10s
  # This often a node has the replicas of one shard that it leads compare digests of their samples, for as many series as take 0.1 s to read.
  # One that differs from the majority fetches the shard anew. 0s: never.
  consistency_check_interval: 1m
  # Threads for agreement and node-to-node traffic, apart from HTTP so that parsing never delays heartbeats.
  threads: 2

# ---- Disk ----
storage:
  # Samples older than this are refused, and those that are there become aggregates, a day at a time. Give all nodes the same times: a day is
  # aggregated when it is too old for a shard's leader and a majority of its replicas, and a series leaves the
  # index only when a node that keeps samples longest leads its shard.
  retention: 15d
  # How long the aggregates (count, sum, min, max, first, last, increase) over five minutes and over an hour are kept. Queries use them where
  # raw samples are gone. 0s: none; without both, old samples are deleted and not returned.
  retention_5m: 90d
  retention_1h: 365d
  # Series that are kept for a shorter time, one selector to a line, the same on all nodes. Samples that are older when they arrive are left out without
  # an error. Those that are there are deleted day by day (UTC), with their aggregates, so some stay up to a day longer. Example:
  # - '{env="dev"} 2d'
  retention_by_selector: ""
  # Memory for RocksDB's blocks and indexes, shared by all shards.
  block_cache: 256MiB
  # Samples waiting in memory, one shard: from this size (with millions of series, up to four times as much), or this age, they are sealed to disk and
  # the log is purged.
  head_bytes: 256MiB
  head_age: 15m
  # Raft log of one shard, not sealed yet, from which it is sealed whatever its age: what a restart replays. At most a sixteenth of the disk.
  log_bytes: 1GiB
  # Exemplars that each shard keeps, about 200 bytes each; the oldest go first. Set it alike on all nodes. 0: none.
  exemplars_max: 16384
  # After the start, and then this long after it has finished, everything on the disk is read and its checksums are compared,
  # not faster than so many bytes a second. What is damaged is fetched from other nodes. 0s: never.
  scrub_interval: 1d
  scrub_bytes_per_second: 16MiB
  # With less room than this on the disk the node answers writes 503 with Retry-After and hands its leaderships over; with less
  # than half of it, it also follows its leaders only in small things. Queries, deletions, expiry and elections go on, and all
  # the rest when there is room again. 0: a twentieth of the disk, from 1GiB to 10GiB, and at most a quarter of a small one.
  free_bytes_min: 0
  # Size of a file that holds room in reserve: removed when there is less than a quarter of the above. 0: none.
  reserve_bytes: 64MiB

# ---- Writes ----
ingest:
  # Size of a request's body, and of what it decompresses to.
  body_bytes: 32MiB
  decompressed_bytes: 128MiB
  # Bytes of all write requests being worked on: bodies, what they decompress to, and what is parsed. One client gets three
  # quarters of it. Beyond that writes are answered 503 with Retry-After.
  bytes_in_flight_max: 1GiB
  # How long a write waits in all before it is answered 503 with Retry-After (without a leader, only raft.quorum_wait).
  timeout: 10s
  # Write requests being worked on at once; further ones wait, and beyond ten times as many of one client they get 503.
  concurrency: 64
  # Samples further in the future than this are refused.
  future_limit: 10m
  # Series whose id this node remembers at most, so that labels need not be sorted and hashed again. The table grows with the series that live, by
  # about 32 bytes each.
  series_cache_entries: 32000000
  # Series with samples of today that the cluster takes. Beyond it new ones are refused, but for `up`, `scrape_…` and `ALERTS`;
  # the series that are known go on. 0: as many as come.
  series_max: 0
  # Series with samples of today (UTC) and none of yesterday that the cluster takes. Beyond it new ones are refused in the same way. It does not hold
  # on a cluster's first day. 0: as many as come.
  new_series_max: 0
  # The same for the series of a selector, one to a line: how many with samples of today the cluster takes. Example:
  # - '{team="search"} 200000'
  series_max_by_selector: ""
  # Two Prometheus servers that scrape the same targets and write here: the shortest scrape interval of theirs. Each series' own interval is learnt
  # from its samples. Of each scrape the sample that comes first is stored, so what one server misses the other one has. 0s: both are stored.
  dedup_interval: 0s
  # The external label in which the two differ; series are stored without it. No target may have a label of this name.
  dedup_label: __replica__

# ---- OpenTelemetry metrics (OTLP), as in Prometheus' configuration ----
otlp:
  # UnderscoreEscapingWithSuffixes: http.server.duration in s is http_server_duration_seconds. Also
  # UnderscoreEscapingWithoutSuffixes, NoUTF8EscapingWithSuffixes (http.server.duration_seconds), NoTranslation.
  translation_strategy: UnderscoreEscapingWithSuffixes
  # Attributes of the resource that become labels of all its series, separated by commas. Others stand in target_info only.
  promote_resource_attributes: ""
  # Instead of those: all attributes, except those listed in the second.
  promote_all_resource_attributes: false
  ignore_resource_attributes: ""
  # target_info also has service.name, service.namespace and service.instance.id, which are in job and instance.
  keep_identifying_resource_attributes: false
  # Histograms with explicit bounds become native histograms with custom buckets instead of _bucket, _sum and _count.
  convert_histograms_to_nhcb: false
  # Name, version, schema URL and attributes of the instrumentation scope become labels otel_scope_….
  # false: only for a metric that several scopes of one request have.
  promote_scope_metadata: false
  # With underscore escaping: an attribute _x becomes key_x; several underscores in a row stay several.
  label_name_underscore_sanitization: true
  label_name_preserve_multiple_underscores: true
  # Sums and histograms of delta temporality are stored as they come, without a type: query them with sum_over_time.
  # false: they are refused, with the settings that make the sender cumulative.
  accept_delta: false

# ---- InfluxDB line protocol ----
influx:
  # Stands between measurement and field in a metric's name: cpu and usage become cpu_usage.
  separator: _
  # What SHOW DATABASES answers, separated by commas. Some clients want to see the database they are set up for.
  databases: ""

# ---- Push gateway: /metrics/job/JOB/… ----
push:
  # How often the series of all pushed groups are written again, as if they were scraped. Keep it well below query.lookback.
  interval: 15s
  # How long a group stays after its last push, unless that push says ?expire=. 0s: until it is deleted.
  expire: 0s
  # All groups together: a series takes about 40 bytes beside its labels, a group 1 KiB at least. One client gets three quarters of it.
  bytes_max: 32MiB

# ---- Queries ----
query:
  # strong: an answer holds every sample acknowledged before the query began. eventual: what this node has,
  # also without a quorum. A request may choose with ?consistency= or the header X-Tern-Consistency.
  consistency: strong
  # The most a query may take; a request may ask for less with timeout=.
  timeout: 2m
  # How long a strong query waits for a majority to confirm that its data are the newest; then it is answered 503 (without a
  # leader, after raft.quorum_wait).
  barrier_timeout: 5s
  # Queries evaluated at once; 0: twice the cores. Further ones wait within their timeout, each client in turn. Here and in every other concurrency
  # setting of requests a quarter more are reserved for clients that have none running. As many again try whether a waiting query is done in 0.1 s.
  concurrency: 0
  # Samples one query may hold in memory.
  samples_max: 50000000
  # Memory one query may hold on a node: series being read, groups, matrices, label sets. A range query that needs more is evaluated in parts, a few steps at a
  # time, if its steps do not depend on one another.
  memory_bytes: 256MiB
  # Bytes held for clients: requests as they come (but for samples), and all answers that have not been taken yet. One client gets three quarters of it.
  # Beyond that the client that has taken nothing for the longest time (two seconds at least) is given up; without one, new requests get 503.
  bytes_in_flight_max: 256MiB
  # Points of one series in a range query's answer.
  points_max: 11000
  # How far an instant value looks back for the newest sample.
  lookback: 5m
  # Length of a query's text. One regular expression may have 256 KiB at most, an address 64 KiB (send long queries by POST), format_query 64 KiB.
  text_bytes: 1MiB
  # Series that /api/v1/series and the label calls may look at without a limit= of their own; 0: no bound.
  series_max: 1000000
  # Queries that take longer are logged with their text and stages. 0s: none.
  slow_log: 5s
  # Memory for answers of range queries that took at least so long: when a dashboard asks again, only new steps are evaluated, and those that late
  # samples or deletions have touched. A request may ask for everything anew with nocache=1. 0: none.
  remembered_bytes: 64MiB
  remembered_after: 5ms
  # Finished queries remembered for /api/v1/status/top_queries. Texts are shared and cut at 1 KiB. 0: none.
  history: 20000

# ---- Reads of whole series: remote read, federation, export ----
bulk_read:
  # How many run at once; further ones wait.
  concurrency: 10
  # The most one may take, the time of a slow client included.
  timeout: 1h
  # Remote read without streaming: the most samples in one answer, and bytes of the compressed answer, which waits in
  # memory until it is whole. Streamed answers have no such bounds.
  samples_max: 50000000
  answer_bytes: 256MiB
  # Streamed remote read: the largest frame.
  frame_bytes: 1MiB
  # Series in one federation answer.
  federate_series_max: 1000000

# ---- Scraping: what is scraped is said by prometheus_config and scrape ----
scraping:
  # What targets answer, unpacked and parsed, and samples of them that wait for a shard without a leader, may take so much memory together.
  # One target may take three quarters of it. A scrape that does not fit fails, and is counted in tern_scrapes_lost_total.
  bytes_in_flight_max: 256MiB
  # The targets that one section of service discovery finds may take so much memory before relabelling: 2 KiB each, and their labels.
  # Kubernetes, which lists everything, may take eight times as much. A larger list is refused, and the one before stays.
  discovery_bytes_max: 256MiB

# Labels that /federate and remote read add to series that lack them, so that many systems can be told apart:
# NAME=VALUE,… Example: region=eu,replica=a. They win over global.external_labels of prometheus_config, which are added too.
external_labels: ""

# ---- Rules: recorded series and alerts ----
rules:
  # Rule files as Prometheus reads them, separated by commas; patterns such as /etc/tern/rules/*.yml are allowed. They are read at the start, by
  # SIGHUP and by POST /-/reload, and hold for the whole cluster: give all nodes the same files. The node whose files changed last is believed.
  files: ""
  # For groups without an interval of their own, and for subqueries without a step where prometheus_config has no global.evaluation_interval.
  evaluation_interval: 1m
  # How far back the queries of groups lie that do not say it themselves.
  query_offset: 0s
  # Queries of rules that this node evaluates at once, beside those of users; 0: half the cores.
  concurrency: 0
  # The alerts and recorded series of all groups that this node evaluates may take so much memory. One group may take three quarters of it. A
  # rule that does not fit shows an error, and its alerts stay as they were.
  memory_bytes: 1GiB

# ---- Alerts ----
alerting:
  # Alertmanagers elsewhere that are told of all alerts, separated by commas: http://alertmanager-1:9093,https://example.com/prefix
  # Those of the section alerting in prometheus_config are told too.
  alertmanagers: ""
  # Credentials and TLS for them, in the form of promtool's --http.config.file: basic_auth, authorization, tls_config. Empty: none.
  http_config: ""
# ---- Alert manager: runs on one node at a time, on another within seconds when that fails ----
alertmanager:
  # Alertmanager's configuration file, unchanged, with the templates it names. Read at the start, on SIGHUP and by POST /-/reload; the newest
  # that any node was given holds for all, so give the same file to each. Files with secrets that it names are read on the node that
  # notifies. Empty: nobody is told but the addresses that rules name.
  config_file: ""
  # true: notifications may also go to link-local addresses (169.254.0.0/16, fe80::/10) and those where clouds give out credentials.
  allow_link_local: false
  # The most that one request or mail may take, unless its receiver has a timeout of its own. Who needs longer to answer is told again.
  timeout: 1m
  # Notifications on their way at once; further ones wait. A quarter more are reserved for receivers that have none on its way.
  concurrency: 64
  # How long /api/v1/alerts/history goes back.
  history: 30d

# ---- HTTP ----
web:
  # Where people reach this cluster, for links in alerts and notifications: https://tern.example. Empty: the node's own address.
  external_url: ""
  # Without accounts and TLS a node answers browsers only at an IP address, localhost, its host name, the names of external_url and of its members, and these,
  # with commas between them; * is any. That stops DNS rebinding. Programs may use any name.
  hosts: ""
  # Load balancers whose header X-Forwarded-For is believed: addresses or networks (10.0.0.0/24) with commas between them. Concurrency and memory are shared
  # among clients by address and account; without this setting all who come through a load balancer have its address.
  trusted_proxies: ""
  # Names of the one tenant in VictoriaMetrics' paths (/insert/0/…) and in the header X-Scope-OrgID at Mimir's and Cortex' paths, with commas between
  # them. Other tenants are refused. All names here share the same series; * takes any.
  tenant: 0,anonymous,fake
  # Connections at once. A further one takes the place of an idle one, else of one whose client has stalled, else of the newest request. An address with
  # more than a quarter of them loses its connections first.
  connections: 1024
  # A connection's first request, and the head of each later one from its first byte on, must be there within this time.
  header_timeout: 10s
  # Bytes of a request's headers and their number; beyond either it is answered 431. (A query in the address does not count.)
  header_bytes: 16KiB
  headers_max: 100
  # A connection without a request for this long is closed.
  idle_timeout: 5m
  # A body that is read as a whole must be there within this time. Imports take as long as they take.
  read_timeout: 5m
  # How long a body may come slower than the rate that follows, in bytes a second, before it is answered 408. 0: as slowly as it likes.
  body_timeout: 60s
  body_rate_min: 1KiB
  # An answer of which nothing is taken for this long is given up.
  write_timeout: 2m
  # HTTP/2: requests at once on one connection, and requests that were reset before they began, at which it is closed.
  http2_streams: 100
  http2_resets: 20
  # Who may use /api/v1/admin/*, /api/v1/kv/* and /debug/*: loopback (connections from this host), any, none. To a node everything that a
  # proxy on the same host passes on comes from this host: such a proxy has to keep these paths to itself, as deploy/haproxy.cfg does.
  admin: loopback
  # Whether /api/v1/admin/tsdb/* (delete_series, clean_tombstones, snapshot) answers, to whom web.admin allows.
  enable_admin_api: false
  # Whether POST /-/quit stops this node and POST /-/reload reads the rule files, and checks the configuration file, again.
  # A node with alertmanager.config_file always takes POST /-/reload, as Alertmanager does.
  lifecycle: false
  # Pages whose scripts may read answers of queries and status calls: a regular expression for the whole origin,
  # such as https?://(grafana|intern)\.example. None: write a pattern that matches nothing, such as -.
  cors_origin: ".*"
  # For a proxy that passes its own path on, such as /tern: everything answers below it too. A proxy that takes it off needs nothing.
  route_prefix: ""
  # Results that one call of /api/v1/search/* may ask for; 0: no bound.
  search_limit: 10000
  # Browsers that may listen on /api/v1/notifications/live at once; further ones get 204.
  notification_subscribers: 16
  # Threads that answer HTTP; 0: one a core.
  threads: 0
  # On SIGTERM: leaders are handed over and running requests may take this long to finish.
  shutdown_timeout: 10s

# ---- The node's own log, on standard error ----
log:
  # error, warn, info, or directives such as warn,tern=info. openraft warns of every call to a dead node, many a second.
  level: info,openraft=error
  # text or json.
  format: text
