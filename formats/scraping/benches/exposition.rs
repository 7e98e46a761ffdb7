//! Measures the cost of parsing a sample: for a new series, and for one that was seen before.
//!
//! `cargo bench -p formats`. Prints nanoseconds of CPU per sample, on one thread with uncompressed text.

use std::hint::black_box;
use std::time::{Duration, Instant};

use model::labels::LabelSet;
use scraping::exposition::{ExposedSample, Format, HistogramOptions, SeriesMemory, Sink, Value, read};
use scraping::prometheus_config::setting::Context;
use scraping::prometheus_config::{Global, ScrapeConfig};
use scraping::scrape_target::{Batch, Scrape, ScrapeResponse, ScrapeState, targets_of};
use scraping::target_group::TargetGroup;

/// Sums the samples, so that the compiler cannot optimize the parsing away.
#[derive(Default)]
struct Sum(u32, f64);

impl Sink for Sum {
    type Handle = u32;

    fn meet(&mut self, labels: &LabelSet) -> Result<u32, String> {
        self.0 += labels.len() as u32;
        Ok(self.0)
    }

    fn sample(&mut self, series: u32, sample: &ExposedSample<'_>) -> Result<(), String> {
        if let Value::Float(value) = sample.value {
            self.1 += value * f64::from(series);
        }
        Ok(())
    }
}

/// Like an application's scrape response: some families, labels of about 60 bytes, all numbers different each time.
fn answer(samples: usize, round: usize) -> String {
    let mut text = String::new();
    for sample in 0..samples {
        if sample % 20 == 0 {
            text.push_str(&format!("# HELP http_requests_{sample}_total Requests served.\n# TYPE http_requests_{sample}_total counter\n"));
        }
        let (family, value) = (sample - sample % 20, (sample * 7919 + round * 31) as f64 * 1.25);
        text.push_str(&format!(
            "http_requests_{family}_total{{method=\"post\",handler=\"/api/v1/items\",code=\"{}\",zone=\"eu-west-1a\"}} {value}\n",
            200 + sample % 20
        ));
    }
    text
}

/// The fastest of several rounds, in nanoseconds per sample.
fn measure(name: &str, samples: usize, mut run: impl FnMut(usize)) {
    let mut best = Duration::MAX;
    for round in 0..300 {
        let start = Instant::now();
        run(round);
        best = best.min(start.elapsed());
    }
    println!("{name:<60} {:>7.1} ns a sample", best.as_nanos() as f64 / samples as f64);
}

fn main() {
    let answers: Vec<String> = (0..4).map(|round| answer(1000, round)).collect();
    let options = HistogramOptions::default();
    let mut sum = Sum::default();
    measure("text, every series new", 1000, |round| {
        let mut memory = SeriesMemory::new(1);
        read(Format::Text, answers[round % 4].as_bytes(), options, &mut memory, &mut sum).expect("a valid text");
    });
    let mut memory = SeriesMemory::new(1);
    measure("text, seen before", 1000, |round| {
        read(Format::Text, answers[round % 4].as_bytes(), options, &mut memory, &mut sum).expect("a valid text");
    });
    let reversed: Vec<String> = answers.iter().map(|answer| answer.lines().rev().map(|line| format!("{line}\n")).collect()).collect();
    measure("text, seen before in another order", 1000, |round| {
        let answers = if round % 2 == 0 { &answers } else { &reversed };
        read(Format::Text, answers[round % 4].as_bytes(), options, &mut memory, &mut sum).expect("a valid text");
    });
    black_box(sum.1);
    whole_scrape(&answers);
}

fn whole_scrape(answers: &[String]) {
    let config = yaml::parse("job_name: j").expect("valid YAML");
    let job = ScrapeConfig::read_effective(&config, &Global::default(), &Context::default()).expect("a valid job");
    let group = TargetGroup { targets: vec![TargetGroup::target("h:1")], ..TargetGroup::default() };
    let target = targets_of(&job, &[group]).active.remove(0);
    let (mut state, mut batch, mut series) = (ScrapeState::new(1), Batch::default(), 0u32);
    measure("whole scrape (labels joined, duplicates, stale markers)", 1000, |round| {
        let scrape = Scrape { job: &job, target: &target, time_ms: round as i64, duration: Duration::ZERO };
        let answer = ScrapeResponse { format: Format::Text, body: answers[round % 4].as_bytes(), reserve: &mut |_| Ok(()) };
        let mut store = |_: &LabelSet| {
            series += 1;
            series
        };
        assert!(state.apply(&scrape, Ok(answer), &mut store, &mut batch).failure.is_none());
    });
    println!("{:<60} {:>7} bytes a series", "memory of a target", state.heap_bytes() / state.series_count());
}
