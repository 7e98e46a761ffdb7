//! One PromQL query from its text to its value: parse, pass the read barrier, evaluate.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use model::heap::ReadMemory;
use model::matcher::Matcher;
use promql::ParserOptions;
use promql::ast::Expr;
use promql::engine::{Engine, EngineOptions, QueryOptions, QueryOutput, StatsDetail};
use promql::function_signatures::Function;
use promql::operator::AggregateOp;
use promql::subplan::QueryText;
use promql::value::Value;
use raft::Node;
use tokio::runtime::Handle;

use crate::clock;
use crate::config::{Consistency, Features, QuerySettings};
use crate::peers::Peers;
use crate::query::admission::{Admitted, Cancel, QueryDeadline};
use crate::query::failure::QueryFailure;
use crate::query::inline_execution::InlineExecution;
use crate::query::parsed::ParsedQueries;
use crate::query::patterns::PatternBudget;
use crate::query::progress::Progress;
use crate::query::replicas::Replicas;
use crate::query::results_cache::{CacheLookup, CacheRequest, ResultsCache};
use crate::query::shards::source::ClusterSource;
use crate::query::split;
use crate::query::tracking::active::{ActiveQueries, Entry};
use crate::query::tracking::history::QueryHistory;
use crate::query::tracking::name_use::NameUse;
pub use crate::query::tracking::times::Times;
use crate::self_metrics::SelfMetrics;
use crate::system::blocking::spawn_blocking;
use crate::system::{memory_limiter, throttle};

/// A slow query's text is logged up to this length.
const LOGGED_BYTES_MAX: usize = 16 << 10;
/// The memory limit of a query that runs on an async worker. It bounds the work between two checks of its deadline.
const INLINE_BYTES_MAX: usize = 16 << 20;
/// The limit for one series of such a query. Reading a series cannot be interrupted, nor can an operation on one histogram.
const INLINE_SERIES_BYTES_MAX: usize = 1 << 20;

/// A query that has been parsed.
pub struct Query {
    pub text: String,
    pub expression: Arc<Expr>,
    /// Enforced matchers, added to every selector.
    pub conditions: Vec<Matcher>,
    pub times: Times,
    pub consistency: Consistency,
    pub timeout: Option<Duration>,
    pub lookback_ms: Option<i64>,
    /// See [`QueryOptions::count_first_value`].
    pub count_first_value: bool,
    pub stats: StatsDetail,
    /// Whether to bypass the results cache.
    pub no_cache: bool,
    /// The client's address, for the list of active queries.
    pub client: Option<SocketAddr>,
}

/// The result of a query, and how long each stage took.
pub struct QueryResult {
    pub output: QueryOutput,
    /// Warnings about consistency, in addition to the output's annotations.
    pub warnings: Vec<String>,
    pub waited: Duration,
    /// How long the read barrier took.
    pub barrier: Duration,
    pub evaluated: Duration,
}

/// A running query. Every task that evaluates it keeps a reference, so that its slot is released when the work ends, not when the client
/// stops waiting.
struct Work {
    query: Query,
    subquery_step_ms: i64,
    progress: Arc<Progress>,
    deadline: QueryDeadline,
    admitted: Admitted,
    _active: Entry,
}

impl Work {
    /// Whether the node has room for a result of `bytes`. Those of rules count in their groups.
    fn may_hold(&self, bytes: usize) -> bool {
        !self.admitted.client().is_remote() || self.admitted.memory.grow_to(bytes)
    }

    /// Counts a result, which a slow client keeps alive.
    fn hold(&self, output: QueryOutput) -> Result<QueryOutput, QueryFailure> {
        let fits = self.may_hold(split::value_bytes(&output.value));
        if fits { Ok(output) } else { Err(QueryFailure::Unavailable(ReadMemory::REFUSAL.to_owned())) }
    }
}

/// The default step of subqueries; it changes with the configuration.
pub type SubqueryStep = Box<dyn Fn() -> Duration + Send + Sync>;

