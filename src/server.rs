//! Starts and stops one node.
//!
//! Start: settings → logging → HTTP answers "not ready" → disk → Raft → HTTP serves everything. Each kind of work has its own threads:
//! see [`Runtimes`].
//!
//! Shutdown, on SIGTERM or SIGINT: not ready → running requests finish → leaderships are transferred → groups stop.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use arc_swap::ArcSwap;
use model::heap::ReadMemory;
use raft::{Bootstrap, Node, NodeConfig, RateLimitedLog};
use storage::LogDb;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::admin_client;
use crate::alertmanager::{AlertManager, AlertingService};
use crate::clock;
use crate::config::{Join, Layers, Peer, Settings};
use crate::coordination::{members, quota};
use crate::disk;
use crate::exit;
use crate::http::{self, App, Web};
use crate::ingest::dry_run::DryRuns;
use crate::ingest::refusal_log::RefusalLog;
use crate::ingest::router::{Retention, Router};
use crate::ingest::series_limit::{self, SeriesLimits};
use crate::ingest::writer::Writer;
use crate::logging;
use crate::maintenance;
use crate::notifications::Notifications;
use crate::notifier::Notifier;
use crate::peers::Peers;
use crate::push;
use crate::query::peer_service::PeerService;
use crate::query::runner::{Runner, SubqueryStep};
use crate::query::shards::label_memory::LABEL_MEMORY;
use crate::remote_write::Forwarder;
use crate::rules::{RuleDriver, RuleParts, RuleSources, SendAlerts};
use crate::scrape::{ScrapeService, Scraper};
use crate::self_metrics::SelfMetrics;
use crate::short_retention;
use crate::system::blocking::BlockingPool;
use crate::system::disk_space;
use crate::system::memory_limiter;
use crate::system::open_files::OpenFiles;
use crate::system::service_manager;
use crate::system::supervision::supervised;
use crate::system::{pinning, priority, throttle};
use crate::trust::Trust;
use crate::version;

/// The timeout for transferring leaderships and closing groups.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(8);
/// The pause between two requests for the members of the cluster to join.
const JOIN_INTERVAL: Duration = Duration::from_secs(1);
/// A node that has joined before does not need the `join` address, so it starts without it after this many attempts.
const REJOIN_ATTEMPTS: usize = 3;

/// Runs until shutdown, then exits the process. Returns only an error: the start failed, or a recovery excluded this node.
pub fn run(layers: Layers) -> anyhow::Result<()> {
    let mut settings = Settings::read(&layers)?;
    logging::start(&settings.log);
    memory_limiter::start(settings.memory_limit).context("start the memory limiter")?;
    priority::check().and_then(|()| pinning::start()).context("start a thread")?;
    model::matcher::schedule_compiling_with(throttle::uninterruptible);
    model::heap::identify_clients_with(|| if let throttle::Owner::Client(client) = throttle::Owner::current() { client } else { 0 });
    let files = OpenFiles::raise();
    settings.web.connections = files.for_web(settings.web.connections);
    let http_pool = BlockingPool::new()?;
    http_pool.use_on_this_thread();
    // Half the threads suffice: more would mostly wake up without work, and large bodies are parsed and built on blocking threads.
    let half = settings.web.threads.div_ceil(2);
    let runtimes = Runtimes {
        http: service_runtime("tern-http", settings.web.threads, http_pool)?,
        rules: service_runtime("tern-rules", settings.web.threads, BlockingPool::new()?)?,
        scrape: service_runtime("tern-scrape", half, BlockingPool::new()?)?,
        notify: service_runtime("tern-notify", half, BlockingPool::new()?)?,
        remote_write: service_runtime("tern-forward", half, BlockingPool::new()?)?,
        raft: raft_runtime(settings.raft.threads)?,
    };
    runtimes.http.block_on(serve(layers, settings, files, &runtimes))?;
    [runtimes.rules, runtimes.scrape, runtimes.notify, runtimes.remote_write].into_iter().for_each(Runtime::shutdown_background);
    // A task that waits for a shard must not delay the exit.
    runtimes.http.shutdown_timeout(Duration::from_secs(1));
    runtimes.raft.shutdown_timeout(Duration::from_secs(1));
    exit::leave(0)
}

