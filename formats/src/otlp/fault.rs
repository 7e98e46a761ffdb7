//! What can go wrong with a part of a request.

use scraping::protobuf::Malformed;

use crate::columns::RefusalCause;
use crate::decode_error::DecodeError;

/// How far a fault reaches.
#[derive(Debug)]
pub enum Fault {
    /// The bytes are no OTLP: the whole request is refused.
    Broken(DecodeError),
    /// This point, metric or resource cannot be stored; the others can.
    Refused(RefusalCause, String),
}

impl Fault {
    pub fn labels(reason: String) -> Fault {
        Fault::Refused(RefusalCause::InvalidLabels, reason)
    }

    pub fn value(reason: String) -> Fault {
        Fault::Refused(RefusalCause::InvalidValue, reason)
    }
}

impl From<Malformed> for Fault {
    fn from(error: Malformed) -> Fault {
        Fault::Broken(error.into())
    }
}

impl From<DecodeError> for Fault {
    fn from(error: DecodeError) -> Fault {
        Fault::Broken(error)
    }
}
