//! Requests to other nodes about shards that have no local replica (`query.proto`). They are hedged, because a node that hangs returns no
//! error.
//!
//! All calls to a node share one connection, and a client chooses the size of its selectors. So large requests are copied and sent one at a
//! time, in turns by client, and small ones pass them.

use std::collections::{BTreeMap, HashMap};
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http_body_util::BodyExt;
use model::heap::{FREE_MULTIPLE, ReadMemory};
use prost::Message;
use proto::query as wire;
use proto::query::query_client::QueryClient;
use raft::{Node, NodeId, PeerChannel};
use storage::labels::{SeriesHash, SeriesId, ShardId};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;
use tonic::body::Body;
use tonic::{Code, Request, Response, Status};
use tower::Service;
use tower::util::{MapRequest, MapResponse};

use crate::fairness::{FairSemaphore, Permit};
use crate::large_calls::{holding, large_answer, receive_answer};
use crate::system::blocking::spawn_for_peer;
use crate::system::mutex::Mutex;

/// A frame holds about 256 KiB of series, but never splits one.
pub const MESSAGE_BYTES_MAX: usize = 256 << 20;

/// A request up to this size needs no turn, and its memory is not counted.
const SMALL_REQUEST_BYTES: usize = 16 << 10;
/// For calls that do not say whose they are.
const ANY_CLIENT: u64 = 0;

/// Fails if the labels that one node sends another for a shard take more than a message may.
pub fn check_label_bytes(bytes: usize) -> Result<(), tonic::Status> {
    let text = || format!("the labels of one shard take more than {} MiB; use a narrower match[] or a limit", MESSAGE_BYTES_MAX >> 20);
    if bytes <= MESSAGE_BYTES_MAX { Ok(()) } else { Err(tonic::Status::invalid_argument(text())) }
}

/// The code of a failed call. tonic reports a broken connection as `Unknown`, `Internal` or `Cancelled`, which are also the codes of
/// non-retryable errors. The difference is that only a local transport error has a `source`.
pub fn code_of(status: &Status) -> Code {
    if std::error::Error::source(status).is_some() { Code::Unavailable } else { status.code() }
}

/// Computes a [`large_answer`] for the readers of another node at low priority, in one of `slots`. Calls arrive on the threads that carry
/// heartbeats, and the caller's own slot is free again as soon as it times out.
pub async fn answer_readers<T: Message + 'static>(
    slots: &'static Semaphore,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<Response<T>, Status> {
    let slot = slots.acquire().await.ok();
    let answer = move || {
        let (_slot, message) = (slot, work());
        large_answer(message.encoded_len(), || message)
    };
    spawn_for_peer(ANY_CLIENT, answer).await.map_err(|error| Status::internal(error.to_string()))?
}

/// A connection whose large answers reserve their memory; see [`receive_answer`] and [`keep_turn_until_sent`].
pub type CountedChannel = MapResponse<MapRequest<PeerChannel, fn(PeerRequest) -> PeerRequest>, fn(PeerResponse) -> hyper::Response<Body>>;
type PeerRequest = hyper::Request<Body>;
type PeerResponse = <PeerChannel as Service<PeerRequest>>::Response;

pub fn counted_channel(node: &Node, id: NodeId) -> Result<CountedChannel, Status> {
    Ok(MapResponse::new(MapRequest::new(node.channel(id)?, keep_turn_until_sent), receive_answer))
}

/// Moves the turn of a large request to its body and its bytes. Its answer may take much longer.
fn keep_turn_until_sent(mut request: PeerRequest) -> PeerRequest {
    let Some(turn) = request.extensions_mut().remove::<Arc<Permit<u64>>>() else { return request };
    request.map(|body| Body::new(body.map_frame(move |frame| frame.map_data(|bytes| holding(bytes, Arc::clone(&turn))))))
}

/// Copies `message` for one node, once it has its turn among the large ones in `turns`.
async fn in_turn<M: Message + Clone>(turns: Arc<FairSemaphore<u64>>, client: u64, message: &M) -> Request<M> {
    let turn = if message.encoded_len() > SMALL_REQUEST_BYTES { turns.acquire(client).await.ok() } else { None };
    let mut request = Request::new(message.clone());
    if let Some(turn) = turn {
        request.extensions_mut().insert(Arc::new(turn));
    }
    request
}

