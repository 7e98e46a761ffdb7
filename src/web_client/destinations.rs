//! Restricts where notifications and redirects may go, against server-side request forgery: not to link-local or cloud metadata addresses,
//! which hand out credentials. Private networks are allowed, because that is where receivers are.
//!
//! A name is resolved once and the connection goes to the checked address, so DNS rebinding gains nothing.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};

use crate::fairness::OutgoingQuota;

/// Cloud metadata endpoints that are not link-local. Most clouds use 169.254.169.254, which is.
const METADATA: [IpAddr; 3] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(192, 0, 0, 192)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
];

/// Which addresses a connection may go to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Destinations {
    /// An address from Prometheus' configuration, or from the command line: it was chosen on purpose.
    Any,
    /// Notifications and their redirects, whose configuration may have come over HTTP.
    Notifications { allow_link_local: bool },
    /// The same after a redirect by another machine, which must not lead to loopback.
    NotificationsFromElsewhere { allow_link_local: bool },
    /// Redirects after responses from this machine alone. They may lead to loopback.
    RedirectFromThisMachine,
    /// Redirects after a response from any other server. They must not lead to loopback: services there rely on being unreachable
    /// from outside.
    RedirectFromElsewhere,
}

/// Why a request has no answer.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// [`Destinations`] do not allow the address.
    #[error("{0}")]
    Forbidden(&'static str),
    /// Anything else. The text may quote the server.
    #[error("{0}")]
    Failed(String),
}

impl From<String> for Failure {
    fn from(text: String) -> Failure {
        Failure::Failed(text)
    }
}

impl Destinations {
    /// The destinations of a client with these after a redirect, which by itself may lead to `of_redirect`.
    pub(super) fn after_redirect(self, of_redirect: Destinations) -> Destinations {
        match (self, of_redirect) {
            (Self::Any, _) => of_redirect,
            (Self::Notifications { allow_link_local }, Self::RedirectFromElsewhere) => {
                Self::NotificationsFromElsewhere { allow_link_local }
            }
            _ => self,
        }
    }

    pub fn check(self, address: IpAddr) -> Result<(), Failure> {
        let refusal = match self {
            Destinations::NotificationsFromElsewhere { .. } if is_this_machine(address) => REDIRECT_REFUSED,
            Destinations::Notifications { allow_link_local: false }
            | Destinations::NotificationsFromElsewhere { allow_link_local: false }
                if is_guarded(address) =>
            {
                "notifications to link-local and metadata addresses are not allowed (alertmanager.allow_link_local)"
            }
            Destinations::RedirectFromThisMachine if is_guarded(address) => REDIRECT_REFUSED,
            Destinations::RedirectFromElsewhere if is_guarded(address) || is_this_machine(address) => REDIRECT_REFUSED,
            _ => return Ok(()),
        };
        Err(Failure::Forbidden(refusal))
    }

    /// The allowed addresses of a name or an IP address, which may have a zone. Fails when there are none.
    pub async fn resolve(self, host: &str, port: u16, quota: &OutgoingQuota) -> Result<Vec<SocketAddr>, Failure> {
        let host = host.trim_matches(['[', ']']);
        let name = (host.to_owned(), port);
        let found = match host.parse() {
            Ok(address) => vec![SocketAddr::new(address, port)],
            Err(_) => quota
                .look_up(self.domain(host), move || name.to_socket_addrs().map(Vec::from_iter))
                .await
                .map_err(|error| error.to_string())?,
        };
        let (allowed, refused): (Vec<_>, Vec<_>) = found.into_iter().partition(|address| self.check(address.ip()).is_ok());
        match refused.first() {
            Some(refused) if allowed.is_empty() => self.check(refused.ip()).map(|()| allowed),
            _ => Ok(allowed),
        }
    }

    /// All redirects count as one domain, because a target can name a new one each time.
    fn domain(self, host: &str) -> String {
        match self {
            Self::Any | Self::Notifications { .. } => host.split_once('.').map_or("", |(_, parent)| parent).to_ascii_lowercase(),
            _ => "a redirect".to_owned(),
        }
    }
}

const REDIRECT_REFUSED: &str =
    "a redirect to a link-local, metadata or loopback address is not followed; if it is wanted, configure that address itself";

/// A connection to the unspecified address goes to loopback.
pub(super) fn is_this_machine(address: IpAddr) -> bool {
    let address = address.to_canonical();
    address.is_loopback() || address.is_unspecified()
}

/// Whether it is link-local, or that of a metadata service.
pub(super) fn is_guarded(address: IpAddr) -> bool {
    let address = address.to_canonical();
    METADATA.contains(&address)
        || match address {
            IpAddr::V4(address) => address.is_link_local(),
            IpAddr::V6(address) => address.is_unicast_link_local() || translated(address).is_some_and(|inner| is_guarded(inner.into())),
        }
}

/// The IPv4 address that a translator (NAT64, RFC 6052) makes of an IPv6 one.
fn translated(address: Ipv6Addr) -> Option<Ipv4Addr> {
    let [0x64, 0xff9b, 0, 0, 0, 0, high, low] = address.segments() else { return None };
    let ([a, b], [c, d]) = (high.to_be_bytes(), low.to_be_bytes());
    Some(Ipv4Addr::new(a, b, c, d))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allows(destinations: Destinations, address: &str) -> bool {
        destinations.check(address.parse().expect("an address")).is_ok()
    }

    #[test]
    fn addresses_that_give_out_secrets_are_refused_in_every_form() {
        let [strict, lenient] = [false, true].map(|allow_link_local| Destinations::Notifications { allow_link_local });
        for guarded in ["169.254.169.254", "::ffff:169.254.1.1", "fe80::1", "fd00:ec2::254", "100.100.100.200", "64:ff9b::a9fe:a9fe"] {
            assert!(!allows(strict, guarded) && allows(lenient, guarded) && allows(Destinations::Any, guarded), "{guarded}");
        }
        for fine in ["127.0.0.1", "10.0.0.1", "::1", "64:ff9b::a00:1"] {
            assert!(allows(strict, fine), "{fine}");
        }
    }

    #[tokio::test]
    async fn only_a_server_on_this_machine_may_redirect_to_it() {
        let (near, far) = (Destinations::RedirectFromThisMachine, Destinations::RedirectFromElsewhere);
        for local in ["127.0.0.1", "127.9.9.9", "::1", "0.0.0.0", "::", "::ffff:127.0.0.1"] {
            assert!(allows(near, local) && !allows(far, local), "{local}");
        }
        assert!(!allows(near, "169.254.169.254") && allows(far, "10.0.0.2"));
        assert!(near.resolve("localhost", 80, &OutgoingQuota::default()).await.is_ok());
        assert_eq!(far.resolve("localhost", 80, &OutgoingQuota::default()).await, Err(Failure::Forbidden(REDIRECT_REFUSED)));
    }
}
