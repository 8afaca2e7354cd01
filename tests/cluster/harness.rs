//! Three nodes that form a cluster.

use std::path::Path;

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use steadfast_cli::launch::block_until_ready;
use tempfile::TempDir;

use crate::http::{TestHttpClient, TestHttpResponse};
use crate::process::{NodeProcess, PROGRAM};
use crate::{PATIENCE, eventually};

/// Small segments, so that the log rotates and snapshots within seconds.
pub(crate) const SMALL: &str = "segment_bytes = \"16MiB\"\nsegments_max = 3\n";
// See exceptions.toml: long-election-timers.
/// The same for tests that count on their leader: a machine that stalls causes no election.
pub(crate) const STEADY: &str =
    "segment_bytes = \"16MiB\"\nsegments_max = 3\nelection_ms_min = 2000\nelection_ms_max = 2500\n";

/// As many clusters run as there are tests at once, except those that are timed or fill the machine.
static TURN: RwLock<()> = RwLock::new(());

/// The right to run a cluster.
#[derive(Debug)]
pub(crate) enum ClusterRunPermit {
    /// Beside others.
    Shared { _guard: RwLockReadGuard<'static, ()> },
    /// With the machine to itself.
    Alone { _guard: RwLockWriteGuard<'static, ()> },
}

/// Waits for the right to run a cluster beside others.
pub(crate) fn acquire_shared_permit() -> ClusterRunPermit {
    ClusterRunPermit::Shared { _guard: TURN.read() }
}

/// Waits until no other cluster runs, and keeps it so.
pub(crate) fn acquire_exclusive_permit() -> ClusterRunPermit {
    // Under nextest each test is a process, so the lock cannot keep the others out.
    if let Ok(group) = std::env::var("NEXTEST_TEST_GROUP") {
        assert_eq!(group, "alone", "list this test in .config/nextest.toml");
    }
    ClusterRunPermit::Alone { _guard: TURN.write() }
}

/// A cluster. Its processes and its files are removed when it is dropped.
#[derive(Debug)]
pub(crate) struct ProcessCluster {
    pub(crate) nodes: Vec<NodeProcess>,
    pub(crate) root: TempDir,
    _turn: ClusterRunPermit,
}

impl ProcessCluster {
    /// Starts three nodes, of no cluster yet.
    pub(crate) fn start(settings: &str) -> Self {
        Self::start_with_binary(Path::new(PROGRAM), settings)
    }

    /// The same, of another build.
    pub(crate) fn start_with_binary(program: &Path, settings: &str) -> Self {
        Self::start_binary_permitted(acquire_shared_permit(), program, settings)
    }

    /// Starts the nodes that `make` returns for a new directory.
    pub(crate) fn start_with_nodes(make: impl FnOnce(&Path) -> Vec<NodeProcess>) -> Self {
        Self::start_nodes_permitted(acquire_shared_permit(), make)
    }

    fn start_binary_permitted(turn: ClusterRunPermit, program: &Path, settings: &str) -> Self {
        let node = |root: &Path, n| {
            let mut node = NodeProcess::new(root, &format!("n{n}"), settings);
            program.clone_into(&mut node.program);
            node
        };
        Self::start_nodes_permitted(turn, |root| (1..=3).map(|n| node(root, n)).collect())
    }

    fn start_nodes_permitted(turn: ClusterRunPermit, make: impl FnOnce(&Path) -> Vec<NodeProcess>) -> Self {
        let root = tempfile::tempdir().expect("a temporary directory");
        let mut nodes = make(root.path());
        nodes.iter_mut().for_each(NodeProcess::start);
        let cluster = Self { nodes, root, _turn: turn };
        for node in &cluster.nodes {
            let lives = || node.responds_ok("/livez").then_some(()).ok_or("no answer at /livez");
            block_until_ready(&[&node.server], PATIENCE, lives).expect("the node lives");
        }
        cluster
    }

    /// Starts three nodes and bootstraps their cluster, with one shard beside the meta shard: most tests look at one.
    pub(crate) fn bootstrap(settings: &str) -> Self {
        Self::bootstrap_shards(settings, 1)
    }

    /// Starts three nodes and bootstraps their cluster, with this many shards beside the meta shard.
    pub(crate) fn bootstrap_shards(settings: &str, shards: u32) -> Self {
        Self::start(settings).into_bootstrapped(shards)
    }

    /// The same, and no other cluster runs beside it: for what is timed, or fills the machine.
    pub(crate) fn bootstrap_exclusive(settings: &str, shards: u32) -> Self {
        Self::start_binary_permitted(acquire_exclusive_permit(), Path::new(PROGRAM), settings).into_bootstrapped(shards)
    }

    /// Bootstraps a cluster from fresh nodes, with this many shards beside the meta shard.
    pub(crate) fn into_bootstrapped(self, shards: u32) -> Self {
        // A machine that stalls may interrupt it. A retry resumes it.
        eventually("the cluster is founded", || {
            let response = request_init_shards(&self.nodes[0], &self.peer_addresses(), shards);
            assert!(matches!(response.status, 200 | 201 | 503 | 504), "{}", response.text());
            (response.status < 300).then_some(())
        });
        self.wait_ready();
        self
    }

    pub(crate) fn peer_addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.peer.to_string()).collect()
    }

