//! Reads the body of an answer within bounds.

use bytes::{Bytes, BytesMut};
use reqwest::Response;

use super::connections::described;
use crate::fairness::{Lease, NoRoom};

/// Why there is no body.
#[derive(Debug, thiserror::Error)]
pub enum ReadFailure {
    #[error("the answer has more than {0} bytes")]
    TooLarge(usize),
    #[error(transparent)]
    NoRoom(#[from] NoRoom),
    #[error("{0}")]
    Broken(String),
}

/// Reads up to `bytes_max` bytes, each of them counted.
pub async fn read_counted(mut response: Response, bytes_max: usize, held: &mut Lease) -> Result<Bytes, ReadFailure> {
    let mut first = None;
    let mut body = BytesMut::new();
    loop {
        let piece = response.chunk().await.map_err(|error| ReadFailure::Broken(described(error)))?;
        let Some(piece) = piece else { break };
        held.grow(piece.len())?;
        if first.as_ref().map_or(0, Bytes::len) + body.len() + piece.len() > bytes_max {
            return Err(ReadFailure::TooLarge(bytes_max));
        }
        // Most answers are one piece, which need not be copied.
        match first.take() {
            None if body.is_empty() => first = Some(piece),
            None => body.extend_from_slice(&piece),
            Some(before) => {
                body.extend_from_slice(&before);
                body.extend_from_slice(&piece);
            }
        }
    }
    Ok(first.unwrap_or_else(|| body.freeze()))
}

/// The same for answers that are asked for one at a time.
pub async fn read_whole(mut response: Response, bytes_max: usize) -> Result<Vec<u8>, String> {
    let mut body = Vec::new();
    while let Some(piece) = response.chunk().await.map_err(described)? {
        if body.len() + piece.len() > bytes_max {
            return Err(format!("the answer has more than {bytes_max} bytes"));
        }
        body.extend_from_slice(&piece);
    }
    Ok(body)
}
