# Tern's configuration: every setting with its default, meaning and unit. The binary takes its defaults from this file (`tern config` prints
# it).
#
# Precedence: these defaults < your file (--config FILE) < environment < flags. The setting `query.timeout` is the variable
# TERN_QUERY_TIMEOUT and the flag --query-timeout. Your file only needs the settings that it changes.
# Durations: 500ms, 30s, 2m, 1h30m, 15d. Sizes: bytes or 64KiB, 32MiB, 2GiB.

# Directory for this node's data: the Raft log, samples and the node's identity. Created if missing.
data_dir: ./data

# The memory that this node may take. 0: that of the machine or container; set it if other programs share them. The limits below add up to
# more. So as the node nears four fifths of this (two thirds of 1GiB), the clients, jobs, rule groups and queries that hold most are
# refused first. Where this file speaks of cores, beyond four only one counts for each 256MiB.
memory_limit: 0

# Address for HTTP: ingest, queries, administration, /metrics.
http: 127.0.0.1:9201

# Address for gRPC between nodes. Empty: the HTTP address with the port + 100.
grpc: ""

# Addresses other nodes use to reach this one, when they differ from the two above (containers, NAT). Empty: the same, or, in place
# of 0.0.0.0, this node's entry in `peers`.
advertise_http: ""
advertise_grpc: ""

# This node's id in `peers`, from 1. Needed only with `peers`; a joining node is assigned its id.
node_id: 0

# The first members of a new cluster, the same on each: ID=GRPC_ADDRESS/HTTP_ADDRESS,… Empty: one node alone.
# When addresses change, write the new ones here, under the same ids.
# Example: 1=10.0.0.1:9301/10.0.0.1:9201,2=10.0.0.2:9301/10.0.0.2:9201,3=10.0.0.3:9301/10.0.0.3:9201
peers: ""

# A running cluster for this new node to join: the HTTP address of any member or, if HTTP requires TLS or credentials, a list of members as
# in peers. Empty: do not join.
join: ""

# An unmodified Prometheus configuration file; its scrape_configs are distributed over all nodes. Read at startup, on SIGHUP and on POST
# /-/reload. The newest file on any node applies to the whole cluster, so give each node the same one. Files that it refers to
# (file_sd_configs, certificates, passwords) must exist on every node. Validate it with `tern check config FILE`.
prometheus_config: ""

# Targets to scrape every minute without a configuration file, comma-separated: HOST:PORT (at /metrics) or a URL. A response without a known
# Content-Type is parsed as the text format. Example: localhost:9100,http://localhost:9901/stats/prometheus
scrape: ""

# Optional features to enable, comma-separated, named as in Prometheus' --enable-feature:
# promql-experimental-functions, promql-extended-range-selectors, promql-binop-fill-modifiers,
# promql-delayed-name-removal, search-api.
features: ""

# ---- Cluster. The numbers of shards and replicas apply when a cluster is created; changing them later has no effect ----
cluster:
  # Shards (Raft groups over which series are spread) per initial member. A shard's log is applied by one core at a time, but each shard has
  # its own messages and log entries, so more shards make writes slower. auto: 1, and at least 3 in the whole cluster.
  shards_per_node: auto
  # Replicas of each shard, at most one per node: 3 tolerates one failed node, 5 tolerates two.
  replication_factor: 3
  # After a node has been unreachable for this long, its replicas move to nodes that have no replica of the shard, provided that a majority
  # is reachable. When the node returns, replicas move back to it. Each move copies a shard. 0s: never. A change needs a restart.
  replace_after: 10m
  # true: allow plaintext traffic between nodes on addresses other than loopback. Anyone who can reach grpc can then read, write and vote,
  # so use it only on trusted networks. false: without tls.node_… a node refuses to start on such an address.
  insecure: false

