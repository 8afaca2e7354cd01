//! Namespaces hold at every node. Time is simulated.

use std::time::Duration;

use bytes::Bytes;
use steadfast_state::commands::Operation;
use steadfast_state::entry::eviction::Policy;
use steadfast_state::entry::meta::MetaCommand;
use steadfast_state::entry::namespace::{Namespace, Namespaces};
use tokio::time::{Instant, sleep};

use super::eviction::{check_equal, found, odd, put};
use super::{Host, PATIENCE, get, start_new, with_hosts};
use crate::node::api::{Consistency, Refusal, RequestError};

fn namespace(name: &str, quota_bytes: Option<u64>, policy: Policy) -> Namespace {
    Namespace {
        name: name.into(),
        prefix: name.into(),
        quota_bytes,
        policy: Some(policy),
        ..Namespace::default()
    }
}

async fn set(host: &Host, namespace: Namespace) {
    let deadline = Instant::now() + PATIENCE;
    host.node.edit_namespaces(|all| all.set(namespace.clone()), deadline).await.unwrap().unwrap();
}

/// Has a script write `key` twice, the second time with a long value, and returns the answer.
async fn script(host: &Host, key: &'static str) -> String {
    let text = "redis.call('SET', KEYS[1], 'v') redis.call('SET', KEYS[1], string.rep('x', 20000))";
    let (operation, _) = Operation::named(b"EVAL").unwrap();
    let mut calls =
        vec![host.node.call(operation, vec![text.into(), "1".into(), key.into()]).unwrap()];
    format!(
        "{:?}",
        host.node.run(&mut calls, Consistency::default(), Instant::now() + PATIENCE).await
    )
}

#[test]
fn quotas_hold_at_every_node_and_for_scripts() {
    with_hosts(3, |hosts, _| async move {
        found(&hosts, Policy::NoEviction).await;
        set(&hosts[0], namespace("page", Some(4_000), Policy::AllKeysLru)).await;
        set(&hosts[1], namespace("lock", Some(1_000), Policy::NoEviction)).await;
        for host in &hosts {
            let refused = put(host, "lock", vec![7; 600].into(), None).await;
            assert!(
                matches!(refused, Err(RequestError::NotApplied(Refusal::OverLimit(it))) if it.bytes_max == 500)
            );
            assert!(script(host, "lock").await.contains("the namespace lock would exceed"));
            assert!(get(host, "lock").await.is_none());
        }
        for number in 0..90 {
            put(&hosts[number % 3], &format!("page{number}"), "v".into(), None).await.unwrap();
            assert!(get(&hosts[0], "page0").await.is_some(), "it is read, so it stays");
            sleep(Duration::from_millis(60)).await;
        }
        check_equal(&hosts).await;
        let sums = |name: &str| {
            let counts = hosts.iter().map(|host| host.node.namespace_counts()[name]);
            counts.fold((0, 0, 0, 0), |sum, it| {
                (sum.0 + it.hits, sum.1 + it.misses, sum.2 + it.keys, sum.3 + it.evicted)
            })
        };
        assert_eq!([sums("page"), sums("lock")], [(90, 0, 38, 52), (0, 3, 0, 0)]);
        let metrics = hosts[0].node.metrics();
        assert!(metrics.contains("steadfast_namespace_keys{namespace=\"page\",shard=\"1\"} 19\n"));
    });
}

#[test]
fn shards_catch_up_with_a_change_that_was_cut_off() {
    with_hosts(3, |hosts, _| async move {
        found(&hosts, Policy::NoEviction).await;
        put(&hosts[0], "page", "v".into(), None).await.unwrap();
        let mut all = Namespaces::default();
        all.set(namespace("page", Some(10), Policy::AllKeysLfu)).unwrap();
        all.version = 1;
        let command = MetaCommand::Namespaces(all.into());
        hosts[0].node.change_settings(command, Instant::now() + PATIENCE).await.unwrap();
        check_equal(&hosts).await;
        assert!(get(&hosts[0], "page").await.is_none());
    });
}

#[test]
fn node_full_of_protected_keys_refuses_writes() {
    with_hosts(0, |mut hosts, fabric| async move {
        for host in 0..3 {
            hosts.push(start_new(&fabric, host, odd(4)).await);
        }
        found(&hosts, Policy::AllKeysLfu).await;
        set(&hosts[0], namespace("lock", None, Policy::NoEviction)).await;
        let value = Bytes::from(vec![7; 15_000]);
        for number in 0..6 {
            put(&hosts[0], &format!("lock{number}"), value.clone(), None).await.unwrap();
        }
        check_equal(&hosts).await;
        let refused = put(&hosts[0], "lock", value, None).await;
        assert!(matches!(refused, Err(RequestError::NotApplied(Refusal::MemoryFull { .. }))));
        assert!(script(&hosts[0], "lock").await.contains("OutOfMemory"));
        assert_eq!(hosts[0].node.removed().evicted, 0);
    });
}
