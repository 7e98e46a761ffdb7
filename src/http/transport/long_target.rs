//! `GET` requests whose target is longer than the 64 KiB that hyper accepts. Prometheus accepts 1 MiB, and Grafana asks for label values
//! only by `GET`, with every pod of "All" in the selector.
//!
//! `raw_target` passes hyper the first [`SHOWN_BYTES`] of an HTTP/1 target and collects the rest here. Then the whole query string becomes
//! the request's body, which is accounted for and parsed like a form. A request is never served with a part of its target.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use axum::extract::Request;
use axum::http::{Method, StatusCode, Uri};

use crate::fairness::Client;
use crate::http::failure::plain::PlainFailure;
use crate::ingest::budget::{ByteBudget, Reservation};
use crate::system::mutex::Mutex;

/// A target is cut after this many bytes; `Uri` holds 65 534.
pub const SHOWN_BYTES: usize = 65_000;
const REST_BYTES_MAX: usize = 1 << 20;
const BLOCK_BYTES: usize = 64 << 10;
/// The memory limit for long targets of all connections. Shares are by peer address, because the headers have not arrived yet.
static BUDGET: LazyLock<Arc<ByteBudget>> = LazyLock::new(|| ByteBudget::new(32 << 20));
/// The paths whose handlers read all their parameters through `Params`. One that ends with a slash is a prefix.
const PATHS: &str = "/api/v1/query /api/v1/query_range /api/v1/query_exemplars /api/v1/format_query /api/v1/parse_query /api/v1/series \
    /api/v1/labels /api/v1/label/ /api/v1/search/ /federate";

/// An extension of a request whose body is its query string.
#[derive(Clone)]
pub struct QueryInBody {
    _reservation: Arc<Reservation>,
}

/// The bytes of one target that hyper has not seen.
pub struct Rest {
    bytes: Vec<u8>,
    /// How many bytes were pushed, dropped ones included.
    pushed: usize,
    /// An error once a byte had to be dropped.
    reservation: Result<Reservation, (StatusCode, &'static str)>,
}

impl Rest {
    pub fn push(&mut self, bytes: &[u8]) {
        self.pushed += bytes.len();
        match self.reserve(bytes.len()) {
            Ok(()) => self.bytes.extend_from_slice(bytes),
            Err(refusal) => (self.bytes, self.reservation) = (Vec::new(), Err(refusal)),
        }
    }

    /// Whether the target is so long that the connection is closed without waiting for its end.
    pub fn is_endless(&self) -> bool {
        self.pushed > 3 * REST_BYTES_MAX
    }

    fn reserve(&mut self, more: usize) -> Result<(), (StatusCode, &'static str)> {
        let reservation = self.reservation.as_mut().map_err(|refusal| *refusal)?;
        let length = self.bytes.len();
        if length + more > REST_BYTES_MAX {
            return Err((StatusCode::URI_TOO_LONG, "the URL is longer than 1 MiB; send the parameters as a form with POST"));
        }
        let (reserved, needed) = (length.next_multiple_of(BLOCK_BYTES), (length + more).next_multiple_of(BLOCK_BYTES));
        if needed > reserved {
            let busy = (StatusCode::SERVICE_UNAVAILABLE, "too many URLs over 64 KiB at once; try again, or send a form with POST");
            reservation.grow(needed - reserved).map_err(|_| busy)?;
            self.bytes.reserve_exact(needed - length);
        }
        Ok(())
    }
}

/// Passes the cut-off parts of one connection's targets from its reader to its requests. Clones share the queue.
#[derive(Clone)]
pub struct LongTargets {
    address: IpAddr,
    waiting: Arc<Mutex<Waiting>>,
}

#[derive(Default)]
struct Waiting {
    /// Each with the number of its request on the connection, from 1.
    rests: VecDeque<(u64, Rest)>,
    served: u64,
}

impl LongTargets {
    /// For a connection from this address.
    pub fn new(address: IpAddr) -> LongTargets {
        LongTargets { address, waiting: Arc::default() }
    }

    /// An empty rest.
    pub fn begin(&self) -> Rest {
        Rest { bytes: Vec::new(), pushed: 0, reservation: Ok(BUDGET.reservation(Client::Remote { address: self.address, account: None })) }
    }

    pub fn add(&self, request: u64, rest: Rest) {
        self.waiting.lock().rests.push_back((request, rest));
    }

    /// The rest of the next request's target, if it was cut. Call it once for every request, in order.
    pub fn take(&self) -> Option<Rest> {
        let mut waiting = self.waiting.lock();
        waiting.served += 1;
        let served = waiting.served;
        waiting.rests.pop_front_if(|(request, _)| *request == served).map(|(_, rest)| rest)
    }
}

/// Makes the whole query string the body of `request`.
pub fn complete(request: &mut Request, Rest { mut bytes, reservation, .. }: Rest) -> Result<(), PlainFailure> {
    let reservation = reservation.map_err(|(status, text)| PlainFailure::new(status, text))?;
    let (uri, is_get) = (request.uri(), request.method() == Method::GET);
    let is_listed = PATHS.split(' ').any(|path| uri.path() == path || (path.ends_with('/') && uri.path().starts_with(path)));
    let (true, Some(shown), Ok(path)) = (is_get && is_listed, uri.query(), uri.path().parse::<Uri>()) else {
        return Err(PlainFailure::new(StatusCode::URI_TOO_LONG, "the URL of this call may have 64 KiB; send a shorter one"));
    };
    bytes.reserve_exact(shown.len());
    bytes.splice(..0, shown.bytes());
    *request.uri_mut() = path;
    *request.body_mut() = bytes.into();
    request.extensions_mut().insert(QueryInBody { _reservation: Arc::new(reservation) });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_leaves_room_for_the_longest_target_of_another() {
        let rest = |number: u8, bytes: usize| {
            let mut rest = LongTargets::new([127, 0, 0, number].into()).begin();
            vec![b'a'; bytes].chunks(100_000).for_each(|piece| rest.push(piece));
            rest
        };
        let held: Vec<Rest> = (0..1000).map(|_| rest(3, 1)).collect();
        assert!(held[0].reservation.is_ok() && held[999].reservation.is_err());
        assert!(rest(2, REST_BYTES_MAX).reservation.is_ok());
        assert!(matches!(rest(2, REST_BYTES_MAX + 1).reservation, Err((StatusCode::URI_TOO_LONG, _))));
    }
}
