//! Shards that stay idle until everything in them has expired, and are then written again.
//!
//! Each client looks for a shard that no other load writes to: it tries series until an acknowledgement names
//! one. It writes a little three times in a run, and only reads in between.

use std::sync::Arc;
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;

use super::field::Chooser;
use super::streams::Streams;

/// Numbers of the clients in the record: each tries so many series.
const FIRST_CLIENT: u32 = 100;
const CANDIDATES_MAX: u32 = 100;
/// How long samples have to live when they are written, in seconds: the first wave expires soon, the second
/// within a long run, the last one stays.
const LEFT_SECONDS: [i64; 3] = [100, 420, 3540];
const BATCHES: u32 = 20;
const NUMBERS: u64 = 30;
const PAUSE: Duration = Duration::from_secs(3);

/// Starts `clients` clients; each leaves its shard alone for a third of `length` after each wave.
pub fn start(streams: &Arc<Streams>, clients: u32, length: Duration, seed: u64) {
    for number in 0..clients {
        streams.add_task(tokio::spawn(run(streams.clone(), number, length / LEFT_SECONDS.len() as u32, seed)));
    }
}

async fn run(streams: Arc<Streams>, number: u32, phase: Duration, seed: u64) {
    let field = streams.field.clone();
    let mut dice = StdRng::seed_from_u64(seed ^ 6 << 32 ^ u64::from(number));
    let mut chooser = Chooser::default();
    field.let_others_settle().await;
    let first = FIRST_CLIENT + number * CANDIDATES_MAX;
    for client in first..first + CANDIDATES_MAX {
        let stream = streams.begin(client, 1, LEFT_SECONDS[0]);
        let shards = stream.write(stream.next_batch(1), &mut chooser, &mut dice).await;
        let Some(shard) = shards.first().copied().filter(|shard| field.take_idle(*shard)) else { continue };
        println!("{:7.1} s  shard {shard} stands idle, written three times", field.now_ns() as f64 / 1e9);
        for left_seconds in LEFT_SECONDS {
            stream.set_left(left_seconds);
            for _ in 0..BATCHES {
                stream.write(stream.next_batch(NUMBERS), &mut chooser, &mut dice).await;
            }
            let until_ns = field.now_ns() + phase.as_nanos() as u64;
            while field.now_ns() < until_ns && !field.is_stopped() {
                stream.read_somewhere(&mut chooser, &mut dice).await;
                field.pause(PAUSE).await;
            }
        }
        return;
    }
}
