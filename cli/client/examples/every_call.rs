//! Each call of the client, once.
//!
//! ```sh
//! steadfast dev &
//! cargo run -p steadfast-client --example every_call
//! ```

#![allow(clippy::print_stdout, reason = "an example shows what it did")]

use std::time::Duration;

use steadfast_client::api::backup::StoredBackup;
use steadfast_client::api::bulk::ImportPart;
use steadfast_client::api::cache::Rank;
use steadfast_client::api::cluster::{InitRequest, ShardCount};
use steadfast_client::api::command::Word;
use steadfast_client::api::jobs::{JobKind, JobReportRequest};
use steadfast_client::api::library::LibraryRequest;
use steadfast_client::api::namespace::NamespaceRequest;
use steadfast_client::api::ops::Op;
use steadfast_client::api::txn::{TxnCondition, TxnRequest};
use steadfast_client::api::users::{AclRulesRequest, RoleRequest, TokenRequest, UserRequest};
use steadfast_client::cache::Caching;
use steadfast_client::incr::Incr;
use steadfast_client::kv::{Condition, Consistency};
use steadfast_client::list::Listing;
use steadfast_client::lock::LockOptions;
use steadfast_client::membership::{Begun, Change, ChangeOptions};
use steadfast_client::{Client, ENDPOINTS_DEFAULT, Error};

/// One key at a time.
pub(crate) async fn keys(client: &Client) -> Result<(), Error> {
    let minute = Duration::from_secs(60);
    let stored = client.put(b"every/a", "1".into(), minute, &Condition::Always).await?;
    println!("version {}, for {:?}", stored.etag, stored.expires_in());
    let read = client.get(b"every/a", Consistency::Linearizable).await?;
    println!("{:?}", read.found.map(|found| found.value));
    // Cheaper, from any node, and at most a second old.
    client.get(b"every/a", Consistency::max_staleness(Duration::from_secs(1))).await?;
    let change = client.get_changed(b"every/a", &stored.etag, Duration::from_millis(10)).await?;
    println!("it has changed: {}", change.is_some());
    let appeared = client.get_appeared(b"every/a", Duration::from_secs(1)).await?;
    println!("it is there: {}", appeared.found.is_some());

    // On a miss, only one of many callers computes the value.
    let for_a_minute = Caching::fresh_for(minute);
    let slow = || async { Ok::<_, std::io::Error>("computed".into()) };
    println!("{:?}", client.get_or_compute(b"every/page", &for_a_minute, slow).await);
    let leased = client.get_or_lease(b"every/page", &for_a_minute).await?;
    println!("the caller must compute it: {}", leased.lease.is_some());

    let at_most_100 = Incr { by: 5, max: Some(100), ttl: Some(minute), ..Incr::default() };
    let counted = client.incr(b"every/visits", &at_most_100, &Condition::Always).await?;
    println!("{} visits", counted.value());
    let deleted = client.delete(b"every/a", &Condition::EtagIs(stored.etag)).await?;
    println!("it was there: {}", deleted.existed);
    // Any other operation, as a Redis-style command.
    let renewed = client.command(&[b"EXPIRE", b"every/visits", b"1800"]).await?;
    println!("{:?}", renewed.result);
    Ok(())
}

