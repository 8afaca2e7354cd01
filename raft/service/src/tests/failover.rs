//! A write takes effect once, and its client gets its true reply, whatever happens to the leader.

use futures_util::future::join_all;
use steadfast_codec::types::{BootNumber, Database, LeaderTerm};
use steadfast_raft::node::api::{ForwardingMode, UnknownOutcomeCause};
use steadfast_raft::replica::outcomes::WriteOutcome;
use steadfast_raft::replica::write::tags::TermTag;
use steadfast_raft::routing::request::{ServeAttemptError, ShardRequest};
use steadfast_raft::routing::resend::{OutcomeQuery, TaggedWrite};
use steadfast_state::entry::call::RedisReply;
use steadfast_state::entry::tag::{WriteId, WriteTag};

use super::*;

/// Shorter than it takes to notice a silent connection.
const TIMEOUT: Duration = Duration::from_secs(4);

async fn call(host: &SimHost, words: &[&'static str]) -> Result<RedisReply, RequestError> {
    let args = words[1..].iter().map(|word| Bytes::from(*word)).collect();
    let mut calls =
        vec![host.node.commands().parse_call(Database::ZERO, words[0].as_bytes(), args).expect("it is valid")];
    let response =
        host.node.keys().run_calls(&mut calls, ReadConsistency::Linearizable, Instant::now() + TIMEOUT).await;
    Ok(response?.body.remove(0))
}

/// Returns the leader of a cluster of one shard, and a node that does not lead: one without a replica, if there is any.
async fn leader_and_client_node(hosts: &[SimHost]) -> (usize, usize) {
    let (leader, follower) = bootstrap_one_shard(hosts).await;
    sleep(Duration::from_secs(3)).await;
    (leader, hosts.iter().position(|host| host.node.inner.replicas.get(SHARD).is_none()).unwrap_or(follower))
}

fn host_name(host: usize) -> String {
    format!("m{host}")
}

/// Clients count for three seconds at one node, by commands and by scripts, while `fault` strikes.
async fn assert_counts_once(host: &SimHost, fault: impl Future<Output = ()>) {
    let end = Instant::now() + Duration::from_secs(3);
    let client = async |number: u64| {
        let script = ["EVAL", "return {redis.call('INCR', KEYS[1])}", "1", "count"];
        let mut sums = Vec::new();
        sleep(Duration::from_millis(3 * number)).await;
        while Instant::now() < end {
            let reply = call(host, if number.is_multiple_of(2) { &["INCR", "count"] } else { &script }).await;
            sums.push(match (number % 2, reply.expect("a failover is a pause")) {
                (0, sum) => sum,
                (_, RedisReply::List(mut list)) => list.remove(0),
                (_, other) => panic!("that is not the script's reply: {other:?}"),
            });
            call(host, &["GET", "count"]).await.expect("for reads too");
            // Few rounds are enough once the fault is past.
            sleep(Duration::from_millis(if sums.len() < 3 { 0 } else { 400 })).await;
        }
        sums
    };
    let (sums, ()) = tokio::join!(join_all((0..8).map(client)), fault);
    let sums = sums.concat();
    assert!((1..=sums.len()).all(|sum| sums.contains(&RedisReply::from_count(sum))), "{sums:?}");
    assert_eq!(call(host, &["GET", "count"]).await, Ok(RedisReply::Bytes(sums.len().to_string().into())));
}

/// Runs a fault at several moments of a write's way, for a node with a replica and for one without.
fn assert_fault_is_a_pause(fault: impl AsyncFn(&[SimHost], &SimNetwork, usize, usize) + Copy) {
    for (count, after_ms) in [(3, 12), (3, 26), (3, 40), (4, 36), (4, 50)] {
        with_seeded_hosts(after_ms, count, |hosts, fabric| async move {
            let (leader, client) = leader_and_client_node(&hosts).await;
            fabric.set_latency(Duration::from_millis(4), Duration::from_millis(6));
            let strike = async {
                sleep(Duration::from_millis(after_ms)).await;
                fault(&hosts, &fabric, leader, client).await;
            };
            assert_counts_once(&hosts[client], strike).await;
        });
    }
}

#[test]
fn writes_count_once_when_the_leader_dies() {
    assert_fault_is_a_pause(async |hosts, fabric, leader, _| {
        fabric.crash_host(&host_name(leader));
        hosts[leader].node.stop_without_handover().await;
    });
}

#[test]
fn writes_count_once_when_the_leader_hangs() {
    assert_fault_is_a_pause(async |hosts, fabric, leader, _| {
        (0..hosts.len()).filter(|it| *it != leader).for_each(|it| fabric.partition(&host_name(leader), &host_name(it)));
        sleep(Duration::from_millis(2_500)).await;
        fabric.heal_all();
    });
}

#[test]
#[ignore = "slow"]
fn writes_count_once_when_the_connection_to_a_live_leader_breaks() {
    assert_fault_is_a_pause(async |_, fabric, leader, client| {
        fabric.reset_between(&host_name(leader), &host_name(client))
    });
}

#[test]
fn deposed_leader_sends_its_own_writes_to_the_next() {
    with_hosts(3, |hosts, fabric| async move {
        let (leader, _) = leader_and_client_node(&hosts).await;
        (0..3).filter(|it| *it != leader).for_each(|it| fabric.partition(&host_name(leader), &host_name(it)));
        let heal = async {
            sleep(Duration::from_secs(2)).await;
            fabric.heal_all();
        };
        assert_counts_once(&hosts[leader], heal).await;
    });
}

#[test]
fn outcome_stays_unknown_without_a_majority() {
    with_hosts(3, |hosts, fabric| async move {
        let (leader, client) = leader_and_client_node(&hosts).await;
        (0..3).filter(|it| *it != client).for_each(|it| fabric.partition(&host_name(client), &host_name(it)));
        let cut = async {
            sleep(Duration::from_millis(10)).await;
            fabric.reset_between(&host_name(leader), &host_name(client));
        };
        let (reply, ()) = tokio::join!(call(&hosts[client], &["INCR", "count"]), cut);
        assert!(matches!(reply, Err(RequestError::Unknown(UnknownOutcomeCause::ConnectionLost { .. }))), "{reply:?}");
    });
}

#[test]
fn late_write_is_refused_after_its_sender_gave_it_up_and_in_another_term() {
    with_hosts(3, |hosts, _fabric| async move {
        let (leader, _) = leader_and_client_node(&hosts).await;
        let (router, deadline) = (&hosts[leader].node.inner.router, Instant::now() + PATIENCE);
        let shard = hosts[leader].node.inner.replicas.get(SHARD).expect("it leads");
        let sent_after = shard.leader_position().expect("it leads");
        let id = |sequence| WriteId { node: NodeId(9), boot: BootNumber(1), sequence };
        let put = put_command("k", 1);
        let send = async |sequence, term| {
            let tag = TermTag { term, tag: WriteTag { id: id(sequence), older_pending: 0 } };
            TaggedWrite { shard: SHARD, tag, request: &put }.serve(router, &shard, deadline).await.map(drop)
        };
        let query = OutcomeQuery { shard: SHARD, id: id(5), sent_after };
        let outcome = router.send(&query, ForwardingMode::Proxy, deadline).await;
        assert_eq!(outcome, Ok(WriteOutcome::NotApplied));
        assert_eq!(send(5, sent_after.term).await, Err(ServeAttemptError::Retry(None)));
        assert_eq!(send(6, LeaderTerm { number: 0, ..sent_after.term }).await, Err(ServeAttemptError::Retry(None)));
        assert_eq!(get_value(&hosts[leader], "k").await, None);
        assert_eq!(send(6, sent_after.term).await, Ok(()));
    });
}

#[test]
fn follower_that_lacks_few_entries_but_many_bytes_is_not_asked_to_lead() {
    with_hosts(0, |_, fabric| async move {
        let options = SimHostOptions { has_large_segments: true, ..SimHostOptions::default() };
        let hosts = join_all((0..3).map(|host| start_fresh_host(&fabric, host, options))).await;
        let (leader, follower) = bootstrap_one_shard(&hosts).await;
        sleep(PATIENCE).await;
        let (node, target) = (&hosts[leader].node, hosts[follower].node.inner.ctx.node_id());
        fabric.set_link_bandwidth(&format!("m{leader}"), &format!("m{follower}"), Some(2 << 20));
        let key = Key::try_from(Bytes::from("key")).unwrap();
        let value = Value::try_from(Bytes::from(vec![7; 1 << 20])).unwrap();
        let put = WriteRequest::from(KeyCommand::Put { key, value, ttl: None });
        for _ in 0..12 {
            node.keys().write(put.clone(), Instant::now() + PATIENCE).await.expect("two are a majority");
        }
        let refused =
            node.admin().transfer_leader(SHARD, target, Instant::now() + PATIENCE).await.unwrap_err().to_string();
        assert!(refused.contains("12 entries behind, which hold more than the limit of 8 MiB"), "{refused}");
        // The link was slow meanwhile, and the follower declines to lead for some time after that.
        // See exceptions.toml: follower-after-narrow-link.
        sleep(4 * PATIENCE).await;
        assert_eq!(node.admin().transfer_leader(SHARD, target, Instant::now() + PATIENCE).await, Ok(()));
    });
}
