//! Limits the unsent responses on HTTP/2 streams.
//!
//! An HTTP/1 connection holds one response, an HTTP/2 connection a hundred. The read budget cannot bound them: a refusal is a response too.
//! So a client that has too many gets its next stream reset.

use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use axum::http::{HeaderMap, HeaderValue};
use bytes::Bytes;

use crate::fairness::Client;
use crate::http::transport::read_budget::REQUEST_BYTES;
use crate::ingest::budget::{ByteBudget, OverBudget, Reservation};

/// Enough for 4 096 responses.
static BUDGET: LazyLock<Arc<ByteBudget>> = LazyLock::new(|| ByteBudget::new(32 << 20));
/// Longer header values are counted by themselves.
const SHORT_BYTES_MAX: usize = 512;

/// Reserves room for a response; its body has to keep the result. Fails if the address has used up its share.
pub fn count(address: IpAddr, headers: &mut HeaderMap) -> Result<Reservation, OverBudget> {
    let reserve = |bytes| {
        let mut room = BUDGET.reservation(Client::Remote { address, account: None });
        room.grow(bytes).map(|()| room)
    };
    // Headers can outlive an empty body in the connection's queue.
    for value in headers.values_mut().filter(|value| value.len() > SHORT_BYTES_MAX) {
        let counted = CountedValue { value: value.clone(), _room: reserve(value.len())? };
        if let Ok(counted) = HeaderValue::from_maybe_shared(Bytes::from_owner(counted)) {
            *value = counted;
            // Otherwise HPACK's table would keep it after it is sent.
            value.set_sensitive(true);
        }
    }
    reserve(REQUEST_BYTES)
}

struct CountedValue {
    value: HeaderValue,
    _room: Reservation,
}

impl AsRef<[u8]> for CountedValue {
    fn as_ref(&self) -> &[u8] {
        self.value.as_bytes()
    }
}