/// One tokio runtime for each kind of work. Whatever a client, a target, a receiver or a remote store makes its threads do, the kernel
/// still runs those of the others. Service discovery has one too (`scrape::discovery`).
struct Runtimes {
    http: Runtime,
    rules: Runtime,
    scrape: Runtime,
    /// For the alert manager's receivers, and external Alertmanagers.
    notify: Runtime,
    remote_write: Runtime,
    raft: Runtime,
}

fn raft_runtime(threads: usize) -> anyhow::Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(threads).thread_name("tern-raft").on_thread_start(hand_over_long_waits);
    builder.enable_all().build().context("start the raft threads")
}

/// `pool` evaluates its queries, builds lists and parses. Those threads can outnumber the cores, so they have a lower priority than the
/// threads for heartbeats, health checks and writes.
fn service_runtime(name: &'static str, threads: usize, pool: BlockingPool) -> anyhow::Result<Runtime> {
    let begin = move || {
        pool.use_on_this_thread();
        hand_over_long_waits();
    };
    let mut builder = Builder::new_multi_thread();
    // No idle threads: one that a thread of `pool` has started, say for a DNS lookup, inherits its low priority and could become a worker.
    builder.worker_threads(threads).thread_name(name).on_thread_start(begin).thread_keep_alive(Duration::ZERO);
    builder.enable_all().build().context("start the worker threads")
}

/// While a task on the calling thread waits long for a shard, the thread's other tasks continue on a new one.
fn hand_over_long_waits() {
    storage::set_block_in_place(|wait| tokio::task::block_in_place(wait));
}

async fn serve(layers: Layers, settings: Settings, files: OpenFiles, runtimes: &Runtimes) -> anyhow::Result<()> {
    let mut signals = Signals::new()?;
    // From now on SIGHUP no longer ends the process.
    let mut hangup = signal(SignalKind::hangup()).context("listen for signals")?;
    let trust = Trust::open(&settings)?;
    let listener = http::listen(settings.http).with_context(|| format!("listen on {} (the setting `http`)", settings.http))?;
    let router = Arc::new(ArcSwap::from_pointee(http::below(&settings.web.route_prefix, http::starting_router())));
    let stop = CancellationToken::new();
    let web =
        Web { router: Arc::clone(&router), settings: settings.web.clone(), tls: trust.web.clone(), evictions: RateLimitedLog::default() };
    let serving = tokio::spawn(http::serve(listener, web, stop.clone()));
    tracing::info!(version = version::TERN, http = %settings.http, grpc = %settings.grpc, data = %settings.data_dir.display(), "tern starts");
    if let Some(dialled) = settings.dialled_at_another_port() {
        tracing::warn!(listens = %settings.grpc, dialled, "`peers` gives this node another port: set `grpc`, unless the port is forwarded");
    }

    let reloading = tokio::spawn(trust.clone().keep_fresh(settings.tls.reload_interval, stop.clone()));
    let starting = start(layers, settings, files, &trust, runtimes);
    let app = tokio::select! {
        app = starting => app?,
        () = signals.wait() => return Ok(()),
    };
    router.store(Arc::new(http::below(&app.settings.web.route_prefix, http::router(Arc::clone(&app)))));
    // Outlives the others: a stopping leader must still reassign its own work.
    let listing = tokio::spawn(supervised("members", &app, &stop, |app, _| members::run(Arc::clone(&app.node))));
    let tasks = start_tasks(&app, &stop, runtimes);
    let errors = supervised("configuration errors", &app, &stop, |app, _| http::publish_config_errors(Arc::clone(app)));
    let facts = supervised("node facts", &app, &stop, |app, _| http::publish_node_facts(Arc::clone(app)));
    tokio::spawn(stop.clone().run_until_cancelled_owned(futures::future::join(errors, facts)));
    tracing::info!(node = app.node.id(), "tern serves");
    tokio::spawn(service_manager::announce(Arc::clone(&app.node), stop.clone()));
    tokio::spawn(stop.clone().run_until_cancelled_owned(follow_join_address(Arc::clone(&app))));

    let outcome = loop {
        tokio::select! {
            () = signals.wait() => break Ok(()),
            () = app.quit.cancelled() => break Ok(()),
            reason = app.node.left_behind() => break Err(anyhow::Error::msg(reason)),
            _ = hangup.recv() => {
                if let Err(error) = http::reload_files(&app).await {
                    tracing::error!(%error, "reload after SIGHUP");
                }
            }
        }
    };
    tracing::info!("tern stops");
    service_manager::announce_stop();
    app.notifications.add("Tern is shutting down and finishing running requests.");
    app.stopping.store(true, Ordering::Relaxed);
    app.closing.cancel();
    stop.cancel();
    let _ = tokio::join!(serving, reloading, futures::future::join_all(tasks));
    listing.abort();
    let node = Arc::clone(&app.node);
    let ending = runtimes.raft.spawn(async move { node.shutdown().await });
    match tokio::time::timeout(SHUTDOWN_TIMEOUT, ending).await {
        Ok(_) => tracing::info!("tern has stopped"),
        // What was acknowledged is on a majority of disks already; nothing is lost by exiting now.
        Err(_) => tracing::warn!("the node did not stop in time; exiting"),
    }
    outcome
}

