//! Windows of hours and days over sealed samples, which Tern answers from summaries. With Prometheus 3 the results must have the same bits;
//! Prometheus 2 rounds rates differently.

use model::sample::STALE_MARKER;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tern_jepsen::cluster::Cluster;
use tern_jepsen::peers;
use tern_jepsen::run_directory::RunDirectory;

use super::answer::near;
use super::{QUERY_FRACTION_MS, Query, Times, ask, data, difference, from_environment, version_of, write_everywhere};
use crate::support::*;

const MINUTES: i64 = 3 * 24 * 60;
const FUNCTIONS: [&str; 10] = [
    "rate",
    "increase",
    "delta",
    "resets",
    "changes",
    "min_over_time",
    "max_over_time",
    "count_over_time",
    "last_over_time",
    "present_over_time",
];

/// Counters and gauges, of decimals and of full precision, with gaps and with values that are no numbers. They stay far from zero, where
/// Prometheus 2 extrapolates differently.
fn series(end_second: i64, random: &mut StdRng) -> Vec<data::Series> {
    let one = |number: i64| {
        let (least_step, divisor) = ([0, -40][number as usize % 2], [1.0, 100.0, 7.0][number as usize % 3]);
        let (mut level, mut samples) = (1_000_000, Vec::new());
        for minute in 0..MINUTES {
            level = if random.random_ratio(1, 1500) {
                random.random_range(500_000..600_000)
            } else {
                level + random.random_range(least_step..=40)
            };
            let odd = [STALE_MARKER, STALE_MARKER, f64::NAN, f64::INFINITY][random.random_range(0..4)];
            let value = if number >= 12 && random.random_ratio(1, 1000) { odd } else { level as f64 / divisor };
            if number < 6 || minute / 200 % 5 != number % 5 {
                samples.push(((end_second - (MINUTES - minute) * 60) * 1000 + data::FRACTION_MS, value));
            }
        }
        data::Series { labels: vec![("__name__".to_owned(), "long_total".to_owned()), ("n".to_owned(), number.to_string())], samples }
    };
    (0..18).map(one).collect()
}

#[tokio::test]
async fn prometheus_and_tern_answer_the_same_over_days() -> TestResult {
    let Some(program) = peers::installed("prometheus") else {
        eprintln!("\n*** SKIPPED: prometheus is not installed. apt-get install prometheus ***\n");
        return Ok(());
    };
    let same_bits = |one: f64, other: f64| one.to_bits() == other.to_bits() || one.is_nan() && other.is_nan();
    let is_equal: fn(f64, f64) -> bool = if version_of(&program)?.starts_with("2.") { near } else { same_bits };
    let (cluster, mut directory) = (Cluster::start(TERN, 1).await?, RunDirectory::create()?);
    let prometheus = peers::prometheus(directory.path(), "global: {}\n").await?;
    let (tern, reference) = (cluster.client(1), prometheus.client());
    let (end_second, mut random) = (recent_second() - 600, StdRng::seed_from_u64(from_environment("TERN_DIFFERENTIAL_SEED", 1)));
    write_everywhere(&series(end_second, &mut random), 1_800_000, &tern, &reference).await?;
    assert!(tern.post("/debug/flush", &[], "").await?.status < 300);

    for _ in 0..20 {
        let (end_ms, minutes) =
            ((end_second - random.random_range(0..86_400)) * 1000 + QUERY_FRACTION_MS, random.random_range(480..MINUTES));
        for function in FUNCTIONS {
            let text = format!("{function}(long_total[{minutes}m])");
            for times in [Times::At(end_ms), Times::Range { start_ms: end_ms - 7_200_000, end_ms, step_seconds: 3600 }] {
                let query = Query { text: text.clone(), times };
                let (old, new) = (ask(&reference, &query).await?, ask(&tern, &query).await?);
                assert!(old.series_count() == 18 && old.agrees_by(&new, is_equal), "{}", difference(&query, &old, &new));
            }
        }
    }
    cluster.finish()?;
    directory.succeeded();
    Ok(())
}
