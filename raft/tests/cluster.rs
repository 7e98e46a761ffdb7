//! Whole clusters in one process, over real gRPC on loopback and real disks.

extern crate tern_raft as raft;

mod support;

use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use proto::raft::raft_peer_client::RaftPeerClient;
use raft::Settings;
use support::{Cluster, settings};
use tls::NodeTls;
use tonic::Code;

const WITHOUT_LOOKUPS: raft::WriteConditions = raft::WriteConditions { without_lookups: true, series_bytes_max: None, is_backfill: false };

#[test]
fn three_nodes_found_a_cluster_and_replicate() {
    support::run(async {
        let cluster = Cluster::found(21_000, 3, settings()).await;
        for node in 1..=3 {
            cluster.write(node, &format!("from node {node}"), 10).await;
        }
        cluster.assert_everywhere(30).await;
        cluster.stop().await;
    });
}

#[test]
fn a_write_without_lookups_is_refused_beside_sealed_samples_and_leaves_nothing() {
    support::run(async {
        let cluster = Cluster::found(21_150, 3, settings()).await;
        let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
        let write = async |node, tag| cluster.node(node).write_if(0, support::batch(tag), WITHOUT_LOOKUPS, deadline).await;
        cluster.write(1, "stored", 1).await;
        for node in 1..=3 {
            assert_eq!(write(node, "stored 0").await.unwrap().outcome.duplicates, 1);
        }
        cluster.assert_everywhere(1).await;
        cluster.seal().await;
        for node in 1..=3 {
            assert!(matches!(write(node, "late").await, Err(raft::WriteError::NeedsLookups)), "node {node}");
        }
        cluster.assert_everywhere(1).await;
        cluster.stop().await;
    });
}

/// An idle leader has only its heartbeats to know that a majority is there, and without one it accepts no writes.
#[test]
fn nodes_serve_when_a_round_trip_is_longer_than_the_heartbeat_interval() {
    support::run(async {
        let settings = Settings { heartbeat_interval: Duration::from_millis(50), ..settings() };
        let (round_trip, lease) = (2 * settings.heartbeat_interval, settings.election_timeout_max);
        let cluster = Cluster::found_with_latency(21_005, 3, settings, round_trip).await;
        for node in 1..=3 {
            tokio::time::sleep(2 * lease).await;
            cluster.write(node, &format!("from node {node}"), 10).await;
        }
        cluster.assert_everywhere(30).await;
        cluster.stop().await;
    });
}

#[test]
fn who_waits_for_the_leadership_of_the_meta_group_to_begin_or_end_is_woken() {
    support::run(async {
        let mut cluster = Cluster::found(21_120, 3, settings()).await;
        let until = |node: Arc<raft::Node>, leads: bool| {
            Box::pin(async move {
                node.wait_until_leads_meta(leads).await;
                node.id()
            })
        };
        let leader = futures::future::select_all((1..=3).map(|id| until(cluster.node(id), true))).await.0;
        let ended = until(cluster.node(leader), false);
        let begun = futures::future::select_all((1..=3).filter(|id| *id != leader).map(|id| until(cluster.node(id), true)));
        tokio::join!(ended, async move { begun.await.0 }, cluster.halt(leader));
        cluster.stop().await;
    });
}

#[test]
fn one_node_alone_serves_and_comes_back() {
    support::run(async {
        let mut cluster = Cluster::found(21_010, 1, settings()).await;
        cluster.write(1, "alone", 5).await;
        cluster.restart(1).await;
        cluster.assert_everywhere(5).await;
        cluster.write(1, "again", 5).await;
        cluster.assert_everywhere(10).await;
        cluster.stop().await;
    });
}

/// Otherwise a node that restarts more often than it seals would have ever more to replay.
#[test]
fn what_took_long_to_replay_is_sealed_soon_after() {
    support::run(async {
        let mut cluster = Cluster::found(21_015, 1, Settings { seal_replayed_entries: 5, ..settings() }).await;
        for round in 0..10 {
            cluster.write(1, &format!("round {round}"), 1).await;
        }
        assert!(!cluster.is_sealed(1), "it seals for another reason: this tests nothing");
        cluster.restart(1).await;
        cluster.wait("the replayed entries are sealed", Duration::from_secs(30), |cluster| cluster.is_sealed(1)).await;
        cluster.assert_everywhere(10).await;
        cluster.stop().await;
    });
}

