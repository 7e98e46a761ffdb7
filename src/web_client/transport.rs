//! Sends one request to its server, on a pooled connection or a new one.
//!
//! A server may close an idle connection just as a request is on its way; with an idle limit equal to the scrape interval that is common.
//! So a GET whose kept connection ends before the first byte of an answer is sent once more, on a new one (RFC 9110, 9.2.2). Other requests
//! are retried only if they were never sent: the caller decides whether a duplicate is safe.

use std::pin::pin;
use std::sync::Arc;

use hyper::{Method, StatusCode};
use scraping::prometheus_config::HttpConfig;

use super::answer::Response;
use super::connection::{Broken, Connection, Limits, Progress, Route};
use super::destinations::{Destinations, Failure};
use super::pool::{Key, Pool};
use super::proxy::Proxies;
use super::read_ahead::OUT_OF_MEMORY;
use super::request::Request;
use super::tls_files::TlsFiles;
use crate::fairness::{OutgoingQuota, without_turns};

/// After a longer path and query a connection is closed, because it would keep a buffer of that size.
const KEPT_PATH_BYTES_MAX: usize = 8 << 10;

/// The connections of one `http_config`.
pub struct Transport {
    pub limits: Limits,
    pub follows_redirects: bool,
    allows_http2: bool,
    proxies: Proxies,
    tls: TlsFiles,
    pool: Pool,
    quota: Arc<OutgoingQuota>,
}

impl Transport {
    pub fn new(config: &HttpConfig, limits: Limits) -> Transport {
        Transport {
            limits,
            follows_redirects: config.follow_redirects,
            allows_http2: config.enable_http2,
            proxies: Proxies::new(&config.proxy, |name| std::env::var(name).ok()),
            tls: TlsFiles::new(&config.tls_config),
            pool: Pool::default(),
            quota: Arc::default(),
        }
    }

    /// Returns the response with its body unread, whatever its status. `is_elsewhere` means that a redirect has named another server.
    pub async fn send(&self, request: &Request, destinations: Destinations, is_elsewhere: bool) -> Result<Response, Failure> {
        let (server, unix_socket) = (&request.address.origin, request.unix_socket.as_deref());
        let proxy = if unix_socket.is_some() { None } else { self.proxies.to(server)? };
        let needs_tls = server.is_tls() || proxy.is_some_and(|proxy| proxy.address.origin.is_tls());
        let tls = if needs_tls { Some(without_turns(pin!(self.tls.current())).await?) } else { None };
        let route = Route {
            server,
            unix_socket,
            proxy,
            tls: tls.as_ref().map(|tls| &tls.client),
            server_name: self.tls.server_name(&server.host),
            allows_http2: self.allows_http2,
            destinations,
            limits: self.limits,
            quota: request.quota.as_ref().unwrap_or(&self.quota),
        };
        let tls_generation = tls.as_ref().map(|tls| tls.generation);
        let (unix_socket, quota) = (request.unix_socket.clone(), route.quota.id);
        let key = Key { server: server.clone(), unix_socket, destinations, tls_generation, is_elsewhere, quota };
        let mut kept = self.pool.take(&key);
        loop {
            let is_kept = kept.is_some();
            let mut connection = match kept.take() {
                Some(connection) => connection,
                // Boxed, or the future of each of thousands of scrape loops would include the state of a TLS handshake.
                None => Box::pin(Connection::open(&route)).await?,
            };
            let sent = connection.send(&route, request).await;
            if !(is_kept && may_be_repeated(&request.method, &sent)) {
                let response = sent.map_err(|broken| broken.cause)?;
                if !connection.has_unsent_body() && request.address.path.len() <= KEPT_PATH_BYTES_MAX {
                    self.pool.put(key, connection, self.limits.leaves_file_reserve);
                }
                return Ok(response);
            }
        }
    }
}

/// Some servers send 408 when they close an idle connection.
fn may_be_repeated(method: &Method, sent: &Result<Response, Broken>) -> bool {
    match sent {
        Ok(response) => method == Method::GET && response.status() == StatusCode::REQUEST_TIMEOUT,
        Err(Broken { progress: Progress::NotSent, .. }) => true,
        // The server may have worked on it for most of the timeout, and a second attempt would make it look down.
        Err(Broken { cause, .. }) if cause.ends_with(OUT_OF_MEMORY) => false,
        Err(Broken { progress, .. }) => method == Method::GET && *progress == Progress::Sent,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_get_that_this_node_gave_up_is_not_repeated() {
        let is_repeated = |cause: String| may_be_repeated(&Method::GET, &Err(Broken { progress: Progress::Sent, cause }));
        assert!(is_repeated("http2 error: broken pipe".to_owned()) && !is_repeated(format!("http2 error: {OUT_OF_MEMORY}")));
    }
}
