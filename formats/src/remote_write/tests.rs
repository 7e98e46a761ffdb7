//! Both remote write decoders against messages that prost generates and reads: an encoder and a decoder written by
//! others. Whatever prost accepts must be staged with the same content, also after bytes were changed or cut.

use proptest::prelude::*;
use prost::Message;
use storage::histogram::Encoded;
use storage::{Exemplar, Metadata, MetricType};
use tern_jepsen::remote_write_messages::{
    Exemplar as ExemplarV1, ExemplarV2, Histogram, Label, MetadataV2, MetricMetadata, RequestV2, Sample, TimeSeries, TimeSeriesV2,
    WriteRequest,
};

use crate::columns::SampleColumns;
use crate::decode_error::DecodeError;
use crate::label_forms::{LabelProblem, sort_and_validate};
use crate::remote_write::histogram::messages::{histograms, meant};
use crate::remote_write::{v1, v2};
use crate::request_limits::SERIES_MAX;

/// Labels and samples of one series as both sides are compared: values by their bits.
type Plain = (Vec<(String, String)>, Vec<(i64, u64)>);

fn text() -> impl Strategy<Value = String> {
    prop_oneof!["[a-z_]{0,8}", "[a-zé{}=\",\\\\ \n]{0,200}"]
}

fn label() -> impl Strategy<Value = Label> {
    (text(), text()).prop_map(|(name, value)| Label { name, value })
}

fn sample() -> impl Strategy<Value = Sample> {
    (any::<u64>(), any::<i64>()).prop_map(|(bits, timestamp)| Sample { value: f64::from_bits(bits), timestamp })
}

fn exemplar_v1() -> impl Strategy<Value = ExemplarV1> {
    (prop::collection::vec(label(), 0..3), sample()).prop_map(|(labels, sample)| ExemplarV1 {
        labels,
        value: sample.value,
        timestamp: sample.timestamp,
    })
}

fn metric_metadata() -> impl Strategy<Value = MetricMetadata> {
    let fields = (0..10u64, text(), text(), text());
    fields.prop_map(|(metric_type, metric_family_name, help, unit)| MetricMetadata { metric_type, metric_family_name, help, unit })
}

fn request() -> impl Strategy<Value = WriteRequest> {
    let labels = prop::collection::vec(label(), 0..6);
    let samples = prop::collection::vec(sample(), 0..4);
    let exemplars = prop::collection::vec(exemplar_v1(), 0..3);
    let series = (labels, samples, exemplars, histograms()).prop_map(|(labels, samples, exemplars, histograms)| TimeSeries {
        labels,
        samples,
        exemplars,
        histograms,
    });
    let metadata = prop::collection::vec(metric_metadata(), 0..3);
    (prop::collection::vec(series, 0..6), metadata).prop_map(|(timeseries, metadata)| WriteRequest { timeseries, metadata })
}

fn request_v2() -> impl Strategy<Value = RequestV2> {
    let references = prop::collection::vec(0u32..8, 0..7);
    let samples = prop::collection::vec(sample(), 0..3);
    let metadata = (0..9u64, 0u32..8, 0u32..8);
    let metadata = prop::option::of(metadata.prop_map(|(metric_type, help_ref, unit_ref)| MetadataV2 { metric_type, help_ref, unit_ref }));
    let exemplar = (prop::collection::vec(0u32..9, 0..5), sample()).prop_map(|(labels_refs, sample)| ExemplarV2 {
        labels_refs,
        value: sample.value,
        timestamp: sample.timestamp,
    });
    let exemplars = prop::collection::vec(exemplar, 0..3);
    let series =
        (references, samples, histograms(), exemplars, metadata).prop_map(|(labels_refs, samples, histograms, exemplars, metadata)| {
            TimeSeriesV2 { labels_refs, samples, histograms, exemplars, metadata }
        });
    (prop::collection::vec(text(), 0..8), prop::collection::vec(series, 0..6))
        .prop_map(|(symbols, timeseries)| RequestV2 { symbols, timeseries })
}

fn bits(samples: &[Sample]) -> Vec<(i64, u64)> {
    samples.iter().map(|sample| (sample.timestamp, storage::histogram::ordinary(sample.value).to_bits())).collect()
}

