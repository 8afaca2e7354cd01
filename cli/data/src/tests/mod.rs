//! Backups, restores, exports and imports between simulated nodes, through the routes that the commands use.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use serde::Serialize;
use serde_json::{Value, json};
use steadfast_backup::reader::BackupReader;
use steadfast_client::Client;
use steadfast_client::api::backup::{RestoreTarget, StartedRestore};
use steadfast_client::api::routing::{Routing, Shard};
use steadfast_client::transport::{Request, Response, Transport};
use steadfast_codec::Encode;
use steadfast_codec::types::{Database, LogTime, NodeId, ReleaseVersion, Slot};
use steadfast_raft::node::api::{BootstrapRequest, KeyContent};
use steadfast_server::simulated::HttpTestConnection;
use steadfast_service::Node;
use steadfast_service::admin::follow::FollowRequest;
use steadfast_service::events::pubsub::notifications::NotifyFlags;
use steadfast_sim::disk::SimDisk;
use steadfast_sim::machine::{SimMachine, peer_address};
use steadfast_sim::net::SimNetwork;
use steadfast_state::entry::eviction::EvictionPolicy;
use steadfast_state::entry::namespace::NamespaceConfig;
use steadfast_state::machine::StoredKeyValue;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::description::describe;
use super::load::cluster::{BatchSender, TargetCluster};
use super::restore::analyse;
use super::restore::lines::import_bodies;
use super::restore::loader::KeyLoader;
use super::restore::transfer::{finish_request, start_request};

mod commands;
mod marks;
mod workload;

type KeyContents = BTreeMap<KeyName, (KeyContent, Option<LogTime>)>;
type KeyName = (Database, Bytes);

fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(30)
}

/// Runs a test with a cluster of one node.
fn run_test_without_token(shards: u32, test: impl AsyncFnOnce(&HttpTestConnection, Node)) {
    steadfast_sim::simulate(7, async {
        let machine = SimMachine::new("m1", SimDisk::new(7));
        let io = machine.start_process(&SimNetwork::new(7)).await.unwrap();
        let node = Node::start(machine.node_config(), io).await.unwrap();
        let request = BootstrapRequest { nodes: vec![peer_address("m1")], shards: Some(shards), replicas: 3 };
        node.admin().init_cluster(request, deadline()).await.unwrap();
        HttpTestConnection::run_without_login(node.clone(), async |connection| test(connection, node).await).await;
    });
}

async fn send(connection: &HttpTestConnection, line: &str, body: &str) -> (u16, Bytes) {
    let response = connection.send_request(None, line, body).await;
    (response.status().as_u16(), response.into_body().collect().await.unwrap().to_bytes())
}

async fn request(connection: &HttpTestConnection, line: &str, body: &str) -> Bytes {
    let (status, answer) = send(connection, line, body).await;
    assert!(status < 300, "{line}: {}", answer.escape_ascii());
    answer
}

async fn post(connection: &HttpTestConnection, path: &str, body: impl Serialize) -> Bytes {
    request(connection, &format!("POST {path}"), &serde_json::to_string(&body).unwrap()).await
}

/// Hands the batches of a restore to a node.
#[derive(Debug)]
struct ToNode(Node);

impl Transport for ToNode {
    fn send(&self, request: Request) -> oneshot::Receiver<Response> {
        let step = FollowRequest::from_message(request.body().unwrap().as_bytes().unwrap().to_vec().into()).unwrap();
        let (node, (sender, response)) = (self.0.clone(), oneshot::channel());
        drop(steadfast_sys::runtime::spawn(async move {
            let reply = node.admin().follow(step, deadline()).await.unwrap();
            sender.send(http::Response::new(reply.to_bytes()).into()).unwrap();
        }));
        response
    }
}

fn target_cluster(node: &Node) -> TargetCluster {
    let client = Client::new(&["http://node".to_owned()], None).unwrap();
    TargetCluster::new(client.with_transport(Arc::new(ToNode(node.clone()))))
}