/// Many keys at once.
pub(crate) async fn many(client: &Client) -> Result<(), Error> {
    // All or nothing.
    let absent = TxnCondition { key: Some("{every}from".to_owned()), exists: Some(false), ..TxnCondition::default() };
    let both = vec![Op::put(b"{every}from", b"10", None), Op::incr(b"{every}to", 10)];
    let request = TxnRequest { conditions: vec![absent], then: both, otherwise: vec![] };
    println!("there was none: {}", client.txn(&request).await?.answer.succeeded);

    // Independent items, in any slots.
    let ops = vec![Op::put(b"every/b", b"2", Duration::from_secs(60)), Op::delete(b"every/c")];
    for item in client.batch(ops).await?.results {
        println!("{:?}", item.outcome);
    }
    let keys = [b"every/b".to_vec(), b"every/c".to_vec()];
    println!("{} answers", client.mget(&keys, Consistency::Linearizable).await?.results.len());

    let listing = Listing { prefix: b"every/".to_vec(), ..Listing::default() };
    let page = client.list(&listing, None).await?;
    println!("{} keys, and more: {}", page.items.len(), page.cursor.is_some());
    println!("{} of them are not ephemeral", client.list_lasting(&listing, None).await?.items.len());
    let recent = Consistency::Stale { max_staleness_ms: None, min_revision: None };
    println!("{} of them a moment ago", client.list_as(&listing, None, recent).await?.items.len());
    println!("{} of them after every/m", client.list_after(&listing, b"every/m").await?.items.len());

    let mut watch = client.watch(b"every/", None).await?;
    client.put(b"every/watched", "1".into(), None, &Condition::Always).await?;
    println!("{:?}", watch.next().await?.key);

    let (mut export, mut lines) = (client.export(b"every/", None).await?, Vec::new());
    while let Some(piece) = export.next().await? {
        lines.extend_from_slice(&piece);
    }
    println!("{} keys returned", client.import(lines.clone().into(), 1, false).await?.stored);
    let exact = client.clone().with_imported_expiry(true);
    println!("{} keys kept", exact.import_part(lines.into(), 1, true, ImportPart::default()).await?.kept);
    // One node's local data, for when there is no quorum.
    let stale = Consistency::max_staleness(Duration::from_secs(60));
    let export = client.export_as(b"every/", None, stale).await?;
    println!("at most {:?} ms old", export.staleness_ms());

    // Another database has other keys.
    let other = client.clone().with_db(1);
    assert!(other.list(&listing, None).await?.items.is_empty());

    // Each call deletes as many keys as its timeout allows.
    while !client.delete_prefix(b"every/").await?.complete {}
    Ok(())
}

/// Sessions, and the keys and locks that end with them.
pub(crate) async fn sessions(client: &Client) -> Result<(), Error> {
    let ttl = Duration::from_secs(10);
    let session = client.open_session(ttl).await?;
    let member = session.ephemeral_client().put_sequential(b"every/member-", "10.0.0.1".into(), None).await?;
    println!("registered as {member:?}");

    let lock = session.lock("every/job", &LockOptions::default()).await?.expect("it waits without limit");
    let held = client.wait_for_new_holder("every/job", 0).await?;
    lock.set_value("half done").await?;
    println!("{:?}", client.wait_for_new_value("every/job", &held).await?);
    println!("{:?}", client.list_locks("every/").await?);
    tokio::select! {
        () = session.in_doubt(ttl / 5) => println!("another may soon have the lock"),
        () = session.ended() => println!("another may have the lock"),
        lost = lock.lost() => lost?,
        fenced = async { lock.fenced_client().delete(b"every/draft", &Condition::Always).await } => drop(fenced?),
    }
    lock.release().await?;

    // An operator frees a lock that another program holds.
    let _held = session.lock("every/job", &LockOptions::default()).await?;
    println!("{:?}", client.inspect_lock("every/job").await?);
    client.release_lock("every/job", session.id()).await?;
    let again = session.lock("every/job", &LockOptions::default()).await?.expect("it waits without limit");
    client.release_grant(again.fence(), session.id()).await?;
    session.close().await?;

    // This one lives only as long as the program keeps it alive itself.
    let id = client.open_unattended_session(ttl).await?.id;
    client.keep_session_alive(id).await?;
    println!("{:?} is one of {}", client.inspect_session(id).await?, client.list_sessions().await?.len());
    client.close_session(id).await?;
    Ok(())
}

