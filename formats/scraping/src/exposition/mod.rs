//! Parses scrape responses: the text format, OpenMetrics, and delimited protobuf.
//!
//! [`read`] parses one body and passes every sample to a [`Sink`]. A target repeats the same series at every scrape, so a [`SeriesMemory`]
//! (Prometheus' scrape cache) keeps a hash of each line's series text and the sink's handle. A line at the same position as before costs
//! one hash and the parsing of its value; its labels are not parsed.
//!
//! ```text
//! # TYPE http_requests_total counter
//! http_requests_total{method="post",code="200"} 1027 1395066363000
//! └──────────── series text, remembered ──────┘ └value┘ └─ time ─┘
//! ```
//! Sources: <https://prometheus.io/docs/instrumenting/exposition_formats/>,
//! <https://prometheus.io/docs/specs/om/open_metrics_spec/>, and what Prometheus 3.14 does where it differs.
//! Blanks, empty lines and comments are read more leniently than there.

pub mod number;
mod problem;
pub mod sample;
pub mod protocol;
mod series_memory;
mod series_text;
mod comments;
mod feed;
mod classic_histograms;
mod composite;
mod text;
mod wire;
mod families;

pub use problem::{Problem, ReadError};
pub use protocol::{Escaping, Format, ScrapeProtocol};
pub use sample::{ExposedExemplar, ExposedSample, Sink, Value};
pub use series_memory::SeriesMemory;

/// Which histograms a job wants (`scrape_native_histograms` and related settings).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistogramOptions {
    /// Whether native histograms are ingested as such; otherwise their classic form is used.
    pub native: bool,
    /// Whether classic histograms are kept even when there is a native or converted one.
    pub classic_too: bool,
    /// Classic histograms become native ones with custom buckets.
    pub classic_to_custom_buckets: bool,
}

/// Parses a whole body. The caller assigns the scrape time to samples without a timestamp.
///
/// After an error nothing that the sink was given may be stored, and the series memory is unchanged.
pub fn read<S: Sink>(
    format: Format,
    body: &[u8],
    options: HistogramOptions,
    memory: &mut SeriesMemory<S::Handle>,
    sink: &mut S,
) -> Result<(), ReadError> {
    if u32::try_from(body.len()).is_err() {
        return Err(ReadError::at(&[], 0, Problem::TooLarge));
    }
    let feed = feed::Feed::new(memory, sink, body.len());
    match format {
        Format::Text => text::Text::new(body, false, options, feed).read(),
        Format::OpenMetrics => text::Text::new(body, true, options, feed).read(),
        Format::Protobuf => families::read(body, options, feed),
    }
}

#[cfg(test)]
mod tests;
