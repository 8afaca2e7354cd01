//! A node whose disk has stalled still forwards requests, so it needs the cluster map and the leaders of which its
//! replicas learn nothing.

use steadfast_state::entry::access::{SecretHash, UserDirectory, UserRecord};
use steadfast_state::entry::eviction::EvictionPolicy;

use super::cross_shard::{isolate, leader_of};
use super::*;
use crate::access::{AuthenticatedCaller, CallerCredential};
use crate::admin::backup::BackupKind;

fn deadline() -> Instant {
    Instant::now() + PATIENCE
}

/// Stalls the disk of the node that leads shard 0. Returns that node, and another.
async fn stall_meta_leader(hosts: &[SimHost]) -> (&SimHost, &SimHost) {
    let leader = leader_of(hosts, ShardId::META);
    let (stalled, healthy) = (&hosts[leader], &hosts[(leader + 1) % hosts.len()]);
    stalled.machine.disk.set_sync_latency(Duration::from_secs(3_600));
    healthy.put(0).await.expect("the others serve");
    sleep(PATIENCE).await;
    (stalled, healthy)
}

#[test]
fn revoked_password_is_refused_by_a_node_whose_disk_has_stalled() {
    with_hosts(3, |hosts, _fabric| async move {
        bootstrap_one_shard(&hosts).await;
        sleep(PATIENCE).await;
        let secret = SecretHash([1; 32]);
        let user = UserRecord { is_enabled: true, passwords: [secret].into(), ..UserRecord::default() };
        let users = UserDirectory { users: [("ann".to_owned(), user)].into(), ..UserDirectory::default() };
        assert_eq!(hosts[0].node.settings().compare_and_set_users(users, deadline()).await, Ok(true));

        let (stalled, healthy) = stall_meta_leader(&hosts).await;
        let credential = CallerCredential::User("ann".to_owned(), secret);
        let ann = stalled.node.acting_for(AuthenticatedCaller { credential, on_denied: Box::new(|_| {}) });
        assert!(ann.caller_rights_if_restricted().is_ok());
        let nobody = UserDirectory { version: 1, ..UserDirectory::default() };
        assert_eq!(healthy.node.settings().compare_and_set_users(nobody, deadline()).await, Ok(true));
        assert!(ann.caller_rights_if_restricted().is_err(), "the login has outlasted its revocation");
    });
}

#[test]
fn settings_and_backups_work_through_a_node_whose_disk_has_stalled() {
    with_hosts(3, |hosts, _fabric| async move {
        bootstrap_one_shard(&hosts).await;
        sleep(PATIENCE).await;
        let (stalled, healthy) = stall_meta_leader(&hosts).await;
        let (settings, policy) = (stalled.node.settings(), EvictionPolicy::AllKeysLru);
        assert_eq!(healthy.node.settings().set_eviction_policy(policy, deadline()).await, Ok(true));
        // `FCALL` begins with this.
        assert_eq!(settings.confirm_latest(deadline()).await, Ok(()));
        assert_eq!(settings.eviction_policy(), policy);

        let (policy, until) = (EvictionPolicy::NoEviction, deadline());
        assert_eq!(settings.set_eviction_policy(policy, until).await, Ok(true));
        assert!(Instant::now() < until, "the change has waited for the disk");
        assert_eq!([settings.eviction_policy(), healthy.node.settings().eviction_policy()], [policy; 2]);
        assert_eq!(stalled.node.admin().begin_backup(BackupKind::Plain, deadline()).await.err(), None);
    });
}

#[test]
fn write_through_a_node_whose_disk_has_stalled_follows_a_failover() {
    with_hosts(5, |hosts, fabric| async move {
        let request = BootstrapRequest { shards: Some(1), replicas: 5, ..bootstrap_request(&[0, 1, 2, 3, 4]) };
        hosts[0].node.admin().init_cluster(request, deadline()).await.expect("all are free");
        sleep(PATIENCE).await;
        let leader = leader_of(&hosts, SHARD);
        let stalled = &hosts[(leader + 4) % 5];
        stalled.machine.disk.set_sync_latency(Duration::from_secs(3_600));
        stalled.put(0).await.expect("the others are a majority");
        sleep(Duration::from_secs(2)).await;

        // The write is on its way when the election blocks the replica here.
        isolate(&fabric, 5, leader);
        let began = Instant::now();
        stalled.put(1).await.expect("the next leader takes it");
        assert!(began.elapsed() < Duration::from_secs(3), "it took {:?}", began.elapsed());
    });
}