# ---- TLS; all files are PEM ----
tls:
  # Between nodes: the CA that issues all node certificates, this node's certificate (followed by any intermediates) and its key. The
  # certificate's subject alternative names must include DNS:node-ID.tern with this node's id; a node that has not joined yet may request
  # its id with any certificate from the CA. Each cluster needs its own CA. Empty: plaintext.
  node_ca: ""
  node_certificate: ""
  node_key: ""
  # Certificate and key for serving HTTPS (HTTP/1.1 and HTTP/2) on the address http. Empty: plain HTTP.
  web_certificate: ""
  web_key: ""
  # The CA for client certificates, which are then required. Empty: not required.
  web_client_ca: ""
  # How often these files and auth.file are checked for changes. Changes apply to new connections and requests. An invalid file is logged
  # and ignored.
  reload_interval: 10s

# ---- HTTP authentication and authorization ----
auth:
  # The accounts file, which contains only hashes. Empty: no authentication. Roles: read (queries, status, /metrics), write (samples, alerts
  # and silences), admin (members, deletion, /debug, /-/quit, /-/reload and everything else). Clients use basic authentication or a bearer
  # token.
  #   users:
  #     - name: grafana
  #       password: $argon2id$v=19$m=19456,t=2,p=1$…    from `tern hash-password`, which reads it from standard input
  #       roles: [read]
  #   tokens:
  #     - name: prometheus
  #       sha256: 9f86d081884c7d65…    from `tern hash-token`; a token is long and random: openssl rand -hex 32
  #       roles: [read, write]
  file: ""
  # Whether /-/healthy and /-/ready work without credentials.
  open_health: true
  # Concurrent password checks, each taking 19 MiB and 20 ms of CPU, and how many may be queued; further requests get 503. Correct passwords
  # are cached.
  password_concurrency: 2
  password_queue: 64

# ---- Raft ----
raft:
  # The interval between a leader's heartbeats. A shorter one detects a dead leader sooner and costs more messages.
  heartbeat: 75ms
  # A follower starts an election when it has not heard from the leader for the maximum plus a random time between minimum and maximum.
  # The minimum is also the timeout of heartbeats and pre-votes, so it must be well above the round-trip time between nodes. Across
  # continents, raise both on all nodes. After each failed election the next one gets twice the time, up to 10 s, for slow disks.
  election_timeout_min: 275ms
  election_timeout_max: 550ms
  # When a shard has two log entries in flight, further writes are merged into one entry, for at most this time and up to this size.
  merge_wait: 10ms
  merge_bytes: 1MiB
  # Maximum bytes of writes in flight on this node. Further writes get 503 with Retry-After.
  in_flight_bytes: 64MiB
  # A node that has had no leader for this long assumes that it is on the minority side of a partition, and rejects writes and strong reads
  # with 503 and Retry-After. At least twice election_timeout_max.
  quorum_wait: 1800ms
  # Sealed log kept, a shard, so that a node that was away catches up from the log instead of copying the whole shard. At most 1/64 of the disk.
  # While all replicas keep up, none is kept.
  log_retain_bytes: 128MiB
  # Leaders are spread evenly over the nodes once the cluster has been stable for this long. 0s: never.
  balance_after: 10s
  # At this interval a node picks one shard that it leads and has its replicas compare digests of their samples, for as many series as take
  # 0.1 s to read. A replica that differs from the majority fetches the shard again. 0s: never.
  consistency_check_interval: 1m
  # Threads for Raft and traffic between nodes, separate from HTTP so that parsing never delays heartbeats.
  threads: 2

