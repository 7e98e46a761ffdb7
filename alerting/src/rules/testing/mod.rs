//! Unit tests of rules, in promtool's format.
//!
//! [`read_test_file`] reads a test file; the caller finds its rule files and prepares their groups; [`run_tests`] evaluates them over the
//! series of the test and compares. [`MemoryDatabase`] is the database for that, so no server is needed.

mod file;
mod database;
mod compare;
mod run;

pub use database::{Evaluate, MemoryDatabase};
pub use file::{AlertCheck, ExpectedAlert, ExpectedSample, QueryCheck, TestCase, TestFile, read_test_file};
pub use run::{Outcome, run_tests};
