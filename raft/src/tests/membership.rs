//! Nodes come, go and take each other's place while keys are written.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use steadfast_codec::types::OperationId;
use steadfast_state::entry::membership::Decision;
use steadfast_state::entry::meta::MetaCommand;

use super::*;
use crate::cluster::membership::changes::{Already, ChangeError, ChangeRequest};

/// Longest time that an operation may take in these tests.
const OPERATION_PATIENCE: Duration = Duration::from_secs(120);

impl Host {
    async fn begin(&self, asked: &ChangeRequest) -> Result<OperationId, ChangeError> {
        let deadline = Instant::now() + PATIENCE;
        self.node.begin(asked, "a test", None, deadline).await.map(|begun| begun.operation)
    }

    /// Begins an operation and waits for its end.
    async fn execute(&self, asked: &ChangeRequest) {
        let operation = self.begin(asked).await.unwrap_or_else(|why| panic!("{asked:?}: {why}"));
        self.ended(operation).await;
    }

    /// Asks for something that is so already.
    async fn ask_again(&self, asked: &ChangeRequest) -> Already {
        let deadline = Instant::now() + PATIENCE;
        match self.node.begin(asked, "the same", None, deadline).await {
            Err(ChangeError::Already(already)) => *already,
            other => panic!("{asked:?}: {other:?}"),
        }
    }

    async fn ended(&self, operation: OperationId) {
        let ended = timeout(OPERATION_PATIENCE, async {
            loop {
                let progress = self.node.progress(operation).expect("it has begun");
                if let Some((_, failed)) = progress.record.ended {
                    return failed;
                }
                sleep(Duration::from_millis(50)).await;
            }
        });
        let progress = || self.node.progress(operation);
        let failed = ended.await.unwrap_or_else(|_| panic!("it goes on: {:#?}", progress()));
        assert_eq!(failed, None);
    }

    fn nodes(&self) -> BTreeSet<u32> {
        self.node.status().nodes.iter().map(|it| it.node.0).collect()
    }
}

fn add(host: usize) -> ChangeRequest {
    ChangeRequest::Add { peer: address(host) }
}

#[test]
fn a_cluster_grows_from_three_to_five_and_shrinks_again() {
    with_hosts(5, |hosts, _fabric| async move {
        hosts[0].init(&[0, 1, 2]).await.expect("all are free");
        for number in 0..60 {
            hosts[0].put(number).await.expect("it serves");
        }
        hosts[0].execute(&add(3)).await;
        hosts[1].execute(&add(4)).await;
        assert_eq!(hosts[4].nodes(), BTreeSet::from([1, 2, 3, 4, 5]));
        every_shard_serves(&hosts, 6).await;
        let replicas = |host: &Host| host.node.status().shards.len() - 1;
        let counts: Vec<usize> = hosts.iter().map(replicas).collect();
        assert!(counts.iter().all(|count| (3..=4).contains(count)), "{counts:?}");

        for node in [1, 3] {
            hosts[4].execute(&ChangeRequest::Remove { node: NodeId(node) }).await;
        }
        assert_eq!(hosts[4].nodes(), BTreeSet::from([2, 4, 5]));
        let told = timeout(PATIENCE, hosts[0].node.failed()).await.expect("it hears that it left");
        assert!(told.contains("removed from the cluster"), "{told}");
        assert!(hosts[0].node.is_removed() && !hosts[1].node.is_removed());
        for number in 0..60 {
            let found = get(&hosts[3], &format!("key {number}")).await;
            assert!(found.is_some(), "key {number} is lost");
        }
    });
}

#[test]
fn a_dead_node_is_replaced_under_the_same_address_by_a_stranger() {
    with_hosts(3, |mut hosts, fabric| async move {
        hosts[0].init(&[0, 1, 2]).await.expect("all are free");
        for number in 0..20 {
            hosts[0].put(number).await.expect("it serves");
        }
        // Its disk is lost, and a new one is at the same place.
        hosts.remove(2).stop().await;
        hosts.push(start(&fabric, 2).await);
        let refused = hosts[0].begin(&add(2)).await.expect_err("n3 was there");
        assert!(
            refused.to_string().contains("steadfast node replace 3 --with m2:7401"),
            "{refused}"
        );
        hosts[0].execute(&ChangeRequest::Replace { node: NodeId(3), peer: address(2) }).await;
        assert_eq!(hosts[2].nodes(), BTreeSet::from([1, 2, 4]));
        hosts[2].whole(6).await;
        every_shard_serves(&hosts, 6).await;
    });
}

