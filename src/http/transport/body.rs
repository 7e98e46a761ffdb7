//! Reads request bodies, accounting for their memory as they arrive: [`Received`] is read completely before the handler runs, and
//! [`Upload`] is the body of a sample write.

use std::convert::Infallible;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream, HttpBody};
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::request::Parts;
use bytes::Bytes;
use futures::StreamExt;

use crate::http::App;
use crate::http::failure::{Failure, Kind};
use crate::http::transport::grpc;
use crate::http::transport::paced_body::{TooSlow, cause};
use crate::http::transport::read_budget::{HeldBytes, OverReadBudget};
use crate::http::transport::unread_bodies::TooMuchUnread;
use crate::ingest::budget::{OverBudget, Reservation};
use crate::ingest::origin::Origin;
use crate::system::memory_limiter;

/// Why a body could not be read.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    #[error("the request body is larger than {0} bytes (ingest.body_bytes); send smaller batches")]
    UploadTooLarge(usize),
    #[error("the request body is larger than {0} bytes")]
    TooLarge(usize),
    #[error("the request body did not arrive within {0:?} (web.read_timeout)")]
    Timeout(Duration),
    #[error(transparent)]
    TooSlow(TooSlow),
    #[error(transparent)]
    TooMuchUnread(TooMuchUnread),
    #[error(transparent)]
    OverBudget(#[from] OverBudget),
    #[error(transparent)]
    OverReadBudget(#[from] OverReadBudget),
    #[error("read the request body: {0}")]
    Broken(String),
}

impl BodyError {
    /// Classifies the error by its chain of causes.
    fn of(error: &(dyn Error + 'static)) -> BodyError {
        let known = cause(error).map(BodyError::TooSlow).or_else(|| cause(error).map(BodyError::TooMuchUnread));
        known.unwrap_or_else(|| BodyError::Broken(error.to_string()))
    }
}

impl From<BodyError> for Failure {
    fn from(error: BodyError) -> Failure {
        let kind = match error {
            BodyError::TooLarge(_) | BodyError::UploadTooLarge(_) => Kind::TooLarge,
            BodyError::Timeout(_) | BodyError::TooSlow(_) => Kind::SlowBody,
            BodyError::OverBudget(_) | BodyError::OverReadBudget(_) | BodyError::TooMuchUnread(_) => Kind::Unavailable,
            BodyError::Broken(_) => Kind::BadData,
        };
        Failure::new(kind, error.to_string())
    }
}

/// The body of any request but a sample write. It counts against the read budget until the last clone is dropped.
#[derive(Clone, Default)]
pub struct Received {
    bytes: Bytes,
    _held: Option<Arc<HeldBytes>>,
}

impl Received {
    /// Fails when the body is larger than `bytes_max` or the client's share of the budget, or does not arrive within `timeout`.
    pub async fn read(body: Body, bytes_max: usize, timeout: Duration, mut held: HeldBytes) -> Result<Received, BodyError> {
        let bytes = match body.is_end_stream() {
            true => Bytes::new(),
            false => collect(&mut body.into_data_stream(), bytes_max, timeout, &mut held).await?,
        };
        Ok(Received { bytes, _held: Some(Arc::new(held)) })
    }

    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The body, for handlers whose size limit is lower than their lane's.
    pub fn at_most(&self, bytes_max: usize) -> Result<Bytes, BodyError> {
        if self.bytes.len() > bytes_max { Err(BodyError::TooLarge(bytes_max)) } else { Ok(self.bytes.clone()) }
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Received {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Received, Infallible> {
        Ok(parts.extensions.get::<Received>().cloned().unwrap_or_default())
    }
}

/// The unread body of a sample write. Bytes read from it count against `ingest.bytes_in_flight_max` until this is dropped.
pub struct Upload {
    pub origin: Arc<Origin>,
    /// The query string of the request; empty without one.
    pub query: String,
    pieces: BodyDataStream,
    reservation: Reservation,
    timeout: Duration,
    /// The length from the gRPC message prefix.
    message_bytes: Option<usize>,
}

impl Upload {
    /// Reads the prefix of a gRPC message and returns whether the message is compressed. Later reads return the message as the body.
    pub async fn begin_grpc_message(&mut self) -> Result<bool, BodyError> {
        let (mut prefix, mut rest) = (Vec::new(), Bytes::new());
        while prefix.len() < grpc::PREFIX_BYTES {
            rest = self.next_piece().await?.ok_or_else(|| BodyError::Broken("the gRPC call has no message".to_owned()))?;
            prefix.extend_from_slice(&rest.split_to(rest.len().min(grpc::PREFIX_BYTES - prefix.len())));
        }
        let later = std::mem::replace(&mut self.pieces, Body::empty().into_data_stream());
        self.pieces = Body::from_stream(futures::stream::iter([Ok(rest)]).chain(later)).into_data_stream();
        self.message_bytes = Some(u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize);
        Ok(prefix[0] != 0)
    }

    /// The whole body.
    pub async fn read(&mut self, bytes_max: usize) -> Result<Bytes, BodyError> {
        match collect(&mut self.pieces, bytes_max, self.timeout, &mut self.reservation).await {
            Err(BodyError::TooLarge(bytes_max)) => Err(BodyError::UploadTooLarge(bytes_max)),
            Ok(body) if self.message_bytes.is_some_and(|bytes| bytes != body.len()) => {
                Err(BodyError::Broken("the gRPC call does not hold exactly one message".to_owned()))
            }
            result => result,
        }
    }

    /// The whole body, for work that may outlive the request. It counts against the budget until its last clone is dropped.
    pub async fn read_counted(&mut self, bytes_max: usize) -> Result<Bytes, BodyError> {
        let bytes = self.read(bytes_max).await?;
        Ok(Bytes::from_owner(CountedBytes { bytes, _reservation: self.reservation.take() }))
    }

    /// Makes a body readable again. Reading it makes a copy, which counts against the budget too.
    pub fn put_back(&mut self, body: Bytes) {
        self.pieces = Body::from(body).into_data_stream();
    }

    /// The next piece of a body of unlimited length; `None` at the end. The caller accounts for what it keeps with [`Upload::hold`].
    pub async fn next_piece(&mut self) -> Result<Option<Bytes>, BodyError> {
        let piece = tokio::time::timeout(self.timeout, next_piece(&mut self.pieces, &self.reservation));
        piece.await.map_err(|_| BodyError::Timeout(self.timeout))?
    }

    /// What has been reserved for the bytes that were read.
    pub fn into_reservation(self) -> Reservation {
        self.reservation
    }

    /// Raises the reservation for the caller's buffers to `bytes` in total.
    pub fn hold(&mut self, bytes: usize) -> Result<(), BodyError> {
        Ok(self.reservation.grow_to(bytes)?)
    }
}

struct CountedBytes {
    bytes: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for CountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl FromRequest<Arc<App>> for Upload {
    type Rejection = Failure;

    async fn from_request(request: Request, app: &Arc<App>) -> Result<Upload, Failure> {
        let origin = request.extensions().get::<Arc<Origin>>().cloned();
        let origin = origin.ok_or_else(|| Failure::new(Kind::Internal, "this route does not name its protocol"))?;
        let reservation = app.writer.budget().reservation(origin.client.clone());
        Ok(Upload {
            origin,
            query: request.uri().query().unwrap_or("").to_owned(),
            pieces: request.into_body().into_data_stream(),
            reservation,
            timeout: app.settings.web.read_timeout,
            message_bytes: None,
        })
    }
}

/// The part of a budget that a body counts against.
trait BodyMemory {
    fn grow(&mut self, bytes: usize) -> Result<(), BodyError>;
    fn fits(&self) -> bool;
}

impl BodyMemory for HeldBytes {
    fn grow(&mut self, bytes: usize) -> Result<(), BodyError> {
        HeldBytes::grow(self, bytes)?;
        Ok(HeldBytes::fits(self).then_some(()).ok_or(OverBudget::MemoryLimit)?)
    }

    fn fits(&self) -> bool {
        HeldBytes::fits(self)
    }
}

impl BodyMemory for Reservation {
    fn grow(&mut self, bytes: usize) -> Result<(), BodyError> {
        Ok(Reservation::grow(self, bytes)?)
    }

    fn fits(&self) -> bool {
        Reservation::fits(self)
    }
}

/// Fails if the node needs the body's `memory` while the client sends nothing.
async fn next_piece(body: &mut BodyDataStream, memory: &impl BodyMemory) -> Result<Option<Bytes>, BodyError> {
    let piece = memory_limiter::while_it_fits(body.next(), || memory.fits()).await.ok_or(OverBudget::MemoryLimit)?;
    piece.transpose().map_err(|error| BodyError::of(&error))
}

/// Reads a body to its end. Each piece counts in `memory` before it is copied: a piece would keep a whole connection buffer alive.
async fn collect(body: &mut BodyDataStream, bytes_max: usize, timeout: Duration, memory: &mut impl BodyMemory) -> Result<Bytes, BodyError> {
    let mut whole = Vec::new();
    let read = async {
        while let Some(piece) = next_piece(body, memory).await? {
            if whole.len() + piece.len() > bytes_max {
                return Err(BodyError::TooLarge(bytes_max));
            }
            memory.grow(piece.len())?;
            whole.extend_from_slice(&piece);
        }
        Ok(())
    };
    tokio::time::timeout(timeout, read).await.map_err(|_| BodyError::Timeout(timeout))??;
    Ok(whole.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fairness::Client;
    use crate::http::transport::read_budget::ReadBudget;
    use crate::ingest::budget::ByteBudget;
    use crate::ingest::origin::Protocol;

    async fn read(body: Body, bytes_max: usize) -> Result<Received, Kind> {
        let held = ReadBudget::new(1 << 20).held(&Client::Node);
        Received::read(body, bytes_max, Duration::from_secs(300), held).await.map_err(|error| Failure::from(error).kind)
    }

    #[tokio::test]
    async fn a_body_over_the_bound_is_413() {
        let long = || Body::from(vec![0u8; 100]);
        assert_eq!(read(long(), 100).await.expect("fits").bytes().len(), 100);
        assert_eq!(read(long(), 99).await.err(), Some(Kind::TooLarge));
    }

    #[tokio::test]
    async fn small_and_large_pieces_keep_their_order() {
        let pieces: Vec<Vec<u8>> = [1, 2, 5000, 6000, 3, 7000, 4].into_iter().map(|length| vec![length as u8; length]).collect();
        let body = Body::from_stream(futures::stream::iter(pieces.clone()).map(Ok::<_, Infallible>));
        assert_eq!(read(body, 1 << 20).await.expect("fits").bytes()[..], pieces.concat());
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_stalls_is_given_up() {
        let stalled = Body::from_stream(futures::stream::pending::<Result<Bytes, std::io::Error>>());
        assert_eq!(read(stalled, 10).await.err(), Some(Kind::SlowBody));
    }

    #[tokio::test]
    async fn a_body_does_not_keep_the_connections_buffer() {
        let buffer = Bytes::from(vec![0; 80_000]);
        let _received = read(Body::from(buffer.slice(..5000)), 1 << 20).await.expect("fits");
        assert!(buffer.is_unique());
    }

    #[tokio::test]
    async fn a_body_that_outlives_its_request_stays_counted() {
        let budget = ByteBudget::new(1 << 20);
        let mut upload = Upload {
            origin: Arc::new(Origin::new(Protocol::Push, Client::Node, String::new())),
            query: String::new(),
            pieces: Body::from(vec![0u8; 100]).into_data_stream(),
            reservation: budget.reservation(Client::Node),
            timeout: Duration::from_secs(300),
            message_bytes: None,
        };
        let body = upload.read_counted(100).await.expect("fits");
        drop(upload);
        assert_eq!((body.len(), budget.used()), (100, 100));
        drop(body);
        assert_eq!(budget.used(), 0);
    }
}
