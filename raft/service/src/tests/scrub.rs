//! A replica that has diverged is found and rebuilt.

use steadfast_codec::types::LogTime;
use steadfast_raft::node::api::ForwardingMode;
use steadfast_raft::routing::write::ShardAdminCommandRequest;
use steadfast_state::entry::meta::MetaCommand;
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};

use super::cross_shard::{bootstrap, leader_of};
use super::sessions::deadline;
use super::*;

const SHARD: ShardId = ShardId(1);

async fn compare(host: &SimHost) {
    let request = ShardAdminCommandRequest { shard: SHARD, command: LogCommand::Meta(MetaCommand::CompareStates) };
    let router = &host.node.inner.router;
    router.send(&request, ForwardingMode::Proxy, deadline()).await.expect("it serves");
    sleep(Duration::from_secs(3)).await;
}

#[test]
fn diverged_leader_or_follower_is_rebuilt_and_the_others_are_left_alone() {
    with_hosts(3, |hosts, _fabric| async move {
        let key = bootstrap(&hosts).await[0];
        let replica = |host: usize| hosts[host].node.inner.replicas.get(SHARD).expect("it is open");
        for (offset, has_purged) in [(1, false), (0, false), (0, true)] {
            for _ in 0..if has_purged { 2 } else { 1 } {
                hosts[0].node.keys().write(put_command(key, 1), deadline()).await.expect("it serves");
                sleep(Duration::from_secs(1)).await;
                for host in hosts.iter().filter(|_| has_purged) {
                    host.node.admin().take_snapshot(SHARD, deadline()).await.expect("it has room");
                }
            }
            let (wrong, before) = ((leader_of(&hosts, SHARD) + offset) % 3, [0, 1, 2].map(replica));
            let commands = vec![LogCommand::Write(put_command(key, 666))];
            replica(wrong).corrupt_with(&TimestampedLogCommands {
                stamp: LogTime(0),
                expired_max: 0,
                eviction: None,
                commands,
            });
            hosts[0]
                .node
                .keys()
                .write(put_command(&format!("{{{key}}}other"), 1), deadline())
                .await
                .expect("it serves");
            sleep(Duration::from_secs(1)).await;
            hosts[wrong].node.admin().take_snapshot(SHARD, deadline()).await.expect("the damage reaches its disk");
            compare(&hosts[0]).await;

            assert_eq!(get_value(&hosts[wrong], key).await.as_deref(), Some(&b"1"[..]));
            let hashes = [0, 1, 2].map(|host| replica(host).read_applied_state().state.content_hash());
            assert_eq!(hashes, [hashes[0]; 3]);
            let was_stopped = before.map(|it| it.halt_reason().is_some());
            assert_eq!(was_stopped, [0, 1, 2].map(|host| host == wrong));
        }
    });
}