#[test]
fn a_removed_node_hears_of_it_from_its_peers_successors() {
    with_hosts(4, |mut hosts, fabric| async move {
        hosts[0].init(&[0, 1, 2]).await.expect("all are free");
        let third = hosts.remove(2).stop().await;
        hosts[0].execute(&ChangeRequest::Replace { node: NodeId(3), peer: address(3) }).await;
        for (host, node) in [(0, NodeId(1)), (1, NodeId(2))] {
            hosts.remove(0).stop().await;
            hosts.push(start(&fabric, host).await);
            sleep(PATIENCE).await;
            let asked = &hosts[1 - host];
            asked.execute(&ChangeRequest::Replace { node, peer: address(host) }).await;
        }
        let third = start_on(&fabric, 2, third, &address(2)).await.expect("it starts again");
        timeout(PATIENCE, third.node.failed()).await.expect("it is told");
        assert!(third.node.is_removed());
    });
}

/// Only nodes that it has never heard of can tell it what it has missed.
#[test]
fn node_rejoins_after_all_others_were_replaced() {
    with_hosts(5, |mut hosts, fabric| async move {
        hosts[0].init(&[0, 1, 2]).await.expect("all are free");
        every_shard_serves(&hosts[..3], 6).await;
        let third = hosts.remove(2).stop().await;
        hosts[1].execute(&ChangeRequest::Replace { node: NodeId(1), peer: address(3) }).await;
        hosts[2].execute(&ChangeRequest::Replace { node: NodeId(2), peer: address(4) }).await;
        let third = start_on(&fabric, 2, third, &address(2)).await.expect("it starts again");
        let current = BTreeSet::from([3, 4, 5]);
        let told = timeout(PATIENCE, async {
            while third.nodes() != current {
                sleep(Duration::from_millis(50)).await;
            }
        });
        told.await.unwrap_or_else(|_| panic!("it still knows {:?}", third.nodes()));
        third.whole(6).await;
        // One of the new ones may go now: the third counts again.
        hosts.remove(3).stop().await;
        third.put(1).await.expect("two of three are enough");
    });
}

#[test]
fn a_node_without_a_map_goes_by_its_claim() {
    with_hosts(3, |hosts, _fabric| async move {
        let is_news = |node| hosts[1].node.inner.membership.is_newer_than_map(NodeId(node));
        assert!(!is_news(4), "it belongs to nobody");
        hosts[1].take(&claim(7, 1, &[0, 1, 2])).await;
        assert!(!hosts[1].node.inner.ctx.table().is_known());
        assert_eq!([1, 3, 4].map(is_news), [false, false, true]);
    });
}

#[test]
fn a_drained_node_gives_its_leaders_away_before_the_drain_ends() {
    with_hosts(3, |hosts, _fabric| async move {
        hosts[0].init(&[0, 1, 2]).await.expect("all are free");
        every_shard_serves(&hosts, 6).await;
        let drained = hosts[0].node.inner.ctx.me();
        let led = || hosts[0].node.inner.monitor.led_by(drained);
        assert!(!led().is_empty(), "it leads its share");
        hosts[1].execute(&ChangeRequest::Drain { node: drained }).await;
        assert_eq!(led(), [], "it leads nothing");
        every_shard_serves(&hosts, 6).await;
        hosts[1].execute(&ChangeRequest::Undrain { node: drained }).await;
        let returned = timeout(PATIENCE, async {
            while led().is_empty() {
                sleep(Duration::from_millis(100)).await;
            }
        });
        returned.await.expect("its shards return");
    });
}

/// Right after an election the others have yet to hear that the node leads.
#[test]
fn a_drain_does_not_end_on_old_news() {
    with_hosts(3, |hosts, _fabric| async move {
        hosts[0].init(&[0, 1, 2]).await.expect("all are free");
        for host in &hosts[1..] {
            let node = host.node.inner.ctx.me();
            let leads = || host.node.inner.monitor.led_by(node);
            timeout(PATIENCE, async {
                while leads().is_empty() {
                    sleep(Duration::from_millis(10)).await;
                }
            })
            .await
            .expect("it gets its share");
            hosts[0].execute(&ChangeRequest::Drain { node }).await;
            assert_eq!(leads(), [], "{node}");
            hosts[0].execute(&ChangeRequest::Undrain { node }).await;
        }
    });
}

#[test]
fn replacement_keeps_the_old_node_when_the_new_one_leaves() {
    with_hosts(5, |hosts, _fabric| async move {
        hosts[0].init(&[0, 1, 2]).await.expect("all are free");
        hosts[0].execute(&add(3)).await;
        hosts[0].execute(&ChangeRequest::Pause).await;
        let replace = ChangeRequest::Replace { node: NodeId(3), peer: address(4) };
        let replacing = hosts[0].begin(&replace).await.expect("it is free");
        let gone = ChangeRequest::Remove { node: NodeId(5) };
        let removed = timeout(PATIENCE, async {
            while hosts[0].begin(&gone).await.is_err() {
                sleep(Duration::from_millis(50)).await;
            }
        });
        removed.await.expect("it joins, and may go");
        let ended = timeout(PATIENCE, async {
            loop {
                let record = hosts[0].node.progress(replacing).expect("it has begun").record;
                match record.ended {
                    Some((_, failed)) => return failed,
                    None => sleep(Duration::from_millis(50)).await,
                }
            }
        });
        let failed = ended.await.expect("it ends").expect("nobody took the place");
        assert!(failed.contains("was removed"), "{failed}");
        hosts[0].execute(&ChangeRequest::Resume).await;
        assert_eq!(hosts[0].nodes(), BTreeSet::from([1, 2, 3, 4]));
        every_shard_serves(&hosts[..4], 6).await;
    });
}

