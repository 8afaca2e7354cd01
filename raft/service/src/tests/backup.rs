//! A backup shows one instant, and the replica count changes under load.

use std::cell::Cell;

use futures_util::future::{join, join_all};
use steadfast_backup::format::{BackupBlock, BackupDecoder, decompress};
use steadfast_cluster::membership::changes::{MembershipChangeError, MembershipChangeRequest};
use steadfast_state::machine::ShardStateMachine;
use steadfast_state::machine::content::SnapshotStateLoader;

use super::cross_shard::{bootstrap, isolate, leader_of};
use super::sessions::{deadline, run};
use super::*;
use crate::admin::backup::{BackupError, BackupKind};

/// Returns the numbers that the keys hold in a backup. `None`: it has failed.
async fn back_up(host: &SimHost, keys: &[&str]) -> Option<Vec<u64>> {
    let (mut stream, mut decoder) =
        (host.node.admin().begin_backup(BackupKind::Plain, deadline()).await.ok()?, BackupDecoder::default());
    let mut loaders = Vec::<SnapshotStateLoader>::new();
    while let Some(chunk) = stream.next_chunk().await.ok()? {
        decoder.feed(&chunk);
        match decoder.next_block().expect("it is valid").expect("it is whole") {
            BackupBlock::Shard(_) => loaders.push(SnapshotStateLoader::default()),
            BackupBlock::Content(it) => {
                let content = decompress(&it).expect("it is valid");
                loaders.last_mut().expect("it has begun").feed(&content).expect("it is valid");
            }
            BackupBlock::Header(_) | BackupBlock::MemoryLimits(_) | BackupBlock::End => {}
            BackupBlock::Mark(_) | BackupBlock::Changes(_) => unreachable!("it is a plain backup"),
        }
    }
    decoder.finish().expect("it has ended");
    let shards: Vec<ShardStateMachine> = loaders.into_iter().map(|it| it.finish().expect("it is whole")).collect();
    let number = |name: &&str| {
        let key = Key::try_from(Bytes::from(name.to_string())).expect("it is short");
        let stored = shards.iter().find_map(|shard| shard.keyspace().get(&key)?.as_string());
        stored.map_or(0, |it| String::from_utf8_lossy(it.value_bytes()).parse().expect("it is a number"))
    };
    Some(keys.iter().map(number).collect())
}

#[test]
#[ignore = "slow"]
fn backups_show_one_instant_with_all_acknowledged_writes_through_failovers() {
    with_hosts(3, |hosts, fabric| async move {
        let (keys, acknowledged, is_done) = (bootstrap(&hosts).await, Cell::new(0), Cell::new(false));
        // Two keys are always equal. The other four are written in turn, so they never ascend.
        let together = async {
            for round in (1_u64..).take_while(|_| !is_done.get()) {
                let value = round.to_string();
                if run(&hosts[0].node, &["MSET", keys[0], &value, keys[1], &value]).await.is_ok() {
                    acknowledged.set(round);
                }
            }
        };
        let in_turn = async {
            for round in (1_u64..).take_while(|_| !is_done.get()) {
                for key in &keys[2..] {
                    while run(&hosts[1].node, &["SET", key, &round.to_string()]).await.is_err() {}
                }
            }
        };
        let backups = async {
            let mut checked = 0;
            for round in 0..40 {
                match round % 10 {
                    3 => isolate(&fabric, 3, leader_of(&hosts, ShardId(round / 10))),
                    5 => fabric.heal_all(),
                    _ => sleep(Duration::from_millis(7)).await,
                }
                let before = acknowledged.get();
                if let Some(found) = back_up(&hosts[round as usize % 3], &keys).await {
                    let is_in_turn = found[2..].is_sorted_by(|a, b| b <= a) && found[2] <= found[5] + 1;
                    assert!(found[0] == found[1] && before <= found[0] && is_in_turn, "{found:?} after {before}");
                    checked += 1;
                }
            }
            is_done.set(true);
            assert!(30 <= checked && 40 < acknowledged.get(), "{checked} {acknowledged:?}");
        };
        Box::pin(join(join(together, in_turn), backups)).await;
    });
}

#[test]
fn a_backup_begins_beside_steady_writes_on_slow_disks() {
    with_hosts(3, |hosts, _fabric| async move {
        let (keys, is_done, node) = (bootstrap(&hosts).await, Cell::new(false), &hosts[0].node);
        sleep(PATIENCE).await;
        hosts.iter().for_each(|host| host.machine.disk.set_sync_latency(Duration::from_millis(400)));
        // The writers of a key are out of step, so that its shard always has entries in flight.
        let write = async |(key, pause_ms): (&str, u64)| {
            while !is_done.get() {
                drop(run(node, &["INCR", key]).await);
                sleep(Duration::from_millis(pause_ms)).await;
            }
        };
        let writers = keys.into_iter().flat_map(|key| [(key, 1), (key, 150), (key, 450)]);
        let backups = async {
            for host in &hosts {
                sleep(Duration::from_secs(2)).await;
                assert_eq!(host.node.admin().begin_backup(BackupKind::Plain, deadline()).await.err(), None);
            }
            is_done.set(true);
        };
        Box::pin(join(join_all(writers.map(write)), backups)).await;
    });
}

