//! `/ui/changes`: server-sent events that notify the UI when alerts, silences, rules or the set of live nodes change, so that users on any
//! node see each other's changes at once.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::extract::{Extension, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::{StreamExt, stream};
use raft::MetaState;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::alertmanager::keys::{HISTORY, silences};
use crate::coordination::members::MEMBERS;
use crate::fairness::{Client, FairSemaphore, Permit};
use crate::http::App;
use crate::http::transport::answer;
use crate::rules::keys::RULES;
use crate::system::mutex::Mutex;

/// Limit on concurrent listeners. A further page polls instead, and tries to connect again later.
const LISTENERS_MAX: usize = 256;
static LISTENERS: LazyLock<Arc<FairSemaphore<Client>>> = LazyLock::new(|| FairSemaphore::new(LISTENERS_MAX, 0));

/// The key prefixes that trigger an event. An alert that merely keeps firing changes other keys.
static WATCHED: LazyLock<[String; 4]> = LazyLock::new(|| [silences(), HISTORY.to_owned(), RULES.to_owned(), MEMBERS.to_owned()]);
/// Changes within this interval are merged into one event.
const EVERY: Duration = Duration::from_millis(500);
/// Keep-alive interval: proxies close idle connections.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(20);

/// `GET /ui/changes`: an event for each change, until the node stops. 204 if there are too many listeners.
pub async fn changes(State(app): State<Arc<App>>, Extension(client): Extension<Client>) -> Response {
    let Ok(slot) = LISTENERS.acquire(client).await else { return StatusCode::NO_CONTENT.into_response() };
    let meta = app.node.watch_meta();
    let seen = newest(&meta);
    let listener = Listener { seen, meta, _slot: slot };
    let events = stream::unfold(listener, |mut listener| async move {
        let event = listener.next().await;
        Some((event, listener))
    });
    // An empty comment sends the headers at once, so that browsers know they are connected.
    let events = stream::iter([SILENCE]).chain(events).take_until(app.closing.clone().cancelled_owned());
    let head = [(header::CONTENT_TYPE, "text/event-stream"), (header::CACHE_CONTROL, "no-store")];
    answer::events(head, events.map(Bytes::from_static))
}

const CHANGE: &[u8] = b"data: changed\n\n";
const SILENCE: &[u8] = b":\n\n";

struct Listener {
    meta: watch::Receiver<Arc<MetaState>>,
    /// The highest version among the watched keys, and their number.
    seen: (u64, usize),
    _slot: Permit<Client>,
}

impl Listener {
    async fn next(&mut self) -> &'static [u8] {
        let since = Instant::now();
        while since.elapsed() < KEEP_ALIVE_INTERVAL {
            tokio::time::sleep(EVERY).await;
            let now = newest(&self.meta);
            if now != self.seen {
                self.seen = now;
                return CHANGE;
            }
        }
        SILENCE
    }
}

/// Scans thousands of keys, so the result is cached for half an interval.
fn newest(meta: &watch::Receiver<Arc<MetaState>>) -> (u64, usize) {
    static LAST: Mutex<Option<(Instant, (u64, usize))>> = Mutex::new(None);
    if let Some((_, found)) = LAST.lock().filter(|(at, _)| at.elapsed() < EVERY / 2) {
        return found;
    }
    let kv = Arc::clone(&meta.borrow().kv);
    let versions = WATCHED.iter().flat_map(|prefix| kv.list(prefix)).map(|(_, entry)| entry.version);
    let found = versions.fold((0, 0), |(newest, count), version| (newest.max(version), count + 1));
    *LAST.lock() = Some((Instant::now(), found));
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_page_hears_of_silences_and_not_of_what_always_changes() {
        let (sender, meta) = watch::channel(Arc::<MetaState>::default());
        let slot = LISTENERS.acquire(Client::Node).await.expect("open");
        let seen = newest(&meta);
        let mut listener = Listener { seen, meta, _slot: slot };
        assert_eq!(listener.next().await, SILENCE);
        let with = |key: &str| {
            let entries = serde_json::json!({key: {"version": 7, "value": "="}});
            let mut state = Arc::<MetaState>::default();
            Arc::make_mut(&mut state).kv = serde_json::from_value(serde_json::json!({"entries": entries, "bytes": 1})).expect("a store");
            state
        };
        sender.send_replace(with("tern/alertmanager/state/clock"));
        assert_eq!(listener.next().await, SILENCE);
        sender.send_replace(with("tern/alertmanager/state/silence/1"));
        assert_eq!(listener.next().await, CHANGE);
    }
}