/// Histograms by their placeholders.
fn plain(mut labels: Vec<(String, String)>, samples: &[Sample], histograms: &[Histogram]) -> Plain {
    labels.sort();
    let meant = histograms.iter().filter_map(meant);
    let placeholders = meant.map(|(time, histogram)| (time, storage::histogram::placeholder_of(&histogram.encoded())));
    let mut all: Vec<(i64, u64)> = bits(samples).into_iter().chain(placeholders).collect();
    all.sort_unstable();
    (labels, all)
}

fn refused_count(columns: &SampleColumns) -> usize {
    columns.refused.iter().map(|refused| refused.samples).sum()
}

fn valid_count(histograms: &[Histogram]) -> usize {
    histograms.iter().filter_map(meant).count()
}

/// The labels of a staged series; those that break a rule come raw, so that they can be compared too.
fn staged(columns: &SampleColumns, body: &[u8]) -> Vec<Plain> {
    let of_series = |series| {
        let mut pairs = Vec::new();
        let _ = columns.labels(body, series, &mut pairs);
        let mut labels: Vec<_> = pairs.iter().map(|&(name, value)| (name.to_string(), value.to_string())).collect();
        labels.sort();
        let mut samples: Vec<_> = columns.samples(series).map(|at| (columns.timestamps[at], columns.values[at].to_bits())).collect();
        samples.sort_unstable();
        (labels, samples)
    };
    (0..columns.series_count()).map(of_series).collect()
}

fn check_v1(body: &[u8]) {
    let mut columns = SampleColumns::new();
    let outcome = v1::decode(body, &mut columns);
    let Ok(expected) = WriteRequest::decode(body) else {
        let _ = staged(&columns, body);
        return;
    };
    match outcome {
        Err(DecodeError::Protobuf { reason: "unsupported wire type", .. }) => {}
        Err(DecodeError::OtherVersion(_)) if expected.timeseries.is_empty() => {}
        Err(error) => panic!("prost reads what we refuse: {error}"),
        Ok(()) => {
            let series = expected.timeseries.iter();
            let plain: Vec<_> =
                series.clone().map(|series| plain(names_and_values(&series.labels), &series.samples, &series.histograms)).collect();
            assert_eq!(staged(&columns, body), plain);
            let exemplars: Vec<_> = series.clone().map(|series| series.exemplars.iter().map(exemplar_of_v1).collect()).collect();
            assert_exemplars(&columns, exemplars);
            assert_eq!(columns.histogram_count(), series.clone().map(|series| valid_count(&series.histograms)).sum::<usize>());
            assert_eq!(
                columns.sample_count() + refused_count(&columns),
                series.map(|one| one.samples.len() + one.histograms.len()).sum::<usize>()
            );
            let named = expected.metadata.iter().filter(|metadata| !metadata.metric_family_name.is_empty());
            assert_eq!(columns.metadata, named.map(metadata_of_v1).collect::<Vec<_>>());
        }
    }
}

/// The staged exemplars are the valid ones of each series, and the others are counted.
fn assert_exemplars(columns: &SampleColumns, expected: Vec<Vec<Option<Exemplar>>>) {
    let count: usize = expected.iter().map(Vec::len).sum();
    let with_series = expected.into_iter().zip(0..).flat_map(|(list, series)| list.into_iter().map(move |exemplar| (series, exemplar)));
    let valid = with_series.filter_map(|(series, exemplar)| Some((series, exemplar.filter(Exemplar::is_valid)?)));
    // By their text, because a value may be no number.
    let valid: Vec<(u32, Exemplar)> = valid.collect();
    assert_eq!(format!("{:?}", columns.exemplars), format!("{valid:?}"));
    assert_eq!(columns.exemplars_refused, count - valid.len());
}

fn exemplar_with(timestamp_ms: i64, value: f64, labels: &[(String, String)]) -> Exemplar {
    let mut exemplar = Exemplar { timestamp_ms, value, labels: Vec::new() };
    labels.iter().for_each(|(name, value)| exemplar.push_label(name, value));
    exemplar.sort_labels();
    exemplar
}

fn exemplar_of_v1(sent: &ExemplarV1) -> Option<Exemplar> {
    Some(exemplar_with(sent.timestamp, sent.value, &names_and_values(&sent.labels)))
}

