//! Cheap scrape targets: all serve the same responses, which are generated and compressed before the measurement starts.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use flate2::Compression;
use flate2::write::GzEncoder;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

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

/// Serves one target until the process ends; returns its address.
pub async fn expose(answers: &Arc<Answers>) -> std::io::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    let (answers, scrapes) = (Arc::clone(answers), Arc::new(AtomicUsize::new(0)));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (answers, scrapes) = (Arc::clone(&answers), Arc::clone(&scrapes));
            // Connection errors are left to the scraper.
            tokio::spawn(async move { serve(stream, &answers, &scrapes).await });
        }
    });
    Ok(address)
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
