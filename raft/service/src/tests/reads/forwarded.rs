//! Linearizable reads that bring their sender's vote, and reads of several shards that one node leads.

use steadfast_state::commands::CommandSpec;
use steadfast_state::entry::call::{RedisCall, RedisReply};

use super::*;

fn partition(fabric: &SimNetwork, some: &[usize], count: usize) {
    for (one, other) in some.iter().flat_map(|one| (0..count).map(move |other| (one, other))) {
        if !some.contains(&other) {
            fabric.partition(&format!("m{one}"), &format!("m{other}"));
        }
    }
}

#[test]
fn a_forwarded_read_needs_a_quorum_check_unless_sender_and_leader_are_a_majority() {
    for (replicas, rounds) in [(3, 0), (5, 10)] {
        with_hosts(replicas, |hosts, fabric| async move {
            let all: Vec<_> = (0..replicas).collect();
            let one =
                BootstrapRequest { shards: Some(1), replicas: replicas.try_into().unwrap(), ..bootstrap_request(&all) };
            hosts[0].node.admin().init_cluster(one, Instant::now() + PATIENCE).await.expect("all are free");
            sleep(Duration::from_secs(10)).await;
            let shard = |host: usize| hosts[host].node.inner.replicas.get(SHARD).expect("it has a replica");
            let leader = (0..replicas).find(|host| shard(*host).is_leader()).expect("somebody leads");
            let sender = (leader + 1) % replicas;
            hosts[leader].node.keys().write(put_command("key", 1), Instant::now() + PATIENCE).await.unwrap();
            let before = shard(leader).stats().quorum_checks;
            for _ in 0..10 {
                assert_eq!(get_value(&hosts[sender], "key").await, Some("1".into()));
            }
            // The probe reads too.
            assert!((rounds..rounds + 3).contains(&(shard(leader).stats().quorum_checks - before)));

            partition(&fabric, &[leader, sender], replicas);
            let soon = Instant::now() + Duration::from_millis(50);
            let read = hosts[sender].node.keys().get(test_key(), ReadConsistency::Linearizable, soon).await;
            assert_eq!(read.is_ok(), replicas == 3, "{read:?}");
        });
    }
}

#[test]
fn a_senders_higher_vote_confirms_no_leader() {
    with_lease_cluster([LEASE; 3], |[a, b, _c], _fabric| async move {
        let mut sender = b.shard().stored_vote().expect("it has voted");
        assert!(a.shard().has_majority_with(sender));
        assert!(!b.shard().has_majority_with(a.shard().stored_vote().expect("it has voted")), "it does not lead");
        sender.vote.term.number += 1;
        assert!(!a.shard().has_majority_with(sender));
    });
}

#[test]
fn a_node_reads_the_shards_that_it_leads_together_but_only_with_a_majority() {
    with_hosts(3, |hosts, fabric| async move {
        hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
        sleep(Duration::from_secs(10)).await;
        let (node, names) = (&hosts[0].node, (0..20).map(|number| format!("key {number}")));
        for shard in (1..=6).map(ShardId) {
            node.admin().transfer_leader(shard, NodeId(1), Instant::now() + PATIENCE).await.expect("it can lead");
        }
        for (number, name) in names.clone().enumerate() {
            node.keys().write(put_command(&name, number), Instant::now() + PATIENCE).await.unwrap();
        }
        let (_, get) = CommandSpec::by_name(b"GET").expect("it is a command");
        let calls: Vec<_> = names.map(|name| RedisCall::of(get, Database::default(), vec![name.into()])).collect();
        let read = async |timeout| {
            let read = node
                .keys()
                .run_calls(&mut calls.clone(), ReadConsistency::Linearizable, Instant::now() + timeout)
                .await;
            read.map(|response| response.body)
        };
        let values: Vec<_> = (0..20).map(|number| RedisReply::Bytes(number.to_string().into())).collect();
        assert_eq!(read(PATIENCE).await, Ok(values));
        assert_eq!(node.inner.replicas.all().iter().map(|shard| shard.stats().hits).sum::<u64>(), 20);
        partition(&fabric, &[0], 3);
        read(Duration::from_millis(50)).await.expect_err("others may lead by now");
    });
}
