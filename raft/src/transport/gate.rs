//! Checks every gRPC call between nodes: it must be addressed to this node, come from a node of this cluster, and use a connection that is
//! authenticated for that node (ARCHITECTURE.md, decision 16).
//!
//! Calls of the `Admin` service carry no ids. With TLS they need a certificate that names a node, except for `Join`: a joining node has no
//! id yet. Operators' commands arrive over HTTP and are not checked here.

use std::collections::BTreeSet;
use std::future::{Ready, ready};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::Either;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tower::{Layer, Service};

use crate::rate_limited_log::RateLimitedLog;
use crate::transport::incoming::PeerCertificate;
use crate::transport::peers::StampCheck;
use crate::types::NodeId;

/// The only call that needs no node id.
const JOIN: &str = "/tern.raft.v1.Admin/Join";
const ADMIN: &str = "/tern.raft.v1.Admin/";

/// Puts a [`Gate`] before a service.
#[derive(Clone)]
pub struct GateLayer {
    stamp: StampCheck,
    warnings: Arc<RateLimitedLog>,
}

impl GateLayer {
    pub fn new(stamp: StampCheck) -> Self {
        Self { stamp, warnings: Arc::default() }
    }
}

impl<S> Layer<S> for GateLayer {
    type Service = Gate<S>;

    fn layer(&self, inner: S) -> Gate<S> {
        Gate { inner, layer: self.clone() }
    }
}

#[derive(Clone)]
pub struct Gate<S> {
    inner: S,
    layer: GateLayer,
}

impl<S, B> Service<Request<B>> for Gate<S>
where
    S: Service<Request<B>, Response = Response<Body>>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Either<S::Future, Ready<Result<Response<Body>, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        match self.layer.check(&request) {
            Ok(()) => Either::Left(self.inner.call(request)),
            Err(status) => Either::Right(ready(Ok(status.into_http()))),
        }
    }
}

impl GateLayer {
    fn check<B>(&self, request: &Request<B>) -> Result<(), Status> {
        let proven = request.extensions().get::<PeerCertificate>().and_then(|certificate| certificate.0.clone());
        let path = request.uri().path();
        let passed = if path.starts_with(ADMIN) {
            check_admin(path, proven.as_deref())
        } else {
            self.stamp.check(request.headers(), proven.as_deref())
        };
        passed.inspect_err(|status| {
            if self.warnings.is_due() {
                tracing::warn!(path, reason = status.message(), "refused a call from another node");
            }
        })
    }
}

fn check_admin(path: &str, proven: Option<&BTreeSet<NodeId>>) -> Result<(), Status> {
    match proven {
        Some(nodes) if path != JOIN && nodes.is_empty() => Err(Status::permission_denied("the certificate names no node")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_has_no_id_may_ask_for_one_and_nothing_else() {
        let nobody = BTreeSet::new();
        assert!(check_admin(JOIN, Some(&nobody)).is_ok());
        assert!(check_admin("/tern.raft.v1.Admin/RemoveNode", Some(&nobody)).is_err());
        assert!(check_admin("/tern.raft.v1.Admin/RemoveNode", Some(&BTreeSet::from([2]))).is_ok());
        assert!(check_admin("/tern.raft.v1.Admin/RemoveNode", None).is_ok(), "without TLS");
    }
}