async fn restore(connection: &HttpTestConnection, node: &Node, file: &[u8]) {
    let analysed = analyse(&mut &file[..], LogTime(0)).unwrap();
    let target = serde_json::from_slice(&post(connection, "/v1/restore/check", analysed.request).await).unwrap();
    assert_eq!(analysed.footprint.check_room(&analysed.checked, &target).unwrap(), [""; 0]);
    let started = post(connection, "/v1/restore/start", start_request(&analysed.checked, NonZeroU64::MIN)).await;
    let StartedRestore { attempt } = serde_json::from_slice(&started).unwrap();
    let (mut reader, mut input) = (BackupReader::new(true), file);
    let cluster = target_cluster(node);
    while let Some(keys) = reader.read_keys(&mut input).unwrap() {
        let mut loader = KeyLoader::of_whole_keys(&cluster, BatchSender::WholeRestore { attempt });
        for stored in &keys.keys {
            loader.store(stored, LogTime(node.wall_ms())).await.unwrap();
        }
        loader.flush().await.unwrap();
    }
    let settings = crate::load::cluster::settings_of(&analysed.checked, ReleaseVersion::LATEST).unwrap();
    post(connection, "/v1/restore/finish", finish_request(&analysed.checked, &settings, attempt)).await;
}

/// Returns the content and deadline of each key that lives at `now`.
fn keys_of(mut file: &[u8], now: LogTime) -> KeyContents {
    let (mut reader, mut keys) = (BackupReader::new(true), BTreeMap::new());
    while let Some(next) = reader.read_keys(&mut file).unwrap() {
        keys.extend(next.keys.iter().filter_map(|it| live_key(it, now)));
    }
    keys
}

fn live_key(stored: &StoredKeyValue, now: LogTime) -> Option<(KeyName, (KeyContent, Option<LogTime>))> {
    let mut content = stored.content().without_expired(now);
    // A claim is a client's, whose CAS value means nothing elsewhere. It must end, or nobody would replace the item.
    if let KeyContent::Value(value) = &mut content {
        *value = value.clone().with_metadata(value.metadata().restored());
    }
    stored.exists_at(now).then(|| ((stored.db(), Bytes::copy_from_slice(stored.key())), (content, stored.deadline())))
}

async fn assert_has_keys_of(connection: &HttpTestConnection, node: &Node, file: &[u8]) {
    let (own, now) = (request(connection, "GET /v1/backup", "").await, LogTime(node.wall_ms()));
    assert_same_keys(&keys_of(file, now), &keys_of(&own, now));
}

fn assert_same_keys(expected: &KeyContents, found: &KeyContents) {
    for key in expected.keys().chain(found.keys()) {
        let (expected, found) = (expected.get(key), found.get(key));
        assert!(
            expected == found,
            "{:.80}\n{:.2000}\n{:.2000}",
            format!("{key:?}"),
            format!("{expected:?}"),
            format!("{found:?}")
        );
    }
}

/// Each simulated node starts at the same time.
async fn wait_until(node: &Node, wall_ms: u64) {
    sleep(Duration::from_millis(wall_ms.saturating_sub(node.wall_ms()))).await;
}