/// Otherwise a few small deletions would make a restart take minutes. The test above shows that such writes cause no other seal.
#[test]
fn what_took_long_to_apply_is_sealed() {
    support::run(async {
        let mut cluster = Cluster::found(21_140, 1, Settings { seal_apply_time: Duration::ZERO, ..settings() }).await;
        for round in 0..10 {
            cluster.write(1, &format!("round {round}"), 1).await;
        }
        cluster.wait("the entries are sealed", Duration::from_secs(30), |cluster| cluster.is_sealed(1)).await;
        cluster.restart(1).await;
        cluster.assert_everywhere(10).await;
        cluster.stop().await;
    });
}

#[test]
fn one_node_alone_seals_a_backfill_and_purges_its_log() {
    support::run(async {
        let settings = Settings { quiet_time: Duration::from_millis(100), log_retain_bytes: 1 << 30, ..settings() };
        let mut cluster = Cluster::found(21_018, 1, settings).await;
        cluster.backfill(1, 0).await;
        let is_purged = |cluster: &Cluster| cluster.status(1).groups.iter().all(|group| group.group == 0 || group.purged_index > 0);
        cluster.wait("the log is purged", Duration::from_secs(30), is_purged).await;
        cluster.restart(1).await;
        cluster.assert_everywhere(1).await;
        cluster.stop().await;
    });
}

#[test]
fn three_nodes_purge_the_sealed_log_that_all_have_applied() {
    support::run(async {
        let settings = Settings { quiet_time: Duration::from_millis(100), log_retain_bytes: 1 << 30, ..settings() };
        let mut cluster = Cluster::found(21_095, 3, settings).await;
        cluster.write(1, "before the seal", 10).await;
        cluster.assert_everywhere(10).await;
        cluster.seal().await;
        cluster.wait("the log is purged", Duration::from_secs(30), |cluster| (1..=3).all(|node| cluster.purged(node))).await;
        cluster.restart(3).await;
        cluster.assert_everywhere(10).await;
        cluster.stop().await;
    });
}

#[test]
fn a_leader_whose_seals_are_behind_tells_other_nodes_the_rate_for_writes() {
    support::run(async {
        let seal_check_interval = Duration::from_secs(3600);
        let settings = Settings { seal_bytes: 1 << 20, head_step_bytes_min: 8 << 20, seal_check_interval, ..settings() };
        let (cluster, mut round) = (Cluster::found(21_170, 3, settings).await, 0);
        while (1..=3).any(|node| cluster.node(node).delayed_write_rate(0).is_none()) {
            cluster.backfill(1, round).await;
            round += 1;
        }
        let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
        for node in 1..=3 {
            let written = cluster.node(node).write_if(0, support::batch("small"), WITHOUT_LOOKUPS, deadline).await;
            assert!(matches!(written, Err(raft::WriteError::Delayed { rate: 1.. })), "node {node}");
        }
        cluster.stop().await;
    });
}

#[test]
fn a_batch_of_many_samples_in_few_bytes_waits_for_a_seal_before_small_ones_do() {
    support::run(async {
        let seal_check_interval = Duration::from_secs(3600);
        let settings = Settings { seal_bytes: 1 << 20, head_step_bytes_min: 16 << 20, seal_check_interval, ..settings() };
        let cluster = Cluster::found(21_720, 1, settings).await;
        let write = async |payload| cluster.node(1).write(0, payload, tokio::time::Instant::now() + Duration::from_secs(5)).await;
        let late_samples = |round: i64| {
            let mut builder = storage::batch::BatchBuilder::new(storage::batch::ConflictPolicy::Reject);
            (0..20_000).for_each(|at| builder.push(0, 1_699_000_000_000 - round * 20_000 - at, 1.0));
            Some(bytes::Bytes::from(builder.encode())).filter(|payload| payload.len() < 64 << 10).unwrap()
        };
        write(support::batch("first")).await.unwrap();
        let mut round = 0;
        while write(late_samples(round)).await.is_ok() {
            round += 1;
        }
        write(support::batch("small")).await.unwrap();
        cluster.stop().await;
    });
}

