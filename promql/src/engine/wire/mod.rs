//! The wire format of partial results between nodes: columns, histograms, annotations and notes.
//!
//! A compact binary form, little endian, without padding. The reader trusts nothing: every length is checked against the bytes that are
//! left before anything is allocated, and anything invalid is [`Malformed`].

mod bytes;
mod floats;
mod histograms;
mod labels;
mod annotations;
mod columns;
mod notes;
mod errors;

pub use bytes::{Malformed, Reader, Wire, Writer};
pub use floats::{put_floats, take_floats};