/// Runs queries; one per node.
pub struct Runner {
    engine: Arc<Engine>,
    /// The engine for inline evaluation, limited to [`INLINE_BYTES_MAX`].
    inline_engine: Arc<Engine>,
    parser: ParserOptions,
    subquery_step: SubqueryStep,
    node: Arc<Node>,
    peers: Peers,
    active: Arc<ActiveQueries>,
    history: QueryHistory,
    names: NameUse,
    parsed: ParsedQueries,
    inline: InlineExecution,
    cache: Arc<ResultsCache>,
    settings: QuerySettings,
    /// The age of the oldest data that queries can return.
    retention: Duration,
    metrics: Arc<SelfMetrics>,
}

impl Runner {
    pub fn new(
        node: Arc<Node>,
        peers: Peers,
        settings: QuerySettings,
        features: Features,
        retention: Duration,
        metrics: Arc<SelfMetrics>,
    ) -> Runner {
        let options = EngineOptions {
            threads_max: memory_limiter::cores(),
            samples_max: settings.samples_max,
            memory_bytes_max: settings.memory_bytes,
            timeout: settings.timeout,
            lookback_ms: settings.lookback.as_millis() as i64,
            delayed_name_removal: features.delayed_name_removal,
            ..EngineOptions::default()
        };
        let subquery_step = Duration::from_millis(options.subquery_step_ms.unsigned_abs());
        Runner {
            subquery_step: Box::new(move || subquery_step),
            inline_engine: Arc::new(Engine::new(EngineOptions {
                memory_bytes_max: INLINE_BYTES_MAX.min(settings.memory_bytes),
                ..options.clone()
            })),
            engine: Arc::new(Engine::new(options)),
            parser: parser_options(&settings, features),
            active: Arc::default(),
            history: QueryHistory::new(settings.history),
            names: NameUse::default(),
            parsed: ParsedQueries::default(),
            inline: InlineExecution::default(),
            cache: Arc::new(ResultsCache::new(memory_limiter::capped(settings.results_cache_bytes, 16), settings.results_cache_after)),
            node,
            peers,
            settings,
            retention,
            metrics,
        }
    }

    pub fn with_subquery_step(self, subquery_step: SubqueryStep) -> Runner {
        Runner { subquery_step, ..self }
    }

    /// Parses a query, or returns it from the cache.
    pub fn parse(&self, text: &str) -> Result<Arc<Expr>, QueryFailure> {
        self.parsed.get(text, || {
            PatternBudget::default().take(text)?;
            promql::parse(text, self.parser).map_err(|error| QueryFailure::BadQuery(error.to_string()))
        })
    }

    /// Frees what the caches of queries hold beyond the limits for scarce memory. Blocks.
    pub fn shrink_caches(&self) {
        self.cache.shrink();
        self.parsed.shrink();
        go_regex::shrink_search_caches();
    }

    /// Whether the query is in the parse cache.
    pub fn has_parsed(&self, text: &str) -> bool {
        self.parsed.has(text)
    }

    /// Parses a selector from `match[]=`. `patterns` is shared by all selectors of a request.
    pub fn parse_selector(&self, text: &str, patterns: &mut PatternBudget) -> Result<Vec<Matcher>, QueryFailure> {
        patterns.take(text)?;
        let matchers = promql::parser::parse_metric_selector(text, self.parser);
        matchers.map_err(|error| QueryFailure::BadQuery(error.to_string()))
    }

    /// Evaluates an admitted query.
    pub async fn run(&self, query: Query, admitted: Admitted) -> Result<QueryResult, QueryFailure> {
        self.run_followed(query, admitted, Arc::default()).await
    }

    /// Evaluates over replicas whose read barrier the caller has already passed, so that many queries can share one barrier.
    pub async fn run_over(&self, query: Query, admitted: Admitted, replicas: Replicas) -> Result<QueryResult, QueryFailure> {
        self.run_tracked(query, admitted, Arc::default(), Some(replicas)).await
    }

    /// Like [`Self::run`], and reports its progress.
    pub async fn run_followed(&self, query: Query, admitted: Admitted, progress: Arc<Progress>) -> Result<QueryResult, QueryFailure> {
        self.run_tracked(query, admitted, progress, None).await
    }