#[test]
fn a_leader_without_memory_for_series_refuses_only_new_ones() {
    support::run(async {
        let cluster = Cluster::found(21_160, 3, Settings { series_bytes_max: 100_000, ..settings() }).await;
        let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
        let write = async |node, tag: &str| cluster.node(node).write(0, support::batch(tag), deadline).await;
        write(1, "known").await.unwrap();
        for number in 0..20 {
            _ = write(1, &format!("{number:010000}")).await;
        }
        for node in 1..=3 {
            assert!(matches!(write(node, "new").await, Err(raft::WriteError::Refused { .. })), "node {node}");
            assert_eq!(write(node, "known").await.unwrap().outcome.duplicates, 1);
        }
        cluster.stop().await;
    });
}

#[test]
fn a_sender_can_name_a_lower_limit_for_new_series() {
    support::run(async {
        let cluster = Cluster::found(21_730, 3, settings()).await;
        let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
        let write = async |node, tag: &str, bytes| {
            let conditions = raft::WriteConditions { series_bytes_max: Some(bytes), ..Default::default() };
            cluster.node(node).write_if(0, support::batch(tag), conditions, deadline).await
        };
        write(1, "known", 1 << 20).await.unwrap();
        for node in 1..=3 {
            assert_eq!(write(node, "new", 1).await, Err(raft::WriteError::SeriesFull), "node {node}");
            assert_eq!(write(node, "known", 1).await.unwrap().outcome.duplicates, 1);
            let backfill = raft::WriteConditions { series_bytes_max: Some(1), is_backfill: true, without_lookups: false };
            assert_eq!(
                cluster.node(node).write_if(0, support::batch("known"), backfill, deadline).await,
                Err(raft::WriteError::SeriesFull)
            );
        }
        cluster.stop().await;
    });
}

/// Writes 1 MB of new labels to one of three shards that share 300 kB, `at_once` batches at a time. Returns what the shard then holds.
async fn series_bytes_after_writes(port: u16, at_once: usize) -> usize {
    let cluster = Cluster::found(port, 3, Settings { series_bytes_max: 300_000, ..settings() }).await;
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    let write = async |number: &u64| cluster.node(number % 3 + 1).write(0, support::batch(&format!("{number:010000}")), deadline).await;
    for numbers in Vec::from_iter(0..100).chunks(at_once) {
        futures::future::join_all(numbers.iter().map(&write)).await;
    }
    let bytes = (1..=3).filter_map(|node| cluster.node(node).replica(0)).map(|replica| replica.series_bytes()).max();
    cluster.stop().await;
    bytes.unwrap()
}

/// Its leader may lag in the other shards, and not know that they are full.
#[test]
fn a_shard_keeps_to_its_part_of_the_memory_for_series() {
    support::run(async {
        let bytes = series_bytes_after_writes(21_700, 1).await;
        assert!((100_000..150_000).contains(&bytes), "{bytes}");
    });
}

#[test]
fn new_series_that_are_not_applied_yet_keep_to_the_memory_for_series() {
    support::run(async {
        let bytes = series_bytes_after_writes(21_710, 100).await;
        assert!((100_000..150_000).contains(&bytes), "{bytes}");
    });
}

/// The leader waits only for its own seals. A follower with a slower disk would otherwise run out of memory.
#[test]
fn a_follower_whose_seals_fall_behind_refuses_entries_and_catches_up() {
    support::run(async {
        let settings = Settings { seal_bytes: 1 << 20, head_step_bytes_min: 0, log_retain_bytes: 1 << 30, ..settings() };
        let mut cluster = Cluster::found(21_110, 3, settings).await;
        cluster.halt(3).await;
        cluster.write(1, "others lead", 1).await;
        cluster.settings.seal_check_interval = Duration::from_secs(3600);
        cluster.start(3).await;
        let mut round = 0;
        while cluster.readable_shards(3) > 0 {
            assert!(round < 40, "node 3 still follows with {round} times its limit in memory");
            cluster.backfill(1, round).await;
            round += 1;
        }
        cluster.backfill(1, round).await;
        for shard in 0..3 {
            while cluster.try_barrier(3, shard, Duration::from_millis(500)).await.is_err() {
                cluster.seal().await;
            }
        }
        cluster.assert_everywhere(2).await;
        cluster.stop().await;
    });
}

