//! Bounds the memory that discovery needs in passing, however many sections there are: only a few large answers are held at once, and only
//! a few are parsed. A small answer too can become targets of many megabytes.

use std::sync::{Arc, LazyLock};

use model::heap;

use crate::fairness::{FairSemaphore, Permit};
use crate::web_client::answer::{ReadFailure, Response, next_piece};

const SMALL_BYTES: usize = 256 << 10;
/// About how many times its size an answer takes while it is parsed.
const PARSED_FACTOR: usize = 10;

/// Shared fairly among servers, so that one that hangs does not hold up the others.
static LARGE_ANSWERS: LazyLock<Arc<FairSemaphore<String>>> = LazyLock::new(|| FairSemaphore::new(2, usize::MAX));
static PARSERS: LazyLock<Arc<FairSemaphore<String>>> = LazyLock::new(|| FairSemaphore::new(2, usize::MAX));
static SLOW_BUILDS: LazyLock<Arc<FairSemaphore<String>>> = LazyLock::new(|| FairSemaphore::new(1, usize::MAX));

tokio::task_local! {
    /// Whether the refresh may fail for lack of memory. The first one of a section may not: no previous targets would stay.
    pub static HAS_PREVIOUS_TARGETS: bool;
}

/// Parses an answer or builds targets, once it is the turn of `source`. Meanwhile another thread runs the other sections. `work` must not
/// wait for anything, and should return groups only when they are packed.
pub async fn in_turn<T>(source: &str, work: impl FnOnce() -> T) -> T {
    let _turn = PARSERS.acquire(source.to_owned()).await;
    tokio::task::block_in_place(work)
}

/// Like [`in_turn`], for work that may take many seconds. It waits apart from the other.
pub async fn in_slow_turn<T>(source: &str, work: impl FnOnce() -> T) -> T {
    let _turn = SLOW_BUILDS.acquire(source.to_owned()).await;
    tokio::task::block_in_place(work)
}

/// Reads answers of one server. Keep it until they are parsed, and use no second one meanwhile: it would wait for this one.
pub struct AnswerReader {
    server: String,
    /// Of the answers that it has read whole.
    bytes: usize,
    turn: Option<Permit<String>>,
}

impl AnswerReader {
    pub fn new(server: &str) -> AnswerReader {
        AnswerReader { server: server.to_owned(), bytes: 0, turn: None }
    }

    /// Reads a whole body. Fails beyond `bytes_max`, or if the node has no memory to parse it; see [`HAS_PREVIOUS_TARGETS`].
    pub async fn read(&mut self, mut response: Response, bytes_max: usize) -> Result<Vec<u8>, String> {
        let mut body = Vec::new();
        while let Some(piece) = next_piece(&mut response).await? {
            if body.len() + piece.len() > bytes_max {
                return Err(format!("{}; raise scraping.discovery_bytes_max", ReadFailure::TooLarge(bytes_max)));
            }
            body.extend_from_slice(&piece);
            self.hold(body.len()).await;
        }
        self.bytes += body.len();
        if HAS_PREVIOUS_TARGETS.try_get().unwrap_or(false) && !heap::may_hold(self.bytes * PARSED_FACTOR, 0) {
            return Err(format!("this node is too near its memory_limit to parse {} bytes; list fewer targets, or raise it", self.bytes));
        }
        Ok(body)
    }

    /// For a caller that reads by itself, and now holds `bytes`. Waits for a turn if they are many, and gives it back if they are few.
    pub async fn hold(&mut self, bytes: usize) {
        if self.bytes + bytes <= SMALL_BYTES {
            self.turn = None;
        } else if self.turn.is_none() {
            self.turn = LARGE_ANSWERS.acquire(self.server.clone()).await.ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_third_large_answer_of_a_server_waits_and_other_answers_do_not() {
        let [mut first, mut second, mut third, mut other] = ["a", "a", "a", "b"].map(AnswerReader::new);
        first.hold(1 << 20).await;
        second.hold(1 << 20).await;
        assert!(third.hold(1 << 20).now_or_never().is_none());
        third.hold(1).await;
        other.hold(1 << 20).await;
        drop(other);
        first.hold(1).await;
        third.hold(1 << 20).await;
    }
}
