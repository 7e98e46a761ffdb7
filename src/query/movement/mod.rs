//! Finds the series that changed most around a given time, for "What changed?" in the web UI.
//!
//! PromQL cannot ask this: functions drop the metric name, so series of different metrics collide, and counters need another comparison
//! than gauges. Here each series is read once into one buffer, compared ([`compare`]) and discarded; only the highest-scoring groups are
//! kept ([`ranking`]).

pub mod compare;
pub mod ranking;

use model::matcher::Matcher;
use promql::source::{SelectHints, SelectRequest, SeriesBuffer, Source, SourceError};

use self::compare::{Window, compare};
use self::ranking::Ranking;
use crate::config::Consistency;
use crate::query::admission::{Admitted, Cancel};
use crate::query::failure::QueryFailure;
use crate::query::label_queries::Found;
use crate::query::runner::Runner;
use crate::query::shards::source::ClusterSource;
use crate::system::blocking::spawn_blocking;

#[derive(Default)]
pub struct Movements {
    /// Numbers of series.
    pub compared: u64,
    pub moved: u64,
    pub ranking: Ranking,
}

impl Runner {
    /// Compares the series that pass all matchers; without matchers, all series.
    pub async fn movements(
        &self,
        matchers: Vec<Matcher>,
        window: Window,
        consistency: Consistency,
        admitted: Admitted,
    ) -> Result<Found<Movements>, QueryFailure> {
        let deadline = admitted.deadline();
        let (replicas, warnings) = self.read_barrier(consistency, deadline).await?;
        let cancel = Cancel::default();
        let mut source = self.source(replicas, consistency, &admitted, cancel.deadline(deadline));
        source.series_bytes_max = self.memory_bytes_max();
        let job = spawn_blocking(move || {
            let _held = admitted;
            scan(&source, matchers, window)
        });
        let answer = job.await.map_err(|error| QueryFailure::Internal(format!("compare series: {error}")))?;
        Ok(Found { answer: answer?, warnings })
    }
}

fn scan(source: &ClusterSource, matchers: Vec<Matcher>, window: Window) -> Result<Movements, SourceError> {
    let request = SelectRequest { matchers, start_ms: window.start_ms, end_ms: window.end_ms, hints: SelectHints::default() };
    let mut movements = Movements::default();
    let mut series = SeriesBuffer::default();
    for mut cursor in source.select(&request)? {
        while cursor.next(&mut series)? {
            source.deadline.check("comparing series; shorten the range or add a filter")?;
            movements.add(&mut series, window);
        }
    }
    Ok(movements)
}

impl Movements {
    fn add(&mut self, series: &mut SeriesBuffer, window: Window) {
        let metric = series.labels.metric_name();
        // `_count` and `_sum` already show a histogram's changes. A series whose raw samples have partly expired would seem to begin.
        if metric.ends_with("_bucket") || metric.ends_with("_created") || !series.buckets.is_empty() {
            return;
        }
        for (at, histogram) in &series.histograms {
            if let Some(value) = series.values.get_mut(*at as usize) {
                *value = histogram.count;
            }
        }
        self.compared += 1;
        if let Some(movement) = compare(metric, &series.timestamps, &series.values, window) {
            self.moved += 1;
            self.ranking.add(&series.labels, movement);
        }
    }
}