    pub(crate) fn request_init(&self, node: usize, peers: &[String]) -> TestHttpResponse {
        request_init(&self.nodes[node], peers)
    }

    /// Waits until all nodes that run are ready.
    #[track_caller]
    pub(crate) fn wait_ready(&self) {
        for node in self.nodes.iter().filter(|node| node.is_running()) {
            eventually("the node is ready", || node.responds_ok("/readyz").then_some(()));
        }
    }

    /// Waits until a node leads shard 1, and returns its index.
    #[track_caller]
    pub(crate) fn wait_for_leader(&self) -> usize {
        eventually("there is one leader", || {
            let views: Vec<_> = (0..self.nodes.len()).filter_map(|node| self.cluster_view(node)).collect();
            let leads = |view: &&serde_json::Value| view["shards"][1]["role"] == "leader";
            let mut leaders = views.iter().filter(leads);
            let leader = leaders.next().filter(|_| leaders.next().is_none())?;
            Some(usize::try_from(leader["node"].as_u64()?).expect("a small number") - 1)
        })
    }

    /// Returns the indexes of the nodes that do not lead shard 1.
    pub(crate) fn followers(&self) -> [usize; 2] {
        let leader = self.wait_for_leader();
        [(leader + 1) % 3, (leader + 2) % 3]
    }

    /// Returns what a node that runs knows of the cluster.
    pub(crate) fn cluster_view(&self, node: usize) -> Option<serde_json::Value> {
        let node = self.nodes.get(node).filter(|node| node.is_running())?;
        Some(node.client().send("GET", "/v1/cluster", &[], b"").ok()?.json())
    }

    pub(crate) fn client(&self, node: usize) -> TestHttpClient {
        self.nodes[node].client()
    }

    /// Stores a value, which must succeed in the end.
    #[track_caller]
    pub(crate) fn put(&self, node: usize, key: &str, value: &[u8]) {
        eventually("a write succeeds", || {
            let response = self.client(node).send("PUT", &format!("/v1/kv/{key}"), &[], value).ok()?;
            matches!(response.status, 200 | 201).then_some(())
        });
    }

    /// Reads a value linearizably, which must succeed in the end.
    #[track_caller]
    pub(crate) fn get(&self, node: usize, key: &str) -> Option<Vec<u8>> {
        let read = || {
            let sent = self.client(node).send("GET", &format!("/v1/kv/{key}"), &[], b"");
            let response = sent.map_err(|error| format!("{error:?}"))?;
            match response.status {
                200 => Ok(Some(response.body)),
                404 => Ok(None),
                503 => Err(response.text()),
                status => panic!("{status}: {}", response.text()),
            }
        };
        let node = &self.nodes[node];
        let read = block_until_ready(&[&node.server], PATIENCE, read);
        read.unwrap_or_else(|why| panic!("{key} cannot be read at {}: {why:?}", node.data.display()))
    }

    /// Waits until all replicas of each shard have applied as much, and checks that they are equal.
    #[track_caller]
    pub(crate) fn assert_replicas_equal(&self) {
        let view = (0..self.nodes.len()).find_map(|node| self.cluster_view(node)).expect("one runs");
        let shards = view["shards"].as_array().map_or(0, Vec::len);
        (0..shards).for_each(|shard| self.assert_shard_replicas_equal(shard));
    }

    #[track_caller]
    fn assert_shard_replicas_equal(&self, shard: usize) {
        let target = format!("/v1/shards/{shard}/hash");
        let hash = |mut client: TestHttpClient| {
            let response = client.send("GET", &target, &[], b"").ok()?;
            (response.status == 200).then(|| response.json())
        };
        eventually("all replicas have applied the same entries, and are equal", || {
            // All at once: a shard with sessions logs four entries a second, and on a busy machine one hash takes longer.
            let hashes: Vec<_> = std::thread::scope(|scope| {
                let clients = self.nodes.iter().map(NodeProcess::client);
                let requests: Vec<_> = clients.map(|client| scope.spawn(move || hash(client))).collect();
                requests.into_iter().map(|it| it.join().expect("a request does not panic")).collect::<Option<_>>()
            })?;
            if hashes.windows(2).any(|pair| pair[0]["applied"] != pair[1]["applied"]) {
                return None;
            }
            assert!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "they differ: {hashes:?}");
            Some(())
        });
    }
}

/// Asks a node to bootstrap a cluster with one shard beside the meta shard.
pub(crate) fn request_init(node: &NodeProcess, peers: &[String]) -> TestHttpResponse {
    request_init_shards(node, peers, 1)
}

/// Asks a node to bootstrap a cluster with this many shards beside the meta shard.
pub(crate) fn request_init_shards(node: &NodeProcess, peers: &[String], shards: u32) -> TestHttpResponse {
    try_request_init(node, peers, shards).expect("the node answers")
}

/// The same of a node that may be killed meanwhile.
pub(crate) fn try_request_init(
    node: &NodeProcess,
    peers: &[String],
    shards: u32,
) -> Result<TestHttpResponse, crate::http::TestHttpError> {
    let body = serde_json::json!({ "nodes": peers, "shards": shards }).to_string();
    let json = [("Content-Type", "application/json")];
    node.client().send("POST", "/v1/cluster/init", &json, body.as_bytes())
}