fn metadata_of_v1(sent: &MetricMetadata) -> Metadata {
    let metric_type = MetricType::from_number(sent.metric_type);
    Metadata { metric: sent.metric_family_name.clone(), metric_type, help: sent.help.clone(), unit: sent.unit.clone() }.shortened()
}

fn names_and_values(labels: &[Label]) -> Vec<(String, String)> {
    labels.iter().map(|label| (label.name.clone(), label.value.clone())).collect()
}

fn check_v2(body: &[u8]) {
    let mut columns = SampleColumns::new();
    let outcome = v2::decode(body, &mut columns);
    let Ok(expected) = RequestV2::decode(body) else {
        let _ = staged(&columns, body);
        return;
    };
    match outcome {
        Err(DecodeError::Protobuf { reason: "unsupported wire type", .. }) => {}
        Err(DecodeError::OtherVersion(_)) if expected.timeseries.is_empty() => {}
        Err(error) => panic!("prost reads what we refuse: {error}"),
        Ok(()) => {
            let symbols = &expected.symbols;
            let good: Vec<_> = expected.timeseries.iter().filter(|series| is_good(series, symbols.len())).collect();
            let symbol = |reference: &u32| symbols[*reference as usize].clone();
            let labels =
                |series: &TimeSeriesV2| series.labels_refs.chunks(2).map(|pair| (symbol(&pair[0]), symbol(&pair[1]))).collect::<Vec<_>>();
            let plain: Vec<_> = good.iter().map(|series| plain(labels(series), &series.samples, &series.histograms)).collect();
            assert_eq!(staged(&columns, body), plain);
            let sent = expected.timeseries.iter().map(|series| series.samples.len() + series.histograms.len());
            assert_eq!(columns.sample_count() + refused_count(&columns), sent.sum::<usize>());
            assert_eq!(columns.histogram_count(), good.iter().map(|series| valid_count(&series.histograms)).sum::<usize>());
            let exemplars = |series: &&TimeSeriesV2| series.exemplars.iter().map(|sent| exemplar_of_v2(sent, symbols)).collect();
            assert_exemplars(&columns, good.iter().map(exemplars).collect());
        }
    }
}

fn exemplar_of_v2(sent: &ExemplarV2, symbols: &[String]) -> Option<Exemplar> {
    let texts: Option<Vec<&String>> = sent.labels_refs.iter().map(|reference| symbols.get(*reference as usize)).collect();
    let texts = texts.filter(|texts| texts.len().is_multiple_of(2))?;
    let labels: Vec<_> = texts.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect();
    Some(exemplar_with(sent.timestamp, sent.value, &labels))
}

/// The rules of remote write 2.0 that do not look into the labels.
fn is_good(series: &TimeSeriesV2, symbols: usize) -> bool {
    let known = |reference: &u32| (*reference as usize) < symbols;
    series.labels_refs.len().is_multiple_of(2)
        && series.labels_refs.iter().all(known)
        && (series.samples.len() + valid_count(&series.histograms) > 0 || series.histograms.is_empty() && !series.exemplars.is_empty())
}

/// A request of a sender that repeats its series: most have one sample of these years, and some labels end as a series with a sample does.
fn repeated() -> impl Strategy<Value = Vec<u8>> {
    let sample = (0i64..3, 0u8..3).prop_map(|(at, value)| Sample { value: value.into(), timestamp: 1_700_000_000_000 + at });
    let samples = prop_oneof![3 => prop::collection::vec(sample.clone(), 1), 1 => prop::collection::vec(sample, 0..3)];
    let one = (0u8..3, prop::bool::weighted(0.3), samples).prop_map(|(name, ends_as_sample, samples)| {
        let label = Label { name: "__name__".into(), value: format!("m{name}") };
        let mut series = TimeSeries { labels: vec![label], ..TimeSeries::default() }.encode_to_vec();
        if ends_as_sample {
            let value = TimeSeries { samples: vec![Sample { value: 1.0, timestamp: 1_700_000_000_000 }], ..TimeSeries::default() };
            let value = value.encode_to_vec();
            series.extend([0x0a, value.len() as u8 + 5, 0x0a, 1, b'x', 0x12, value.len() as u8]);
            series.extend(value);
        }
        series.extend(TimeSeries { samples, ..TimeSeries::default() }.encode_to_vec());
        series
    });
    prop::collection::vec(one, 0..6)
        .prop_map(|all| all.iter().flat_map(|series| [&[0x0a, series.len() as u8], &series[..]].concat()).collect())
}