    async fn run_tracked(
        &self,
        query: Query,
        admitted: Admitted,
        progress: Arc<Progress>,
        replicas: Option<Replicas>,
    ) -> Result<QueryResult, QueryFailure> {
        self.metrics.query.queries.add(1);
        self.metrics.query.waiting.observe(admitted.waited);
        let _in_flight = self.metrics.query.in_flight.enter();
        let text: Arc<str> = query.text.as_str().into();
        let range_seconds = query.times.range_seconds();
        self.names.record(&query.expression, clock::now_ms());
        let entry = self.active.enter(Arc::clone(&text), query.times, query.client);
        let start = Instant::now();
        let cancel = Cancel::default();
        let deadline = cancel.deadline(admitted.deadline_within(query.timeout));
        let canceled = CountCanceled { metrics: &self.metrics, is_done: false };
        let subquery_step_ms = ((self.subquery_step)().as_millis() as i64).max(1);
        let work = Work { query, subquery_step_ms, progress, deadline, admitted, _active: entry };
        let result = self.run_stages(Arc::new(work), replicas).await;
        canceled.done();
        if let Err(failure) = &result {
            self.metrics.query.failed.add(1);
            tracing::debug!(%text, %failure, "query failed");
        }
        self.history.add(&text, range_seconds, start.elapsed());
        self.log_if_slow(&text, start.elapsed(), &result);
        result
    }

    async fn run_stages(&self, work: Arc<Work>, given: Option<Replicas>) -> Result<QueryResult, QueryFailure> {
        let consistency = work.query.consistency;
        let deadline = work.deadline.at;
        let start = Instant::now();
        let is_given = given.is_some();
        let (mut replicas, mut warnings) = match given {
            Some(replicas) => (replicas, Vec::new()),
            None => self.read_barrier(consistency, deadline).await?,
        };
        let barrier = start.elapsed();
        let mut lookup = self.look_up(&work, &replicas);
        self.metrics.query.cache_hits.add(u64::from(lookup.as_ref().is_some_and(CacheLookup::is_hit)));
        let mut output = match lookup.as_ref().map_or(Some(work.query.times), CacheLookup::missing_steps) {
            Some(times) => self.evaluate(&work, times, replicas.clone()).await,
            None => Ok(QueryOutput { value: Value::Matrix(Vec::new()), annotations: Default::default(), stats: Default::default() }),
        };
        // This query was the first to read a damaged file. The replica is now marked as damaged, so the retry reads from peers. The file
        // may also hold other shards, which are found one at a time.
        while output.is_err() && !is_given && replicas.have_new_damage(&self.node) {
            (replicas, warnings) = self.read_barrier(consistency, deadline).await?;
            lookup = None;
            output = self.evaluate(&work, work.query.times, replicas.clone()).await;
        }
        let evaluated = start.elapsed() - barrier;
        self.metrics.query.evaluate.observe(evaluated);
        let output = match lookup {
            Some(lookup) => {
                let output = self.complete(&work, lookup, output?, evaluated).await?;
                work.hold(output)?
            }
            None => output?,
        };
        Ok(QueryResult { output, warnings, waited: work.admitted.waited, barrier, evaluated })
    }

    /// Calls [`ResultsCache::complete`], which copies the result: a large one on a blocking thread.
    async fn complete(&self, work: &Work, lookup: CacheLookup, output: QueryOutput, took: Duration) -> Result<QueryOutput, QueryFailure> {
        if lookup.is_small_with(&output) {
            return Ok(self.cache.complete(lookup, output, took));
        }
        let (cache, admitted) = (Arc::clone(&self.cache), work.admitted.clone());
        let job = spawn_blocking(move || {
            let _admitted = admitted;
            cache.complete(lookup, output, took)
        });
        job.await.map_err(|error| QueryFailure::Internal(format!("cache a result: {error}")))
    }