/// Starts the background tasks that a shutdown waits for.
fn start_tasks(app: &Arc<App>, stop: &CancellationToken, runtimes: &Runtimes) -> Vec<JoinHandle<()>> {
    keep_memory_for_alerts(&app.node);
    vec![
        tokio::spawn(supervised("disk space", app, stop, |app, stop| {
            disk_space::watch(
                Arc::clone(&app.node),
                Arc::clone(&app.engine),
                app.settings.data_dir.clone(),
                app.settings.storage.space,
                stop,
            )
        })),
        tokio::spawn(supervised("maintenance", app, stop, |app, stop| {
            maintenance::run(Arc::clone(&app.node), Arc::clone(&app.engine), stop)
        })),
        tokio::spawn(supervised("retention by selector", app, stop, |app, stop| {
            let (node, writer, engine) = (Arc::clone(&app.node), Arc::clone(&app.writer), Arc::clone(&app.engine));
            short_retention::run(node, writer, engine, app.settings.storage.retention_by_selector.clone(), stop)
        })),
        tokio::spawn(supervised("scrub", app, stop, |app, stop| {
            maintenance::scrub(Arc::clone(&app.node), Arc::clone(&app.engine), Arc::clone(&app.log_db), app.settings.storage.scrub, stop)
        })),
        tokio::spawn(supervised("caches", app, stop, |app, stop| maintenance::shrink_caches(Arc::clone(&app.queries), stop))),
        tokio::spawn(supervised("push gateway", app, stop, |app, stop| push::run(Arc::clone(&app.pushes), stop))),
        runtimes.notify.spawn(supervised("alert manager", app, stop, |app, stop| Arc::clone(&app.alertmanager).run(stop))),
        runtimes.rules.spawn(supervised("rules", app, stop, |app, stop| Arc::clone(&app.rules).run(rule_sources(&app.settings), stop))),
        runtimes.notify.spawn(supervised("notifier", app, stop, |app, stop| Arc::clone(&app.notifier).run(stop))),
        runtimes.remote_write.spawn(supervised("remote write", app, stop, |app, stop| Arc::clone(&app.forwarder).run(stop))),
        runtimes.scrape.spawn(supervised("scraping", app, stop, |app, stop| Arc::clone(&app.scraper).run(stop))),
    ]
}