fn keys<'a>(columns: &'a SampleColumns, body: &'a [u8]) -> Vec<&'a [u8]> {
    (0..columns.series_count()).map(|series| columns.key(body, series)).collect()
}

/// Changes a few bytes, then cuts.
fn damage(mut body: Vec<u8>, changes: &[(prop::sample::Index, u8)], cut: Option<prop::sample::Index>) -> Vec<u8> {
    for (at, byte) in changes.iter().filter(|_| !body.is_empty()).map(|(at, byte)| (at.index(body.len()), *byte)).collect::<Vec<_>>() {
        body[at] = byte;
    }
    if let Some(cut) = cut.filter(|_| !body.is_empty()) {
        body.truncate(cut.index(body.len()));
    }
    body
}

/// A series whose records are in any order.
fn shuffled(series: &TimeSeries, order: &[prop::sample::Index]) -> Vec<u8> {
    let one = |part: TimeSeries| part.encode_to_vec();
    let mut records: Vec<Vec<u8>> = Vec::new();
    records.extend(series.labels.iter().map(|label| one(TimeSeries { labels: vec![label.clone()], ..TimeSeries::default() })));
    records.extend(series.samples.iter().map(|sample| one(TimeSeries { samples: vec![sample.clone()], ..TimeSeries::default() })));
    let pairs = records.len().saturating_sub(1);
    for at in order.iter().filter(|_| pairs > 0).map(|index| index.index(pairs)) {
        records.swap(at, at + 1);
    }
    records.concat()
}

proptest! {
    #[test]
    fn v1_stages_what_prost_reads(request in request()) {
        check_v1(&request.encode_to_vec());
    }

    #[test]
    fn v1_survives_damage(
        request in request(),
        changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 0..4),
        cut: Option<prop::sample::Index>,
    ) {
        check_v1(&damage(request.encode_to_vec(), &changes, cut));
    }

    #[test]
    fn v1_takes_labels_in_any_place(request in request(), order in prop::collection::vec(any::<prop::sample::Index>(), 0..12)) {
        let mut body = Vec::new();
        for series in &request.timeseries {
            let record = shuffled(series, &order);
            prost::encoding::encode_key(1, prost::encoding::WireType::LengthDelimited, &mut body);
            prost::encoding::encode_varint(record.len() as u64, &mut body);
            body.extend(record);
        }
        check_v1(&body);
    }

    #[test]
    fn what_v1_presumes_is_so_when_its_keys_are_labels(before in repeated(), body in repeated()) {
        let [mut first, mut walked, mut presumed] = [(); 3].map(|()| SampleColumns::new());
        v1::decode(&before, &mut first).unwrap();
        v1::decode(&body, &mut walked).unwrap();
        v1::decode_presuming(&body, &mut presumed).unwrap();
        let known = [keys(&first, &before), keys(&walked, &body)].concat();
        let holds = |key: &&[u8]| known.contains(key) || v1::are_labels(key);
        prop_assert!(known.iter().all(|key| v1::are_labels(key)));
        if keys(&presumed, &body).iter().all(holds) {
            prop_assert_eq!(staged(&presumed, &body), staged(&walked, &body));
        }
        v1::decode_again(&body, &mut presumed).unwrap();
        prop_assert_eq!(staged(&presumed, &body), staged(&walked, &body));
        prop_assert!(!presumed.presumes());
    }

    #[test]
    fn v2_stages_what_prost_reads(request in request_v2()) {
        check_v2(&request.encode_to_vec());
    }

    #[test]
    fn v2_survives_damage(
        request in request_v2(),
        changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 0..4),
        cut: Option<prop::sample::Index>,
    ) {
        check_v2(&damage(request.encode_to_vec(), &changes, cut));
    }

    #[test]
    fn any_bytes_are_no_panic(body: Vec<u8>) {
        check_v1(&body);
        check_v2(&body);
    }
}

#[test]
fn prost_finds_no_series_in_a_message_that_is_refused_for_its_version() {
    check_v1(&[0x2a, 0]);
    check_v2(&[0x0a, 0]);
}

