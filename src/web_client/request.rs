//! A request with its whole body, so that it can be sent again.

use std::sync::Arc;

use bytes::Bytes;
use hyper::Method;
use hyper::header::{HeaderMap, HeaderName, HeaderValue};

use super::address::Address;
use crate::fairness::OutgoingQuota;

/// Every open connection keeps a buffer as large as its longest request head, and a token goes to all targets of a job.
const HEADER_VALUE_BYTES_MAX: usize = 32 << 10;

/// Cheap to clone. Never printed.
#[derive(Clone)]
pub struct Request {
    pub method: Method,
    pub(super) address: Address,
    /// A path to connect to instead of the address' host.
    pub unix_socket: Option<String>,
    /// Headers marked as sensitive are not sent after a redirect to another host, and are not quoted from a response.
    pub headers: HeaderMap,
    pub body: Bytes,
    /// In place of the client's, for a request whose address someone else has chosen. The caller runs its own task in it.
    pub quota: Option<Arc<OutgoingQuota>>,
}

impl Request {
    /// A request without headers and body. Fails if `url` is not an `http` or `https` URL.
    pub fn new(method: Method, url: &str) -> Result<Request, String> {
        let address = Address::parse_http(url).map_err(|problem| format!("the address is not valid: {problem}"))?;
        Ok(Request { method, address, unix_socket: None, headers: HeaderMap::new(), body: Bytes::new(), quota: None })
    }

    /// The path and the query as they are sent. Begins with a slash.
    pub fn target(&self) -> &str {
        &self.address.path
    }

    pub fn with_headers(self, headers: HeaderMap) -> Request {
        Request { headers, ..self }
    }

    pub fn with_body(self, body: impl Into<Bytes>) -> Request {
        Request { body: body.into(), ..self }
    }
}

/// A value that is marked as sensitive. Fails if it has control characters or more than 32 KiB.
pub fn header_value(value: &str) -> Result<HeaderValue, String> {
    if value.len() > HEADER_VALUE_BYTES_MAX {
        return Err(format!("a token or other header value has {} bytes; at most {HEADER_VALUE_BYTES_MAX} are sent", value.len()));
    }
    let mut value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| "the value of a header has characters that fit none")?;
    value.set_sensitive(true);
    Ok(value)
}

/// Headers whose values are all marked as sensitive.
pub fn header_map<'a>(pairs: impl Iterator<Item = (&'a String, &'a String)>) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::new();
    for (name, value) in pairs {
        let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| format!("{name:?} is no name of a header"))?;
        headers.append(name, header_value(value)?);
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_huge_token_is_refused_without_being_quoted() {
        assert!(header_value(&"t".repeat(32 << 10)).is_ok());
        assert_eq!(header_value(&"t".repeat(40_000)).unwrap_err(), "a token or other header value has 40000 bytes; at most 32768 are sent");
    }
}