/// The `external_labels` of the Prometheus configuration that is in use at each call.
fn external_labels(scraper: &Scraper) -> crate::rules::ConfiguredLabels {
    let configuration = scraper.watch_configuration();
    Arc::new(move || {
        let config = Arc::clone(&configuration.borrow().1);
        config.global.external_labels.iter().collect()
    })
}

/// Opens the disk and joins the cluster.
async fn start(layers: Layers, settings: Settings, files: OpenFiles, trust: &Trust, runtimes: &Runtimes) -> anyhow::Result<Arc<App>> {
    let (engine, log_db) = disk::open(&settings, files, trust.node.as_ref()).await?;
    let metrics = Arc::new(SelfMetrics::default());
    let series_limits = Arc::new(SeriesLimits::new(settings.ingest.series_limits.clone()));
    let (series_bytes_max, for_writes) = (settings.ingest.series_limits.series_bytes_max, runtimes.raft.handle().clone());
    let dry_runs = DryRuns::new(for_writes.clone());
    let peer_service = PeerService::new(&settings.query, Arc::clone(&series_limits), dry_runs.clone(), Arc::clone(&metrics));
    let config = node_config(&settings, files, trust, &log_db).await?;
    let alerting_service = AlertingService::new(Handle::current());
    let (scrape_service, refusals) = (ScrapeService::new(runtimes.scrape.handle().clone()), RefusalLog::new(Arc::clone(&metrics)));
    let routes = tonic::service::Routes::new(peer_service.clone().into_server())
        .add_service(alerting_service.clone().into_server())
        .add_service(refusals.server())
        .add_service(scrape_service.clone().into_server());
    let node = runtimes.raft.spawn(Node::start(config, Arc::clone(&engine), Arc::clone(&log_db), routes)).await??;
    peer_service.attach(Arc::clone(&node));
    // Use the cluster's time, so that a wrong local clock does not reject or hide valid samples.
    clock::follow(NodeClock(Arc::clone(&node)));
    let alertmanager = AlertManager::new(Arc::clone(&node), settings.alertmanager.clone(), settings.external_url());
    alerting_service.attach(Arc::clone(&alertmanager));
    let peers = Peers::new(Arc::clone(&node));
    let history = settings.storage.history();
    let retention = Retention { longest: settings.storage.retention, by_selector: settings.storage.retention_by_selector.clone() };
    let router =
        Router::new(Arc::clone(&node), peers.clone(), settings.ingest.clone(), Arc::clone(&series_limits), retention, Arc::clone(&metrics));
    let writer = Arc::new(Writer::new(Arc::clone(&node), router, series_limits, &settings.ingest, refusals, dry_runs, for_writes));
    let scraper = Scraper::new(Arc::clone(&node), Arc::clone(&writer), &settings.scraping, series_bytes_max);
    scrape_service.attach(Arc::clone(&scraper));
    // Reported early: nothing below blocks, so scraping and rule evaluation are about to start.
    node.probes().work_status(|work| work.started = true);
    let queries = Runner::new(Arc::clone(&node), peers, settings.query.clone(), settings.features, history, Arc::clone(&metrics));
    let queries = Arc::new(queries.with_subquery_step(evaluation_interval(&settings, &scraper)));
    let notifier = {
        let _for_its_senders = runtimes.notify.enter();
        Arc::new(Notifier::new(&settings.rules, Arc::clone(&scraper))?)
    };
    let parts = RuleParts {
        alertmanager: Arc::clone(&alertmanager),
        node: Arc::clone(&node),
        queries: Arc::clone(&queries),
        writer: Arc::clone(&writer),
        configured_labels: external_labels(&scraper),
        send_alerts: alert_sender(Arc::clone(&alertmanager), Arc::clone(&notifier)),
    };
    Ok(Arc::new(App {
        rules: RuleDriver::new(parts, &settings),
        lanes: http::Lanes::new(&settings),
        read_budget: read_budget(&settings),
        notifications: Arc::new(Notifications::new(settings.web.notification_subscribers)),
        pushes: push::Gateway::new(Arc::clone(&node), Arc::clone(&writer), &settings),
        settings,
        layers,
        forwarder: Arc::new(Forwarder::new(Arc::clone(&node), Arc::clone(&scraper), Arc::clone(&metrics))),
        node,
        engine,
        log_db,
        writer,
        queries,
        notifier,
        scraper,
        metrics,
        alertmanager,
        accounts: trust.accounts.clone(),
        trust: trust.clone(),
        wrong_credentials: RateLimitedLog::default(),
        otlp_start_times: Default::default(),
        started_ms: clock::now_ms(),
        stopping: AtomicBool::new(false),
        quit: CancellationToken::new(),
        closing: CancellationToken::new(),
    }))
}