# ---- Disk ----
storage:
  # Retention of raw samples. Older samples are rejected, and stored ones are downsampled a day at a time. Use the same retentions on all
  # nodes: a day is downsampled when it has expired on a shard's leader and on a majority of its replicas, and a series is removed from the
  # index only while a node with the longest retention leads its shard.
  # If the cluster was off for more than a day, its clocks may be wrong, so nothing is deleted until it has run for a day. Half an hour is
  # enough if it has run that long after a similar pause before. A cluster that never runs for half an hour deletes nothing.
  retention: 15d
  # Retention of the five-minute and one-hour aggregates (count, sum, min, max, first, last, increase). Queries use them where raw samples
  # have expired. 0s: no aggregates; if both are 0s, old samples are simply deleted. A sum or increase beyond 1.8e308 is stored as +Inf.
  retention_5m: 90d
  retention_1h: 365d
  # Shorter retentions for selected series, one selector per line, identical on all nodes. Samples that are already older on arrival are
  # dropped without an error. Stored samples and their aggregates are deleted by UTC day, so some stay up to a day longer. Example:
  # - '{env="dev"} 2d'
  retention_by_selector: ""
  # Memory for RocksDB's blocks and indexes (a quarter), the chunks and aggregates that queries have read (five eighths) and summaries of
  # long windows (an eighth), shared by all shards. 0: a sixteenth of memory_limit, from 32MiB to 256MiB.
  block_cache: 0
  # Samples waiting in memory, one shard: from this size (with millions of series, up to four times as much), or this age, they are sealed to disk and
  # the log is purged. What a backfill has left in memory is sealed 15 seconds after its end. If seals fall behind, a node with
  # a replica limits the rate of each client from 1.5 times this size. Large writes wait from twice this size, and
  # all writes from three times. From four times a follower stops following until it has sealed.
  # From five times, or twice while it replays a long log, a node seals before it applies more.
  # Each further multiple is at least 64MiB, or 1/32 of memory_limit if that is less. Near memory_limit, rates are limited sooner.
  # 0: 1/64 of memory_limit, from 16MiB to 256MiB.
  head_bytes: 0
  head_age: 15m
  # Raft log of one shard, not sealed yet, from which it is sealed whatever its age: what a restart replays. At most a sixteenth of the disk.
  log_bytes: 1GiB
  # Exemplars kept per shard; the oldest are dropped first. One with a trace id takes about 250 bytes. Fewer are kept if they take over
  # 640 on average. Use the same value on all nodes. 0: none.
  exemplars_max: 16384
  # A scrub reads all data on disk and verifies its checksums, at no more than this many bytes per second. It runs after startup, and again
  # this long after each scrub ends. Damaged data is fetched from other nodes. 0s: never.
  scrub_interval: 1d
  scrub_bytes_per_second: 16MiB
  # With less free disk space than this the node answers writes 503 with Retry-After and hands its leaderships over; with less
  # than half of it, it also follows its leaders only in small things. Queries, deletions, expiry and elections go on, and all
  # the rest when there is space again. 0: a twentieth of the disk, from 1GiB to 10GiB, and at most a quarter of a small one.
  # What unsealed samples may take on disk counts as used, beyond a quarter of this. With little free space they are sealed earlier.
  free_bytes_min: 0
  # Size of a file that reserves disk space. It is deleted when free space drops below a quarter of free_bytes_min. 0: none.
  reserve_bytes: 64MiB

# ---- Writes ----
ingest:
  # Maximum size of a request body, before and after decompression.
  body_bytes: 32MiB
  decompressed_bytes: 128MiB
  # Memory for all write requests in progress: bodies, decompressed bodies and parsed samples. One client may use three quarters of it.
  # Further writes get 503 with Retry-After; rules and scrapes may exceed it by a quarter, or by one write. 0: a quarter of memory_limit,
  # at most 1GiB.
  bytes_in_flight_max: 0
  # How long a write may wait to begin, and then for each commit of a shard, before it gets 503 with Retry-After (without a leader, only
  # raft.quorum_wait). A write that is only slow goes on: its retry would cost more.
  timeout: 10s
  # Maximum concurrent write requests. Further ones are queued; a client with more than ten times as many queued gets 503.
  # Of each client, one request that has waited 0.1 s for its shard does not count.
  concurrency: 64
  # Samples further in the future than this are rejected.
  future_limit: 10m
  # Maximum number of series ids that this node caches, so that labels need not be sorted and hashed again. The cache grows with the active
  # series, by about 32 bytes each, up to a sixteenth of memory_limit.
  series_cache_entries: 32000000
  # Maximum number of series with samples today in the cluster. Beyond it new series are rejected, except `up`, `scrape_…` and `ALERTS`;
  # existing series are unaffected. 0: no limit.
  series_max: 0
  # Maximum number of series with samples today (UTC) but none yesterday. Beyond it new series are rejected in the same way. It does not
  # apply on a cluster's first day. 0: no limit.
  new_series_max: 0
  # Maximum memory for the series of a node and their labels, including those that get no more samples. Beyond it new series are rejected
  # in the same way, until series expire or are deleted. 0: a third of memory_limit. Scrape caches may take
  # half as much again, or scraping.bytes_in_flight_max if that is more. A reserve of a quarter more is for `up`, ALERTS and
  # a few new series of each sender; see limits.md. A series that has expired or was deleted still counts 20 bytes.
  # The limit is reached once a shard has taken an equal part of it.
  series_bytes_max: 0
  # Maximum number of series with samples today that match a selector. Series that were created today with older samples count too,
  # so raise it for a backfill or a restore. A count that takes over 5 ms is reused for 50 times as long, so such a limit is approximate.
  # One selector per line. Example:
  # - '{team="search"} 200000'
  series_max_by_selector: ""
  # Deduplication for an HA pair of Prometheus servers that write here: set it to their shortest scrape interval. Each series' own interval
  # is learnt from its samples. The first sample to arrive for each scrape is stored, so one server fills the other's gaps. 0s: disabled.
  # With it, every series counts 224 bytes more against series_bytes_max. Check that there is room before you turn it on.
  dedup_interval: 0s
  # The external label in which the two differ; series are stored without it. No target may have a label of this name.
  dedup_label: __replica__

