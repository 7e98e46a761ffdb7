//! Keys that a decoder has staged without reading them, presuming that they hold only labels. Only keys that are new need a check.

use super::{KeyForm, SampleColumns};
use crate::decode_error::DecodeError;

/// How to check the keys that a decoder has staged without reading them.
#[derive(Debug)]
pub(crate) struct Presumption {
    /// Whether a key holds labels and nothing else.
    pub holds: fn(&[u8]) -> bool,
    /// Decodes the body again, reading every key, and replaces what was staged.
    pub decode_again: fn(&[u8], &mut SampleColumns) -> Result<(), DecodeError>,
}

/// The result of [`SampleColumns::check_keys`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyCheck {
    Passed,
    /// Series and their keys may have changed.
    DecodedAgain,
}

impl SampleColumns {
    /// Like [`Self::begin_series`], for a key that may hold more than labels.
    #[inline]
    pub(crate) fn presume_series(
        &mut self,
        presumption: &'static Presumption,
        form: KeyForm,
        key_start: usize,
        key_end: usize,
    ) -> Result<(), DecodeError> {
        self.presumption = Some(presumption);
        self.begin_series(form, key_start, key_end)
    }

    /// Whether keys that are new need [`Self::check_keys`].
    pub fn presumes(&self) -> bool {
        self.presumption.is_some()
    }

    /// Checks the keys of these series, and decodes `body` again if the decoder has presumed wrongly that one holds only labels. Call it
    /// before anything but the keys is used, for all series whose keys have not passed it in an earlier request.
    ///
    /// Errors: the body is malformed.
    pub fn check_keys(&mut self, body: &[u8], series: &[u32]) -> Result<KeyCheck, DecodeError> {
        match self.presumption {
            Some(presumption) if !series.iter().all(|series| (presumption.holds)(self.key(body, *series as usize))) => {
                (presumption.decode_again)(body, self).map(|()| KeyCheck::DecodedAgain)
            }
            _ => Ok(KeyCheck::Passed),
        }
    }
}