/// Makes a follower count the memory that it would need for decoded alerts as the meta leader. It may become that, and what a client
/// stores through it must fit on the leader too.
fn keep_memory_for_alerts(node: &Arc<Node>) {
    /// The leader's memory for each byte of the alert manager's documents.
    const DECODED_FACTOR: usize = 2;
    let node = Arc::downgrade(node);
    memory_limiter::keep_free_with(move || {
        let follower = node.upgrade().filter(|node| !node.leads_meta());
        follower.map_or(0, |node| DECODED_FACTOR * node.meta().kv.usage(quota::ALERTMANAGER).bytes)
    });
}

/// Makes the budget for responses, which the memory limiter counts among the reads.
fn read_budget(settings: &Settings) -> Arc<http::ReadBudget> {
    let budget = http::ReadBudget::new(settings.query.bytes_in_flight_max);
    let counted = Arc::clone(&budget);
    memory_limiter::count_reads_with(move || ReadMemory::all() + LABEL_MEMORY.used() + counted.used());
    budget
}

async fn node_config(settings: &Settings, files: OpenFiles, trust: &Trust, log_db: &LogDb) -> anyhow::Result<NodeConfig> {
    Ok(NodeConfig {
        bootstrap: bootstrap(settings, raft::node_id(log_db).context("read this node's identity")?).await,
        listen: settings.grpc,
        grpc_address: settings.advertise_grpc.clone(),
        http_address: settings.advertise_http.clone(),
        settings: raft_settings(settings, files),
        tls: trust.node.clone(),
    })
}

/// Sends the alerts of the cluster's own rules to the built-in alert manager and to external ones.
fn alert_sender(alertmanager: Arc<AlertManager>, notifier: Arc<Notifier>) -> SendAlerts {
    Arc::new(move |alerts| {
        let (alertmanager, notifier) = (Arc::clone(&alertmanager), Arc::clone(&notifier));
        Box::pin(async move {
            let alerts = notifier.prepared(alerts).await;
            notifier.queue(&alerts);
            alertmanager.post(alerts).await
        })
    })
}

/// `global.evaluation_interval` of the cluster's configuration; where that has none, `rules.evaluation_interval`.
fn evaluation_interval(settings: &Settings, scraper: &Scraper) -> SubqueryStep {
    let (from_settings, configuration) = (settings.rules.evaluation_interval, scraper.watch_configuration());
    Box::new(move || {
        let (_, config) = &*configuration.borrow();
        if config.has_evaluation_interval { config.global.evaluation_interval } else { from_settings }
    })
}

fn rule_sources(settings: &Settings) -> RuleSources {
    RuleSources { patterns: settings.rules.files.clone(), prometheus_config: settings.scraping.prometheus_config.clone() }
}

/// This node's estimate of the cluster's time.
struct NodeClock(Arc<Node>);

impl clock::ClusterClock for NodeClock {
    fn now_ms(&self) -> i64 {
        self.0.now_ms()
    }

