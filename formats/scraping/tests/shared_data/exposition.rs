//! `exposition/`: small texts with their series, the public OpenMetrics texts, and whole scrape responses.

use std::path::Path;

use model::labels::LabelSet;
use scraping::exposition::{ExposedExemplar, ExposedSample, Format, HistogramOptions, SeriesMemory, Sink, Value, number, read};
use storage::Metadata;
use yaml::Node;

use crate::support::{all, cases, field, folder, is_true, labels, text};

#[derive(Clone, Debug, PartialEq)]
pub struct Read {
    labels: LabelSet,
    value: String,
    timestamp_ms: Option<i64>,
    exemplars: Vec<ExposedExemplar>,
}

/// Keeps everything it is given.
#[derive(Default)]
pub struct Keeper {
    met: Vec<LabelSet>,
    pub samples: Vec<Read>,
    pub families: Vec<Metadata>,
}

impl Sink for Keeper {
    type Handle = u32;

    fn meet(&mut self, labels: &LabelSet) -> Result<u32, String> {
        let mut labels = labels.clone();
        labels.retain(|_, value| !value.is_empty());
        self.met.push(labels);
        Ok(self.met.len() as u32 - 1)
    }

    fn sample(&mut self, series: u32, sample: &ExposedSample<'_>) -> Result<(), String> {
        let value = match sample.value {
            Value::Float(value) => model::number::general(value),
            Value::Histogram(histogram) => format!("{histogram:?}"),
        };
        let (timestamp_ms, exemplars) = (sample.timestamp_ms, sample.exemplars.to_vec());
        self.samples.push(Read { labels: self.met[series as usize].clone(), value, timestamp_ms, exemplars });
        Ok(())
    }

    fn metadata(&mut self, families: Option<Vec<Metadata>>) {
        self.families.extend(families.unwrap_or_default());
    }
}

/// Reads a body twice with one memory: both must give the same.
fn read_twice(format: Format, body: &[u8]) -> Result<Vec<Read>, String> {
    let (mut memory, mut keeper) = (SeriesMemory::new(1), Keeper::default());
    let options = HistogramOptions::default();
    read(format, body, options, &mut memory, &mut keeper).map_err(|error| error.to_string())?;
    let (first, met) = (std::mem::take(&mut keeper.samples), keeper.met.len());
    read(format, body, options, &mut memory, &mut keeper).map_err(|error| format!("the second time: {error}"))?;
    assert_eq!(keeper.samples, first, "the second reading differs");
    assert_eq!(keeper.met.len(), met, "known series were met again");
    Ok(first)
}

fn body(case: &Node) -> Vec<u8> {
    let hex = field(case, "hex").as_bytes();
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
    if hex.is_empty() { field(case, "text").into() } else { hex.chunks(2).map(byte).collect() }
}

fn expected(node: &Node) -> Read {
    let parts = node.elements().unwrap();
    let number = |node: &Node| model::number::general(number::parse_value(node.as_text().unwrap().as_bytes()).unwrap());
    let time = |node: &Node| node.as_text().map(|text| text.parse().unwrap());
    let exemplar = |node: &Node| {
        let parts = node.elements().unwrap();
        let value = number::parse_value(parts[1].as_text().unwrap().as_bytes()).unwrap();
        ExposedExemplar { labels: labels(&parts[0]), value, timestamp_ms: time(&parts[2]) }
    };
    let exemplars = parts.get(3).map(|list| list.elements().unwrap().iter().map(exemplar).collect()).unwrap_or_default();
    Read { labels: labels(&parts[0]), value: number(&parts[1]), timestamp_ms: time(&parts[2]), exemplars }
}

fn check(format: Format, case: &Node) -> Result<(), String> {
    match read_twice(format, &body(case)) {
        Err(_) if is_true(case, "fails") => Ok(()),
        Ok(_) if is_true(case, "fails") && is_true(case, "lenient") => Ok(()),
        // Unlike in Prometheus, a bad exemplar does not fail its sample.
        Ok(read) if is_true(case, "fails") && field(case, "name").starts_with("an exemplar") && read.len() == 1 => Ok(()),
        Ok(read) if is_true(case, "fails") => Err(format!("it was read: {read:?}")),
        Err(error) => Err(error),
        Ok(read) => {
            let expected: Vec<Read> = case.get("series").unwrap().elements().unwrap().iter().map(expected).collect();
            if read == expected { Ok(()) } else { Err(format!("{read:?}, not {expected:?}")) }
        }
    }
}

#[test]
fn small_texts_give_their_series() {
    all(cases("exposition/text.yaml"), |case| check(Format::Text, case));
    all(cases("exposition/openmetrics.yaml"), |case| check(Format::OpenMetrics, case));
}

/// What Prometheus rejects and we read: only blanks, empty lines, comments and exemplars are wrong in them.
const HARMLESS: [&str; 30] = [
    "bad_blank_line",
    "bad_exemplar_timestamp_1",
    "bad_exemplar_timestamp_2",
    "bad_exemplars_7",
    "bad_exemplars_10",
    "bad_exemplars_11",
    "bad_exemplars_2",
    "bad_exemplars_3",
    "bad_help_0",
    "bad_help_1",
    "bad_help_2",
    "bad_help_3",
    "bad_histograms_4",
    "bad_histograms_5",
    "bad_invalid_labels_6",
    "bad_repeated_metadata_2",
    "bad_type_1",
    "bad_type_2",
    "bad_type_3",
    "bad_type_4",
    "bad_type_5",
    "bad_type_6",
    "bad_unit_0",
    "bad_unit_1",
    "bad_unit_2",
    "bad_unit_3",
    "bad_unit_4",
    "bad_unit_5",
    "bad_value_1",
    "bad_value_3",
];

#[test]
fn public_openmetrics_texts_are_taken_as_a_scrape_does() {
    let Some(folder) = folder() else { return };
    let table = text(&folder.join("exposition/openmetrics.tsv"));
    let rows = table.lines().skip(1).map(|line| line.split('\t').collect::<Vec<_>>());
    let cases = rows.map(|row| (format!("{} ({})", row[0], row[3]), (row[0].to_owned(), row[2] == "fails"))).collect();
    all(cases, |(file, fails)| {
        let body = std::fs::read(folder.join("exposition/openmetrics").join(file)).unwrap();
        match read_twice(Format::OpenMetrics, &body) {
            Err(error) if !fails => Err(error),
            Ok(_) if *fails && !HARMLESS.contains(&file.as_str()) => Err("it was read".into()),
            _ => Ok(()),
        }
    });
}

#[test]
fn whole_answers_have_their_samples() {
    let Some(folder) = folder() else { return };
    let bodies = [("1histogram.om.txt", Format::OpenMetrics, 42), ("alltypes.5mfs.om.txt", Format::OpenMetrics, 53)];
    for (file, format, samples) in bodies.into_iter().chain([("alltypes.237mfs.prom.txt", Format::Text, 1857)]) {
        let body = std::fs::read(Path::new(&folder).join("exposition/bodies").join(file)).unwrap();
        assert_eq!(read_twice(format, &body).unwrap().len(), samples, "{file}");
    }
}