# ---- OpenTelemetry metrics (OTLP), as in Prometheus' configuration ----
otlp:
  # UnderscoreEscapingWithSuffixes: http.server.duration in s is http_server_duration_seconds. Also
  # UnderscoreEscapingWithoutSuffixes, NoUTF8EscapingWithSuffixes (http.server.duration_seconds), NoTranslation.
  translation_strategy: UnderscoreEscapingWithSuffixes
  # Resource attributes that become labels of all the resource's series, comma-separated. Others appear only in target_info.
  promote_resource_attributes: ""
  # Alternatively, promote all attributes except those in ignore_resource_attributes.
  promote_all_resource_attributes: false
  ignore_resource_attributes: ""
  # Keep service.name, service.namespace and service.instance.id in target_info, although they are also in job and instance.
  keep_identifying_resource_attributes: false
  # Histograms with explicit bounds become native histograms with custom buckets instead of _bucket, _sum and _count.
  convert_histograms_to_nhcb: false
  # Name, version, schema URL and attributes of the instrumentation scope become labels otel_scope_….
  # false: only for a metric that several scopes of one request have.
  promote_scope_metadata: false
  # With underscore escaping: an attribute _x becomes key_x; consecutive underscores are preserved.
  label_name_underscore_sanitization: true
  label_name_preserve_multiple_underscores: true
  # Sums and histograms of delta temporality are stored as they come, without a type: query them with sum_over_time.
  # false: they are rejected, and the error names the settings that make the sender cumulative.
  accept_delta: false

# ---- InfluxDB line protocol ----
influx:
  # The separator between measurement and field in a metric name: cpu and usage become cpu_usage.
  separator: _
  # What SHOW DATABASES returns, comma-separated. Some clients require their database to be listed.
  databases: ""

# ---- Push gateway: /metrics/job/JOB/… ----
push:
  # How often the series of all pushed groups are written again, as if they were scraped. Keep it well below query.lookback.
  interval: 15s
  # How long a group is kept after its last push, unless that push has ?expire=. 0s: until it is deleted.
  expire: 0s
  # Maximum size of all groups together: about 40 bytes per series plus its labels, and at least 1 KiB per group. One client may use three
  # quarters of it.
  bytes_max: 32MiB

