//! `deploy/haproxy.cfg`: a request that may have crashed a node is not retried on another, and admin paths are blocked.

use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tern_jepsen::peers;
use tern_jepsen::run_directory::RunDirectory;

use crate::support::*;

/// A node that is ready and closes the connection of every other request without an answer, as one that dies does.
fn dying_node(requests: Arc<AtomicUsize>) -> anyhow::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = answer_probe(&mut stream, &requests);
        }
    });
    Ok(address)
}

fn answer_probe(stream: &mut TcpStream, requests: &AtomicUsize) -> std::io::Result<()> {
    use std::io::{Read, Write};
    let mut request = [0; 4096];
    let length = stream.read(&mut request)?;
    if request[..length].starts_with(b"GET /-/ready") {
        return stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
    }
    if length > 0 {
        requests.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

#[tokio::test]
async fn a_deadly_request_reaches_one_node() -> TestResult {
    if peers::installed("haproxy").is_none() {
        eprintln!("\n*** SKIPPED: haproxy is not installed. apt-get install haproxy ***\n");
        return Ok(());
    }
    let requests = Arc::new(AtomicUsize::new(0));
    let nodes = [dying_node(Arc::clone(&requests))?, dying_node(Arc::clone(&requests))?, dying_node(Arc::clone(&requests))?];
    let mut directory = RunDirectory::create()?;
    let configuration = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/haproxy.cfg");
    let balancer = peers::haproxy(directory.path(), &configuration, &nodes).await?;
    let client = balancer.client();
    for path in ["/api/v1/admin/cluster/members", "/api/v1/kv/a", "/debug/log", "/-/quit"] {
        expect_status(&client.get(path, &[]).await?, 403);
        expect_status(&client.get(&format!("/prefix{path}"), &[]).await?, 403);
    }
    assert_eq!(requests.load(Ordering::Relaxed), 0, "administration is not passed on");
    // HAProxy answers 502, or closes a connection that has served other requests, as the node did.
    if let Ok(answer) = client.send_form("POST", "/api/v1/query", &[("query", "deadly")]).await {
        expect_status(&answer, 502);
    }
    assert_eq!(requests.load(Ordering::Relaxed), 1);
    directory.succeeded();
    Ok(())
}
