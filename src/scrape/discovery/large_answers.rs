//! Only a few large answers are read and parsed at once. Each may take a whole section's budget, and dozens of sections may ask one server.

use std::sync::{Arc, LazyLock};

use crate::fairness::{FairSemaphore, Permit};
use crate::web_client::answer::{ReadFailure, Response, next_piece};

const SMALL_BYTES: usize = 256 << 10;

/// Shared fairly among servers, so that one that hangs does not hold up the others.
static TURNS: LazyLock<Arc<FairSemaphore<String>>> = LazyLock::new(|| FairSemaphore::new(2, usize::MAX));

/// Reads answers of one server. Keep it until they are parsed, and use no second one meanwhile: it would wait for this one.
pub struct AnswerReader {
    server: String,
    turn: Option<Permit<String>>,
}

impl AnswerReader {
    pub fn new(server: &str) -> AnswerReader {
        AnswerReader { server: server.to_owned(), turn: None }
    }

    /// Waits for a turn once the body is large. Fails beyond `bytes_max`.
    pub async fn read(&mut self, mut response: Response, bytes_max: usize) -> Result<Vec<u8>, String> {
        let mut body = Vec::new();
        while let Some(piece) = next_piece(&mut response).await? {
            if body.len() + piece.len() > bytes_max {
                return Err(format!("{}; raise scraping.discovery_bytes_max", ReadFailure::TooLarge(bytes_max)));
            }
            body.extend_from_slice(&piece);
            if body.len() > SMALL_BYTES && self.turn.is_none() {
                self.turn = TURNS.acquire(self.server.clone()).await.ok();
            }
        }
        Ok(body)
    }
}