#[test]
fn the_cluster_survives_the_loss_of_each_node() {
    support::run(async {
        let mut cluster = Cluster::found(21_020, 3, settings()).await;
        let mut samples = 0;
        for victim in 1..=3 {
            cluster.halt(victim).await;
            let begun = tokio::time::Instant::now();
            let survivor = victim % 3 + 1;
            cluster.write(survivor, &format!("without {victim}"), 10).await;
            eprintln!("writes to every shard went on after {:?}", begun.elapsed());
            samples += 10;
            cluster.start(victim).await;
            cluster.assert_everywhere(samples).await;
        }
        cluster.stop().await;
    });
}

/// That includes writes that begin after the old leader counts as lost and before the next one is known.
#[test]
fn writes_wait_for_the_next_leader() {
    support::run(async {
        const WRITES: u64 = 200;
        let mut cluster = Cluster::found(21_025, 3, settings()).await;
        for victim in 1..=3 {
            cluster.halt(victim).await;
            let (running, survivor) = (&cluster, victim % 3 + 1);
            let writes = (0..WRITES).map(|number| async move {
                tokio::time::sleep(Duration::from_millis(5 * number)).await;
                running.write(survivor, &format!("{number} without {victim}"), 1).await;
            });
            futures::future::join_all(writes).await;
            cluster.start(victim).await;
        }
        cluster.assert_everywhere(3 * WRITES).await;
        cluster.stop().await;
    });
}

#[test]
fn all_nodes_restart_and_nothing_is_lost() {
    support::run(async {
        let mut cluster = Cluster::found(21_030, 3, settings()).await;
        cluster.write(2, "before", 20).await;
        cluster.seal().await;
        cluster.write(3, "not sealed", 20).await;
        for node in 1..=3 {
            cluster.halt(node).await;
        }
        cluster.start_all().await;
        cluster.assert_everywhere(40).await;
        cluster.stop().await;
    });
}

#[test]
fn a_node_that_was_away_too_long_gets_snapshots() {
    support::run(async {
        let mut cluster = Cluster::found(21_040, 3, settings()).await;
        cluster.write(1, "together", 10).await;
        cluster.halt(3).await;
        for round in 0..3 {
            cluster.write(1, &format!("round {round}"), 10).await;
            cluster.seal().await;
        }
        cluster.wait("the logs are purged", Duration::from_secs(60), |cluster| cluster.purged(1) && cluster.purged(2)).await;
        cluster.start(3).await;
        cluster.assert_everywhere(40).await;
        cluster.write(3, "after", 10).await;
        cluster.assert_everywhere(50).await;
        cluster.stop().await;
    });
}

#[test]
fn a_new_node_replaces_a_dead_one() {
    support::run(async {
        let mut cluster = Cluster::found(21_050, 3, settings()).await;
        cluster.write(1, "old times", 10).await;
        cluster.seal().await;
        cluster.halt(3).await;
        cluster.join(4).await;
        cluster.replace(3, 4).await;
        cluster.wait("node 4 holds all shards", Duration::from_secs(90), |cluster| cluster.holds_all_shards(4)).await;
        cluster.write(4, "new times", 10).await;
        cluster.assert_on(&[1, 2, 4], 20).await;
        cluster.stop().await;
    });
}

/// The task that opens groups runs all the time here. It must not reopen what the stopping node has closed, because that would never be
/// closed again. (`halt` waits until every handle of the files is gone.)
#[test]
fn a_stopping_node_opens_no_group_again() {
    support::run(async {
        let settings = Settings { reconcile_interval: Duration::from_millis(1), ..settings() };
        let mut cluster = Cluster::found(21_090, 1, settings).await;
        for _ in 0..20 {
            cluster.restart(1).await;
        }
        cluster.stop().await;
    });
}

#[test]
fn a_wiped_founder_may_not_come_back() {
    support::run(async {
        let mut cluster = Cluster::found(21_060, 3, settings()).await;
        cluster.wait_directories().await;
        cluster.halt(2).await;
        cluster.wipe(2).await;
        // A supervisor starts it again and again.
        for _ in 0..2 {
            let Err(refused) = cluster.try_start(2).await else { panic!("a wiped node started") };
            assert!(matches!(refused, raft::NodeError::Wiped { node: 2 }), "{refused}");
        }
        cluster.stop().await;
    });
}