#[test]
fn v1_presumes_the_labels_of_ordinary_series() {
    for value in [0.0, 1.5] {
        let samples = vec![Sample { value, timestamp: 1_766_000_000_123 }];
        let series = TimeSeries { labels: vec![Label { name: "__name__".into(), value: "up".into() }], samples, ..TimeSeries::default() };
        let body = WriteRequest { timeseries: vec![series; 3], metadata: Vec::new() }.encode_to_vec();
        let [mut walked, mut presumed] = [(); 2].map(|()| SampleColumns::new());
        v1::decode(&body, &mut walked).unwrap();
        v1::decode_presuming(&body, &mut presumed).unwrap();
        assert!(presumed.presumes() && !walked.presumes());
        assert_eq!((staged(&presumed, &body), keys(&presumed, &body)), (staged(&walked, &body), keys(&walked, &body)));
    }
}

#[test]
fn an_error_names_the_byte() {
    let request = WriteRequest {
        timeseries: vec![TimeSeries { samples: vec![Sample { value: 1.0, timestamp: 5 }], ..TimeSeries::default() }],
        metadata: Vec::new(),
    };
    let mut body = request.encode_to_vec();
    assert_eq!(body[..4], [0x0a, 13, 0x12, 11]);
    body[3] = 12;
    let error = v1::decode(&body, &mut SampleColumns::new()).unwrap_err();
    assert_eq!(error.to_string(), "malformed protobuf at byte 3: length reaches past the end");
}

#[test]
fn v2_refuses_series_one_by_one() {
    let symbols = ["", "__name__", "up"].map(str::to_string).to_vec();
    let series = |labels_refs: &[u32], samples: usize| TimeSeriesV2 {
        labels_refs: labels_refs.to_vec(),
        samples: vec![Sample { value: 1.0, timestamp: 5 }; samples],
        ..TimeSeriesV2::default()
    };
    let timeseries = vec![series(&[1, 2], 1), series(&[1, 3], 2), series(&[1], 1), series(&[1, 2], 0), series(&[1, 2], 3)];
    let body = RequestV2 { symbols, timeseries }.encode_to_vec();
    let mut columns = SampleColumns::new();
    v2::decode(&body, &mut columns).unwrap();
    let reasons: Vec<_> = columns.refused.iter().map(|refused| (refused.samples, refused.reason.as_str())).collect();
    assert_eq!(
        reasons,
        [
            (2, "series 1: label reference 3 is outside of the symbol table of 3"),
            (1, "series 2: the number of label references must be even, got 1"),
            (0, "series 3 (up): a series must contain at least one sample or histogram"),
        ]
    );
    assert_eq!((columns.series_count(), columns.sample_count()), (2, 4));
}

#[test]
fn v2_metadata_is_of_the_family_and_staged_once() {
    let symbols = ["", "__name__", "lat_bucket", "lat_sum", "le", "1", "Latency.", "s", "up"].map(str::to_string).to_vec();
    let series = |labels_refs: &[u32], metadata: Option<MetadataV2>| TimeSeriesV2 {
        labels_refs: labels_refs.to_vec(),
        samples: vec![Sample { value: 1.0, timestamp: 5 }],
        metadata,
        ..TimeSeriesV2::default()
    };
    let histogram = Some(MetadataV2 { metric_type: 3, help_ref: 6, unit_ref: 7 });
    let timeseries = vec![
        series(&[1, 2, 4, 5], histogram.clone()),
        series(&[1, 2, 4, 5], histogram.clone()),
        series(&[1, 3], histogram),
        series(&[1, 8], Some(MetadataV2::default())),
        series(&[1, 8], Some(MetadataV2 { metric_type: 2, ..MetadataV2::default() })),
    ];
    let mut columns = SampleColumns::new();
    v2::decode(&RequestV2 { symbols, timeseries }.encode_to_vec(), &mut columns).unwrap();
    let found: Vec<_> =
        columns.metadata.iter().map(|it| (it.metric.as_str(), it.metric_type, it.help.as_str(), it.unit.as_str())).collect();
    assert_eq!(found, [("lat", MetricType::Histogram, "Latency.", "s"), ("up", MetricType::Gauge, "", "")]);
}