/// Runs another node's call on `workers`, until it ends or its caller disconnects. Limits count a request only while its caller
/// waits, so abandoned ones are cancelled.
pub async fn run_on<T, F>(workers: &Handle, work: F) -> Result<T, Status>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Status>> + Send + 'static,
{
    AbortOnDropHandle::new(workers.spawn(work)).await.map_err(|error| Status::internal(error.to_string()))?
}

/// If a node has not begun to answer after this time, the next one is asked as well.
const NEXT_AFTER: Duration = Duration::from_millis(100);
/// For this long afterwards, the slow node is asked last.
const SILENT_FOR: Duration = Duration::from_secs(10);

/// For sending large requests to each node, by [`crate::fairness::Client::id`].
static TURNS: Mutex<BTreeMap<NodeId, Arc<FairSemaphore<u64>>>> = Mutex::new(BTreeMap::new());

/// A connection to a node that answers questions about its shards.
pub type PeerClient = QueryClient<CountedChannel>;

/// Cheap to copy.
#[derive(Clone)]
pub struct Peers {
    node: Arc<Node>,
    /// When each node was last too slow.
    silent: Arc<Mutex<HashMap<u64, Instant>>>,
}

impl Peers {
    pub fn new(node: Arc<Node>) -> Peers {
        Peers { node, silent: Arc::default() }
    }

    /// [`Self::ask`] for a read, whose `message` counts until it is answered. Near `memory_limit` a large one is `Unavailable`.
    pub async fn read<M, A, F>(
        &self,
        shard: ShardId,
        client: u64,
        message: M,
        call: impl Fn(PeerClient, Request<M>) -> F,
    ) -> Result<A, Status>
    where
        M: Message + Clone,
        F: Future<Output = Result<A, Status>>,
    {
        let (memory, bytes) = (ReadMemory::default(), message.encoded_len());
        if bytes > SMALL_REQUEST_BYTES && !memory.resize(FREE_MULTIPLE * bytes) {
            return Err(Status::unavailable(ReadMemory::REFUSAL));
        }
        self.ask(shard, client, &message, call).await
    }

    /// The first answer from the other nodes that hold the shard. They are asked in an order that spreads the load, the next as soon as one
    /// fails or is slow. The error is that of the last one that failed, unless one was `Unimplemented`: the caller can then ask in
    /// another way.
    pub async fn ask<M, A, F>(
        &self,
        shard: ShardId,
        client: u64,
        message: &M,
        call: impl Fn(PeerClient, Request<M>) -> F,
    ) -> Result<A, Status>
    where
        M: Message + Clone,
        F: Future<Output = Result<A, Status>>,
    {
        let mut holders = self.holders(shard).into_iter();
        let mut asked = FuturesUnordered::new();
        let mut failure = Status::unavailable(format!("no other node that holds shard {shard} can be reached"));
        let mut last = None;
        loop {
            let next = holders.next();
            let is_last = next.is_none();
            if let Some((id, peer)) = next {
                let (turns, call) = (Arc::clone(TURNS.lock().entry(id).or_insert_with(|| FairSemaphore::new(1, usize::MAX))), &call);
                asked.push(async move { (id, call(peer, in_turn(turns, client, message).await).await) });
                last = Some(id);
            }
            let answer = match is_last {
                true => asked.next().await,
                false => match tokio::time::timeout(NEXT_AFTER, asked.next()).await {
                    Ok(answer) => answer,
                    Err(_) => {
                        self.silent.lock().extend(last.map(|id| (id, Instant::now())));
                        continue;
                    }
                },
            };
            match answer {
                Some((id, Ok(answer))) => {
                    self.silent.lock().remove(&id);
                    return Ok(answer);
                }
                Some((_, Err(_))) if failure.code() == Code::Unimplemented => {}
                Some((_, Err(status))) => failure = status,
                None if is_last => return Err(failure),
                None => {}
            }
        }
    }