    fn earliest_now_ms(&self) -> i64 {
        self.0.earliest_now_ms()
    }

    fn is_confirmed(&self) -> bool {
        self.0.is_time_confirmed()
    }
}

/// Whether this node bootstraps a cluster or joins one. `joined_as` is its stored id, if it has one.
async fn bootstrap(settings: &Settings, joined_as: Option<u64>) -> Bootstrap {
    let address = match &settings.join {
        None => return Bootstrap::Founder { id: settings.node_id.max(1), peers: grpc_by_id(&settings.peers) },
        Some(Join::Members(members)) => return Bootstrap::Join { members: grpc_by_id(members) },
        Some(Join::Ask(address)) => address,
    };
    let mut attempts = 0;
    loop {
        match admin_client::members(address).await {
            Ok(members) => return Bootstrap::Join { members },
            Err(error) => tracing::warn!(%error, "ask for the members of the cluster to join"),
        }
        attempts += 1;
        if joined_as.is_some() && attempts >= REJOIN_ATTEMPTS {
            return Bootstrap::Join { members: BTreeMap::new() };
        }
        tokio::time::sleep(JOIN_INTERVAL).await;
    }
}

/// While there is no majority, polls the `join` address for the members' addresses: all may have changed, and that node may start last.
async fn follow_join_address(app: Arc<App>) {
    let Some(Join::Ask(address)) = &app.settings.join else { return };
    loop {
        tokio::time::sleep(JOIN_INTERVAL).await;
        if !app.node.hears_majority()
            && let Ok(members) = admin_client::members(address).await
        {
            app.node.suggest_addresses(members);
        }
    }
}

fn grpc_by_id(peers: &[Peer]) -> BTreeMap<u64, String> {
    peers.iter().map(|peer| (peer.id, peer.grpc.clone())).collect()
}

fn raft_settings(settings: &Settings, files: OpenFiles) -> raft::Settings {
    let raft = &settings.raft;
    let storage = &settings.storage;
    let (log_part, usual) = (disk_space::log_part_bytes(&settings.data_dir), raft::Settings::default());
    raft::Settings {
        heartbeat_interval: raft.heartbeat,
        election_timeout_min: raft.election_timeout_min,
        election_timeout_max: raft.election_timeout_max,
        merge_linger: raft.merge_wait,
        merge_bytes_max: raft.merge_bytes,
        in_flight_bytes_max: raft.in_flight_bytes,
        series_bytes_max: series_limit::leader_bytes_max(&settings.ingest.series_limits),
        quorum_wait: raft.quorum_wait,
        log_retain_bytes: (raft.log_retain_bytes as u64).min(log_part),
        balance_interval: raft.balance_after,
        consistency_check_interval: raft.consistency_check_interval,
        seal_bytes: storage.head_bytes as u64,
        seal_samples_of_one_series: memory_limiter::capped(usual.seal_samples_of_one_series as usize, 16 * 32) as u64,
        head_step_bytes_min: memory_limiter::capped(usual.head_step_bytes_min as usize, 32) as u64,
        log_cache_bytes_max: memory_limiter::capped(usual.log_cache_bytes_max, 256),
        log_batch_bytes_max: memory_limiter::capped(usual.log_batch_bytes_max, 128),
        seal_interval: storage.head_age,
        seal_log_bytes: (storage.log_bytes as u64).min(log_part.saturating_mul(4)),
        shards_per_node: settings.cluster.shards_per_node,
        replicas: settings.cluster.replication_factor,
        replace_after: settings.cluster.replace_after,
        incoming_connections_max: files.for_peers(),
        ..usual
    }
}

/// The signals that stop the process.
struct Signals {
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
}

impl Signals {
    fn new() -> anyhow::Result<Signals> {
        let listen = |kind| signal(kind).context("listen for signals");
        Ok(Signals { terminate: listen(SignalKind::terminate())?, interrupt: listen(SignalKind::interrupt())? })
    }

