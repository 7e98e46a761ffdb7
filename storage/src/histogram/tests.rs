//! Which histograms are stored, at which resolution, and under which placeholder.

use model::histogram::{BUCKETS_MAX, Counts, Histogram, HistogramProblem, Span};

use super::{Encoded, NORMAL_NAN_BITS, is_placeholder, ordinary, placeholder_of, samples};

type Change = fn(&mut Histogram);

fn problem(mut histogram: Histogram, change: Change) -> String {
    assert_eq!(histogram.validate(), Ok(()));
    change(&mut histogram);
    histogram.validate().expect_err("invalid").to_string()
}

fn integers(histogram: &mut Histogram) -> (&mut u64, &mut Vec<u64>) {
    match &mut histogram.counts {
        Counts::Integer { count, positive, .. } => (count, positive),
        Counts::Float { .. } => panic!("not an integer histogram"),
    }
}

#[test]
fn what_is_valid_can_be_decoded_again() {
    for length in [BUCKETS_MAX / 2, BUCKETS_MAX / 2 + 1] {
        let spans = vec![Span { offset: 0, length: length as u32 }];
        let counts = Counts::Integer { count: 0, zero_count: 0, positive: vec![0; length], negative: vec![0; length] };
        let histogram = Histogram { sum: 0.0, counts, positive_spans: spans.clone(), negative_spans: spans, ..Histogram::stale() };
        assert_eq!(histogram.validate().is_ok(), Histogram::decode(&histogram.encoded()).is_ok(), "{length} a side");
    }
}

#[test]
fn broken_exponential_histograms_are_refused() {
    let cases: [(Change, &str); 8] = [
        (|h| h.schema = 9, "schema 9"),
        (|h| h.schema = -5, "schema -5"),
        (|h| h.custom_values.push(1.0), "must not have custom bounds"),
        (|h| h.positive_spans[1].offset = -1, "offset is negative"),
        (|h| h.positive_spans[0].length += 1, "spans need"),
        (|h| h.positive_spans[0].offset = i32::MAX, "beyond the last index"),
        (|h| *integers(h).0 -= 1, "at least"),
        (|h| *integers(h).0 += 1, "should equal"),
    ];
    for (change, text) in cases {
        let message = problem(samples::latencies(1), change);
        assert!(message.contains(text), "{message}");
    }
    let mut with_nan = samples::latencies(1);
    with_nan.sum = f64::NAN;
    *integers(&mut with_nan).0 += 1;
    assert_eq!(with_nan.validate(), Ok(()), "observations of NaN are in no bucket");
}

#[test]
fn broken_custom_histograms_are_refused() {
    let cases: [(Change, &str); 7] = [
        (|h| h.custom_values[1] = h.custom_values[0], "strictly increasing"),
        (|h| *h.custom_values.last_mut().expect("bounds") = f64::INFINITY, "finite"),
        (|h| h.custom_values[0] = f64::NAN, "finite"),
        (|h| h.custom_values.truncate(1), "too few"),
        (|h| h.zero_threshold = 0.1, "zero threshold"),
        (|h| h.negative_spans.push(Span::default()), "negative spans"),
        (|h| h.positive_spans[0].offset = -1, "offset is negative"),
    ];
    for (change, text) in cases {
        let message = problem(samples::custom(1), change);
        assert!(message.contains(text), "{message}");
    }
}

#[test]
fn float_counts_may_not_be_negative_but_need_not_add_up() {
    let mut histogram = samples::gauge(1);
    assert_eq!(histogram.validate(), Ok(()));
    if let Counts::Float { count, positive, .. } = &mut histogram.counts {
        *count += 7.0;
        positive[0] = -0.5;
    }
    assert_eq!(histogram.validate(), Err(HistogramProblem::NegativeCount("positive side")));
}

#[test]
fn a_stale_marker_is_valid() {
    assert_eq!(Histogram::stale().validate(), Ok(()));
    assert!(Histogram::stale().is_stale() && !samples::latencies(1).is_stale());
}

#[test]
fn a_finer_resolution_becomes_the_finest_stored() {
    let mut fine = samples::latencies(1);
    fine.schema = 9;
    fine.positive_spans = vec![Span { offset: -2, length: 3 }, Span { offset: 2, length: 2 }];
    fine.counts = Counts::Integer { count: 16, zero_count: 1, positive: vec![1, 2, 3, 4, 5], negative: vec![] };
    let reduced = fine.reduced();
    // Buckets -2 | -1 0 | 3 4 of the finer one are -1, 0 and 2 of the coarser.
    assert_eq!(reduced.schema, 8);
    assert_eq!(reduced.positive_spans, [Span { offset: -1, length: 2 }, Span { offset: 1, length: 1 }]);
    assert_eq!(reduced.counts, Counts::Integer { count: 16, zero_count: 1, positive: vec![1, 5, 9], negative: vec![] });
    assert_eq!(reduced.validate(), Ok(()));
}

#[test]
fn what_is_stored_as_it_is_stays_as_it_is() {
    for histogram in [samples::latencies(4), samples::custom(4), samples::gauge(4)] {
        assert_eq!(histogram.clone().reduced(), histogram);
    }
}

#[test]
fn a_placeholder_is_a_nan_of_its_own() {
    let placeholder = placeholder_of(b"some histogram");
    assert!(is_placeholder(placeholder) && f64::from_bits(placeholder).is_nan());
    assert_ne!(placeholder, placeholder_of(b"another one"));
    for value in [0.0, -0.0, f64::NAN, f64::INFINITY, f64::NEG_INFINITY, f64::from_bits(0x7ff0_0000_0000_0002), f64::MIN] {
        assert_eq!(ordinary(value).to_bits(), value.to_bits());
    }
    assert_eq!(ordinary(f64::from_bits(placeholder)).to_bits(), NORMAL_NAN_BITS);
}
