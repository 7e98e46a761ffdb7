//! CSV rows, one sample each, with the fields that the caller names: `format=__name__,job,__value__,__timestamp__:unix_s`.
//! A label that a series lacks is an empty field.

use std::io::{self, Write};

use crate::csv::time::TimeForm;
use crate::sample_text::push_sample_text;
use crate::stored_series::StoredSeries;

const VALUE: &str = "__value__";
const TIMESTAMP: &str = "__timestamp__";

#[derive(Clone, Debug, PartialEq, Eq)]
enum Field {
    Value,
    Timestamp(TimeForm),
    Label(String),
}

/// Limit on the fields of a row. A label may be repeated, and each repeat makes every row longer.
const FIELDS_MAX: usize = 1024;
/// A longer row is written in parts, because only what is written counts against a budget.
const PART_BYTES: usize = 32 << 10;

/// The fields of a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowFields(Vec<Field>);

impl RowFields {
    /// Errors say what is wrong with the description.
    pub fn parse(text: &str) -> Result<RowFields, String> {
        if text.split(',').count() > FIELDS_MAX {
            return Err(format!("more than {FIELDS_MAX} fields"));
        }
        let fields: Result<Vec<Field>, String> = text.split(',').map(|field| field_of(field.trim())).collect();
        Ok(RowFields(fields?))
    }

    /// Writes row after row: together they may be thousands of times as large as the series.
    pub fn write_series(&self, out: &mut dyn Write, series: &StoredSeries) -> io::Result<()> {
        let mut row = Vec::new();
        for (&timestamp_ms, &value) in series.timestamps.iter().zip(&series.values) {
            row.clear();
            for (position, field) in self.0.iter().enumerate() {
                if row.len() > PART_BYTES {
                    out.write_all(&row)?;
                    row.clear();
                }
                if position > 0 {
                    row.push(b',');
                }
                match field {
                    Field::Value => push_sample_text(&mut row, value),
                    Field::Label(name) => put_field(&mut row, series.labels.get(name).as_bytes()),
                    Field::Timestamp(form) => {
                        let mut text = Vec::new();
                        form.write(timestamp_ms, &mut text);
                        put_field(&mut row, &text);
                    }
                }
            }
            row.push(b'\n');
            out.write_all(&row)?;
        }
        Ok(())
    }
}

fn field_of(text: &str) -> Result<Field, String> {
    match text.split_once(':') {
        _ if text == VALUE => Ok(Field::Value),
        _ if text == TIMESTAMP => Ok(Field::Timestamp(TimeForm::Milliseconds)),
        Some((TIMESTAMP, form)) => {
            let form = TimeForm::parse(form);
            form.map(Field::Timestamp).ok_or_else(|| format!("{text:?}: write unix_s, unix_ms, unix_ns, rfc3339 or custom:LAYOUT"))
        }
        _ if text.is_empty() => Err("a field has no name; write label names, __value__ or __timestamp__:FORM".to_string()),
        _ => Ok(Field::Label(text.to_string())),
    }
}

/// Writes a field, quoted if necessary.
fn put_field(out: &mut Vec<u8>, text: &[u8]) {
    if !text.iter().any(|byte| matches!(byte, b',' | b'"' | b'\n' | b'\r')) {
        return out.extend_from_slice(text);
    }
    out.push(b'"');
    for &byte in text {
        if byte == b'"' {
            out.push(b'"');
        }
        out.push(byte);
    }
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    use model::labels::Labels;

    use super::*;
    use crate::columns::SampleColumns;
    use crate::csv::decode::{RowFormat, decode};
    use proptest::prelude::*;
    use storage::histogram::ordinary;

    #[test]
    fn a_row_has_the_named_fields() {
        let fields = RowFields::parse("__name__,job,missing,__value__,__timestamp__:unix_s").expect("valid");
        let series = StoredSeries {
            labels: Labels::from_pairs([("__name__", "up"), ("job", "a,\"b\"")]),
            timestamps: vec![1_700_000_000_000],
            values: vec![f64::INFINITY],
            histograms: Vec::new(),
        };
        let mut out = Vec::new();
        fields.write_series(&mut out, &series).expect("in memory");
        assert_eq!(String::from_utf8_lossy(&out), "up,\"a,\"\"b\"\"\",,Infinity,1700000000\n");
        let too_many = ["a"; FIELDS_MAX + 1].join(",");
        for wrong in ["", "a,,b", "__timestamp__:when", &too_many] {
            assert!(RowFields::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_long_row_is_written_in_parts() {
        struct Parts(Vec<Vec<u8>>);
        impl Write for Parts {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                self.0.push(bytes.to_vec());
                Ok(bytes.len())
            }

            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let (value, mut parts) = ("x".repeat(10_000), Parts(Vec::new()));
        let labels = Labels::from_pairs([("a", value.as_str())]);
        let series = StoredSeries { labels, timestamps: vec![0], values: vec![1.0], histograms: Vec::new() };
        RowFields::parse(&["a"; 100].join(",")).expect("valid").write_series(&mut parts, &series).expect("in memory");
        assert!(parts.0.iter().all(|part| part.len() < 2 * PART_BYTES));
        assert_eq!(parts.0.concat(), format!("{}\n", [value.as_str(); 100].join(",")).into_bytes());
    }

    proptest! {
        #[test]
        fn an_import_restores_every_bit(
            value in "[a-z,\"\n\r é]{0,8}",
            samples in prop::collection::btree_map(-8_000_000_000_000i64..8_000_000_000_000, any::<u64>(), 1..20),
        ) {
            let series = StoredSeries {
                labels: Labels::from_pairs([("__name__", "m"), ("l", &value)]),
                timestamps: samples.keys().copied().collect(),
                values: samples.values().map(|&bits| ordinary(f64::from_bits(bits))).collect(),
                histograms: Vec::new(),
            };
            let mut out = Vec::new();
            RowFields::parse("l,__timestamp__,__value__").expect("valid").write_series(&mut out, &series).expect("in memory");
            let format = RowFormat::parse("1:label:l,2:time:unix_ms,3:metric:m").expect("valid");
            let mut columns = SampleColumns::new();
            decode(&out, 1, &format, 0, &mut columns).expect("sound");
            prop_assert_eq!(&columns.timestamps, &series.timestamps);
            let bits = |values: &[f64]| values.iter().map(|value| value.to_bits()).collect::<Vec<_>>();
            prop_assert_eq!(bits(&columns.values), bits(&series.values));
            let mut pairs = Vec::new();
            columns.labels(&out, 0, &mut pairs).expect("labels");
            prop_assert_eq!(Labels::from_pairs(pairs), series.labels);
        }
    }
}
