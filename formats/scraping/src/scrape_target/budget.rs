//! What samples and series cost while a body is parsed, and how that is reserved.

use model::histogram::Histogram;
use model::labels::LabelSet;

/// Memory of one sample until it is written: in the scrape cache, in the batch, and in the caller's own form.
pub const SAMPLE_BYTES: usize = 72;
/// Memory of a sample that relabelling drops.
pub const DROPPED_BYTES: usize = 16;
/// Memory of a new series, apart from the text of its labels.
const SERIES_BYTES: usize = 48;
/// Target labels up to this size count as shared by its series. Longer ones are charged to each new series, which is stored with all of
/// them.
const SHARED_LABEL_BYTES: usize = 1 << 10;
/// Memory is reserved in steps of this size; the first step is free.
const RESERVED_BYTES: usize = 16 << 10;

/// The memory and time for parsing one body.
pub struct Budget<'a> {
    reserve: &'a mut dyn FnMut(usize) -> Result<(), String>,
    /// Bytes that were granted and are not used yet.
    left: usize,
    pub refusal: Option<String>,
    is_late: &'a dyn Fn() -> bool,
    pub has_given_up: bool,
}

impl<'a> Budget<'a> {
    pub fn new(reserve: &'a mut dyn FnMut(usize) -> Result<(), String>, is_late: &'a dyn Fn() -> bool) -> Self {
        Budget { reserve, left: RESERVED_BYTES, refusal: None, is_late, has_given_up: false }
    }

    pub fn check_time(&mut self) -> Result<(), String> {
        self.has_given_up |= (self.is_late)();
        if self.has_given_up { Err(String::new()) } else { Ok(()) }
    }

    #[inline]
    pub fn take(&mut self, bytes: usize) -> Result<(), String> {
        if bytes > self.left {
            self.check_time()?;
            let more = bytes.max(RESERVED_BYTES);
            (self.reserve)(more).inspect_err(|refusal| self.refusal = Some(refusal.clone()))?;
            self.left += more;
        }
        self.left -= bytes;
        Ok(())
    }
}

pub fn new_series_bytes(labels: &LabelSet, target: &LabelSet) -> usize {
    let text_bytes = |labels: &LabelSet| labels.iter().map(|(name, value)| name.len() + value.len() + 2).sum::<usize>();
    let has_all = target.iter().all(|(name, value)| labels.get(name) == value);
    let shared = if has_all { text_bytes(target).min(SHARED_LABEL_BYTES) } else { 0 };
    SERIES_BYTES + text_bytes(labels).saturating_sub(shared)
}

/// A histogram's memory: once in the batch, and once encoded.
pub fn histogram_bytes(histogram: &Histogram) -> usize {
    let spans = histogram.positive_spans.len() + histogram.negative_spans.len();
    size_of::<Histogram>() + 2 * size_of::<f64>() * (histogram.bucket_count() + histogram.custom_values.len() + spans)
}
