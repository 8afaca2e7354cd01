//! Writes that are logged in pieces, on three nodes.

use futures_util::future::join;
use steadfast_cluster::membership::changes::MembershipChangeRequest;
use steadfast_state::entry::call::RedisReply;

use super::heavy::run_command;
use super::*;

const MIB: usize = 1 << 20;

fn large_put(name: &'static str, bytes: usize) -> WriteRequest {
    let key = Key::try_from(Bytes::from(name)).expect("the key is short");
    let value = Value::try_from(Bytes::from(vec![7; bytes])).expect("the value is bounded");
    WriteRequest::from(KeyCommand::Put { key, value, ttl: None })
}

async fn bootstrap_upgraded(hosts: &[SimHost]) -> (usize, usize) {
    let roles = bootstrap_one_shard(hosts).await;
    while hosts.iter().any(|host| host.node.commands().request_limits() == limits::RequestLimits::LOWEST) {
        sleep(Duration::from_millis(10)).await;
    }
    roles
}

fn has_uploads(host: &SimHost) -> bool {
    host.node.inner.replicas.get(SHARD).expect("it has a replica").read_applied_state().state.next_deadline().is_some()
}

#[test]
fn small_writes_pass_a_large_one_that_outlives_its_leader() {
    with_hosts(3, |mut hosts, _fabric| async move {
        let (leader, follower) = bootstrap_upgraded(&hosts).await;
        let (node, deadline) = (hosts[follower].node.clone(), Instant::now() + PATIENCE);
        let meanwhile = async {
            while !has_uploads(&hosts[leader]) {
                hosts[leader].put(0).await.expect("it serves");
            }
            hosts[leader].put(1).await.expect("it serves");
            assert_eq!(get_value(&hosts[leader], "large").await, None, "a part is visible");
            hosts.remove(leader).crash().await;
        };
        let (written, ()) = join(node.keys().write(large_put("large", 5 * MIB), deadline), meanwhile).await;
        written.expect("the next leader takes the rest");
        for host in &hosts {
            assert_eq!(run_command(host, "STRLEN large").await, RedisReply::Integer(5 << 20));
        }
    });
}

#[test]
fn a_large_write_counts_once_although_its_shard_splits_between_its_pieces() {
    with_hosts(3, |hosts, fabric| async move {
        let (leader, follower) = bootstrap_upgraded(&hosts).await;
        fabric.set_latency(Duration::from_millis(1), Duration::from_millis(1));
        let append = format!("APPEND large {}", "v".repeat(5 * MIB));
        let mut write = Box::pin(run_command(&hosts[follower], &append));
        while !has_uploads(&hosts[leader]) {
            assert!(timeout(Duration::from_millis(1), &mut write).await.is_err(), "it has ended before the split");
        }
        // The write is not polled meanwhile, so it sends no further piece.
        hosts[leader].run_change(&MembershipChangeRequest::Split { shard: SHARD }).await;
        assert_eq!(write.await, RedisReply::Integer(5 << 20));
        assert_eq!(run_command(&hosts[leader], "STRLEN large").await, RedisReply::Integer(5 << 20));
    });
}

#[test]
fn a_large_write_that_is_refused_leaves_nothing_staged() {
    with_hosts(0, |mut hosts, fabric| async move {
        for host in 0..3 {
            let options = SimHostOptions { memory_bytes_max: Some(1 << 20), ..SimHostOptions::default() };
            hosts.push(start_fresh_host(&fabric, host, options).await);
        }
        let (leader, follower) = bootstrap_upgraded(&hosts).await;
        let write =
            async |bytes| hosts[follower].node.keys().write(large_put("large", bytes), Instant::now() + PATIENCE).await;
        let refused = write(3 * MIB).await;
        assert!(matches!(refused, Err(RequestError::NotApplied(RequestRefusal::MemoryFull { .. }))), "{refused:?}");
        assert!(!has_uploads(&hosts[leader]));
        let refused = write(32 * MIB + 1).await.expect_err("it is too long").to_string();
        assert!(refused.contains("value_bytes_max is 33554432"), "{refused}");
    });
}

#[test]
fn a_read_that_exceeds_a_frame_is_served_by_a_follower() {
    with_hosts(3, |hosts, _fabric| async move {
        let (leader, follower) = bootstrap_upgraded(&hosts).await;
        run_command(&hosts[leader], "SADD set member").await;
        let read = format!("SISMEMBER set {}", "m".repeat(limits::FRAME_BYTES_MAX));
        assert_eq!(run_command(&hosts[follower], &read).await, RedisReply::Integer(0));
    });
}
