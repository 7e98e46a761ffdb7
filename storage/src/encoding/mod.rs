//! Compact encodings of numbers: variable-length integers, packed bits, doubles as decimals.

pub mod varint;
pub mod bits;
pub mod decimal;
