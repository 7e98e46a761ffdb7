//! Just enough of protobuf's wire format to read messages from outside.

use super::problem::Problem;

/// What is left of a message.
#[derive(Clone, Copy, Debug)]
pub struct Message<'a>(pub &'a [u8]);

/// The value of a field.
#[derive(Clone, Copy, Debug)]
pub enum Field<'a> {
    Varint(u64),
    Fixed64(u64),
    Bytes(&'a [u8]),
    Fixed32,
}

const CUT_OFF: Problem = Problem::Protobuf("a field runs over its end");

impl<'a> Message<'a> {
    /// The next field's number and value; `None` at the end.
    pub fn next(&mut self) -> Result<Option<(u32, Field<'a>)>, Problem> {
        if self.0.is_empty() {
            return Ok(None);
        }
        let tag = self.varint()?;
        let number = u32::try_from(tag >> 3).ok().filter(|number| *number > 0);
        let number = number.ok_or(Problem::Protobuf("a field has no valid number"))?;
        let field = match tag & 7 {
            0 => Field::Varint(self.varint()?),
            1 => Field::Fixed64(u64::from_le_bytes(self.take(8)?.try_into().map_err(|_| CUT_OFF)?)),
            2 => Field::Bytes(self.delimited()?),
            5 => self.take(4).map(|_| Field::Fixed32)?,
            _ => return Err(Problem::Protobuf("a field has no valid type")),
        };
        Ok(Some((number, field)))
    }

    /// Length-prefixed bytes.
    pub fn delimited(&mut self) -> Result<&'a [u8], Problem> {
        let length = usize::try_from(self.varint()?).map_err(|_| CUT_OFF)?;
        self.take(length)
    }

    pub fn varint(&mut self) -> Result<u64, Problem> {
        let mut value = 0;
        for (place, byte) in self.0.iter().take(10).enumerate() {
            value |= u64::from(byte & 0x7f) << (7 * place);
            if byte & 0x80 == 0 {
                self.0 = &self.0[place + 1..];
                return Ok(value);
            }
        }
        Err(CUT_OFF)
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], Problem> {
        let (taken, rest) = self.0.split_at_checked(length).ok_or(CUT_OFF)?;
        self.0 = rest;
        Ok(taken)
    }
}

impl<'a> Field<'a> {
    /// A message, a string or packed numbers; empty for another type.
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
        zigzag(self.unsigned())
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
        let mut packed = Message(bytes);
        while !packed.0.is_empty() {
            numbers.push(zigzag(packed.varint()?));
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

fn zigzag(value: u64) -> i64 {
    (value >> 1) as i64 ^ -((value & 1) as i64)
}
