//! Queries the name servers of `/etc/resolv.conf`, because the system resolver returns only addresses.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use scraping::discovery::dns::DnsRecord;
use scraping::prometheus_config::service_discovery::RecordType;
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, QCLASS, QTYPE, Question, RCODE, TYPE};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

const RESOLV_CONF: &str = "/etc/resolv.conf";
const PORT: u16 = 53;
const TIMEOUT: Duration = Duration::from_secs(3);
const ATTEMPTS: usize = 2;
/// Larger answers come over TCP.
const DATAGRAM_BYTES_MAX: usize = 4096;

/// The parts of `/etc/resolv.conf` that are used here.
#[derive(Debug, PartialEq, Eq)]
pub struct Resolver {
    servers: Vec<SocketAddr>,
    search: Vec<String>,
    /// `ndots`: a name with this many dots is first tried without a search domain.
    dots: usize,
}

impl Resolver {
    pub async fn read() -> Result<Resolver, String> {
        let text = tokio::fs::read_to_string(RESOLV_CONF).await.map_err(|error| format!("{RESOLV_CONF}: {error}"))?;
        let resolver = Resolver::parse(&text);
        if resolver.servers.is_empty() { Err(format!("{RESOLV_CONF} names no nameserver")) } else { Ok(resolver) }
    }

    fn parse(text: &str) -> Resolver {
        let mut resolver = Resolver { servers: Vec::new(), search: Vec::new(), dots: 1 };
        for line in text.lines() {
            let mut words = line.split([' ', '\t']).filter(|word| !word.is_empty());
            match words.next() {
                Some("nameserver") => {
                    let address = words.next().and_then(|word| word.parse::<IpAddr>().ok());
                    resolver.servers.extend(address.map(|address| SocketAddr::new(address, PORT)));
                }
                Some("search" | "domain") => resolver.search = words.map(str::to_owned).collect(),
                Some("options") => {
                    let dots = words.filter_map(|word| word.strip_prefix("ndots:")?.parse().ok()).next_back();
                    resolver.dots = dots.unwrap_or(resolver.dots);
                }
                _ => {}
            }
        }
        resolver
    }

    /// The names to query, in order.
    fn candidates(&self, name: &str) -> Vec<String> {
        if let Some(whole) = name.strip_suffix('.') {
            return vec![whole.to_owned()];
        }
        let longer = self.search.iter().map(|domain| format!("{name}.{}", domain.trim_matches('.')));
        match name.matches('.').count() >= self.dots {
            true => std::iter::once(name.to_owned()).chain(longer).collect(),
            false => longer.chain([name.to_owned()]).collect(),
        }
    }

    /// Returns the records of a name. A name that does not exist has none, which is not an error.
    pub async fn look_up(&self, name: &str, record_type: RecordType) -> Result<Vec<DnsRecord>, String> {
        let mut failure = None;
        for candidate in self.candidates(name) {
            match self.ask_servers(&candidate, record_type).await {
                Ok(records) if !records.is_empty() => return Ok(records),
                Ok(_) => {}
                // As in Prometheus, another search domain may have the name.
                Err(error) => failure = Some(error),
            }
        }
        failure.map_or(Ok(Vec::new()), Err)
    }

    async fn ask_servers(&self, name: &str, record_type: RecordType) -> Result<Vec<DnsRecord>, String> {
        let mut last = String::new();
        for server in self.servers.iter().cycle().take(self.servers.len() * ATTEMPTS) {
            match tokio::time::timeout(TIMEOUT, ask(*server, name, record_type)).await {
                Ok(Ok(records)) => return Ok(records),
                Ok(Err(error)) => last = format!("{name}: {server}: {error}"),
                Err(_) => last = format!("{name}: {server} does not answer"),
            }
        }
        Err(last)
    }
}

async fn ask(server: SocketAddr, name: &str, record_type: RecordType) -> Result<Vec<DnsRecord>, String> {
    let id = rand::random();
    let question = question(id, name, record_type)?;
    let io = |error: std::io::Error| error.to_string();
    let local: SocketAddr = if server.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0u16; 8], 0).into() };
    let socket = UdpSocket::bind(local).await.map_err(io)?;
    socket.connect(server).await.map_err(io)?;
    socket.send(&question).await.map_err(io)?;
    let mut answer = vec![0; DATAGRAM_BYTES_MAX];
    let length = loop {
        let length = socket.recv(&mut answer).await.map_err(io)?;
        // A different id is a late response to an earlier query, or a spoofed one.
        if answer[..length].starts_with(&id.to_be_bytes()) {
            break length;
        }
    };
    match read(&answer[..length])? {
        Some(records) => Ok(records),
        None => {
            let whole = ask_by_stream(server, &question).await.map_err(io)?;
            read(&whole)?.ok_or_else(|| "the answer is cut off".to_owned())
        }
    }
}

