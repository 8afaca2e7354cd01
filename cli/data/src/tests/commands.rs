//! Whole commands, run against clusters of one simulated node.

use std::cell::Cell;

use futures_util::{StreamExt, stream};
use rand::RngExt;
use steadfast_client::api::backup::FOLLOW_PATH;
use steadfast_client::api::units::format_size;
use steadfast_raft::node::{NodeConfig, NodeTuning};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::*;
use crate::simulated::{SimulatedProcess, run_command};

const VALUE_BYTES: usize = 100_000;

/// A cluster's host name, its node, and a connection to that.
type ServedCluster<'a> = (&'static str, &'a Node, &'a HttpTestConnection);

#[derive(Debug)]
struct CommandProcess {
    clock: Node,
    requests: mpsc::Sender<(Request, oneshot::Sender<Response>)>,
}

impl Transport for CommandProcess {
    fn send(&self, request: Request) -> oneshot::Receiver<Response> {
        let (waiter, response) = oneshot::channel();
        assert!(self.requests.try_send((request, waiter)).is_ok());
        response
    }
}

impl SimulatedProcess for CommandProcess {
    fn wall_ms(&self) -> u64 {
        self.clock.wall_ms()
    }

    fn random_number(&self) -> u64 {
        steadfast_sys::runtime::task_rng().random()
    }

    fn say(&self, text: &str) {
        println!("{text}");
    }
}

