//! The correctness probe is silent and invisible on a sound cluster, and notices a counter that went back.

use steadfast_codec::types::LogTime;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};

use super::cross_shard::{bootstrap, leader_of};
use super::*;

const SHARD: ShardId = ShardId(1);

#[test]
fn probe_is_invisible_and_notices_lost_writes() {
    with_hosts(3, |hosts, _fabric| async move {
        let key = bootstrap(&hosts).await[0];
        let replica = |host: usize| hosts[host].node.inner.replicas.get(SHARD).expect("it is open");
        let visible = || {
            let revision = replica(0).read_applied_state().state.revision();
            (
                revision,
                hosts.iter().map(|host| host.node.status().cache_stats()).map(|it| it.keys + it.hits).sum::<u64>(),
            )
        };
        let stats = |host: usize| hosts[host].node.status().probe_stats().expect("it runs");
        let before = visible();
        hosts.iter().for_each(|host| host.node.status().start_probe());
        sleep(Duration::from_millis(10_500)).await;
        assert_eq!([0, 1, 2].map(stats).map(|it| (it.latency.count(), it.failures, it.violations)), [(30, 0, 0); 3]);
        assert_eq!(visible(), before);
        assert!(hosts[0].node.commands().parse_call(Default::default(), b"PROBE.INCR", vec!["k".into()]).is_err());

        // Only the leader has these increments, so they are lost with it.
        let (leader, calls) = (leader_of(&hosts, SHARD), vec![RedisCall::probe(key.into(), true); 100]);
        let commands =
            vec![LogCommand::Write(WriteRequest::batch(Vec::new(), calls, hosts[0].node.keys().new_batch_context()))];
        replica(leader).corrupt_with(&TimestampedLogCommands {
            stamp: LogTime(0),
            expired_max: 0,
            eviction: None,
            commands,
        });
        sleep(Duration::from_secs(10)).await;
        assert_eq!([0, 1, 2].map(|host| stats(host).violations), [0; 3]);
        hosts[leader].node.stop_without_handover().await;
        sleep(Duration::from_secs(10)).await;
        let survivor = &hosts[(leader + 1) % 3].node;
        assert!(survivor.status().conditions().probe_violation.is_some());
        assert!(
            survivor
                .status()
                .recent_elections()
                .iter()
                .any(|(at, shard, _)| *shard == SHARD && at.elapsed().as_secs() < 10)
        );
    });
}
