//! Cheap scrape targets: all serve the same responses, which are generated and compressed before the measurement starts.

use std::collections::HashMap;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use flate2::Compression;
use flate2::write::GzEncoder;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Each target has a loopback address of its own.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 1, 0, 1);

/// Complete responses with headers, one per scrape, served in a cycle.
pub struct Answers {
    packed: Vec<Vec<u8>>,
    plain: Vec<Vec<u8>>,
}

impl Answers {
    pub fn of(texts: &[String]) -> std::io::Result<Answers> {
        let mut answers = Answers { packed: Vec::new(), plain: Vec::new() };
        for text in texts {
            let mut packer = GzEncoder::new(Vec::new(), Compression::default());
            packer.write_all(text.as_bytes())?;
            answers.packed.push(answer("Content-Encoding: gzip\r\n", &packer.finish()?));
            answers.plain.push(answer("", text.as_bytes()));
        }
        Ok(answers)
    }
}

fn answer(encoding: &str, body: &[u8]) -> Vec<u8> {
    let head = format!("HTTP/1.1 200 OK\r\nContent-Type: text/plain; version=0.0.4\r\n{encoding}Content-Length: {}\r\n\r\n", body.len());
    [head.as_bytes(), body].concat()
}

/// Serves targets until the process ends, and returns their addresses. They share a listener, so that each needs only one open file.
pub async fn expose(answers: Answers, targets: usize) -> std::io::Result<Vec<SocketAddr>> {
    let listener = TcpListener::bind("0.0.0.0:0").await?;
    let port = listener.local_addr()?.port();
    let addresses: Vec<SocketAddr> = (FIRST_ADDRESS.to_bits()..).take(targets).map(|ip| (Ipv4Addr::from(ip), port).into()).collect();
    let scrapes: HashMap<SocketAddr, Arc<AtomicUsize>> = addresses.iter().map(|address| (*address, Arc::default())).collect();
    let answers = Arc::new(answers);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Some(scrapes) = stream.local_addr().ok().and_then(|address| scrapes.get(&address)).cloned() else { continue };
            let answers = Arc::clone(&answers);
            // Connection errors are left to the scraper.
            tokio::spawn(async move { serve(stream, &answers, &scrapes).await });
        }
    });
    Ok(addresses)
}

async fn serve(mut stream: TcpStream, answers: &Answers, scrapes: &AtomicUsize) -> std::io::Result<()> {
    let (mut head, mut piece) = (Vec::new(), [0; 2048]);
    loop {
        head.clear();
        while !head.ends_with(b"\r\n\r\n") {
            match stream.read(&mut piece).await? {
                0 => return Ok(()),
                length => head.extend_from_slice(&piece[..length]),
            }
        }
        let wanted = if head.windows(4).any(|word| word == b"gzip") { &answers.packed } else { &answers.plain };
        stream.write_all(&wanted[scrapes.fetch_add(1, Ordering::Relaxed) % wanted.len()]).await?;
    }
}
