//! Redis Sentinel's view of the cluster, which lets a plain client outlive its node (decision 22).
//!
//! Every node is a Sentinel, and names the master that the cluster map has. It names none unless a
//! [majority](super::majority) confirms that map, so that clients ask the next node. Until all nodes run 0.4 the map has no
//! master, and the first shard's leader is named, as 0.3 does.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use steadfast_codec::types::NodeId;
use steadfast_service::Node;
use steadfast_state::commands::args::truncate_for_error;
use steadfast_state::failure::Failure;
use steadfast_state::permissions::SWITCH_MASTER_CHANNEL;
use steadfast_sys::runtime::spawn;
use tokio::time::{Instant, sleep};

use super::cluster::split_host_port;
use super::majority::MajorityWatch;

/// The commands of the Sentinel port, which are those of Redis Sentinel.
const COMMANDS: &[&str] = &[
    "ACL",
    "AUTH",
    "CLIENT",
    "COMMAND",
    "HELLO",
    "INFO",
    "PING",
    "PSUBSCRIBE",
    "PUNSUBSCRIBE",
    "QUIT",
    "ROLE",
    "SENTINEL",
    "SUBSCRIBE",
    "UNSUBSCRIBE",
];

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// For how many election timeouts a client's question waits for a master, so that a failover looks like a pause.
const TIMEOUTS_WAITED_MAX: u32 = 3;

#[derive(Debug)]
pub(super) struct Sentinel {
    node: Node,
    /// The master name that clients ask for.
    pub(super) name: String,
    /// The number of the Sentinel port, if that is open.
    pub(super) own_port: Option<u16>,
    /// Whether a client has sent `SENTINEL`.
    was_asked: AtomicBool,
    pub(super) majority: Arc<MajorityWatch>,
}

/// A node with a Redis port for clients that are not in cluster mode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SentinelInstance {
    pub(super) node: NodeId,
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) is_local: bool,
    pub(super) is_up: bool,
}

/// What this node, as a Sentinel, knows of the master and its replicas at one moment.
#[derive(Clone, Debug, Default)]
pub(super) struct SentinelView {
    pub(super) instances: Vec<SentinelInstance>,
    pub(super) master: Option<SentinelInstance>,
    /// Counts the masters so far.
    pub(super) epoch: u64,
    /// How many of the first shard's replicas are a majority.
    pub(super) quorum: usize,
}

/// Refuses a command that Redis Sentinel does not have.
pub(super) fn check_sentinel_command(name: &[u8]) -> Result<(), Failure> {
    // A page in a browser is disconnected by these two.
    if COMMANDS.iter().chain(&["POST", "HOST:"]).any(|it| name.eq_ignore_ascii_case(it.as_bytes())) {
        return Ok(());
    }
    let name = truncate_for_error(name);
    Err(format!("unknown command '{name}' on the Sentinel port; send it to the port of --redis").into())
}

impl Sentinel {
    /// Announces changes for as long as the result lives.
    pub(super) fn start(node: &Node, name: &str, own_port: Option<u16>, majority: Arc<MajorityWatch>) -> Arc<Self> {
        let was_asked = false.into();
        let sentinel = Arc::new(Self { node: node.clone(), name: name.to_owned(), own_port, was_asked, majority });
        drop(spawn(announce_changes(Arc::downgrade(&sentinel))));
        sentinel
    }

    /// Returns this node's Sentinel view, after a short wait if a master is likely to be named soon.
    pub(super) async fn view_for_client(&self) -> SentinelView {
        self.was_asked.store(true, Relaxed);
        let deadline = Instant::now() + TIMEOUTS_WAITED_MAX * self.node.tuning().election_max;
        loop {
            let view = self.view().unwrap_or_default();
            let is_hopeless = self.node.status().sends_clients_away() || self.node.cluster_id().is_none();
            if view.master.is_some() || is_hopeless || deadline <= Instant::now() {
                return view;
            }
            sleep(POLL_INTERVAL / 4).await;
        }
    }

    /// Returns what this node knows as a Sentinel. `None`: this node's cluster map may be out of date.
    pub(super) fn view(&self) -> Option<SentinelView> {
        let route = self.node.status().first_shard_route().filter(|_| self.majority.is_confirmed())?;
        let nodes = self.node.status().redis_nodes();
        let instances = nodes.iter().filter_map(|it| {
            let (host, port) = split_host_port(it.address.as_ref()?)?;
            Some(SentinelInstance {
                node: it.node,
                host: host.to_owned(),
                port,
                is_local: it.is_local,
                is_up: it.is_serving,
            })
        });
        let instances: Vec<_> = instances.collect();
        let recorded = self.node.status().sentinel_master();
        let mut serving = instances.iter().filter(|it| it.is_up);
        let master = match (recorded, route.leader) {
            (Some(master), _) => serving.find(|it| it.node == master.node),
            (None, Some(leader)) if instances.iter().any(|it| it.node == leader) => {
                serving.find(|it| it.node == leader)
            }
            (None, Some(_leader_without_port)) => serving.next(),
            (None, None) => None,
        };
        let (master, epoch) = (master.cloned(), recorded.map_or(0, |it| it.epoch));
        Some(SentinelView { instances, master, epoch, quorum: route.replicas.len() / 2 + 1 })
    }

    /// Publishes an event at this node, if it has Sentinel clients: an application that subscribes to `*` expects none.
    fn publish(&self, channel: &[u8], event: &str) {
        if self.was_asked.load(Relaxed) || self.node.events().has_local_subscriber(SWITCH_MASTER_CHANNEL) {
            self.node.events().publish_locally(channel, event.as_bytes());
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
    let (mut announced, mut before) = (None::<SentinelInstance>, Vec::new());
    while let Some(sentinel) = sentinel.upgrade() {
        let view = sentinel.view();
        // The others announce what happens meanwhile. Clients would drop working connections at a late event.
        announced.take_if(|_| view.is_none());
        let view = view.unwrap_or_default();
        if let Some(master) = view.master {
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
