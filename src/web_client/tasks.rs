//! The tasks that serve one connection.
//!
//! A server may answer before it has read a request's body, and then never read it. The tasks would keep the body after its sender has
//! released its memory, once more for each retry.

use std::sync::Arc;

use bytes::Bytes;
use tokio_util::sync::CancellationToken;

/// Shared by a connection and its responses. If a body is unsent when the last of them is dropped, the tasks are aborted. Otherwise they
/// close the connection in an orderly way.
#[derive(Default)]
pub struct Tasks {
    pub executor: Executor,
    /// Each body holds a clone.
    bodies: Arc<()>,
}

/// Spawns the tasks.
#[derive(Clone, Default)]
pub struct Executor(CancellationToken);

struct TrackedBody {
    bytes: Bytes,
    _held: Arc<()>,
}

impl Tasks {
    /// The same bytes, which count as unsent until they are dropped.
    pub fn track(&self, body: &Bytes) -> Bytes {
        Bytes::from_owner(TrackedBody { bytes: body.clone(), _held: Arc::clone(&self.bodies) })
    }

    pub fn has_unsent_body(&self) -> bool {
        Arc::strong_count(&self.bodies) > 1
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        if self.has_unsent_body() {
            self.executor.0.cancel();
        }
    }
}

impl AsRef<[u8]> for TrackedBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl<F: Future<Output: Send> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, task: F) {
        tokio::spawn(self.0.clone().run_until_cancelled_owned(task));
    }
}
