//! The ways in which a query can fail.

use std::io;

use promql::engine::QueryError;
use promql::source::SourceError;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueryFailure {
    /// The query or a parameter is invalid; the message says where.
    #[error("{0}")]
    BadQuery(String),
    /// Valid, but cannot be evaluated over these data.
    #[error("{0}")]
    Execution(String),
    /// No quorum, no reachable replica, or too many queries; a retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    Timeout(String),
    /// The client disconnected.
    #[error("{0}")]
    Canceled(String),
    /// An internal error of this node.
    #[error("{0}")]
    Internal(String),
}

/// Unwraps the [`QueryFailure`] with which a response writer fails when the client has disconnected.
impl From<io::Error> for QueryFailure {
    fn from(error: io::Error) -> QueryFailure {
        let text = error.to_string();
        let inner = error.into_inner().and_then(|inner| inner.downcast::<QueryFailure>().ok());
        inner.map_or(QueryFailure::Internal(text), |failure| *failure)
    }
}

impl From<SourceError> for QueryFailure {
    fn from(error: SourceError) -> QueryFailure {
        match error {
            SourceError::Unavailable(text) => QueryFailure::Unavailable(text),
            SourceError::Timeout(text) => QueryFailure::Timeout(text),
            SourceError::Canceled(text) => QueryFailure::Canceled(text),
            SourceError::TooLarge(text) => QueryFailure::Execution(text),
            SourceError::Failed(text) => QueryFailure::Internal(text),
        }
    }
}

impl From<QueryError> for QueryFailure {
    fn from(error: QueryError) -> QueryFailure {
        let text = error.to_string();
        match error {
            QueryError::Timeout(_) => QueryFailure::Timeout(text),
            QueryError::Canceled(_) => QueryFailure::Canceled(text),
            QueryError::Invalid(_) => QueryFailure::BadQuery(text),
            QueryError::TooManySamples(_) | QueryError::TooMuchMemory(_) | QueryError::Execution(_) => QueryFailure::Execution(text),
            // Prometheus reports every storage error as "execution"; only retryable errors get another type here.
            QueryError::Source(SourceError::Failed(_) | SourceError::TooLarge(_)) => QueryFailure::Execution(text),
            QueryError::Source(source) => source.into(),
        }
    }
}