    /// Looks up the results cache. Queries with enforced matchers, `no_cache` or `count_first_value` bypass it.
    fn look_up(&self, work: &Work, replicas: &Replicas) -> Option<CacheLookup> {
        let Work { query, subquery_step_ms, .. } = work;
        let Query { text, expression, times, lookback_ms, .. } = query;
        let lookback_ms = lookback_ms.unwrap_or(self.settings.lookback.as_millis() as i64);
        let request =
            CacheRequest { text, expression, times: *times, lookback_ms, subquery_step_ms: *subquery_step_ms, oldest_ms: self.oldest_ms() };
        let is_cacheable = !query.no_cache && !query.count_first_value && query.conditions.is_empty();
        is_cacheable.then(|| self.cache.look_up(&request, replicas)).flatten()
    }

    async fn evaluate(&self, work: &Arc<Work>, times: Times, replicas: Replicas) -> Result<QueryOutput, QueryFailure> {
        let query = &work.query;
        let text = Some(QueryText { text: query.text.as_str().into(), parser: self.parser });
        let cancel = Some(Arc::clone(&work.deadline.is_canceled));
        let options = QueryOptions {
            is_rule: !work.admitted.client().is_remote(),
            lookback_ms: query.lookback_ms,
            subquery_step_ms: Some(work.subquery_step_ms),
            count_first_value: query.count_first_value,
            cancel,
            deadline: None,
            checkpoint: Some(throttle::checkpoint),
            thread_scope: Some(throttle::thread_scope),
            stats: query.stats,
            text,
        };
        let mut source = self.source(replicas, query.consistency, &work.admitted, work.deadline.clone());
        source.conditions = query.conditions.clone();
        source.progress = Arc::clone(&work.progress);
        let (engine, inline_engine) = (Arc::clone(&self.engine), Arc::clone(&self.inline_engine));
        let name = self.inline.hash((&query.text, times.lengths_ms()));
        let may_be_inline = source.replicas.are_all_local() && !query.count_first_value && stops_at_deadline(&query.expression);
        let (client, deadline, work) = (work.admitted.client(), work.deadline.at, Arc::clone(work));
        let attempt = move |until, is_inline| {
            let engine = if is_inline { &inline_engine } else { &engine };
            source.series_bytes_max = if is_inline { INLINE_SERIES_BYTES_MAX } else { usize::MAX };
            source.deadline.at = until;
            let (expression, options) = (&work.query.expression, QueryOptions { deadline: Some(until), ..options.clone() });
            let output = match times {
                Times::At(time_ms) => engine.instant(&source, expression, time_ms, &options)?,
                Times::Range { start_ms, end_ms, step_ms } => {
                    split::evaluate_range(engine, &source, expression, (start_ms, end_ms, step_ms), &options, |bytes| work.may_hold(bytes))?
                }
            };
            work.hold(output)
        };
        self.inline.run(name, client, may_be_inline, deadline, attempt).await
    }

    /// Calls [`Replicas::read_barrier`], limited by the query's deadline.
    pub async fn read_barrier(&self, consistency: Consistency, deadline: Instant) -> Result<(Replicas, Vec<String>), QueryFailure> {
        let timeout = self.settings.barrier_timeout.min(deadline.saturating_duration_since(Instant::now()));
        let fresh = Replicas::read_barrier(&self.node, consistency, timeout, &self.metrics).await;
        // If the query ran out of time, report a timeout rather than a missing quorum.
        fresh.map_err(|failure| if Instant::now() < deadline { failure } else { timed_out() })
    }

    /// The data a query sees.
    pub fn source(&self, replicas: Replicas, consistency: Consistency, admitted: &Admitted, deadline: QueryDeadline) -> ClusterSource {
        ClusterSource {
            replicas,
            peers: self.peers.clone(),
            runtime: Handle::current(),
            metrics: Arc::clone(&self.metrics),
            consistency,
            oldest_ms: self.oldest_ms(),
            deadline,
            conditions: Vec::new(),
            client: admitted.queue_id(),
            progress: Arc::default(),
            series_bytes_max: usize::MAX,
        }
    }

    /// `query.timeout`.
    pub fn timeout(&self) -> Duration {
        self.settings.timeout
    }

    /// `query.memory_bytes`.
    pub fn memory_bytes_max(&self) -> usize {
        self.settings.memory_bytes
    }

