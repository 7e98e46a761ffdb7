//! Why a push is not acknowledged.

use formats::decode_error::DecodeError;

use crate::coordination::store::StoreError;
use crate::ingest::budget::OverBudget;
use crate::ingest::write_report::WriteFailure;

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum PushFailure {
    /// The body, or some of its series, is invalid: 400.
    #[error("{0}")]
    Invalid(String),
    /// The body cannot be uncompressed, or is too large: 400, 413 or 415.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The body has timestamps and `may_be_import` is set, so the caller handles it as an import. Nothing was changed.
    #[error("the body has timestamps")]
    IsImport,
    /// No quorum, or too many requests in flight: 503. The push may have been applied; retrying is safe.
    #[error("{0}")]
    Unavailable(String),
    /// A fault of this node: 500.
    #[error("{0}")]
    Internal(String),
}

impl From<WriteFailure> for PushFailure {
    fn from(failure: WriteFailure) -> PushFailure {
        match failure {
            WriteFailure::Unavailable(reason) => PushFailure::Unavailable(reason),
            WriteFailure::Internal(reason) => PushFailure::Internal(reason),
            other => PushFailure::Invalid(other.to_string()),
        }
    }
}

impl From<OverBudget> for PushFailure {
    fn from(error: OverBudget) -> PushFailure {
        PushFailure::Unavailable(error.to_string())
    }
}

impl From<StoreError> for PushFailure {
    fn from(error: StoreError) -> PushFailure {
        PushFailure::Unavailable(format!("store the pushed group: {error}"))
    }
}