#[test]
fn whatever_the_declared_commands_store_is_equal_after_a_restore_and_after_an_import() {
    let seed = steadfast_sim::test_seed();
    println!("seed {seed}");
    let (mut backup, mut export, mut taken_at_ms) = Default::default();
    run_test_without_token(1, async |connection, node| {
        Box::pin(workload::run(&node, seed)).await;
        sleep(Duration::from_secs(2)).await;
        (backup, export) =
            (request(connection, "GET /v1/backup", "").await, request(connection, "GET /v1/export", "").await);
        taken_at_ms = node.wall_ms();
        let end: Value =
            serde_json::from_slice(export.trim_ascii_end().rsplit(|it| *it == b'\n').next().unwrap()).unwrap();
        assert_eq!(end["end"]["keys"], keys_of(&backup, LogTime(taken_at_ms)).len());
    });
    run_test_without_token(3, async |connection, node| {
        wait_until(&node, taken_at_ms).await;
        restore(connection, &node, &backup).await;
        assert_has_keys_of(connection, &node, &backup).await;
        assert_eq!(node.settings().libraries().by_name.len(), 1);
    });
    // As a user restores who is no administrator.
    run_test_without_token(3, async |connection, node| {
        wait_until(&node, taken_at_ms).await;
        let (mut reader, mut input) = (BackupReader::new(true), &backup[..]);
        while let Some(keys) = reader.read_keys(&mut input).unwrap() {
            for body in import_bodies(&keys.keys, keys.now) {
                request(connection, "POST /v1/import?first_line=2", str::from_utf8(&body).unwrap()).await;
            }
        }
        assert_has_keys_of(connection, &node, &backup).await;
    });
    run_test_without_token(2, async |connection, node| {
        wait_until(&node, taken_at_ms).await;
        request(connection, "POST /v1/import", str::from_utf8(&export).unwrap()).await;
        assert_has_keys_of(connection, &node, &backup).await;
    });
}

#[test]
fn a_stream_that_reports_a_copy_is_as_far_behind_but_not_overdue() {
    run_test_without_token(1, async |connection, node| {
        let mark_ms = node.wall_ms() - 120_000;
        for (taken_at_ms, copying) in [(mark_ms, false), (0, true)] {
            let report = json!({ "kind": "stream", "place": "/a", "keep_ms": null, "taken_at_ms": taken_at_ms, "copying": copying });
            post(connection, "/v1/jobs", report).await;
            let job = node.admin().jobs().remove(0);
            assert_eq!((job.record.protects_until, job.is_overdue), (LogTime(mark_ms), !copying));
        }
    });
}

#[test]
fn a_backup_after_the_deletion_of_small_keys_is_less_than_half_as_large() {
    run_test_without_token(1, async |connection, _| {
        let (mut store, mut delete) = (vec!["MSET".to_owned()], vec!["DEL".to_owned()]);
        for number in 0..500 {
            store.extend([format!("setting{number}"), "1".to_owned()]);
            delete.push(format!("setting{number}"));
        }
        post(connection, "/v1/command", store).await;
        let before = request(connection, "GET /v1/backup", "").await;
        post(connection, "/v1/command", delete).await;
        assert!(2 * request(connection, "GET /v1/backup", "").await.len() < before.len());
    });
}

#[test]
fn a_restore_brings_back_the_notification_setting() {
    let (mut backup, flags) = (Bytes::new(), NotifyFlags::parse(b"Ex").unwrap());
    run_test_without_token(1, async |connection, node| {
        node.events().set_notify_flags(flags, deadline()).await.unwrap();
        backup = request(connection, "GET /v1/backup", "").await;
    });
    run_test_without_token(1, async |connection, node| {
        restore(connection, &node, &backup).await;
        assert_eq!(node.events().notify_flags(), flags);
    });
}

#[test]
fn ephemeral_key_is_left_out_although_a_field_has_expired_since_its_last_write() {
    let mut backup = Bytes::new();
    run_test_without_token(2, async |connection, _| {
        let session: Value = serde_json::from_slice(&request(connection, "POST /v1/sessions", "").await).unwrap();
        let ephemeral = format!("/v1/command?session={}", session["id"]);
        post(connection, "/v1/command", ["SET", "lasting", "1"]).await;
        post(connection, &ephemeral, ["HSET", "member", "a", "1"]).await;
        post(connection, &ephemeral, ["HSETEX", "member", "PX", "500", "FIELDS", "1", "b", "2"]).await;
        sleep(Duration::from_secs(2)).await;
        backup = request(connection, "GET /v1/backup", "").await;
    });
    assert_eq!(describe(&analyse(&mut &backup[..], LogTime(0)).unwrap().checked, None).keys, 2);
    assert_eq!(Vec::from_iter(keys_of(&backup, LogTime(0)).into_keys()), [(Database::ZERO, "lasting".into())]);
}