/// So many series, each with so many references to one label text of so many bytes.
fn bomb(series: usize, references: usize, symbol_bytes: usize) -> Vec<u8> {
    let symbols = vec!["x".repeat(symbol_bytes)];
    let samples = vec![Sample { value: 1.0, timestamp: 5 }];
    let one = TimeSeriesV2 { labels_refs: vec![0; references], samples, ..TimeSeriesV2::default() };
    RequestV2 { symbols, timeseries: vec![one; series] }.encode_to_vec()
}

/// A few kilobytes that would spell out hundreds of megabytes of labels.
#[test]
fn v2_bounds_what_symbols_spell_out() {
    let body = bomb(1000, 60, 1024);
    assert!(body.len() < 100_000);
    let mut columns = SampleColumns::new();
    let error = v2::decode(&body, &mut columns).unwrap_err();
    assert!(matches!(error, DecodeError::TooLarge { limit_bytes, .. } if limit_bytes == 32 * body.len()), "{error}");
    assert!(columns.capacity_bytes() < 16 << 20, "{} bytes", columns.capacity_bytes());
}

#[test]
fn v2_refuses_a_series_of_endless_labels_alone() {
    let body = bomb(1, 4096, 1 << 20);
    let mut columns = SampleColumns::new();
    v2::decode(&body, &mut columns).unwrap();
    assert_eq!((columns.series_count(), columns.sample_count()), (0, 0));
    assert!(columns.refused[0].reason.ends_with("labels longer than 65536 bytes together"));
    assert!(columns.capacity_bytes() < 1 << 20, "{} bytes", columns.capacity_bytes());
}

/// What is refused takes no memory, but time.
#[test]
fn a_request_may_have_no_more_refusals_than_series() {
    let (count, histogram) = (SERIES_MAX + 1, Histogram { schema: 100, ..Histogram::default() }.encode_to_vec());
    let field = |number, content: &[u8]| {
        let mut field = Vec::new();
        prost::encoding::bytes::encode(number, &content.to_vec(), &mut field);
        field
    };
    let too_many = Err(DecodeError::TooManySeries(SERIES_MAX));
    assert_eq!(v1::decode(&field(1, &field(4, &histogram).repeat(count)), &mut SampleColumns::new()), too_many);
    for body in [field(5, &field(3, &histogram).repeat(count / 4)).repeat(5), field(5, &[]).repeat(count)] {
        assert_eq!(v2::decode(&body, &mut SampleColumns::new()), too_many);
    }
}

#[test]
fn labels_of_one_series_are_bounded_together() {
    let value = "v".repeat(16 << 10);
    let names: Vec<String> = (0..4).map(|number| format!("name{number}")).collect();
    let labels = |count: usize| -> Vec<(&str, &str)> {
        let long = names[..count].iter().map(|name| (name.as_str(), value.as_str()));
        [("__name__", "up")].into_iter().chain(long).collect()
    };
    assert_eq!(sort_and_validate(&mut labels(3)), Ok(()));
    assert_eq!(sort_and_validate(&mut labels(4)), Err(LabelProblem::SeriesTooLong));
}

#[test]
fn padded_labels_are_refused_and_not_searched_for_a_name() {
    let name = Label { name: "__name__".to_owned(), value: "up".to_owned() };
    for (padding, is_accepted) in [(10, true), (100_000, false)] {
        // Messages that follow each other are merged, and the last of a repeated field counts.
        let label = [Label { name: "x".to_owned(), value: String::new() }.encode_to_vec().repeat(padding), name.encode_to_vec()].concat();
        let (mut series, mut body, mut columns) = (Vec::new(), Vec::new(), SampleColumns::new());
        prost::encoding::bytes::encode(1, &label, &mut series);
        prost::encoding::message::encode(4, &Histogram { schema: 100, ..Histogram::default() }, &mut series);
        prost::encoding::bytes::encode(1, &series, &mut body);
        v1::decode(&body, &mut columns).unwrap();
        assert_eq!(columns.labels(&body, 0, &mut Vec::new()), if is_accepted { Ok(()) } else { Err(LabelProblem::SeriesTooLong) });
        let reason = &columns.refused[0].reason;
        assert_eq!(reason.split(':').next().is_some_and(|subject| subject.contains("up")), is_accepted, "{reason}");
    }
}
