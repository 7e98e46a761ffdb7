//! The fields of a protobuf message as values. A field of another type than the expected one reads as zero or empty.

use storage::varint::unzigzag;

use super::problem::Problem;
use crate::protobuf::{Cursor, FIXED64, LENGTH, Malformed, VARINT};

/// The value of a field.
#[derive(Clone, Copy, Debug)]
pub enum Field<'a> {
    Varint(u64),
    Fixed64(u64),
    Bytes(&'a [u8]),
    Fixed32,
}

impl From<Malformed> for Problem {
    fn from(malformed: Malformed) -> Self {
        Problem::Protobuf(malformed.reason)
    }
}

impl<'a> Cursor<'a> {
    /// The next field's number and value; `None` at the end.
    pub(super) fn field(&mut self) -> Result<Option<(u32, Field<'a>)>, Problem> {
        if self.is_empty() {
            return Ok(None);
        }
        let tag = self.tag()?;
        let field = match tag & 7 {
            VARINT => Field::Varint(self.varint()?),
            FIXED64 => Field::Fixed64(self.fixed64()?),
            LENGTH => Field::Bytes(self.bytes()?),
            _ => self.skip(tag).map(|()| Field::Fixed32)?,
        };
        Ok(Some((tag >> 3, field)))
    }
}

impl<'a> Field<'a> {
    /// A message, a text or packed numbers; empty for another type.
    pub fn bytes(self) -> &'a [u8] {
        if let Field::Bytes(bytes) = self { bytes } else { &[] }
    }

    pub fn text(self) -> Result<&'a str, Problem> {
        std::str::from_utf8(self.bytes()).map_err(|_| Problem::NotUtf8)
    }

    pub fn unsigned(self) -> u64 {
        if let Field::Varint(value) = self { value } else { 0 }
    }

    /// `sint32` and `sint64`.
    pub fn signed(self) -> i64 {
        unzigzag(self.unsigned())
    }

    pub fn double(self) -> f64 {
        if let Field::Fixed64(bits) = self { f64::from_bits(bits) } else { 0.0 }
    }

    /// A repeated `sint64`, packed or one alone.
    pub fn push_signed(self, numbers: &mut Vec<i64>) -> Result<(), Problem> {
        let Field::Bytes(bytes) = self else {
            numbers.push(self.signed());
            return Ok(());
        };
        let mut packed = Cursor::new(bytes);
        while !packed.is_empty() {
            numbers.push(unzigzag(packed.varint()?));
        }
        Ok(())
    }

    /// A repeated `double`, packed or one alone.
    pub fn push_doubles(self, numbers: &mut Vec<f64>) {
        match self {
            Field::Bytes(bytes) => {
                let (doubles, _) = bytes.as_chunks::<8>();
                numbers.extend(doubles.iter().map(|double| f64::from_le_bytes(*double)));
            }
            _ => numbers.push(self.double()),
        }
    }
}