#[test]
fn what_cannot_be_is_refused_and_changes_nothing() {
    with_hosts(5, |hosts, _fabric| async move {
        let refused = hosts[0].begin(&add(3)).await.expect_err("there is no cluster");
        assert_eq!(refused, ChangeError::NoCluster);
        hosts[0].init(&[0, 1, 2]).await.expect("all are free");
        let gone = ChangeRequest::Remove { node: NodeId(3) };
        let itself = ChangeRequest::Replace { node: NodeId(3), peer: address(2) };
        let nobody = ChangeRequest::Add { peer: Address("nowhere:7401".into()) };
        for (asked, words) in [
            (&gone, "it needs 3 nodes, and 2 would be left"),
            (
                &ChangeRequest::Remove { node: NodeId(9) },
                "there is no node n9; the cluster has n1, n2, n3",
            ),
            (&itself, "m2:7401 is n3 itself"),
            (&nobody, "start the new node there first"),
            (&ChangeRequest::Remove { node: NodeId(0) }, "there is no node n0"),
            (
                &ChangeRequest::Replace { node: NodeId(3), peer: address(1) },
                "m1:7401 is already n2 of this cluster",
            ),
        ] {
            let refused = hosts[0].begin(asked).await.expect_err("it makes no sense").to_string();
            assert!(refused.contains(words), "{asked:?}: {refused}");
        }
        assert_eq!(hosts[0].node.operations().len(), 0, "nothing has begun");

        // A plan that was overtaken is void.
        let deadline = Instant::now() + PATIENCE;
        let plan = hosts[0].node.plan(&add(3), None, deadline).await.expect("it is free");
        hosts[1].execute(&add(4)).await;
        // So is one that has begun, whatever a second time would come to.
        for asked in [add(3), add(4)] {
            let late = hosts[0].node.begin(&asked, "", Some(plan.at), deadline).await;
            assert!(matches!(late, Err(ChangeError::Outdated { .. })), "{late:?}");
        }
        assert_eq!(hosts[1].nodes(), BTreeSet::from([1, 2, 3, 4]), "no id was spent on a refusal");
    });
}

#[test]
fn repeated_change_request_is_idempotent() {
    with_hosts(5, |hosts, _fabric| async move {
        hosts[0].init(&[0, 1, 2]).await.expect("all are free");
        let first = NodeId(1);
        for (asked, why) in [
            (ChangeRequest::Undrain { node: first }, "n1 is not drained"),
            (ChangeRequest::Resume, "placement is not paused"),
            (add(1), "m1:7401 is already n2 of this cluster"),
        ] {
            let already = hosts[0].ask_again(&asked).await;
            assert_eq!((already.why.as_str(), already.operation), (why, None), "it never was");
        }
        let replace = ChangeRequest::Replace { node: NodeId(2), peer: address(4) };
        for (asked, before, after) in [
            (add(3), "n4 at m3:7401 is already joining", "m3:7401 is already n4 of this cluster"),
            (
                replace,
                "n5 at m4:7401 is already replacing n2",
                "n5 at m4:7401 has already replaced n2",
            ),
            (
                ChangeRequest::Drain { node: first },
                "n1 is already drained",
                "n1 is already drained",
            ),
            (ChangeRequest::Remove { node: first }, "n1 is already leaving", "n1 has already left"),
            (ChangeRequest::Pause, "placement is already paused", "placement is already paused"),
        ] {
            let begun = hosts[2].begin(&asked).await.expect("it is the first time");
            // By way of another member, too: each goes by the newest map.
            let other = if hosts[3].nodes().is_empty() { &hosts[0] } else { &hosts[3] };
            let again = other.ask_again(&asked).await;
            assert_eq!(again.why, before);
            assert_eq!(again.operation.map(|it| it.operation), Some(begun));
            if let ChangeRequest::Replace { .. } = asked {
                let heir = other.ask_again(&add(4)).await;
                assert_eq!(heir.operation.map(|it| it.operation), Some(begun), "{}", heir.why);
            }
            hosts[2].ended(begun).await;
            let again = hosts[2].ask_again(&asked).await;
            let found = again.operation.expect("it is remembered");
            assert_eq!((again.why.as_str(), found.operation), (after, begun));
            assert!(found.record.ended.is_some() && found.changes_left == 0, "{found:?}");
        }
        assert_eq!(hosts[2].node.operations().len(), 5, "the history has each once");
    });
}

