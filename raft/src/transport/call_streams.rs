//! Multiplexes the calls of all groups to a peer over one long-lived stream; answers come in any order.
//!
//! A separate gRPC call takes several packets and wakes several tasks at both ends, for its headers and trailers. Here it is one message
//! each way.

use std::collections::HashMap;
use std::future::Future;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Response, Status, Streaming};

use crate::runtime;
use crate::types::NodeId;

/// An answer, which repeats the number of its call.
pub trait Numbered {
    fn id(&self) -> u64;
}

/// The streams to all peers, opened when first used, and again when they broke or their peer has moved.
pub struct CallStreams<Q, A> {
    open: Mutex<HashMap<NodeId, OpenStream<Q, A>>>,
}

/// A stream and the task that serves it, which ends with it.
struct OpenStream<Q, A> {
    stream: Arc<CallStream<Q, A>>,
    address: Option<String>,
    _task: AbortOnDropHandle<()>,
}

/// The stream to one peer.
pub struct CallStream<Q, A> {
    /// Unbounded: callers bound what they ask for.
    requests: mpsc::UnboundedSender<Q>,
    waiting: Mutex<HashMap<u64, oneshot::Sender<A>>>,
    next_id: AtomicU64,
    /// Calls that were sent and not answered, even if their caller has stopped waiting.
    unanswered: AtomicUsize,
    /// Why it ended.
    end: OnceLock<Status>,
}

impl<Q, A> Default for CallStreams<Q, A> {
    fn default() -> Self {
        Self { open: Mutex::default() }
    }
}

impl<Q: Send + 'static, A: Numbered + Send + 'static> CallStreams<Q, A> {
    /// The stream to a node at this address. `open` makes the gRPC call that opens it.
    pub fn to<F>(&self, node: NodeId, address: Option<String>, open: impl FnOnce(UnboundedReceiverStream<Q>) -> F) -> Arc<CallStream<Q, A>>
    where
        F: Future<Output = Result<Response<Streaming<A>>, Status>> + Send + 'static,
    {
        let mut streams = self.open.lock();
        if let Some(open) = streams.get(&node) {
            if open.address == address && open.stream.end.get().is_none() {
                return Arc::clone(&open.stream);
            }
            open.stream.end(Status::unavailable("the node has moved"));
        }
        let (requests, outgoing) = mpsc::unbounded_channel();
        let (next_id, unanswered, end) = (AtomicU64::new(1), AtomicUsize::new(0), OnceLock::new());
        let stream = Arc::new(CallStream { requests, waiting: Mutex::default(), next_id, unanswered, end });
        let task = runtime::spawn(Arc::clone(&stream).serve(node, open(UnboundedReceiverStream::new(outgoing))));
        streams.insert(node, OpenStream { stream: Arc::clone(&stream), address, _task: AbortOnDropHandle::new(task) });
        stream
    }
}

impl<Q, A> CallStream<Q, A> {
    fn end(&self, why: Status) {
        let _ = self.end.set(why);
        // Dropping the senders wakes the callers.
        self.waiting.lock().clear();
    }

    /// How many calls the peer has not answered yet.
    pub fn unanswered(&self) -> usize {
        self.unanswered.load(Ordering::Relaxed)
    }
}

/// Removes a call that nobody waits for any more.
struct CallGuard<'a, Q, A> {
    stream: &'a CallStream<Q, A>,
    id: u64,
}

impl<Q, A> Drop for CallGuard<'_, Q, A> {
    fn drop(&mut self) {
        self.stream.waiting.lock().remove(&self.id);
    }
}

impl<Q, A: Numbered> CallStream<Q, A> {
    /// Makes a call; `request` gets its number. The error is why the stream broke: the call may have been served. The caller may stop
    /// waiting at any time.
    pub async fn call(&self, request: impl FnOnce(u64) -> Q) -> Result<A, Status> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (answer, answered) = oneshot::channel();
        self.waiting.lock().insert(id, answer);
        let _forget = CallGuard { stream: self, id };
        self.unanswered.fetch_add(1, Ordering::Relaxed);
        // Checked after the insertion: a stream that breaks is first marked as ended, and then its waiters are cleared.
        if self.requests.send(request(id)).is_err() || self.end.get().is_some() {
            return Err(self.reason());
        }
        answered.await.map_err(|_| self.reason())
    }

    fn reason(&self) -> Status {
        self.end.get().cloned().unwrap_or_else(|| Status::unavailable("the stream to the node ended"))
    }

    async fn serve(self: Arc<Self>, node: NodeId, open: impl Future<Output = Result<Response<Streaming<A>>, Status>>) {
        let status = self.exchange(open).await.err().unwrap_or_else(|| Status::unavailable("the node ended the stream"));
        tracing::debug!(node, %status, "a stream of calls ended");
        self.end(status);
    }

    async fn exchange(&self, open: impl Future<Output = Result<Response<Streaming<A>>, Status>>) -> Result<(), Status> {
        let mut answers = open.await?.into_inner();
        while let Some(answer) = answers.message().await? {
            self.unanswered.fetch_sub(1, Ordering::Relaxed);
            let caller = self.waiting.lock().remove(&answer.id());
            if let Some(caller) = caller {
                let _ = caller.send(answer);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proto::raft as wire;
    use tonic::Code;

    use super::*;

    type Views = CallStreams<wire::ViewsRequest, wire::ViewsAnswer>;

    impl Views {
        /// A stream that ends with this status as soon as it is opened, or is never opened.
        fn ending(&self, address: &str, status: Option<Status>) -> Arc<CallStream<wire::ViewsRequest, wire::ViewsAnswer>> {
            self.to(1, Some(address.to_owned()), |requests| async move {
                let _open = requests;
                match status {
                    Some(status) => Err(status),
                    None => std::future::pending().await,
                }
            })
        }
    }

    fn question(id: u64) -> wire::ViewsRequest {
        wire::ViewsRequest { groups: vec![1], id }
    }

    #[tokio::test(start_paused = true)]
    async fn a_broken_stream_is_opened_again() {
        let broken = Views::default();
        let first = broken.ending("a", Some(Status::unavailable("gone")));
        assert_eq!(first.call(question).await.expect_err("broken").code(), Code::Unavailable);
        assert!(!Arc::ptr_eq(&first, &broken.ending("a", None)));
    }

    #[tokio::test(start_paused = true)]
    async fn who_asked_a_peer_that_has_moved_is_told() {
        let streams = Views::default();
        let old = streams.ending("a", None);
        let asked = Arc::clone(&old);
        let waiting = tokio::spawn(async move { asked.call(question).await });
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(old.unanswered(), 1);
        assert!(Arc::ptr_eq(&old, &streams.ending("a", None)));
        assert!(!Arc::ptr_eq(&old, &streams.ending("b", None)));
        assert_eq!(waiting.await.expect("ended").expect_err("moved").message(), "the node has moved");
    }
}