async fn ask_by_stream(server: SocketAddr, question: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    stream.write_u16(question.len() as u16).await?;
    stream.write_all(question).await?;
    let length = stream.read_u16().await?;
    let mut answer = vec![0; length.into()];
    stream.read_exact(&mut answer).await?;
    Ok(answer)
}

fn question(id: u16, name: &str, record_type: RecordType) -> Result<Vec<u8>, String> {
    let kind = match record_type {
        RecordType::Srv => TYPE::SRV,
        RecordType::A => TYPE::A,
        RecordType::Aaaa => TYPE::AAAA,
        RecordType::Mx => TYPE::MX,
        RecordType::Ns => TYPE::NS,
    };
    let wrong = |error: simple_dns::SimpleDnsError| format!("{name:?} is no name of the domain name system: {error}");
    let mut packet = Packet::new_query(id);
    packet.set_flags(PacketFlag::RECURSION_DESIRED);
    packet.questions.push(Question::new(Name::new(name).map_err(wrong)?, QTYPE::TYPE(kind), QCLASS::CLASS(CLASS::IN), false));
    packet.build_bytes_vec().map_err(wrong)
}

/// `None`: the response was truncated.
fn read(answer: &[u8]) -> Result<Option<Vec<DnsRecord>>, String> {
    let packet = Packet::parse(answer).map_err(|error| format!("the answer cannot be read: {error}"))?;
    if packet.has_flags(PacketFlag::TRUNCATION) {
        return Ok(None);
    }
    match packet.rcode() {
        RCODE::NoError => {}
        RCODE::NameError => return Ok(Some(Vec::new())),
        other => return Err(format!("the server answered {other:?}")),
    }
    let record = |data: &RData<'_>| match data {
        RData::A(a) => Some(DnsRecord::Address(IpAddr::from(a.address.to_be_bytes()))),
        RData::AAAA(aaaa) => Some(DnsRecord::Address(IpAddr::from(aaaa.address.to_be_bytes()))),
        RData::SRV(srv) => Some(DnsRecord::Srv { target: format!("{}.", srv.target), port: srv.port }),
        RData::MX(mx) => Some(DnsRecord::Mx(format!("{}.", mx.exchange))),
        RData::NS(ns) => Some(DnsRecord::Ns(format!("{}.", ns.0))),
        _ => None,
    };
    Ok(Some(packet.answers.iter().filter_map(|answer| record(&answer.rdata)).collect()))
}

#[cfg(test)]
mod tests {
    use simple_dns::ResourceRecord;
    use simple_dns::rdata::{A, SRV};

    use super::*;

    #[test]
    fn search_domains_are_tried_as_the_system_does() {
        let resolver = Resolver::parse("# x\nnameserver 10.0.0.53\nnameserver ::1\nsearch a.local b.local\noptions edns0 ndots:2\n");
        assert_eq!((resolver.servers.len(), resolver.servers[1].port(), resolver.dots), (2, 53, 2));
        assert_eq!(resolver.candidates("x.y"), ["x.y.a.local", "x.y.b.local", "x.y"]);
        assert_eq!(resolver.candidates("x.y.z"), ["x.y.z", "x.y.z.a.local", "x.y.z.b.local"]);
        assert_eq!(resolver.candidates("x."), ["x"]);
    }

    #[tokio::test]
    async fn records_come_from_a_server_although_a_search_domain_fails() {
        let server = UdpSocket::bind("127.0.0.1:0").await.expect("a port");
        let resolver = Resolver { servers: vec![server.local_addr().expect("an address")], search: vec!["x".repeat(300)], dots: 9 };
        let serving = tokio::spawn(async move {
            let mut asked = vec![0; 512];
            let (length, from) = server.recv_from(&mut asked).await.expect("a question");
            let asked = Packet::parse(&asked[..length]).expect("a packet");
            let mut reply = asked.into_reply();
            let name = Name::new_unchecked("_http._tcp.x");
            let srv = SRV { priority: 0, weight: 0, port: 9100, target: Name::new_unchecked("h.x") };
            reply.answers.push(ResourceRecord::new(name.clone(), CLASS::IN, 1, RData::SRV(srv)));
            reply.answers.push(ResourceRecord::new(name, CLASS::IN, 1, RData::A(A { address: 0x0a00_0001 })));
            server.send_to(&reply.build_bytes_vec().expect("a packet"), from).await.expect("sent");
        });
        let records = resolver.look_up("_http._tcp.x", RecordType::Srv).await.expect("records");
        let expected = [DnsRecord::Srv { target: "h.x.".to_owned(), port: 9100 }, DnsRecord::Address(IpAddr::from([10, 0, 0, 1]))];
        assert_eq!(records, expected);
        serving.await.expect("served");
    }
}
