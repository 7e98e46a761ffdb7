//! What can go wrong with a part of a request.

use scraping::protobuf::Malformed;

use crate::columns::RefusalCause;
use crate::decode_error::DecodeError;

/// The scope of an error.
#[derive(Debug)]
pub enum Fault {
    /// The bytes are not valid OTLP: the whole request is rejected.
    Broken(DecodeError),
    /// This point, metric or resource cannot be stored; the others can.
    Refused(RefusalCause, String),
}

impl Fault {
    pub fn labels(reason: String) -> Fault {
        Fault::Refused(RefusalCause::InvalidLabels, reason)
    }

    /// A point has its own length, so the rest of the request can be read even if the point cannot.
    pub fn of_point(self) -> Fault {
        match self {
            Fault::Broken(error) => Fault::Refused(RefusalCause::Malformed, error.to_string()),
            refused @ Fault::Refused(..) => refused,
        }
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