    async fn wait(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use storage::batch::{self, BatchBuilder, ConflictPolicy};
    use storage::{Engine, EngineOptions, HashKey, MemoryDisk, Shard};

    use super::*;
    use crate::config::Manual;
    use crate::system::blocking::spawn_blocking;

    fn add_series(shard: &Shard, entry: u64) {
        let (mut samples, mut labels) = (BatchBuilder::new(ConflictPolicy::Reject), Vec::new());
        storage::labels::canonicalize(&mut vec![("__name__", "x"), ("n", &entry.to_string())], &mut labels).unwrap();
        let series = samples.define(&labels);
        samples.push_defined(series, 1000, 1.0);
        shard.apply(entry, &batch::join(&[samples.encode().into()])).unwrap();
    }

    /// A reader holds the index, a write waits for it, and the others wait for the write. Each must let the next task start.
    fn tasks_pass_those_that_wait_for_a_shard(runtime: &Runtime) {
        let engine = Engine::open_in_memory(&MemoryDisk::new(), EngineOptions::default()).unwrap();
        engine.set_hash_key(HashKey([7; 16])).unwrap();
        let shard = engine.open_shard(0).unwrap();
        add_series(&shard, 1);
        let calls: [fn(&Shard); 5] = [
            |shard| add_series(shard, 2),
            |shard| drop(shard.labels(0)),
            |shard| shard.purge_journal(0),
            |shard| drop(shard.freeze()),
            |_| {},
        ];
        let tasks = shard.labels_with(0, |_| {
            calls.map(|call| {
                let (shard, (started, has_started)) = (Arc::clone(&shard), mpsc::channel());
                let task = runtime.spawn(async move {
                    started.send(priority::is_lowered()).unwrap();
                    call(&shard);
                });
                assert_eq!(has_started.recv_timeout(Duration::from_secs(60)), Ok(false), "a worker of normal priority is free");
                task
            })
        });
        tasks.unwrap().into_iter().for_each(|task| runtime.block_on(task).unwrap());
        assert_eq!(shard.series_count(), 2);
    }

    #[test]
    fn a_locked_shard_stops_no_raft_worker() {
        tasks_pass_those_that_wait_for_a_shard(&raft_runtime(1).unwrap());
    }

    #[test]
    fn a_locked_shard_stops_no_http_worker() {
        tasks_pass_those_that_wait_for_a_shard(&service_runtime("test", 1, BlockingPool::new().unwrap()).unwrap());
    }

    #[test]
    fn blocking_work_stays_in_the_pool_and_can_use_its_runtime() {
        let runtime = service_runtime("test", 1, BlockingPool::new().unwrap()).unwrap();
        let nested = async {
            tokio::time::sleep(Duration::from_millis(1)).await;
            spawn_blocking(|| std::thread::current().name().map(str::to_owned)).await.unwrap()
        };
        let task = runtime.spawn(async { spawn_blocking(|| Handle::current().block_on(nested)).await.unwrap() });
        assert_eq!(runtime.block_on(task).unwrap().as_deref(), Some("tern-blocking"));
    }

    /// Settings with a `join` address at which nobody listens.
    async fn joining() -> Settings {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("an address");
        let mut layers = Layers::defaults(Manual::read());
        layers.lay_flag("join", address.to_string()).expect("known");
        Settings::read(&layers).expect("valid")
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_node_that_has_its_id_starts_without_the_cluster_it_joined() {
        let settings = joining().await;
        let found = bootstrap(&settings, Some(4)).await;
        assert!(matches!(found, Bootstrap::Join { members } if members.is_empty()));
        let patience = JOIN_INTERVAL * (REJOIN_ATTEMPTS as u32 + 20);
        assert!(tokio::time::timeout(patience, bootstrap(&settings, None)).await.is_err(), "goes on asking");
    }
}
