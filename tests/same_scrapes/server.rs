//! Targets whose content depends on the time alone, so that both scrapers get the same.
//!
//! The two scrapers have different phases. Time is divided into turns of one interval, and each scraper scrapes once per turn. A scraper's
//! first request gets the current turn, and its later turns start at its own phase, so a slightly late request does not slip into the next
//! turn.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::{Arc, Mutex};

use tern_jepsen::wait;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::kinds::{INTERVAL, INTERVAL_MS};
use crate::support::now_ms;

/// Whose requests these are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scraper {
    Prometheus,
    Tern,
}

/// What a target does in one turn.
pub struct Reply {
    pub status: u16,
    pub content_type: &'static str,
    pub body: Vec<u8>,
    pub manner: Manner,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Manner {
    Plain,
    /// Packed, if that is accepted.
    Packed,
    /// Later than any timeout.
    Late,
    /// The connection ends within the body.
    Cut,
    /// The connection ends without a word.
    Silent,
}

/// What one scraper has asked a target.
#[derive(Clone, Debug, Default)]
pub struct Requests {
    /// When the scraper's turn 0 began, by its requests that were not late.
    zero_ms: i64,
    /// The moments, in milliseconds since 1970, and their turns.
    asked: Vec<(i64, i64)>,
}

impl Requests {
    /// For a target beyond `target_limit`, which gets no requests. The scraper's phase is that of its most punctual `up` sample.
    pub fn none(up_times_ms: impl IntoIterator<Item = i64>) -> Requests {
        let first_ms = (0..).zip(up_times_ms).map(|(turn, time_ms)| time_ms - turn * INTERVAL_MS).min();
        Requests { zero_ms: first_ms.unwrap_or(0) % INTERVAL_MS, asked: Vec::new() }
    }

    /// A scrape may be late by three quarters of its turn.
    fn turn_by_phase(&self, time_ms: i64) -> i64 {
        (time_ms - self.zero_ms + INTERVAL_MS / 4) / INTERVAL_MS
    }

    /// Answers with the turn of a request of now. One that is repeated because its connection ended has the turn of the first.
    fn note(&mut self, now_ms: i64, is_silent: impl Fn(i64) -> bool) -> i64 {
        let turn = match self.asked.last() {
            None => {
                self.zero_ms = now_ms % INTERVAL_MS;
                now_ms / INTERVAL_MS
            }
            Some((before_ms, turn)) if now_ms - before_ms < INTERVAL_MS / 10 && is_silent(*turn) => *turn,
            Some((_, before)) => {
                let turn = self.turn_by_phase(now_ms);
                if turn <= *before {
                    // So the first one was late.
                    self.zero_ms = now_ms - (before + 1) * INTERVAL_MS;
                }
                turn.max(before + 1)
            }
        };
        self.asked.push((now_ms, turn));
        turn
    }

    /// The turn of a sample of this time. A scraper asks a moment after the time that it writes.
    pub fn turn_of(&self, time_ms: i64) -> i64 {
        let next = self.asked.partition_point(|(asked_ms, _)| *asked_ms < time_ms);
        match (self.asked.get(next), self.asked.last()) {
            (Some((_, turn)), _) => *turn,
            // Markers of a target that is not asked any more.
            (None, Some((last_ms, turn))) => turn + ((time_ms - last_ms + INTERVAL_MS / 2) / INTERVAL_MS).max(1),
            (None, None) => self.turn_by_phase(time_ms),
        }
    }

    /// The last turn in which it asked.
    pub fn last_turn(&self) -> i64 {
        self.asked.last().map_or(0, |(_, turn)| *turn)
    }
}

pub type Answer = Arc<dyn Fn(i64) -> Reply + Send + Sync>;

/// A running target.
pub struct Target {
    pub name: String,
    pub address: String,
    requests: Arc<Mutex<BTreeMap<Scraper, Requests>>>,
    serving: tokio::task::JoinHandle<()>,
}

impl Target {
    pub async fn start(name: String, answer: Answer) -> anyhow::Result<Target> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let requests: Arc<Mutex<BTreeMap<Scraper, Requests>>> = Arc::default();
        let log = Arc::clone(&requests);
        let serving = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, Arc::clone(&answer), Arc::clone(&log)));
            }
        });
        Ok(Target { name, address, requests, serving })
    }

    /// None before the first request.
    pub fn requests(&self, scraper: Scraper) -> Option<Requests> {
        self.requests.lock().expect("nobody panics with it").get(&scraper).cloned()
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

/// One connection, which may carry many requests.
async fn serve(mut stream: TcpStream, answer: Answer, log: Arc<Mutex<BTreeMap<Scraper, Requests>>>) {
    let mut head = Vec::new();
    let mut piece = [0; 4096];
    loop {
        head.clear();
        while !head.ends_with(b"\r\n\r\n") {
            match stream.read(&mut piece).await {
                Ok(length) if length > 0 => head.extend_from_slice(&piece[..length]),
                _ => return,
            }
        }
        let text = String::from_utf8_lossy(&head).to_lowercase();
        let scraper = if text.contains("user-agent: prometheus") { Scraper::Prometheus } else { Scraper::Tern };
        let is_silent = |turn| answer(turn).manner == Manner::Silent;
        let turn = log.lock().expect("nobody panics with it").entry(scraper).or_default().note(now_ms(), is_silent);
        let reply = answer(turn);
        let accepts_packed = text.lines().any(|line| line.starts_with("accept-encoding:") && line.contains("gzip"));
        let response = response(&reply, accepts_packed);
        match reply.manner {
            Manner::Silent => return,
            Manner::Late => return wait::pace(INTERVAL * 2).await,
            Manner::Cut => return drop(stream.write_all(&response[..response.len() - reply.body.len() / 2]).await),
            Manner::Plain | Manner::Packed => {}
        }
        if stream.write_all(&response).await.is_err() {
            return;
        }
    }
}

fn response(reply: &Reply, accepts_packed: bool) -> Vec<u8> {
    let is_packed = reply.manner == Manner::Packed && accepts_packed;
    let body = if is_packed { gzip(&reply.body) } else { reply.body.clone() };
    let encoding = if is_packed { "Content-Encoding: gzip\r\n" } else { "" };
    let content_type = match reply.content_type {
        "" => String::new(),
        named => format!("Content-Type: {named}\r\n"),
    };
    let head = format!("HTTP/1.1 {} Word\r\n{content_type}{encoding}Content-Length: {}\r\n\r\n", reply.status, body.len());
    [head.into_bytes(), body].concat()
}

fn gzip(body: &[u8]) -> Vec<u8> {
    let mut packer = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    packer.write_all(body).and_then(|()| packer.finish()).expect("memory takes all")
}

#[test]
fn a_late_sample_without_a_request_keeps_its_turn_at_any_phase() {
    for phase_ms in 0..INTERVAL_MS {
        let times_ms = [(10, 300), (11, 0), (12, 900), (13, 1)].map(|(turn, late_ms)| turn * INTERVAL_MS + phase_ms + late_ms);
        let requests = Requests::none(times_ms);
        assert_eq!(times_ms.map(|time_ms| requests.turn_of(time_ms)), [10, 11, 12, 13], "phase {phase_ms} ms");
    }
}
