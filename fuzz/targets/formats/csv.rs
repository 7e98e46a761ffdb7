//! CSV rows of an import, after a line that describes them.
#![no_main]

#[path = "../../../formats/tests/properties/mod.rs"]
mod properties;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| properties::csv(bytes));
