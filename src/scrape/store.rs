//! What all nodes must agree on, in the meta group's key-value store.
//!
//! | key | value |
//! |---|---|
//! | `tern/scrape/scrapers` | the nodes that scrape: [`crate::workers::Workers`] |

pub const SCRAPERS: &str = "tern/scrape/scrapers";
