//! What targets answer to a scrape: the text format, OpenMetrics, and delimited protobuf.
//!
//! [`read`] walks over one body and hands every sample to a [`Sink`]. A target repeats the same series at
//! every scrape, so a [`SeriesMemory`] keeps for each line of the last body a hash of its series text and the
//! sink's own handle: a line that stands where it stood before costs one hash and the number behind it; its
//! labels are not looked at.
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
pub mod sample;
pub mod protocol;
mod problem;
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
pub use sample::{Exemplar, Sample, Sink, Value};
pub use series_memory::SeriesMemory;

/// Which histograms a job wants (`scrape_native_histograms` and its kin).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistogramOptions {
    /// Native histograms are read as such; else a classic one is made of them.
    pub native: bool,
    /// Classic histograms stay, also where a native one or a conversion stands for them.
    pub classic_too: bool,
    /// Classic histograms become native ones with custom buckets.
    pub classic_to_custom_buckets: bool,
}

/// Reads a whole body. Samples without a time have none; the caller gives them the scrape's.
///
/// After an error nothing that the sink was given may be stored, and the memory is as it was before.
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
