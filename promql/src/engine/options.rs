//! Options of the engine and of a single query.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use crate::subplan::QueryText;

/// Settings of an engine; the defaults are those of a Prometheus server without feature flags.
#[derive(Clone, Debug)]
pub struct EngineOptions {
    /// How many samples a query may hold in memory at a time.
    pub samples_max: usize,
    /// How many bytes a query may hold at a time: what it reads at the moment, groups, matrices and label sets. These are estimates.
    /// A query also ends when it has really allocated twice as much and 32 MiB, if [`model::heap`] measures that.
    pub memory_bytes_max: usize,
    /// How long a query may run.
    pub timeout: Duration,
    /// The lookback delta: how long after its last sample per series still has a value.
    pub lookback_ms: i64,
    /// The default step of subqueries.
    pub subquery_step_ms: i64,
    /// Remove metric names at the end of a query instead of in every function, so that `label_replace` still sees them.
    pub delayed_name_removal: bool,
    /// Decide whether a metric is a counter by its `__type__` label instead of its name.
    pub type_and_unit_labels: bool,
    /// Let counter functions use the start times of counters.
    pub start_timestamps: bool,
    /// How many threads may read the parts of one selection.
    pub threads_max: usize,
    /// How many values (series times steps, and some for each series and each hour of its range) are worth a thread.
    pub thread_values: usize,
    /// The maximum number of series per slice. The source starts a new read for each slice.
    pub slice_series: usize,
}

impl Default for EngineOptions {
    fn default() -> Self {
        EngineOptions {
            samples_max: 50_000_000,
            memory_bytes_max: 256 << 20,
            timeout: Duration::from_secs(120),
            lookback_ms: 5 * 60 * 1000,
            subquery_step_ms: 60 * 1000,
            delayed_name_removal: false,
            type_and_unit_labels: false,
            start_timestamps: false,
            threads_max: std::thread::available_parallelism().map_or(1, usize::from),
            thread_values: 8_000,
            slice_series: 256,
        }
    }
}

/// Settings of one query.
#[derive(Clone, Debug, Default)]
pub struct QueryOptions {
    /// A rule is not refused for the memory of other queries; see [`model::heap::ReadMemory`].
    pub is_rule: bool,
    /// Overrides the engine's setting.
    pub lookback_ms: Option<i64>,
    /// Overrides the engine's setting.
    pub subquery_step_ms: Option<i64>,
    /// `rate`, `irate` and `increase` count the first value of a counter that appears on a target which was scraped without it
    /// before. Not in Prometheus.
    pub count_first_value: bool,
    /// The query ends with an error soon after this becomes true.
    pub cancel: Option<Arc<AtomicBool>>,
    /// The query ends with an error soon after this, or after the engine's timeout, whichever is earlier.
    pub deadline: Option<Instant>,
    /// Called with the time at each check of the deadline, on any thread of the query. It may sleep, to let others run.
    pub checkpoint: Option<fn(Instant)>,
    /// Called for each further thread that the query starts, on the thread that starts it.
    pub thread_scope: Option<fn() -> ThreadScope>,
    /// Whether to count samples for every step.
    pub stats: StatsDetail,
    /// The query's text. Without it nothing is pushed down.
    pub text: Option<QueryText>,
}

/// Runs the work of a new thread, with what that should inherit from the thread that has started it.
pub type ThreadScope = Box<dyn FnOnce(&dyn Fn()) + Send>;

/// How much of a query's work is counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StatsDetail {
    #[default]
    Totals,
    PerStep,
}
