//! Redis Sentinel's view of the cluster, which lets a plain client outlive its node (decision 22).
//!
//! Every node is a Sentinel, and names as the master the leader of the first shard, so that all agree. Any node
//! accepts every command, so this is only a hint, and while there is no leader a node names itself. A node that cannot
//! reach a quorum names none, and clients ask the next one.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use steadfast_codec::types::NodeId;
use steadfast_raft::service::Node;
use steadfast_raft::sys::runtime::spawn;
use steadfast_state::permissions::SWITCH_MASTER_CHANNEL;
use tokio::time::{Instant, sleep};

use super::cluster::split_host_port;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a master that does not lead goes unannounced, so that an election moves clients once.
const ELECTION_WAIT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct Sentinel {
    node: Node,
    /// The master name that clients ask for.
    pub(super) name: String,
    /// Whether a client has sent `SENTINEL`.
    was_asked: AtomicBool,
}

/// A node with a plain Redis port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SentinelInstance {
    pub(super) node: NodeId,
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) is_local: bool,
    pub(super) is_up: bool,
}

/// What this node knows at one moment.
#[derive(Clone, Debug, Default)]
pub(super) struct SentinelView {
    pub(super) instances: Vec<SentinelInstance>,
    pub(super) master: Option<SentinelInstance>,
    is_master_leader: bool,
    /// How many of the first shard's replicas are a majority.
    pub(super) quorum: usize,
}

impl Sentinel {
    /// Advertises this node's `host:port` to its peers, and announces changes for as long as the result lives.
    pub(super) fn start(node: &Node, name: &str, address: &str) -> Arc<Self> {
        node.advertise_redis_address(address.to_owned());
        let sentinel = Arc::new(Self { node: node.clone(), name: name.to_owned(), was_asked: AtomicBool::new(false) });
        drop(spawn(announce_changes(Arc::downgrade(&sentinel))));
        sentinel
    }

    pub(super) fn view_for_client(&self) -> SentinelView {
        self.was_asked.store(true, Relaxed);
        self.view()
    }

    fn view(&self) -> SentinelView {
        let Some(route) = self.node.first_shard_route() else { return SentinelView::default() };
        let nodes = self.node.redis_nodes();
        let quorum = route.replicas.len() / 2 + 1;
        let has_quorum = quorum <= nodes.iter().filter(|it| it.is_up && route.replicas.contains(&it.node)).count();
        let instances = nodes.iter().filter_map(|it| {
            let (host, port) = split_host_port(it.address.as_ref()?)?;
            Some(SentinelInstance {
                node: it.node,
                host: host.to_owned(),
                port,
                is_local: it.is_local,
                is_up: it.is_up,
            })
        });
        let instances: Vec<_> = instances.collect();
        let is_leader = |it: &SentinelInstance| Some(it.node) == route.leader;
        let usable = instances.iter().filter(|it| has_quorum && it.is_up);
        let master = usable.max_by_key(|it| (is_leader(it), it.is_local)).cloned();
        SentinelView { is_master_leader: master.as_ref().is_some_and(is_leader), instances, master, quorum }
    }

    /// Publishes an event at this node, if it has Sentinel clients: an application that subscribes to `*` expects none.
    fn publish(&self, channel: &[u8], event: &str) {
        if self.was_asked.load(Relaxed) || self.node.has_local_subscriber(SWITCH_MASTER_CHANNEL) {
            self.node.publish_locally(channel, event.as_bytes());
        }
    }

    fn publish_about_replica(&self, channel: &[u8], replica: &SentinelInstance, master: &SentinelInstance) {
        let SentinelInstance { host, port, .. } = replica;
        self.publish(
            channel,
            &format!("slave {host}:{port} {host} {port} @ {} {} {}", self.name, master.host, master.port),
        );
    }
}

async fn announce_changes(sentinel: Weak<Sentinel>) {
    let (mut announced, mut before, mut led_at) = (None::<SentinelInstance>, Vec::new(), Instant::now());
    while let Some(sentinel) = sentinel.upgrade() {
        let view = sentinel.view();
        if view.is_master_leader {
            led_at = Instant::now();
        }
        if let Some(master) = view.master.filter(|_| view.is_master_leader || ELECTION_WAIT <= led_at.elapsed()) {
            if let Some(old) = announced.filter(|old| *old != master) {
                let event = format!("{} {} {} {} {}", sentinel.name, old.host, old.port, master.host, master.port);
                sentinel.publish(SWITCH_MASTER_CHANNEL, &event);
                // node-redis looks for the master after this event, not the one above.
                sentinel.publish_about_replica(b"+slave", &old, &master);
            }
            for changed in view.instances.iter().filter(|it| **it != master && !before.contains(*it)) {
                let is_known = before.iter().any(|it: &SentinelInstance| it.node == changed.node);
                let channel = match (changed.is_up, is_known) {
                    (false, _) => b"+sdown",
                    (true, true) => b"-sdown",
                    (true, false) => b"+slave",
                };
                sentinel.publish_about_replica(channel, changed, &master);
            }
            (announced, before) = (Some(master), view.instances);
        }
        drop(sentinel);
        sleep(POLL_INTERVAL).await;
    }
}
