//! Names and labels of JSON bodies, which go straight into the arena: no string is allocated.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, Unexpected, Visitor};

use crate::columns::SampleColumns;

/// Whether an empty or null value is accepted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Absent {
    Refused,
    Accepted,
}

/// Reads a string into the arena.
pub struct TextVisitor<'c> {
    pub columns: &'c mut SampleColumns,
    /// For errors: `a label name`.
    pub what: &'static str,
    pub empty: Absent,
}

impl<'de> DeserializeSeed<'de> for TextVisitor<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_str(self)
    }
}

impl Visitor<'_> for TextVisitor<'_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
        write!(out, "{} as a string", self.what)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        if text.is_empty() && self.empty == Absent::Refused {
            return Err(E::custom(format_args!("{} must not be empty", self.what)));
        }
        self.columns.push_text(text.as_bytes());
        self.columns.check_memory().map_err(E::custom)
    }
}

/// Reads `{"service": "auth"}` into the arena.
pub struct LabelsVisitor<'c> {
    pub columns: &'c mut SampleColumns,
    pub null: Absent,
    pub empty_names: Absent,
}

impl<'de> DeserializeSeed<'de> for LabelsVisitor<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for LabelsVisitor<'_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str("labels as an object of strings")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        if self.null == Absent::Accepted { Ok(()) } else { Err(E::invalid_type(Unexpected::Unit, &self)) }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let LabelsVisitor { columns, empty_names: empty, .. } = self;
        while map.next_key_seed(TextVisitor { columns: &mut *columns, what: "a label name", empty })?.is_some() {
            map.next_value_seed(TextVisitor { columns: &mut *columns, what: "a label value", empty: Absent::Accepted })?;
        }
        Ok(())
    }
}