# ---- Queries ----
query:
  # strong: a result includes every sample acknowledged before the query began. eventual: whatever this node has, even without a quorum. A
  # request may choose with ?consistency= or the header X-Tern-Consistency.
  consistency: strong
  # Maximum duration of a query; a request may lower it with timeout=.
  timeout: 2m
  # How long a strong query waits for a quorum to confirm that its data is up to date before it gets 503 (without a leader, only
  # raft.quorum_wait).
  barrier_timeout: 5s
  # Maximum concurrent queries; 0: twice the cores, but beyond four only one for each 256MiB of memory_limit.
  # Further ones are queued until their timeout, and clients take turns. Here and in every
  # other concurrency setting for requests, an extra quarter is reserved for clients with no running request. Another quarter gives queued
  # queries a 0.1 s attempt, so that cheap ones finish early, and a further one does so for those with a new regular expression. A node runs
  # as many reads, and as many evaluations, for other nodes, and up to three more reads for clients that have waited 0.2 s. If a client with no
  # running query waits and none has started for 2 s, the newest query of a client with several is queued again.
  concurrency: 0
  # Samples one query may hold in memory.
  samples_max: 50000000
  # Memory one query may use on a node: series being read, groups, matrices, label sets. A range query that needs more is evaluated a few
  # steps at a time, if its steps are independent. These sizes are estimates; a query also ends when the allocator reports that it holds
  # twice this setting and 32 MiB. It also limits the label values, exemplars and metadata that a request collects from other nodes.
  memory_bytes: 256MiB
  # Memory for incoming requests (except sample writes) and unsent responses. One client may use three quarters of it. Beyond that, the
  # response whose client has read nothing for longest (at least two seconds) is aborted; if there is none, new requests get 503.
  # Lists of over 1MiB, such as those of alerts, share as much again. 0: a sixteenth of memory_limit, at most 256MiB.
  bytes_in_flight_max: 0
  # Maximum points per series in the result of a range query.
  points_max: 11000
  # The lookback delta: how far back an instant selector looks for the newest sample.
  lookback: 5m
  # Maximum length of a query, and of a decompressed remote read request. A regular expression is limited to 256 KiB, a URL to 64 KiB (send
  # long queries by POST), format_query to 64 KiB, and all match[] of a request to 10000 matchers.
  text_bytes: 1MiB
  # Maximum series that /api/v1/series and the label endpoints may read when the request has no limit=. 0: no limit. The labels of
  # these endpoints share a quarter of a node's memory with bulk reads; a request that needs more gets 503.
  series_max: 1000000
  # Queries that take longer are logged with their text and stages. 0s: none.
  slow_log: 5s
  # The size of the results cache for range queries, and how long one must take to be cached. When a dashboard repeats a query, only new steps
  # and those changed by late samples or deletions are evaluated. nocache=1 bypasses the cache. It takes at most a sixteenth of
  # memory_limit. 0: disabled.
  remembered_bytes: 64MiB
  remembered_after: 5ms
  # Finished queries kept for /api/v1/status/top_queries. Equal texts are stored once, and truncated at 1 KiB. 0: none.
  history: 20000

# ---- Reads of whole series: remote read, federation, export ----
bulk_read:
  # Maximum concurrent reads; further ones are queued. Of those that hold more than 48 MiB, each client runs two at a time. The
  # labels and read-ahead of all reads, also those for other nodes, may take a quarter of a node's memory; a read that needs more gets 503.
  # Federation has a queue of its own with the same limits, so that it does not wait for exports. Near memory_limit a client runs fewer
  # reads at a time, at least one in each queue.
  concurrency: 10
  # Maximum duration of a read, including the time spent waiting for a slow client.
  timeout: 1h
  # Remote read without streaming: maximum samples per response, and maximum size of the compressed response, which is buffered in memory.
  # Streamed responses have no such limits.
  samples_max: 50000000
  answer_bytes: 256MiB
  # Streamed remote read: the largest frame.
  frame_bytes: 1MiB
  # Maximum series in one federation response.
  federate_series_max: 1000000