    /// The other nodes that hold the shard; those that were slow recently come last.
    fn holders(&self, shard: ShardId) -> Vec<(u64, PeerClient)> {
        let map = self.node.shard_map();
        let mut holders: Vec<u64> = map.replicas(shard).iter().copied().filter(|&id| id != self.node.id()).collect();
        if !holders.is_empty() {
            let first = rand::random_range(0..holders.len());
            holders.rotate_left(first);
            let silent = self.silent.lock();
            holders.sort_by_key(|id| silent.get(id).is_some_and(|since| since.elapsed() < SILENT_FOR));
        }
        let client = |id| {
            let channel = counted_channel(&self.node, id).ok()?;
            Some((id, QueryClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)))
        };
        holders.into_iter().filter_map(client).collect()
    }

    /// Ids of series by their hashes; see `SeriesLimits::look_up`. The answer says what is left of the reserve.
    pub async fn lookup(&self, shard: ShardId, hashes: &[SeriesHash]) -> Result<(Vec<SeriesId>, wire::LookupAnswer), Status> {
        let packed: Bytes = hashes.iter().flat_map(|hash| hash.to_le_bytes()).collect::<Vec<u8>>().into();
        let request = wire::LookupRequest { shard, hashes: packed };
        let answer = self.ask(shard, ANY_CLIENT, &request, |mut peer, request| async move { peer.lookup(request).await });
        let answer = answer.await?.into_inner();
        Ok((unpack_ids(&answer.ids, hashes.len())?, answer))
    }
}

fn unpack_ids(packed: &[u8], expected: usize) -> Result<Vec<SeriesId>, Status> {
    let (ids, rest) = packed.as_chunks::<4>();
    if ids.len() != expected || !rest.is_empty() {
        return Err(Status::internal("a peer answered with a number of ids other than asked for"));
    }
    Ok(ids.iter().map(|bytes| SeriesId::from_le_bytes(*bytes)).collect())
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;
    use tonic::transport::Endpoint;

    use super::*;

    #[tokio::test]
    async fn a_connection_that_ends_during_a_call_makes_its_node_unavailable() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let channel = Endpoint::from_shared(format!("http://{}", listener.local_addr().unwrap())).unwrap().connect_lazy();
        tokio::spawn(async move { listener.accept().await.unwrap().0.read_exact(&mut [0; 100]).await });
        let status = QueryClient::new(channel).lookup(wire::LookupRequest::default()).await.unwrap_err();
        assert_ne!(status.code(), Code::Unavailable, "tonic has changed, and code_of is not needed any more");
        assert_eq!(code_of(&status), Code::Unavailable, "{status:?}");
        assert_eq!(code_of(&Status::internal("from the peer")), Code::Internal);
    }

    #[tokio::test]
    async fn a_large_request_waits_until_the_last_one_of_its_client_is_sent() {
        let turns = FairSemaphore::new(1, usize::MAX);
        let try_turn = |client, bytes| {
            let message = wire::LookupRequest { shard: 0, hashes: vec![0; bytes].into() };
            futures::FutureExt::now_or_never(in_turn(Arc::clone(&turns), client, &message))
        };
        let mut request = hyper::Request::new(Body::new(http_body_util::Full::new(Bytes::from("encoded"))));
        *request.extensions_mut() = try_turn(1, 1 << 20).expect("the first").into_parts().1;
        let (head, mut body) = keep_turn_until_sent(request).into_parts();
        let unsent = body.frame().await;
        drop(body);
        assert_eq!([(1, 1 << 20), (1, 100), (2, 1 << 20)].map(|(client, bytes)| try_turn(client, bytes).is_some()), [false, true, true]);
        drop(unsent);
        assert!(try_turn(1, 1 << 20).is_some());
        drop(head);
    }

    #[tokio::test]
    async fn an_answer_for_readers_is_made_at_low_priority_and_counts_if_it_is_large() {
        static SLOTS: Semaphore = Semaphore::const_new(1);
        for (bytes, counts) in [(100, false), (1 << 20, true)] {
            let work =
                move || wire::LabelsAnswer { texts: vec!["x".repeat(bytes)], counts: vec![crate::system::priority::is_lowered().into()] };
            let answer = answer_readers(&SLOTS, work).await.unwrap();
            assert_eq!((answer.get_ref().counts[0], !answer.extensions().is_empty()), (1, counts));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_forwarded_call_is_dropped_when_its_caller_has_gone() {
        let (body, is_dropped) = tokio::sync::oneshot::channel::<()>();
        let queued = async move {
            let _body = body;
            std::future::pending::<Result<(), Status>>().await
        };
        assert!(futures::FutureExt::now_or_never(run_on(&Handle::current(), queued)).is_none());
        assert!(tokio::time::timeout(Duration::from_secs(60), is_dropped).await.is_ok());
    }
}
