//! A connection to a peer: over the network, or inside a simulation.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use tonic::body::Body;
use tonic::codegen::StdError;
use tonic::codegen::http::{Request, Response};
use tonic::transport::Channel;
use tower::Service;

use crate::runtime::Dialled;

/// The response header of a call that was refused for a wrong node id, cluster id or format version.
pub const KEY_MISDIRECTED: &str = "tern-misdirected";

/// A connection to a peer; cheap to clone.
#[derive(Clone)]
pub enum Link {
    /// HTTP/2, made when first used and again when it broke.
    Network { channel: Channel, is_misdirected: Arc<AtomicBool> },
    /// A connection of the simulation.
    Simulated(Dialled),
}

impl Link {
    pub fn over(channel: Channel) -> Self {
        Self::Network { channel, is_misdirected: Arc::default() }
    }

    /// Whether the wrong node has answered. The connection would stay open, although its host name may now resolve to another address.
    pub fn is_misdirected(&self) -> bool {
        matches!(self, Self::Network { is_misdirected, .. } if is_misdirected.load(Ordering::Relaxed))
    }
}

impl Service<Request<Body>> for Link {
    type Response = Response<Body>;
    type Error = StdError;
    type Future = BoxFuture<'static, Result<Response<Body>, StdError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        match self {
            Self::Network { channel, .. } => channel.poll_ready(context).map_err(StdError::from),
            Self::Simulated(dialled) => dialled.poll_ready(context),
        }
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        match self {
            Self::Network { channel, is_misdirected } => {
                let (answer, is_misdirected) = (channel.call(request), Arc::clone(is_misdirected));
                Box::pin(async move {
                    let answer = answer.await?;
                    if answer.headers().contains_key(KEY_MISDIRECTED) {
                        is_misdirected.store(true, Ordering::Relaxed);
                    }
                    Ok::<_, StdError>(answer)
                })
            }
            Self::Simulated(dialled) => dialled.call(request),
        }
    }
}
