//! Alertmanager's API version 2 as functions of the state: amtool, Grafana and Prometheus servers use it.
//!
//! A call is first parsed into [`Parameters`] or a [`Change`]. That needs no state and may be slow, because calls contain regular
//! expressions and thousands of alerts. Then `read` produces the `Reply` from a snapshot, or `write` from the manager. `Manager::changes`
//! must be committed before the reply to a write is sent, even an error reply: the valid alerts of a partly invalid request are accepted.

mod reply;
mod schema;
mod alerts;
mod silences;

use serde_json::{Value, json};

pub use self::reply::{Parameters, Reply, TOO_MUCH_WORK, filter_work};

use self::schema::time_text;
use super::intake::Batch;
use super::quota::Sender;
use super::silencing::PostedSilence;
use super::snapshot::Snapshot;
use super::state::Manager;

/// amtool compares major and minor with its own and warns if they differ.
pub const VERSION: &str = "0.34.0";

/// What `/status` reports about the server that runs the manager.
#[derive(Clone, Debug, Default)]
pub struct Server {
    pub started_ms: i64,
    /// The name of this node in the cluster.
    pub name: String,
    /// Name and address of every node, including this one.
    pub peers: Vec<(String, String)>,
    /// Whether the cluster has a leader and is ready.
    pub is_ready: bool,
    /// The server's own version and where it was built from.
    pub revision: String,
}

/// A call that changes something.
pub struct Write<'a> {
    pub method: &'a str,
    /// The path after `/api/v2`, with its leading slash.
    pub path: &'a str,
    pub content_type: Option<&'a str>,
    pub body: &'a [u8],
    /// The sender whose quota the alerts or the silence count against.
    pub sender: Sender,
}

/// What a call changes.
pub enum Change {
    Alerts(Batch),
    Silence(Box<PostedSilence>),
    /// The id of a silence.
    EndSilence(String),
}

/// Handles a GET. `parameters` is the query string.
pub fn read(snapshot: &Snapshot, server: &Server, path: &str, parameters: &Parameters, now_ms: i64) -> Reply {
    let reply = match path {
        "/alerts" => alerts::list(snapshot, parameters, now_ms),
        "/alerts/groups" => alerts::groups(snapshot, parameters, now_ms),
        "/silences" => silences::list(snapshot, parameters, now_ms),
        "/receivers" => receivers(snapshot, parameters),
        "/status" => Ok(Reply::ok(&status(snapshot, server))),
        _ => match path.strip_prefix("/silence/") {
            Some(id) => silences::get(snapshot, id, now_ms),
            None => Err(unknown(path)),
        },
    };
    reply.unwrap_or_else(|refusal| refusal)
}

impl Write<'_> {
    /// Parses the call; the error is the reply to send.
    pub fn read(&self) -> Result<Change, Reply> {
        match (self.method, self.path) {
            ("POST", "/alerts") => check_type(self).and_then(|()| alerts::read(self.body, self.sender)).map(Change::Alerts),
            ("POST", "/silences") => check_type(self)
                .and_then(|()| silences::read(self.body, self.sender))
                .map(|silence| Change::Silence(Box::new(silence.into()))),
            ("DELETE", path) if path.starts_with("/silence/") => Ok(Change::EndSilence(path["/silence/".len()..].to_owned())),
            _ => Err(not_allowed(self)),
        }
    }
}

/// Applies a change, or the next part of a large one. Returns `None` if it must be called again. `random` is used for the id of a new
/// silence.
pub fn write(manager: &mut Manager, change: &mut Change, random: [u8; 16], now_ms: i64) -> Option<Reply> {
    let reply = match change {
        Change::Alerts(batch) => return alerts::post(manager, batch, now_ms),
        Change::Silence(silence) => silences::post(manager, silence, random, now_ms).transpose()?,
        Change::EndSilence(id) => silences::delete(manager, id, now_ms),
    };
    Some(reply.unwrap_or_else(|refusal| refusal))
}

fn check_type(call: &Write) -> Result<(), Reply> {
    let kind = call.content_type.unwrap_or("application/json").split(';').next().unwrap_or_default().trim().to_lowercase();
    if kind == "application/json" {
        return Ok(());
    }
    Err(Reply::malformed(415, 415, format!("unsupported media type {kind:?}, only [application/json] are allowed")))
}

fn unknown(path: &str) -> Reply {
    Reply::malformed(404, 404, format!("path /api/v2{path} was not found"))
}

fn not_allowed(call: &Write) -> Reply {
    let allow = match call.path {
        "/alerts" | "/silences" => "GET,POST",
        "/alerts/groups" | "/receivers" | "/status" => "GET",
        path if path.starts_with("/silence/") => "DELETE,GET",
        path => return unknown(path),
    };
    let message = format!("method {} is not allowed, but [{allow}] are", call.method);
    Reply { allow: Some(allow), ..Reply::malformed(405, 405, message) }
}

fn receivers(snapshot: &Snapshot, parameters: &Parameters) -> Result<Reply, Reply> {
    let receivers = parameters.receivers(&snapshot.setup.config.receivers)?.into_iter();
    Ok(Reply::ok(&receivers.map(|receiver| json!({"name": receiver.name, "labels": receiver.labels})).collect::<Vec<_>>()))
}

fn status(snapshot: &Snapshot, server: &Server) -> Value {
    json!({
        "cluster": {
            "name": server.name,
            "status": if server.is_ready { "ready" } else { "settling" },
            "peers": server.peers.iter().map(|(name, address)| json!({"name": name, "address": address})).collect::<Vec<_>>(),
        },
        "versionInfo": {
            "version": VERSION,
            "revision": server.revision,
            "branch": "",
            "buildUser": "",
            "buildDate": "",
            "goVersion": "",
        },
        "config": {"original": snapshot.setup.config.print()},
        "uptime": time_text(server.started_ms),
    })
}