#[test]
fn a_backup_whose_shards_cannot_pause_blames_no_leader() {
    with_hosts(3, |hosts, _fabric| async move {
        let keys = bootstrap(&hosts).await;
        sleep(PATIENCE).await;
        let node = &hosts[leader_of(&hosts, ShardId::META)].node;
        hosts.iter().for_each(|host| host.machine.disk.set_sync_latency(Duration::from_secs(60)));
        assert!(timeout(Duration::from_millis(100), Box::pin(run(node, &["INCR", keys[0]]))).await.is_err());
        let backup = node.admin().begin_backup(BackupKind::Plain, Instant::now() + Duration::from_secs(3)).await;
        assert_eq!(backup.err(), Some(BackupError::ShardsBusy));
    });
}

#[test]
#[ignore = "slow"]
fn replica_count_goes_to_five_and_back_without_a_failed_write() {
    with_hosts(5, |hosts, _fabric| async move {
        let (keys, is_done, node) = (bootstrap(&hosts).await, Cell::new(false), &hosts[0].node);
        let write = async |key: &str| {
            while !is_done.get() {
                run(node, &["INCR", key]).await.expect("it serves throughout");
                sleep(Duration::from_millis(100)).await;
            }
        };
        let begin = async |count| {
            node.admin()
                .begin_membership_change(&MembershipChangeRequest::SetReplicas { count }, "", None, deadline())
                .await
        };
        let changes = async {
            sleep(Duration::from_secs(2)).await;
            assert!(matches!(begin(7).await, Err(MembershipChangeError::Unsafe(_))));
            for count in [5, 3] {
                let id = begin(count).await.expect("there are enough nodes").operation;
                while node.admin().operation_progress(id).is_some_and(|it| it.record.ended.is_none()) {
                    sleep(Duration::from_millis(100)).await;
                }
                let table = node.inner.ctx.routing_table();
                let counts: Vec<_> =
                    table.cluster_map().shards().values().skip(1).map(|it| it.replicas.len()).collect();
                assert_eq!(counts, [usize::from(count); 6]);
                assert!(matches!(begin(count).await, Err(MembershipChangeError::AlreadyDone(_))));
            }
            is_done.set(true);
        };
        Box::pin(join(join_all(keys.map(write)), changes)).await;
    });
}

#[test]
fn new_replicas_of_a_short_log_vote_after_their_snapshot_and_are_ready_when_the_operation_ends() {
    with_hosts(5, |hosts, fabric| async move {
        let (leader, _) = bootstrap_one_shard(&hosts).await;
        sleep(Duration::from_secs(2)).await;
        let node = &hosts[leader].node;
        run(node, &["SETRANGE", "k", "200000", "x"]).await.expect("it serves");
        let replica_of = |host: &SimHost| host.node.inner.replicas.get(SHARD);
        let (old, new): (Vec<_>, Vec<_>) = (0..5).partition(|host| replica_of(&hosts[*host]).is_some());
        for from in old {
            // The second one purges the log.
            for _ in 0..2 {
                sleep(Duration::from_millis(500)).await;
                hosts[from].node.admin().take_snapshot(SHARD, deadline()).await.expect("there is room");
            }
            new.iter().for_each(|to| fabric.set_link_bandwidth(&format!("m{from}"), &format!("m{to}"), Some(100_000)));
        }
        let five = MembershipChangeRequest::SetReplicas { count: 5 };
        let id =
            node.admin().begin_membership_change(&five, "", None, deadline()).await.expect("there are five").operation;
        let end = deadline();
        while node.admin().operation_progress(id).is_none_or(|it| it.record.ended.is_none()) {
            assert!(Instant::now() < end, "the operation ends");
            let voters = replica_of(&hosts[leader]).expect("it stays").voter_sets().concat();
            for host in hosts.iter().filter(|host| voters.contains(&host.node.inner.ctx.node_id())) {
                assert_eq!(replica_of(host).map(|it| it.read_applied_state().state.key_count()), Some(1));
            }
            sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(Vec::from_iter(hosts.iter().filter_map(|host| host.node.status().why_not_ready())), [""; 0]);
        let metrics: String = hosts.iter().map(|host| host.node.status().render_metrics()).collect();
        for name in ["steadfast_peer_snapshots_sent_total", "steadfast_shard_snapshots_installed_total"] {
            assert_eq!(metrics.lines().filter(|it| it.starts_with(name) && it.ends_with(" 1")).count(), 2, "{name}");
        }
    });
}
