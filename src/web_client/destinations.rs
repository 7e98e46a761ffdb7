//! Where notifications and redirects may go: not to addresses where a machine or a cloud gives out secrets to whoever asks from inside.
//!
//! A name is looked up once and the connection goes to the address that was checked, so that a name that changes its mind gains nothing.

use std::error::Error;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use reqwest::dns::{Addrs, Name, Resolve, Resolving};

/// Clouds answer with credentials here; most others do at 169.254.169.254, which is link-local.
const METADATA: [IpAddr; 3] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(192, 0, 0, 192)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
];

/// Which addresses are allowed.
#[derive(Clone, Copy, Debug)]
pub struct Destinations {
    pub allow_link_local: bool,
}

impl Destinations {
    pub fn check(self, address: IpAddr) -> Result<(), String> {
        if self.allow_link_local || !is_guarded(address) {
            return Ok(());
        }
        Err("notifications to link-local and metadata addresses are not allowed (alertmanager.allow_link_local)".to_string())
    }

    /// The same for a host as it stands in a URL, if it is no name.
    pub fn check_host(self, host: &str) -> Result<(), String> {
        host.trim_matches(['[', ']']).parse().map_or(Ok(()), |address| self.check(address))
    }

    /// The allowed addresses of a host.
    pub async fn resolve(self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        resolve_allowed(host, port, |address| self.check(address)).await
    }
}

/// Where a server may send a scrape or a request for targets. Unlike the address in the configuration, nobody has chosen it on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Redirects {
    /// The server runs on this machine, and may lead to others there.
    FromThisMachine,
    /// It may not: what listens on loopback only counts on nobody else reaching it.
    FromElsewhere,
}

/// A redirect to an address that [`Redirects`] does not allow.
#[derive(Debug, thiserror::Error)]
#[error("a redirect to a link-local, metadata or loopback address is not followed; if it is wanted, configure that address itself")]
pub struct RedirectRefused;

impl Redirects {
    /// For a server at this address.
    pub fn from_server(address: IpAddr) -> Redirects {
        if is_this_machine(address) { Redirects::FromThisMachine } else { Redirects::FromElsewhere }
    }

    pub fn check(self, address: IpAddr) -> Result<(), RedirectRefused> {
        let is_refused = is_guarded(address) || (self == Redirects::FromElsewhere && is_this_machine(address));
        if is_refused { Err(RedirectRefused) } else { Ok(()) }
    }
}

impl Resolve for Redirects {
    fn resolve(&self, name: Name) -> Resolving {
        let redirects = *self;
        Box::pin(async move {
            let addresses = resolve_allowed(name.as_str(), 0, |address| redirects.check(address)).await?;
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}

/// The addresses of a host that pass `check`. Errs with its refusal when none does.
async fn resolve_allowed<E>(host: &str, port: u16, check: impl Fn(IpAddr) -> Result<(), E>) -> io::Result<Vec<SocketAddr>>
where
    E: Into<Box<dyn Error + Send + Sync>>,
{
    let found: Vec<SocketAddr> = tokio::net::lookup_host((host.trim_matches(['[', ']']), port)).await?.collect();
    let allowed: Vec<SocketAddr> = found.iter().copied().filter(|address| check(address.ip()).is_ok()).collect();
    match found.iter().find_map(|address| check(address.ip()).err()) {
        Some(refusal) if allowed.is_empty() => Err(io::Error::other(refusal)),
        _ => Ok(allowed),
    }
}

/// A connection to the unspecified address goes to loopback.
fn is_this_machine(address: IpAddr) -> bool {
    let address = address.to_canonical();
    address.is_loopback() || address.is_unspecified()
}

fn is_guarded(address: IpAddr) -> bool {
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

/// Looks names up for an HTTP client. `alias`: the first name is reached where the second one is.
pub struct Resolver {
    pub destinations: Destinations,
    pub alias: Option<(String, String)>,
}

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        let alias = self.alias.as_ref().filter(|(alias, _)| alias.eq_ignore_ascii_case(name.as_str()));
        let host = alias.map_or(name.as_str(), |(_, host)| host).to_string();
        let destinations = self.destinations;
        Box::pin(async move {
            // The client puts the port of the address in the place of 0.
            let addresses = destinations.resolve(&host, 0).await?;
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_that_give_out_secrets_are_refused_in_every_form() {
        let strict = Destinations { allow_link_local: false };
        for guarded in
            ["169.254.169.254", "::ffff:169.254.1.1", "fe80::1", "[fe80::1]", "fd00:ec2::254", "100.100.100.200", "64:ff9b::a9fe:a9fe"]
        {
            assert!(strict.check_host(guarded).is_err(), "{guarded}");
            assert!(Destinations { allow_link_local: true }.check_host(guarded).is_ok());
        }
        for fine in ["127.0.0.1", "10.0.0.1", "::1", "example.org", "64:ff9b::a00:1"] {
            assert!(strict.check_host(fine).is_ok(), "{fine}");
        }
    }

    #[tokio::test]
    async fn only_a_server_on_this_machine_may_redirect_to_it() {
        let address = |text: &str| text.parse::<IpAddr>().expect("an address");
        let (near, far) = (Redirects::from_server(address("127.0.0.1")), Redirects::from_server(address("10.0.0.1")));
        for local in ["127.0.0.1", "127.9.9.9", "::1", "0.0.0.0", "::", "::ffff:127.0.0.1"] {
            assert!(near.check(address(local)).is_ok() && far.check(address(local)).is_err(), "{local}");
        }
        assert!(near.check(address("169.254.169.254")).is_err() && far.check(address("10.0.0.2")).is_ok());
        let name = || "localhost".parse::<Name>().expect("a name");
        assert!(near.resolve(name()).await.is_ok() && far.resolve(name()).await.is_err());
    }
}