/// Runs a test with the clusters `m1` and `m2`, of which the second has these settings.
fn with_two_clusters(settings: NodeTuning, test: impl AsyncFnOnce([ServedCluster<'_>; 2])) {
    steadfast_sim::simulate(
        7,
        Box::pin(async {
            let (network, mut nodes) = (SimNetwork::new(7), Vec::new());
            let machines = ["m1", "m2"].map(|host| (host, SimMachine::new(host, SimDisk::new(7))));
            for ((host, machine), settings) in machines.iter().zip([NodeTuning::default(), settings]) {
                let io = machine.start_process(&network).await.unwrap();
                let node = Node::start(NodeConfig { settings, ..machine.node_config() }, io).await.unwrap();
                let request = BootstrapRequest { nodes: vec![peer_address(host)], shards: Some(1), replicas: 3 };
                node.admin().init_cluster(request, deadline()).await.unwrap();
                nodes.push(node);
            }
            let with_first = async |first: &HttpTestConnection| {
                let with_second = async |second: &HttpTestConnection| {
                    Box::pin(test([("m1", &nodes[0], first), ("m2", &nodes[1], second)])).await;
                };
                HttpTestConnection::run_without_login(nodes[1].clone(), with_second).await;
            };
            HttpTestConnection::run_without_login(nodes[0].clone(), with_first).await;
        }),
    );
}

/// Runs a command. `before_step` sees each step of a replicator with its host, before the node does.
async fn run_line(
    clusters: [ServedCluster<'_>; 2],
    line: &str,
    before_step: impl AsyncFn(&str, &FollowRequest),
) -> Result<(), String> {
    let (sender, mut requests) = mpsc::channel(1_024);
    let process = Arc::new(CommandProcess { clock: clusters[0].1.clone(), requests: sender });
    let before_step = &before_step;
    let serve = |(request, waiter): (Request, oneshot::Sender<Response>)| async move {
        let (url, body) = (request.url(), request.body().and_then(|it| it.as_bytes()).unwrap_or_default());
        let (host, node, connection) = clusters.into_iter().find(|it| url.host_str() == Some(it.0)).unwrap();
        // The connection takes only text.
        let response = if url.path() == FOLLOW_PATH {
            let step = FollowRequest::from_message(Bytes::copy_from_slice(body)).unwrap();
            before_step(host, &step).await;
            http::Response::new(node.admin().follow(step, deadline()).await.unwrap().to_bytes())
        } else {
            let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
            let line = format!("{} {}{query}", request.method(), url.path());
            let (head, body) = connection.send_request(None, &line, str::from_utf8(body).unwrap()).await.into_parts();
            http::Response::from_parts(head, body.collect().await.unwrap().to_bytes())
        };
        drop(waiter.send(response.into()));
    };
    let words = Vec::from_iter(line.split(' '));
    tokio::select! {
        biased;
        ended = run_command(process, &words) => ended,
        () = stream::poll_fn(|context| requests.poll_recv(context)).for_each_concurrent(None, serve) => unreachable!("the command has the sender"),
    }
}

/// Stores about 1.5 MiB, without a TTL.
async fn fill(connection: &HttpTestConnection) {
    for number in 0..16 {
        post(connection, "/v1/command", json!(["SET", number, "v".repeat(VALUE_BYTES)])).await;
    }
}

#[test]
fn a_restore_counts_what_the_cluster_will_borrow_under_the_backups_policy() {
    let settings = NodeTuning { memory_bytes_max: Some(1 << 20), lendable_bytes: 1 << 20, ..NodeTuning::default() };
    with_two_clusters(settings, async |clusters| {
        let [(_, source, connection), (_, target, _)] = clusters;
        fill(connection).await;
        let file = tempfile::NamedTempFile::new().unwrap();
        let line = format!("--quiet --endpoint http://m2:7301 restore {}", file.path().display());
        for (policy, fits) in [(EvictionPolicy::VolatileLru, false), (EvictionPolicy::AllKeysLru, true)] {
            source.settings().set_eviction_policy(policy, deadline()).await.unwrap();
            std::fs::write(file.path(), request(connection, "GET /v1/backup", "").await).unwrap();
            match Box::pin(run_line(clusters, &line, async |_: &str, _: &FollowRequest| {})).await {
                Ok(()) => assert!(fits, "{policy} can give nothing back"),
                Err(said) => assert!(!fits && said.contains("does not fit"), "{policy}: {said}"),
            }
        }
        sleep(Duration::from_secs(5)).await;
        assert!(16 * VALUE_BYTES as u64 <= target.status().data_bytes(), "nothing is evicted");
    });
}

/// An archive's whole backup may date from before an upgrade, since which small keys count less.
#[test]
fn a_restore_counts_the_keys_of_an_earlier_release_as_the_cluster_will() {
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/released/0.4.0-stream");
    let unhindered = async |_: &str, _: &FollowRequest| {};
    let line = format!("--quiet --endpoint http://m2:7301 restore {archive}");
    let held_bytes = Cell::new(0);
    with_two_clusters(NodeTuning::default(), async |clusters| {
        assert_eq!(Box::pin(run_line(clusters, &line, unhindered)).await, Ok(()));
        held_bytes.set(clusters[1].1.status().data_bytes());
    });
    let settings = NodeTuning { memory_bytes_max: Some(held_bytes.get() / 2), ..NodeTuning::default() };
    with_two_clusters(settings, async |clusters| {
        for (line, verb) in [(line.clone(), "gets"), (format!("{line} --yes --prefix="), "would hold")] {
            let refusal = Box::pin(run_line(clusters, &line, unhindered)).await.unwrap_err();
            assert!(
                refusal.contains(&format!("{verb} {}", format_size(held_bytes.get()))),
                "{held_bytes:?}: {refusal}"
            );
        }
    });
}

#[test]
fn a_switch_keeps_its_mark_and_so_copies_no_keys_while_closed() {
    let (is_closed, copied_bytes) = (Cell::new(false), Cell::new(0));
    with_two_clusters(NodeTuning::default(), async |clusters| {
        let source = clusters[0].2;
        fill(source).await;
        // The switch ends it.
        request(source, "POST /v1/sessions?ttl=10m", "").await;
        let line = "--quiet --endpoint http://m1:7301 stream --to http://m2:7301";
        let stream = Box::pin(run_line(clusters, line, async |_: &str, _: &FollowRequest| {}));
        timeout(Duration::from_secs(10), stream).await.unwrap_err();
        let before_step = async |host: &str, step: &FollowRequest| {
            if matches!(step, FollowRequest::HandOver(_)) && !is_closed.replace(true) {
                // A shard keeps eight marks.
                for _ in 0..8 {
                    post(source, "/v1/backup/changes", json!({ "previous": null, "is_whole": true })).await;
                }
            } else if matches!(step, FollowRequest::End(_) | FollowRequest::EndAt { .. }) {
                is_closed.set(false);
            } else if host == "m2" && is_closed.get() {
                copied_bytes.set(copied_bytes.get() + step.to_message().len());
            }
        };
        Box::pin(run_line(clusters, &format!("{line} --cut-over"), before_step)).await.unwrap();
    });
    assert!(copied_bytes.get() < VALUE_BYTES, "a switch copies no keys while neither cluster takes writes");
}

#[test]
fn a_switch_ends_the_ephemeral_keys_of_the_former_source_with_their_sessions() {
    with_two_clusters(NodeTuning::default(), async |clusters| {
        let source = clusters[0].2;
        let session = request(source, "POST /v1/sessions?ttl=10m", "").await;
        let ephemeral = format!("/v1/command?session={}", serde_json::from_slice::<Value>(&session).unwrap()["id"]);
        // Enough keys for a tree with branches, of which only some have an ephemeral key.
        let pairs = (0..1_000).flat_map(|number| [number.to_string(), "lasting".to_owned()]);
        post(source, "/v1/command", Vec::from_iter(std::iter::once("MSET".to_owned()).chain(pairs))).await;
        post(source, &ephemeral, ["SET", "500", "alive"]).await;
        post(source, &ephemeral, ["HSET", "member", "state", "alive"]).await;
        let line = "--quiet --endpoint http://m1:7301 stream --to http://m2:7301";
        let stream = Box::pin(run_line(clusters, line, async |_: &str, _: &FollowRequest| {}));
        timeout(Duration::from_secs(10), stream).await.unwrap_err();
        let keys_at_opening = Cell::new(None);
        let before_step = async |_: &str, step: &FollowRequest| {
            if matches!(step, FollowRequest::End(_) | FollowRequest::EndAt { .. }) {
                keys_at_opening.set(clusters[0].1.keys().count_keys(Database::ZERO, deadline()).await.ok());
            }
        };
        Box::pin(run_line(clusters, &format!("{line} --cut-over"), before_step)).await.unwrap();
        assert_eq!(keys_at_opening.get(), Some(999), "they are gone before the standby can grant them anew");
        assert_eq!(clusters[1].1.keys().count_keys(Database::ZERO, deadline()).await, Ok(999));
    });
}

#[test]
fn a_switch_whose_mark_is_dropped_after_catching_up_copies_the_keys_before_it_closes() {
    let (has_caught_up, is_dropped, is_closed) = (Cell::new(false), Cell::new(false), Cell::new(false));
    let copied_bytes = Cell::new(0);
    with_two_clusters(NodeTuning::default(), async |clusters| {
        let source = clusters[0].2;
        fill(source).await;
        let line = "--quiet --endpoint http://m1:7301 stream --to http://m2:7301";
        let stream = Box::pin(run_line(clusters, line, async |_: &str, _: &FollowRequest| {}));
        timeout(Duration::from_secs(10), stream).await.unwrap_err();
        let before_step = async |host: &str, step: &FollowRequest| {
            if host == "m1" && has_caught_up.get() && !is_dropped.replace(true) {
                for _ in 0..8 {
                    post(source, "/v1/backup/changes", json!({ "previous": null, "is_whole": true })).await;
                }
            }
            has_caught_up.set(has_caught_up.get() || matches!(step, FollowRequest::Report(_)));
            if matches!(step, FollowRequest::HandOver(_) | FollowRequest::End(_) | FollowRequest::EndAt { .. }) {
                is_closed.set(host == "m1");
            } else if host == "m2" && is_closed.get() {
                copied_bytes.set(copied_bytes.get() + step.to_message().len());
            }
        };
        Box::pin(run_line(clusters, &format!("{line} --cut-over"), before_step)).await.unwrap();
    });
    assert!(is_dropped.get() && copied_bytes.get() < VALUE_BYTES, "{} bytes while closed", copied_bytes.get());
}
