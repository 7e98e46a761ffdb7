//! Reads types with `serde`. Errors have the position of the value that does not fit.

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, IntoDeserializer, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};

use super::error::{Position, YamlError};
use super::node::{Key, Kind, Node};
use super::read::parse;

/// Reads the first document of a text. An empty one is a section without fields.
pub fn from_str<T: DeserializeOwned>(text: &str) -> Result<T, YamlError> {
    T::deserialize(&parse(text)?)
}

/// The same for bytes, which must be UTF-8.
pub fn from_slice<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, YamlError> {
    let text =
        std::str::from_utf8(bytes).map_err(|error| YamlError::new(Position::of_offset(bytes, error.valid_up_to()), "this is no UTF-8"))?;
    from_str(text)
}

impl<'de> Deserializer<'de> for &'de Node {
    type Error = YamlError;

    /// A plain scalar's type is inferred: a boolean, a number or a string.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, YamlError> {
        let read = match &self.kind {
            Kind::Null => visitor.visit_unit(),
            Kind::Scalar { text, is_plain: true } => visit_plain(text, visitor),
            Kind::Scalar { text, is_plain: false } => visitor.visit_borrowed_str(text),
            Kind::List(elements) => {
                let mut elements = SeqDeserializer::new(elements.iter());
                visitor.visit_seq(&mut elements).and_then(|value| elements.end().map(|()| value))
            }
            Kind::Map(entries) => visitor.visit_map(MapDeserializer::new(entries.iter().map(|(key, value)| (key, value)))),
        };
        read.map_err(|error| error.or_at(self.position))
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, YamlError> {
        match self.as_text() {
            Some(text) => visitor.visit_borrowed_str(text).map_err(|error: YamlError| error.or_at(self.position)),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, YamlError> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, YamlError> {
        if self.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _name: &'static str, visitor: V) -> Result<V::Value, YamlError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, YamlError> {
        if self.is_null() { visitor.visit_seq(SeqDeserializer::new(std::iter::empty::<&Node>())) } else { self.deserialize_any(visitor) }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, YamlError> {
        if self.is_null() {
            return visitor
                .visit_map(MapDeserializer::new(std::iter::empty::<(&Key, &Node)>()))
                .map_err(|error: YamlError| error.or_at(self.position));
        }
        self.deserialize_any(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &'static str, _: &'static [&'static str], visitor: V) -> Result<V::Value, YamlError> {
        self.deserialize_map(visitor)
    }

    /// Only words: `roles: [read]`.
    fn deserialize_enum<V: Visitor<'de>>(self, _: &'static str, _: &'static [&'static str], visitor: V) -> Result<V::Value, YamlError> {
        let word = self.as_text().ok_or_else(|| self.error(format!("expected a word, found {}", self.describe())))?;
        visitor.visit_enum(word.into_deserializer()).map_err(|error: YamlError| error.or_at(self.position))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char bytes byte_buf unit unit_struct tuple tuple_struct
        identifier ignored_any
    }
}

fn visit_plain<'de, V: Visitor<'de>>(text: &'de str, visitor: V) -> Result<V::Value, YamlError> {
    match text {
        "true" | "True" | "TRUE" => return visitor.visit_bool(true),
        "false" | "False" | "FALSE" => return visitor.visit_bool(false),
        _ => {}
    }
    if let Ok(integer) = text.parse::<i64>() {
        return visitor.visit_i64(integer);
    }
    if let Ok(integer) = text.parse::<u64>() {
        return visitor.visit_u64(integer);
    }
    let is_number = text.starts_with(|first: char| first.is_ascii_digit() || "+-.".contains(first));
    match text.parse::<f64>().ok().filter(|number| is_number && number.is_finite()) {
        Some(number) => visitor.visit_f64(number),
        None => visitor.visit_borrowed_str(text),
    }
}

impl<'de> IntoDeserializer<'de, YamlError> for &'de Node {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for &'de Key {
    type Error = YamlError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, YamlError> {
        visitor.visit_borrowed_str(&self.name).map_err(|error: YamlError| error.or_at(self.position))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}

impl<'de> IntoDeserializer<'de, YamlError> for &'de Key {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}