# ---- Scraping. The targets are set by prometheus_config and scrape ----
scraping:
  # Memory for scrape responses, decompressed and parsed, and for scraped samples that wait for a shard without a leader. One target may use
  # three quarters of it, and one job or Kubernetes cluster about five sixths. A scrape that does not fit fails, and is counted in
  # tern_scrapes_lost_total. Requests under way, at 64 KiB each, and the labels of waiting samples have four times this setting.
  bytes_in_flight_max: 256MiB
  # Memory for the targets of one file, answer or Consul service before relabelling: 8 KiB each, plus about four times their labels. One
  # that does not fit keeps its previous targets. A Kubernetes namespace may have four times as much; beyond that its largest objects are
  # skipped. The node has these multiples of the setting, however many sections there are:
  # - 3 for Kubernetes objects, about 3 KB a pod. One namespace gets a third; further objects are skipped.
  # - 8 for the discovered labels, counted once for each job that relabels them. They are kept compressed, in 1/16 of memory_limit and
  #   at most 192 MiB. One namespace or other section gets half; beyond that the largest loses its largest groups.
  # - 8 for the targets that relabelling keeps: 8 KiB each, plus twice their final labels. One job or cluster gets about four fifths.
  #   All get at most a quarter of memory_limit. Further targets are counted in tern_scrape_skipped_targets.
  # - Three large answers are read and parsed at once, and two large namespaces built. Each may take up to twice the setting meanwhile
  #   (Docker and Swarm: five times), and more with very many short labels; see limits.md.
  # 0: 1/32 of memory_limit, at most 256MiB.
  discovery_bytes_max: 0

# Labels that /federate and remote read add to series that lack them, to distinguish this cluster from others: NAME=VALUE,… Example:
# region=eu,replica=a. global.external_labels of prometheus_config are added too; these take precedence.
external_labels: ""

# ---- Rules: recorded series and alerts ----
rules:
  # Prometheus rule files, comma-separated; globs such as /etc/tern/rules/*.yml are allowed. They are read at startup, on SIGHUP and on POST
  # /-/reload, and apply to the whole cluster, so give all nodes the same files. The node whose files changed last wins.
  files: ""
  # The default interval of rule groups. Also the default subquery step, unless prometheus_config has global.evaluation_interval.
  evaluation_interval: 1m
  # The default query_offset of rule groups: how far in the past their queries are evaluated.
  query_offset: 0s
  # Maximum concurrent rule queries on this node, in addition to user queries; 0: half the cores. Queries that take more than half a second
  # have as many slots again, at least two, so that they do not delay the others. So have those over 3 s, and those under 0.1 s (at
  # least eight).
  concurrency: 0
  # Memory for the alerts, running templates and recorded series of all groups that this node evaluates. One group may use three quarters
  # of it. A rule that does not fit reports an error, and leaves out new alerts. The API refuses more rules once the parsed rules take
  # as much again. So may the alerts that the API shows, and those that are taken over from another node while this memory is full.
  # 0: an eighth of memory_limit, at most 1GiB.
  memory_bytes: 0

# ---- Alerts ----
alerting:
  # External Alertmanagers that receive all alerts, comma-separated: http://alertmanager-1:9093,https://example.com/prefix
  # Those in the alerting section of prometheus_config receive them too.
  alertmanagers: ""
  # Credentials and TLS for them, in the form of promtool's --http.config.file: basic_auth, authorization, tls_config. Empty: none.
  http_config: ""
# ---- Alert manager: runs on one node at a time, and fails over to another within seconds ----
alertmanager:
  # An unmodified Alertmanager configuration file, with the templates that it refers to. Read at startup, on SIGHUP and on POST /-/reload.
  # The newest file on any node applies to the whole cluster, so give each node the same one. Secret files that it refers to are read on the
  # node that sends the notification. Empty: notifications go only to URLs that rules specify.
  config_file: ""
  # true: also allow notifications to link-local addresses (169.254.0.0/16, fe80::/10) and cloud metadata endpoints.
  allow_link_local: false
  # Timeout of one request or email, unless its receiver sets its own. A notification that times out is retried.
  timeout: 1m
  # Maximum concurrent notifications of each kind of integration (Slack, PagerDuty, …); further ones are queued. A receiver gets at most
  # three quarters of those that others leave. An extra quarter is reserved for receivers with none in flight, unless they have lately taken
  # seconds to fail. One of each receiver stops counting after 2s without a response. Each may take about 2 MiB.
  concurrency: 64
  # Retention of /api/v1/alerts/history.
  history: 30d

