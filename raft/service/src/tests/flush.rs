//! A scheduled flush runs once, and deletes nothing that is sent after its time.

use steadfast_codec::types::{Database, LogTime, ValueMetadata};
use steadfast_raft::node::api::ForwardingMode;
use steadfast_state::entry::call::RedisReply;

use super::cross_shard::{bootstrap, hosts_of, isolate, leader_of, shard_of};
use super::*;

const DELAY: Duration = Duration::from_secs(3);

/// Returns the write of an item, as a memcached client stores one.
fn put_command(name: &str, value: usize) -> WriteRequest {
    let key = Key::try_from(Bytes::from(name.to_owned())).expect("the key is short");
    let value = Value::try_from(Bytes::from(value.to_string())).expect("the value is short");
    let value = value.with_metadata(ValueMetadata { flags: 1, ..ValueMetadata::default() });
    WriteRequest::from(KeyCommand::Put { key, value, ttl: None })
}

/// Stores a key in each of six shards, and schedules their flush.
async fn fill_and_schedule(hosts: &[SimHost]) -> [&'static str; 6] {
    let keys = bootstrap(hosts).await;
    let (node, deadline) = (&hosts[0].node, Instant::now() + PATIENCE);
    node.keys()
        .schedule_flush(LogTime(node.keys().cluster_time().0 + 1_000 * DELAY.as_secs()), deadline)
        .await
        .expect("it serves");
    for key in keys {
        node.keys().write(put_command(key, 1), deadline).await.expect("it serves");
    }
    keys
}

/// Checks that the first key has the value 2, and that the others are gone.
async fn assert_only_the_later_write_is_left(host: &SimHost, keys: [&str; 6]) {
    sleep(DELAY).await;
    assert_eq!(host.node.keys().scheduled_flush(Instant::now() + PATIENCE).await, Ok(None));
    for (index, key) in keys.into_iter().enumerate() {
        assert_eq!(get_value(host, key).await, (index == 0).then(|| "2".into()), "{key}");
    }
}

#[test]
fn flush_that_came_due_while_all_nodes_were_down_runs_before_the_next_write() {
    with_hosts(3, |hosts, fabric| async move {
        let keys = fill_and_schedule(&hosts).await;
        let disks = futures_util::future::join_all(hosts.into_iter().map(SimHost::crash)).await;
        let later = SimHostOptions { later_by_ms: 600_000, ..SimHostOptions::default() };
        let mut hosts = Vec::new();
        for (host, disk) in disks.into_iter().enumerate() {
            let started = start_host_with_options(&fabric, host, disk, &host_address(host), later).await;
            hosts.push(started.expect("it starts"));
        }
        while hosts[1].node.keys().write(put_command(keys[0], 2), Instant::now() + PATIENCE).await.is_err() {
            sleep(Duration::from_millis(1)).await;
        }
        assert_only_the_later_write_is_left(&hosts[0], keys).await;
    });
}

#[test]
fn write_waits_for_a_flush_whose_coordinator_has_just_died() {
    with_hosts(3, |mut hosts, _fabric| async move {
        let mut keys = fill_and_schedule(&hosts).await;
        let time = hosts[0].node.keys().scheduled_flush(Instant::now() + PATIENCE).await.expect("it serves");
        let coordinator = leader_of(&hosts, ShardId::META);
        keys.sort_by_key(|key| leader_of(&hosts, shard_of(&hosts, key)) == coordinator);
        let left_ms = time.expect("it is scheduled").0 - hosts[0].node.keys().cluster_time().0;
        sleep(Duration::from_millis(left_ms - 50)).await;
        assert!(get_value(&hosts[0], keys[0]).await.is_some(), "it is not due yet");
        hosts.remove(coordinator).crash().await;
        sleep(Duration::from_millis(100)).await;
        hosts[0]
            .node
            .keys()
            .write(put_command(keys[0], 2), Instant::now() + PATIENCE)
            .await
            .expect("two of three are up");
        assert_only_the_later_write_is_left(&hosts[0], keys).await;
    });
}

#[test]
fn flush_that_waits_for_a_shard_holds_up_no_other() {
    with_hosts(5, |hosts, fabric| async move {
        let keys = fill_and_schedule(&hosts).await;
        let lost = hosts_of(&hosts, shard_of(&hosts, keys[0]))[..2].to_vec();
        let served = keys.into_iter().find(|key| !hosts_of(&hosts, shard_of(&hosts, key)).contains(&lost[0]));
        let key = served.expect("no node has all shards");
        let host = &hosts[(0..hosts.len()).find(|host| !lost.contains(host)).expect("three are left")];
        lost.iter().for_each(|host| isolate(&fabric, hosts.len(), *host));
        sleep(2 * DELAY).await;
        let run = async |db: u8, words: &[&str]| {
            let args = words[1..].iter().map(|word| Bytes::from(word.to_string())).collect();
            let call = host.node.commands().parse_call(Database::new(db).unwrap(), words[0].as_bytes(), args).unwrap();
            let (mut calls, deadline) = (vec![call], Instant::now() + PATIENCE);
            let response = host.node.keys().run_calls(&mut calls, ReadConsistency::Linearizable, deadline).await;
            response.ok().map(|mut response| response.body.remove(0))
        };
        assert_eq!(run(1, &["SET", key, "1"]).await, Some(RedisReply::Done));
        assert_eq!(run(0, &["EXISTS", key]).await, Some(RedisReply::Integer(0)), "a shard with a majority is flushed");
        assert_eq!(run(1, &["MOVE", key, "0"]).await, Some(RedisReply::Integer(1)));
        let script = "return redis.call('INCR', KEYS[1])";
        assert_eq!(run(0, &["EVAL", script, "1", key]).await, Some(RedisReply::Integer(2)));
        assert_eq!(run(0, &["EXISTS", keys[0]]).await, None);

        // The shard that returns is flushed before it serves, and no other is flushed again.
        fabric.heal_all();
        assert_eq!(run(0, &["EVAL", script, "1", keys[0]]).await, Some(RedisReply::Integer(1)));
        sleep(DELAY).await;
        assert_eq!(host.node.keys().scheduled_flush(Instant::now() + PATIENCE).await, Ok(None));
        assert_eq!(get_value(host, key).await, Some("2".into()));
        assert_eq!(get_value(host, keys[0]).await, Some("1".into()));
    });
}

#[test]
fn flush_does_not_run_again_if_its_coordinator_dies_after_the_decision() {
    with_hosts(3, |mut hosts, _fabric| async move {
        let mut keys = fill_and_schedule(&hosts).await;
        let coordinator = leader_of(&hosts, ShardId::META);
        keys.sort_by_key(|key| leader_of(&hosts, shard_of(&hosts, key)) == coordinator);
        let meta = hosts[coordinator].node.inner.replicas.get(ShardId::META).expect("it leads");
        let (before, mut progress) = (meta.read_applied_state().position, meta.watch_progress());
        progress.wait_for(|it| before < it.position).await.expect("the next entry is the decision");
        assert_eq!(meta.read_applied_state().state.cluster_map().scheduled_flush(), None, "that entry ends it");
        drop((meta, progress));
        hosts.remove(coordinator).crash().await;
        // As from a node whose clock is late, and which so does not wait.
        let (put, deadline) = (put_command(keys[0], 2), Instant::now() + PATIENCE);
        let router = &hosts[0].node.inner.router;
        router.send(&put, ForwardingMode::Proxy, deadline).await.expect("two of three are up");
        assert_only_the_later_write_is_left(&hosts[0], keys).await;
    });
}
