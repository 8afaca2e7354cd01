//! One member's trouble neither holds up the others of its round, nor misleads them.

use std::time::Duration;

use futures_util::future::{join_all, poll_immediate};
use steadfast_codec::types::ShardId;
use steadfast_raft::node::api::{InflightLimitKind, ReadConsistency, RequestError, RequestRefusal};
use steadfast_state::commands::prepared::PreparedCall;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::entry::eviction::EvictionPolicy;
use tokio::time::{Instant, sleep, timeout};

use super::cross_shard::{bootstrap, call, count, leader_of, parse, shard_of};
use super::namespaces::{set_namespace, test_namespace};
use super::{SimHost, with_seeded_hosts};
use crate::keys::rounds::ClientCalls;

const TIMEOUT: Duration = Duration::from_millis(300);
const ONE_WAY: Duration = Duration::from_millis(5);

async fn call_in_round(host: &SimHost, words: [&str; 2]) -> Result<RedisReply, RequestError> {
    let PreparedCall { call, summary } = PreparedCall::new(parse(host, &words)).expect("it has a key");
    let mut client = ClientCalls { calls: vec![call], summaries: vec![summary], replies: Vec::new() };
    let time = Instant::now()..Instant::now() + TIMEOUT;
    host.node.keys().join_round(&mut client, ReadConsistency::Linearizable, time).expect("it is ordinary").await?;
    Ok(client.replies.remove(0))
}

/// Has the leader expect more writes than a test sends, so that those wait in one round.
async fn raise_expected_writes(host: &SimHost, key: &str) {
    let replies = join_all((0..8).map(|_| call_in_round(host, ["PERSIST", key]))).await;
    assert_eq!(replies, vec![Ok(RedisReply::Integer(0)); 8]);
}

#[test]
fn a_locked_slot_fails_only_the_members_that_need_it() {
    with_seeded_hosts(1, 3, |hosts, fabric| async move {
        let [locked, other, ..] = bootstrap(&hosts).await;
        let shard = shard_of(&hosts, locked);
        let free = &(0..).map(|it| format!("free{it}")).find(|key| shard_of(&hosts, key) == shard).expect("some");
        let host = &hosts[leader_of(&hosts, shard)];
        let meta = hosts[leader_of(&hosts, ShardId::META)].node.inner.replicas.get(ShardId::META).expect("it leads");
        fabric.set_latency(ONE_WAY, ONE_WAY);
        let stall = async {
            let _held = meta.hold(Duration::from_secs(6), Instant::now() + TIMEOUT).await.expect("it leads");
            sleep(20 * ONE_WAY).await;
            raise_expected_writes(host, free).await;
            for name in ["INCR", "STRLEN"] {
                let replies = join_all([locked, free].map(|key| call_in_round(host, [name, key]))).await;
                let refusal = RequestRefusal::Overloaded { bound: InflightLimitKind::Locks };
                assert_eq!(replies, [Err(RequestError::NotApplied(refusal)), Ok(RedisReply::Integer(1))], "{name}");
            }
        };
        let keys = [locked, other];
        assert_eq!(tokio::join!(stall, count(host, &keys)).1, Ok(vec![RedisReply::Integer(1); 2]));
    });
}

#[test]
fn writes_that_may_borrow_count_one_by_one_for_a_split() {
    with_seeded_hosts(1, 3, |hosts, fabric| async move {
        bootstrap(&hosts).await;
        set_namespace(&hosts[0], test_namespace("job", Some(1 << 20), EvictionPolicy::VolatileLru)).await;
        let keys = ["job{a}", "job{e}"];
        let shard = shard_of(&hosts, keys[0]);
        assert_eq!(shard_of(&hosts, keys[1]), shard);
        let host = &hosts[leader_of(&hosts, shard)];
        fabric.set_latency(ONE_WAY, ONE_WAY);

        let mut pipeline = Vec::from(keys.map(|key| parse(host, &["INCR", key])));
        let deadline = Instant::now() + TIMEOUT;
        host.node.keys().run_calls(&mut pipeline, ReadConsistency::Linearizable, deadline).await.expect("it fits");
        raise_expected_writes(host, keys[0]).await;
        let replies = join_all(keys.map(|key| call_in_round(host, ["INCR", key]))).await;
        assert_eq!(replies, vec![Ok(RedisReply::Integer(2)); 2]);

        let samples = host.node.inner.replicas.get(shard).expect("it leads").written_slots().samples();
        assert!(samples.iter().all(|slots| slots.start() == slots.end()), "no write has several slots: {samples:?}");
    });
}

#[test]
fn a_write_is_not_repeated_when_the_first_member_of_its_round_goes() {
    for is_proposed in [false, true] {
        with_seeded_hosts(1, 3, |hosts, fabric| async move {
            let [key, ..] = bootstrap(&hosts).await;
            let host = &hosts[leader_of(&hosts, shard_of(&hosts, key))];
            fabric.set_latency(ONE_WAY, ONE_WAY);
            raise_expected_writes(host, key).await;
            let mut first = Box::pin(call_in_round(host, ["PERSIST", key]));
            let mut second = Box::pin(call_in_round(host, ["INCR", key]));
            assert_eq!((poll_immediate(&mut first).await, poll_immediate(&mut second).await), (None, None));
            if is_proposed {
                timeout(ONE_WAY * 9 / 5, &mut first).await.expect_err("no follower has answered yet");
            }
            drop(first);
            match second.await {
                Err(RequestError::Unknown(_)) => assert!(is_proposed),
                reply => assert_eq!((reply, is_proposed), (Ok(RedisReply::Integer(1)), false)),
            }
            assert_eq!(call(host, &["INCR", key]).await, Ok(RedisReply::Integer(2)));
        });
    }
}