# ---- HTTP ----
web:
  # The URL under which users reach this cluster, for links in alerts and notifications: https://tern.example. Empty: the node's own
  # address. Every reader sees it, so put no password into it.
  external_url: ""
  # Additional host names, comma-separated; * allows any. Against DNS rebinding, a node without accounts and TLS serves browsers only at an
  # IP address, localhost, its host name, the names in external_url and of the members, and these. Other clients may use any name.
  hosts: ""
  # Load balancers whose X-Forwarded-For header is trusted: addresses or networks (10.0.0.0/24), comma-separated. Concurrency and memory are
  # shared among clients by address and account; without this setting, all clients behind a load balancer have its address.
  trusted_proxies: ""
  # Accepted names of the single tenant, comma-separated, in VictoriaMetrics' paths (/insert/0/…) and in the X-Scope-OrgID header on Mimir's
  # and Cortex' paths. Other tenants are rejected. All names share the same series; * accepts any.
  tenant: 0,anonymous,fake
  # Maximum concurrent connections. A further one evicts an idle connection, else one whose client has stalled, else the one with the newest
  # request. The addresses with the most connections lose them first. Up to 4096 new connections wait for that, in a queue for each address.
  connections: 1024
  # Timeout for request headers: from the start of the connection for its first request, and from the first byte for later ones.
  header_timeout: 10s
  # Maximum size and number of a request's headers; beyond either the response is 431. The URL's query string does not count.
  header_bytes: 16KiB
  headers_max: 100
  # A connection without a request for this long is closed.
  idle_timeout: 5m
  # Timeout for reading a request body. Streaming imports have no overall timeout.
  read_timeout: 5m
  # After body_timeout, a body that arrives slower than body_rate_min bytes per second on average gets 408. A rate of 0 disables this.
  body_timeout: 60s
  body_rate_min: 1KiB
  # A response is aborted if the client reads nothing of it for this long. Over HTTP/2 only its stream is reset, unless the client reads nothing from the socket.
  write_timeout: 2m
  # HTTP/2: maximum concurrent requests per connection, and how many requests may be reset before they start until the connection is closed.
  http2_streams: 100
  http2_resets: 20
  # Who may use /api/v1/admin/*, /api/v1/kv/*, /debug/* and, without accounts, /alertmanager/api/v1/*: loopback (connections from this
  # host), any, none. Requests through a proxy on the same host count as loopback, so such a proxy must block these paths, and /-/quit and
  # /-/reload, also below route_prefix, as deploy/haproxy.cfg does.
  admin: loopback
  # Enables /api/v1/admin/tsdb/* (delete_series, clean_tombstones, snapshot) for the clients that web.admin allows.
  enable_admin_api: false
  # Enables POST /-/quit, which stops this node, and POST /-/reload, which reloads the scrape and rule files and checks this file.
  # A node with alertmanager.config_file always accepts POST /-/reload, as Alertmanager does.
  lifecycle: false
  # Origins whose scripts may read query and status responses: a regular expression for the whole origin, such as
  # https?://(grafana|intern)\.example. To allow none, use a pattern that matches nothing, such as -.
  cors_origin: ".*"
  # A path prefix, such as /tern, under which all routes are served as well, for a proxy that does not strip it.
  route_prefix: ""
  # Maximum results that one call of /api/v1/search/* may request; 0: no limit.
  search_limit: 10000
  # Maximum concurrent listeners on /api/v1/notifications/live; further ones get 204.
  notification_subscribers: 16
  # Threads that serve HTTP; 0: one per core. Scraping, notifications and remote_write each have half as many of their own.
  threads: 0
  # On SIGTERM, leaderships are transferred and running requests get this long to finish.
  shutdown_timeout: 10s

# ---- The node's own log, on standard error ----
log:
  # error, warn, info, or directives such as warn,tern=info. openraft warns about every call to a dead node, many times per second.
  level: info,openraft=error
  # text or json. The middle of a line above 32 KiB is truncated; in JSON, that of its fields above 4 KiB.
  format: text
