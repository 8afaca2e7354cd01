//! Namespaces hold at every node. Time is simulated.

use std::time::Duration;

use bytes::Bytes;
use steadfast_codec::types::Database;
use steadfast_raft::node::api::{ReadConsistency, RequestError, RequestRefusal};
use steadfast_state::commands::CommandSpec;
use steadfast_state::entry::eviction::EvictionPolicy;
use steadfast_state::entry::meta::MetaCommand;
use steadfast_state::entry::namespace::{NamespaceConfig, NamespaceTable};
use tokio::time::{Instant, sleep};

use super::eviction::{assert_replicas_equal, bootstrap_with_policy, memory_limited_options, put};
use super::{PATIENCE, SimHost, get_value, start_fresh_host, with_hosts};

pub(super) fn test_namespace(name: &str, quota_bytes: Option<u64>, policy: EvictionPolicy) -> NamespaceConfig {
    NamespaceConfig {
        name: name.into(),
        prefix: name.into(),
        quota_bytes,
        policy: Some(policy),
        ..NamespaceConfig::default()
    }
}

pub(super) async fn set_namespace(host: &SimHost, namespace: NamespaceConfig) {
    let deadline = Instant::now() + PATIENCE;
    host.node.settings().edit_namespaces(&|all| all.set(namespace.clone()), deadline).await.unwrap().unwrap();
}

/// Has a script write `key` twice, the second time with a long value, and returns the answer.
async fn run_growing_script(host: &SimHost, key: &'static str) -> String {
    let text = "redis.call('SET', KEYS[1], 'v') redis.call('SET', KEYS[1], string.rep('x', 20000))";
    let (operation, _) = CommandSpec::by_name(b"EVAL").unwrap();
    let mut calls = vec![
        host.node
            .commands()
            .validate_call(Database::ZERO, operation, vec![text.into(), "1".into(), key.into()])
            .unwrap(),
    ];
    format!("{:?}", host.node.keys().run_calls(&mut calls, ReadConsistency::default(), Instant::now() + PATIENCE).await)
}

#[test]
fn quotas_hold_at_every_node_and_for_scripts() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_policy(&hosts, EvictionPolicy::NoEviction).await;
        set_namespace(&hosts[0], test_namespace("page", Some(4_000), EvictionPolicy::AllKeysLru)).await;
        set_namespace(&hosts[1], test_namespace("lock", Some(1_000), EvictionPolicy::NoEviction)).await;
        for host in &hosts {
            let refused = put(host, "lock", vec![7; 1_100].into(), None).await;
            assert!(
                matches!(refused, Err(RequestError::NotApplied(RequestRefusal::OverLimit(it))) if it.namespace == "lock")
            );
            assert!(run_growing_script(host, "lock").await.contains("the namespace lock would exceed"));
            assert!(get_value(host, "lock").await.is_none());
        }
        for number in 0..90 {
            put(&hosts[number % 3], &format!("page{number}"), "v".into(), Some(600_000)).await.unwrap();
            assert!(get_value(&hosts[0], "page0").await.is_some(), "it is read, so it stays");
            sleep(Duration::from_millis(60)).await;
        }
        assert_replicas_equal(&hosts).await;
        let sums = |name: &str| {
            let counts = hosts.iter().map(|host| host.node.status().namespace_counts()[name]);
            counts
                .fold((0, 0, 0, 0), |sum, it| (sum.0 + it.hits, sum.1 + it.misses, sum.2 + it.keys, sum.3 + it.evicted))
        };
        assert_eq!([sums("page"), sums("lock")], [(90, 0, 38, 52), (0, 3, 0, 0)]);
        let metrics = hosts[0].node.status().render_metrics();
        assert!(metrics.contains("steadfast_namespace_keys{namespace=\"page\",shard=\"1\"} 19\n"));
    });
}

#[test]
fn a_quota_on_one_shard_undoes_a_write_on_both() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_policy(&hosts, EvictionPolicy::NoEviction).await;
        set_namespace(&hosts[0], test_namespace("a", Some(1_000), EvictionPolicy::NoEviction)).await;
        let node = &hosts[1].node;
        for (bytes, fits) in [(1_100, false), (600, true)] {
            let args = vec!["b".into(), "v".into(), "a".into(), vec![7; bytes].into()];
            let mut calls = vec![node.commands().parse_call(Database::ZERO, b"MSET", args).unwrap()];
            let reply = node.keys().run_calls(&mut calls, ReadConsistency::default(), Instant::now() + PATIENCE).await;
            assert_eq!(format!("{reply:?}").contains("the namespace a would exceed"), !fits, "{reply:?}");
            for key in ["a", "b"] {
                assert_eq!(get_value(&hosts[2], key).await.is_some(), fits);
            }
        }
        // The first is refused, and cannot borrow enough. The second takes the room of its other shard.
        assert!(node.status().render_metrics().contains("steadfast_cross_shard_request_seconds_count 2\n"));
    });
}

#[test]
fn shards_catch_up_with_an_interrupted_namespace_change() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_policy(&hosts, EvictionPolicy::NoEviction).await;
        put(&hosts[0], "page", "v".into(), None).await.unwrap();
        let mut all = NamespaceTable::default();
        all.set(test_namespace("page", Some(10), EvictionPolicy::AllKeysLfu)).unwrap();
        all.version = 1;
        let command = MetaCommand::Namespaces(all.into());
        hosts[0].node.settings().commit_meta_command_and_wait(command, Instant::now() + PATIENCE).await.unwrap();
        assert_replicas_equal(&hosts).await;
        assert!(get_value(&hosts[0], "page").await.is_none());
    });
}

#[test]
fn node_full_of_protected_keys_refuses_writes() {
    with_hosts(0, |mut hosts, fabric| async move {
        for host in 0..3 {
            hosts.push(start_fresh_host(&fabric, host, memory_limited_options(4)).await);
        }
        bootstrap_with_policy(&hosts, EvictionPolicy::AllKeysLfu).await;
        set_namespace(&hosts[0], test_namespace("lock", None, EvictionPolicy::NoEviction)).await;
        let value = Bytes::from(vec![7; 15_000]);
        for number in 0..6 {
            put(&hosts[0], &format!("lock{number}"), value.clone(), None).await.unwrap();
        }
        assert_replicas_equal(&hosts).await;
        let refused = put(&hosts[0], "lock", value, None).await;
        assert!(matches!(refused, Err(RequestError::NotApplied(RequestRefusal::MemoryFull { .. }))));
        assert!(run_growing_script(&hosts[0], "lock").await.contains("OutOfMemory"));
        assert_eq!(hosts[0].node.status().removed_key_counts().evicted, 0);
    });
}