/// Release 0.3.0 wrote this file, and could not restore it: a stream has `XCFGSET`, `XADD IDMP` and a pending entry.
#[test]
fn backup_of_release_0_3_with_producers_restores() {
    let file = include_bytes!("0.3.0-producers.backup");
    run_test_without_token(2, async |connection, node| {
        restore(connection, &node, file).await;
        assert_has_keys_of(connection, &node, file).await;
        let info = post(connection, "/v1/command", ["XINFO", "STREAM", "orders"]).await;
        let info = str::from_utf8(&info).unwrap();
        assert!(info.contains(r#""idmp-duration",86400"#) && info.contains(r#""iids-tracked",2"#), "{info}");
    });
}

/// A cluster with these shards on one node.
fn target(shards: u16, memory_bytes_max: u64) -> RestoreTarget {
    let width = Slot::COUNT / shards;
    let shard = |at: u16| Shard {
        id: u32::from(at) + 1,
        slots: vec![(at * width, (at + 1) * width - 1)],
        replicas: vec![1],
        leader: None,
        age_ms: None,
    };
    let routing = Routing { shards: (0..shards).map(shard).collect(), ..Routing::default() };
    RestoreTarget { obstacle: None, routing, memory_limits: vec![(1, memory_bytes_max)] }
}

#[test]
fn what_does_not_fit_or_will_be_evicted_is_said_beforehand() {
    run_test_without_token(1, async |connection, node| {
        let (name, prefix, policy) = ("cart".to_owned(), "cart:".to_owned(), Some(EvictionPolicy::AllKeysLru));
        let cart = NamespaceConfig { name, prefix, quota_bytes: Some(2 << 20), policy, ..NamespaceConfig::default() };
        node.settings().edit_namespaces(&|table| table.set(cart.clone()), deadline()).await.unwrap().unwrap();
        node.settings().set_eviction_policy(EvictionPolicy::AllKeysLru, deadline()).await.unwrap();
        post(connection, "/v1/command", json!(["SETRANGE", "cart:1", 3 << 19, "x"])).await;
        let mut analysed = analyse(&mut &request(connection, "GET /v1/backup", "").await[..], LogTime(0)).unwrap();
        let refused = Err("n1, whose memory_max is 1.4MiB, gets 1.5MiB: 1.5MiB in s1");
        for (limit_before, target, expected) in [
            (Some(vec![]), target(1, 2 << 20), Ok("")),
            (Some(vec![]), target(1, 1_450 << 10), refused),
            (Some(vec![(NodeId(1), 2 << 20)]), target(1, 1_450 << 10), refused),
            (None, target(1, 1_450 << 10), Ok("may evict about 108KiB")),
            (None, target(1, 1 << 20), Err("memory_max is 1.0MiB")),
            (Some(vec![(NodeId(1), 1 << 20)]), target(1, 1 << 20), Ok("may evict about 528KiB")),
            // A shard borrows what it lacks of a namespace's quota.
            (None, target(2, 2 << 20), Ok("")),
        ] {
            analysed.checked.summary.memory_limits = limit_before;
            let found = analysed.footprint.check_room(&analysed.checked, &target);
            let found = found.map(|notes| notes.concat()).map_err(|error| error.to_string());
            let is_right = match (&found, expected) {
                (Ok(found), Ok(words)) | (Err(found), Err(words)) => {
                    found.contains(words) && found.is_empty() == words.is_empty()
                }
                (Ok(_), Err(_)) | (Err(_), Ok(_)) => false,
            };
            assert!(is_right, "{found:?}, not {expected:?}");
        }
    });
}
