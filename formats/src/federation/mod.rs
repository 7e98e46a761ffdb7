//! Federation: the newest sample of each selected series as an exposition page, for another system to scrape.
//!
//! A request passes through: [`mod@format`] (what the scraper accepts) → the newest samples, sorted by name → each family written by
//! [`text`] or [`protobuf`], with [`names`] escaping for scrapers that support only classic names.

pub mod names;
pub mod format;
pub mod family;
pub mod text;
pub mod protobuf;