#[test]
fn leadership_is_handed_over_on_shutdown() {
    support::run(async {
        let mut cluster = Cluster::found(21_070, 3, settings()).await;
        cluster.write(1, "warm", 10).await;
        cluster.shut_down(1).await;
        assert!(cluster.status(2).groups.iter().all(|group| group.leader != Some(1)), "{:?}", cluster.status(2));
        cluster.write(2, "after", 10).await;
        cluster.assert_on(&[2, 3], 20).await;
        cluster.stop().await;
    });
}

#[test]
fn without_a_majority_writes_and_strong_reads_fail() {
    support::run(async {
        let mut cluster = Cluster::found(21_080, 3, settings()).await;
        cluster.write(1, "whole", 10).await;
        cluster.halt(2).await;
        cluster.halt(3).await;
        let write = cluster.try_write(1, "half", 0, Duration::from_secs(3)).await;
        assert!(write.is_err(), "{write:?}");
        let read = cluster.try_barrier(1, 0, Duration::from_secs(1)).await;
        assert!(read.is_err(), "{read:?}");
        cluster.start(2).await;
        cluster.write(1, "majority", 10).await;
        cluster.stop().await;
    });
}

#[test]
fn a_request_to_seal_does_not_rewrite_a_large_meta_store() {
    support::run(async {
        let cluster = Cluster::found(21_130, 3, settings()).await;
        let sealed = || cluster.status(1).groups.iter().find(|group| group.group == raft::META_GROUP).unwrap().durable_index;
        cluster.put("small", 100).await;
        let before = sealed();
        cluster.seal().await;
        let small = sealed();
        assert!(small > before);
        cluster.put("large", 600_000).await;
        cluster.put("larger", 700_000).await;
        cluster.seal().await;
        assert_eq!(sealed(), small);
        cluster.stop().await;
    });
}

/// Calls node 1 with this certificate, with a stamp that names `from`, `to` and this cluster.
async fn call(tls: &Arc<NodeTls>, address: String, (from, to, cluster): (u64, u64, &str)) -> Result<(), tonic::Status> {
    let dial = Arc::clone(tls);
    let connector = tower::service_fn(move |_| {
        let (dial, address) = (Arc::clone(&dial), address.clone());
        async move { dial.connect(tokio::net::TcpStream::connect(address).await?, 1).await.map(TokioIo::new) }
    });
    let channel = tonic::transport::Endpoint::from_static("http://node").connect_with_connector_lazy(connector);
    let mut request = tonic::Request::new(proto::raft::ViewsRequest { groups: vec![0], id: 0 });
    for (key, value) in [("tern-from", from.to_string()), ("tern-target", to.to_string()), ("tern-cluster", cluster.to_owned())] {
        request.metadata_mut().insert(key, value.parse().unwrap());
    }
    request.metadata_mut().insert("tern-format", storage::format_version::FORMAT_VERSION.into());
    RaftPeerClient::new(channel).views(request).await.map(drop)
}

#[test]
fn with_tls_a_call_counts_only_from_the_node_that_the_certificate_names() {
    support::run(async {
        let cluster = Cluster::found_with_tls(21_100, 3, settings()).await;
        cluster.write(3, "over TLS", 10).await;
        cluster.assert_everywhere(10).await;
        let id = cluster.status(1).cluster_id;
        let two = cluster.certificate(2);
        let refusal = async |stamp| call(&two, cluster.address(1).to_string(), stamp).await.unwrap_err();
        call(&two, cluster.address(1).to_string(), (2, 1, &id)).await.unwrap();
        let claimed = refusal((3, 1, &id)).await;
        assert!(claimed.code() == Code::PermissionDenied && claimed.message().contains("claims to come from node 3"), "{claimed}");
        let elsewhere = refusal((2, 7, &id)).await;
        assert!(elsewhere.code() == Code::FailedPrecondition && elsewhere.message().contains("for node 7"), "{elsewhere}");
        let foreign = refusal((2, 1, "another")).await;
        assert!(foreign.code() == Code::FailedPrecondition && foreign.message().contains("of cluster another"), "{foreign}");
        // A caller that dials node 1 and reaches node 2 closes the connection.
        let reached = call(&two, cluster.address(2).to_string(), (2, 1, &id)).await.unwrap_err();
        assert_eq!(reached.code(), Code::Unavailable, "{reached}");
        cluster.stop().await;
    });
}
