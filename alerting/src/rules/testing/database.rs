//! The storage and query engine for rule tests.

use std::time::Duration;

use promql::ast::Expr;
use promql::engine::{Engine, EngineOptions, QueryOptions};
use promql::memory_source::MemorySource;
use promql::value::{Sample, Value};

/// A database as rules need it.
pub trait Evaluate {
    /// Stores samples. A later one of the same series and time replaces the earlier one.
    fn write(&mut self, samples: Vec<Sample>);

    /// The result of an expression at a time.
    fn query_with(&self, expr: &Expr, time_ms: i64, options: &QueryOptions) -> Result<Value, String>;

    /// The same without options.
    fn query(&self, expr: &Expr, time_ms: i64) -> Result<Value, String> {
        self.query_with(expr, time_ms, &QueryOptions::default())
    }
}

/// A database in memory with the engine of the server.
#[derive(Clone, Debug)]
pub struct MemoryDatabase {
    engine: Engine,
    source: MemorySource,
}

impl MemoryDatabase {
    /// An empty database. Subqueries without a step take `subquery_step_ms`.
    pub fn new(subquery_step_ms: i64) -> MemoryDatabase {
        let options =
            EngineOptions { subquery_step_ms, samples_max: 1_000_000, timeout: Duration::from_secs(100), ..EngineOptions::default() };
        MemoryDatabase { engine: Engine::new(options), source: MemorySource::new() }
    }
}

impl Evaluate for MemoryDatabase {
    fn write(&mut self, samples: Vec<Sample>) {
        for sample in samples {
            self.source.push_sample(&sample.labels, sample.time_ms, 0, sample.value);
        }
    }

    fn query_with(&self, expr: &Expr, time_ms: i64, options: &QueryOptions) -> Result<Value, String> {
        let output = self.engine.instant(&self.source, expr, time_ms, options);
        output.map(|output| output.value).map_err(|error| error.to_string())
    }
}