/// The cluster, its nodes and its shards.
pub(crate) async fn cluster(client: &Client) -> Result<(), Error> {
    let endpoint = &client.endpoints()[0];
    let view = client.view(endpoint).await?;
    println!("cluster {:?}, version {}", client.cluster_id().await?, client.version().await?.version);
    println!("{} shards, automatic: {}", client.routing_table().await?.shards.len(), client.has_auto_shards().await?);
    for warning in client.warnings().await? {
        println!("{}; {}", warning.what, warning.next);
    }
    println!("{} nodes", client.nodes().await?.nodes.len());
    println!("{} shards", client.shards(endpoint).await?.shards.len());

    // The same nodes as at bootstrap, so this is a no-op.
    let nodes: Vec<_> = view.nodes.iter().map(|node| node.peer.clone()).collect();
    let founded = client.init(&InitRequest { nodes, shards: ShardCount::Auto, replicas: 3 }).await?.founded;
    println!("bootstrapped just now: {founded}");

    // The eviction policy. By default nothing is evicted.
    let policy = client.eviction().await?.policy;
    println!("a full node has the policy {}", client.set_eviction(&policy).await?.policy);

    // A prefix with a quota of its own.
    let quota = Some("64MiB".to_owned());
    let pages = NamespaceRequest { prefix: "page:".to_owned(), quota, ..Default::default() };
    client.set_namespace("pages", &pages).await?;
    println!("{} namespace", client.namespaces().await?.namespaces.len());
    client.delete_namespace("pages").await?;
    let code = Word::of(b"#!lua name=example\nredis.register_function('one', function() return 1 end)");
    client.load_library(&LibraryRequest { code, if_absent: false }).await?;

    let cache = client.cache(endpoint).await?;
    println!("{} hits, {} misses, {} evicted", cache.hits, cache.misses, cache.evicted);
    println!("{:?}", client.prefix_totals(endpoint, 0, b"every/").await?);
    println!("{} keys stand out", client.top_keys(endpoint, Rank::Bytes, 5).await?.keys.len());

    let (mut backup, mut file) = (client.backup().await?, Vec::new());
    while let Some(chunk) = backup.next().await? {
        file.extend_from_slice(&chunk);
    }
    client.record_backup(StoredBackup { taken_at_ms: 1_798_000_000_000 }).await?;
    let (kind, place) = (JobKind::Backup, "an example".to_owned());
    client
        .report_job(&JobReportRequest {
            kind,
            place,
            keep_ms: None,
            archived: false,
            taken_at_ms: 1_798_000_000_000,
            copying: false,
        })
        .await?;
    for job in client.jobs().await?.jobs.iter().filter(|it| it.place == "an example") {
        client.retire_job(job.id).await?;
    }
    println!(
        "{:?}",
        client.reserve_stop(&steadfast_client::api::health::StopRequest { node: 1, beside: vec![] }).await?
    );
    println!("a backup of {} bytes, at release {}", file.len(), client.finish_upgrade().await?.release);

    let hash = client.shard_hash(endpoint, 1).await?;
    let snapshot = client.snapshot(1).await?;
    println!("shard 1: {}, on disk up to entry {}", hash.hash, snapshot.index);
    client.snapshot_with_progress(1, |progress| println!("{progress}")).await?;
    client.snapshot_and_erase(1, |progress| println!("{progress}")).await?;
    if let Some(leader) = view.shards.iter().find(|shard| shard.id == 1).and_then(|it| it.leader) {
        println!("led by {}", client.transfer_leader(1, leader).await?.leader);
    }
    Ok(())
}

/// Membership changes.
pub(crate) async fn members(client: &Client) -> Result<(), Error> {
    let plan = client.plan(&Change::Drain { node: 3 }).await?;
    println!("what a drain would do: {plan:?}");
    if let Begun::Now(begun) = client.begin(&Change::Pause, None, Some("an example")).await? {
        println!("{:?}", client.operation(begun.id).await?.state);
    }
    let options = ChangeOptions { allows_eviction: true, ..ChangeOptions::default() };
    println!("with eviction: {:?}", client.plan_with(&Change::Resume, options).await?.warnings);
    client.begin_with(&Change::Resume, options).await?;
    match client.plan_removals(4, &[5], ChangeOptions::default()).await {
        Ok(_) => println!("{:?}", client.begin_removals(4, &[5], ChangeOptions::default()).await?),
        Err(refusal) => println!("nodes 4 and 5 cannot be removed: {refusal}"),
    }
    let known = client.operations_at(&client.endpoints()[0]).await?.len();
    println!("{} operations, {known} of them known there", client.operations().await?.len());
    Ok(())
}

/// Users and roles.
pub(crate) async fn users(client: &Client) -> Result<(), Error> {
    let role = RoleRequest { write: vec!["example/".to_owned()], ..RoleRequest::default() };
    client.set_role("example", &role).await?;
    let user = UserRequest { roles: Some(vec!["example".to_owned()]), ..UserRequest::default() };
    client.set_user("example", &user).await?;
    client.create_token("example", "first", &TokenRequest::default()).await?;
    println!("{} users", client.users().await?.users.len());
    client.revoke_token("example", "first").await?;
    client.delete_user("example").await?;
    client.delete_role("example").await?;
    client
        .import_user("example", &AclRulesRequest { rules: ["on", "~example/*", "+@read"].map(String::from).into() })
        .await?;
    client.delete_user("example").await?;
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let client = Client::new(&ENDPOINTS_DEFAULT.map(str::to_owned), None)?.routed();
    keys(&client).await?;
    many(&client).await?;
    sessions(&client).await?;
    cluster(&client).await?;
    users(&client).await?;
    members(&client).await
}