    /// Queries ignore samples older than this.
    fn oldest_ms(&self) -> i64 {
        clock::earliest_now_ms().saturating_sub(self.retention.as_millis() as i64)
    }

    pub fn active(&self) -> &ActiveQueries {
        &self.active
    }

    pub fn history(&self) -> &QueryHistory {
        &self.history
    }

    pub fn names(&self) -> &NameUse {
        &self.names
    }

    /// The PromQL features enabled on this node.
    pub fn parser(&self) -> ParserOptions {
        self.parser
    }

    fn log_if_slow(&self, text: &str, took: Duration, result: &Result<QueryResult, QueryFailure>) {
        if self.settings.slow_log.is_zero() || took < self.settings.slow_log {
            return;
        }
        self.metrics.query.slow.add(1);
        let text = &text[..text.floor_char_boundary(LOGGED_BYTES_MAX)];
        match result {
            Ok(answer) => tracing::warn!(
                query = text, ?took, waited = ?answer.waited, barrier = ?answer.barrier, evaluated = ?answer.evaluated,
                samples = answer.output.stats.total_samples, "slow query"
            ),
            Err(failure) => tracing::warn!(query = text, ?took, %failure, "slow query"),
        }
    }
}

/// Whether the query may run on a thread that answers HTTP. A client chooses the data, so having been quick proves nothing. Only a few of
/// the simplest operators qualify, which stop soon after their deadline whatever the series are.
fn stops_at_deadline(expression: &Expr) -> bool {
    use AggregateOp::{Avg, Count, Max, Min, Sum};
    use Function::{AvgOverTime, CountOverTime, Increase, Irate, LastOverTime, MaxOverTime, MinOverTime, Rate, SumOverTime};
    const FUNCTIONS: &[Function] =
        &[Rate, Irate, Increase, AvgOverTime, CountOverTime, LastOverTime, MaxOverTime, MinOverTime, SumOverTime];
    const PARTS_MAX: usize = 16;
    let (mut stops, mut parts) = (true, 0);
    expression.walk(&mut |part| {
        parts += 1;
        stops &= match part {
            Expr::Number(_) | Expr::Paren(_) | Expr::Unary(_) | Expr::Vector(_) | Expr::Matrix(_) => true,
            Expr::Binary(binary) => matches!(*binary.left, Expr::Number(_)) || matches!(*binary.right, Expr::Number(_)),
            Expr::Aggregate(aggregate) => matches!(aggregate.op, Sum | Avg | Count | Min | Max),
            Expr::Call(call) => FUNCTIONS.contains(&call.function),
            Expr::String(_) | Expr::Subquery(_) => false,
        };
    });
    stops && parts <= PARTS_MAX
}

fn timed_out() -> QueryFailure {
    QueryFailure::Timeout("query timed out in query preparation".to_string())
}

fn parser_options(settings: &QuerySettings, features: Features) -> ParserOptions {
    ParserOptions {
        experimental_functions: features.experimental_functions,
        extended_range_selectors: features.extended_range_selectors,
        fill_modifiers: features.fill_modifiers,
        text_bytes_max: settings.text_bytes,
        ..ParserOptions::default()
    }
}

/// Counts a query whose future was dropped.
struct CountCanceled<'a> {
    metrics: &'a SelfMetrics,
    is_done: bool,
}

impl CountCanceled<'_> {
    fn done(mut self) {
        self.is_done = true;
    }
}

impl Drop for CountCanceled<'_> {
    fn drop(&mut self) {
        if !self.is_done {
            self.metrics.query.canceled.add(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_simple_queries_may_run_inline() {
        let options = ParserOptions { experimental_functions: true, ..ParserOptions::default() };
        let may = |text: &str| stops_at_deadline(&promql::parse(text, options).expect(text));
        for simple in ["up == 0", "100 * sum by (job) (rate(m[5m]))", "max(max_over_time(m[1m]))"] {
            assert!(may(simple), "{simple}");
        }
        for other in
            ["count(info(m))", "histogram_quantile(1, m)", "rate(m[5m:1s])", "m / n", "topk(1, m)", &format!("m{}", " % 3".repeat(20))]
        {
            assert!(!may(other), "{other}");
        }
    }
}