/// Gives the shard's replica on one host to another.
async fn move_replica(hosts: &[Host], from: usize, to: usize) {
    let me = |host: usize| hosts[host].node.inner.ctx.me();
    let moved = timeout(PATIENCE, async {
        loop {
            let inner = &hosts[to].node.inner;
            let (at, replicas) =
                (inner.ctx.table().version(), inner.ctx.table().meta().replicas(SHARD));
            let nodes = replicas.iter().map(|replica| replica.node());
            let nodes = nodes.map(|node| if node == me(from) { me(to) } else { node }).collect();
            let decision = Box::new(Decision::Place { shard: SHARD, nodes });
            let place = MetaCommand::Decide { at, decision };
            if matches!(
                inner.router.change_map(place, Instant::now() + PATIENCE).await,
                Ok((_, true))
            ) {
                return;
            }
            sleep(Duration::from_millis(50)).await;
        }
    });
    moved.await.expect("it may go there");
}

#[test]
fn leftover_snapshots_of_removed_replicas_are_erased_at_start() {
    with_hosts(4, |mut hosts, fabric| async move {
        founded(&hosts).await;
        let has = |host: &Host| host.node.inner.replicas.get(SHARD).is_some();
        let from = hosts.iter().position(has).expect("three have it");
        let to = hosts.iter().position(|host| !has(host)).expect("one has not");
        hosts[from].put(1).await.expect("it serves");
        let saved = hosts[from].node.snapshot(SHARD, Instant::now() + PATIENCE).await;
        saved.expect("there is room");
        // It erases the log, then fails with the snapshots: what a crash between the two leaves.
        hosts[from].keeps_snapshots.store(true, Ordering::Relaxed);
        move_replica(&hosts, from, to).await;
        let group = GroupId::first(SHARD);
        let log = |host: &Host| host.node.inner.ctx.directory.wal().group(group).state().last;
        let snapshots = |host: &Host| host.node.inner.ctx.seams.snapshots.list(group);
        let cut_off = timeout(PATIENCE, async {
            while log(&hosts[from]).is_some() {
                sleep(Duration::from_millis(10)).await;
            }
        });
        cut_off.await.expect("the log is erased");
        let crashed = hosts.remove(from).restart(&fabric, from).await;
        assert_ne!(snapshots(&crashed).expect("the disk answers"), [], "they were left");
        let erased = timeout(PATIENCE, async {
            while !snapshots(&crashed).expect("the disk answers").is_empty() {
                sleep(Duration::from_millis(10)).await;
            }
        });
        erased.await.expect("nothing stays");
        crashed.put(2).await.expect("it serves");
    });
}

/// A cluster of three with keys, and a fourth host that joins and has no room for its share.
async fn with_a_full_newcomer(hosts: &[Host]) -> OperationId {
    hosts[0].init(&[0, 1, 2]).await.expect("all are free");
    for number in 0..200 {
        hosts[number % 3].put(number).await.expect("it serves");
    }
    hosts[3].disk.fill(50_000);
    // It looks once in a while.
    while 50_000 < hosts[3].node.inner.ctx.directory.space().free_bytes {
        sleep(Duration::from_millis(100)).await;
    }
    let adding = hosts[0].begin(&add(3)).await.expect("it is free");
    for number in 0..20 {
        hosts[number % 3].put(number).await.expect("the others have room");
        sleep(Duration::from_millis(500)).await;
    }
    let progress = hosts[0].node.progress(adding).expect("it has begun");
    assert_eq!(progress.record.ended, None, "it has nothing of its share");
    let waits_for = progress.waits_for.expect("it says so");
    assert!(waits_for.starts_with("n4 gets no replicas because its disk"), "{waits_for}");
    adding
}

#[test]
fn new_node_gets_replicas_only_once_its_disk_has_room() {
    with_hosts(4, |hosts, _fabric| async move {
        let adding = with_a_full_newcomer(&hosts).await;
        hosts[3].disk.fill(64 << 20);
        hosts[0].ended(adding).await;
        assert!(1 < hosts[3].node.status().shards.len(), "it has its share");
        every_shard_serves(&hosts, 6).await;
    });
}

#[test]
fn a_newcomer_whose_disk_is_full_may_go_again() {
    with_hosts(4, |hosts, _fabric| async move {
        with_a_full_newcomer(&hosts).await;
        hosts[0].execute(&ChangeRequest::Remove { node: NodeId(4) }).await;
        assert_eq!(hosts[0].nodes(), BTreeSet::from([1, 2, 3]));
        every_shard_serves(&hosts[..3], 6).await;
    });
}
