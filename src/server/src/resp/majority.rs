//! Sends Redis clients to other nodes while this one cannot serve them (decision 22).
//!
//! Clients ask for their master again only once their connection ends, and nothing tells theirs from others. So a node
//! that has lost its majority, or is unfit, closes all connections that need one.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_raft::node::fitness::Fitness;
use steadfast_service::Node;
use steadfast_sys::runtime::spawn;
use tokio::time::{Instant, sleep, sleep_until};

use super::clients::RedisClientRegistry;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// For how many election timeouts a node may miss its majority. An election takes up to two.
const TIMEOUTS_UNCONFIRMED_MAX: u32 = 5;
/// How often a node without a majority closes the subscribed and blocked connections made since it last did so.
const CLOSE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct MajorityWatch {
    node: Node,
    /// The clients of each port that is watched.
    ports: Mutex<Vec<Arc<RedisClientRegistry>>>,
    /// When a majority last confirmed this node's cluster map.
    confirmed_at: Mutex<Option<Instant>>,
}

impl MajorityWatch {
    /// Watches for as long as the result lives.
    pub(crate) fn start(node: &Node) -> Arc<Self> {
        let watch = Arc::new(Self { node: node.clone(), ports: Mutex::default(), confirmed_at: Mutex::default() });
        drop(spawn(watch_majority(Arc::downgrade(&watch))));
        drop(spawn(close_clients_when_unfit(Arc::downgrade(&watch))));
        watch
    }

    pub(super) fn add_port(&self, clients: &Arc<RedisClientRegistry>) {
        self.ports.lock().push(Arc::clone(clients));
    }

    /// Whether a majority has confirmed this node's cluster map lately.
    pub(super) fn is_confirmed(&self) -> bool {
        self.confirmed_at.lock().is_some_and(|at| at.elapsed() < self.patience())
    }

    pub(super) fn unconfirmed_max(&self) -> Duration {
        TIMEOUTS_UNCONFIRMED_MAX * self.node.tuning().election_max
    }

    /// Returns for how long this node may miss its majority. Slow disks and links make an election take longer.
    fn patience(&self) -> Duration {
        self.unconfirmed_max() + 3 * (self.node.status().election_timeout() - self.node.tuning().election_max)
    }

    fn for_each_port(&self, act: impl Fn(&RedisClientRegistry)) {
        self.ports.lock().iter().for_each(|clients| act(clients));
    }
}

/// Keeps having a majority confirm this node's cluster map, and sends clients away while that fails.
async fn watch_majority(watch: Weak<MajorityWatch>) {
    let (mut failed_for, mut closed_at) = (Duration::ZERO, None::<Instant>);
    while let Some(watch) = watch.upgrade() {
        let (node, started) = (&watch.node, Instant::now());
        let timeout = node.status().election_timeout();
        if node.settings().confirm_latest(started + timeout).await.is_ok() {
            (*watch.confirmed_at.lock(), failed_for, closed_at) = (Some(started), Duration::ZERO, None);
            node.status().set_cut_off(false);
            sleep_until(started + node.tuning().election_max).await;
            continue;
        }
        sleep_until(started + POLL_INTERVAL / 2).await;
        if node.cluster_id().is_some() {
            // A process that was paused has not tried for that long.
            failed_for += started.elapsed().min(timeout);
        }
        if watch.patience() <= failed_for && closed_at.is_none_or(|at| CLOSE_INTERVAL <= at.elapsed()) {
            node.status().set_cut_off(true);
            if closed_at.replace(Instant::now()).is_none() {
                tracing::warn!(
                    "this node cannot keep up with a majority, so it closes the Redis connections that need one"
                );
                watch.for_each_port(RedisClientRegistry::close_users_of_majority);
            } else {
                watch.for_each_port(RedisClientRegistry::close_waiting);
            }
        }
    }
}

/// Closes the connections once each time that this node becomes unfit. It still serves those who know no other node.
async fn close_clients_when_unfit(watch: Weak<MajorityWatch>) {
    let mut was_unfit = false;
    while let Some(watch) = watch.upgrade() {
        let status = watch.node.status();
        let is_unfit = matches!(status.fitness(), Fitness::Unfit(_)) && status.sends_clients_away();
        if is_unfit && !was_unfit {
            // Until the other nodes have heard of it, they would send the clients back.
            let delay = status.election_timeout();
            watch.for_each_port(|clients| clients.announce_closing(delay));
            sleep(delay).await;
            // A node that the others need is fit again as soon as its fault has ended.
            if status.sends_clients_away() {
                watch.for_each_port(RedisClientRegistry::close_users_of_majority);
            }
        }
        was_unfit = is_unfit;
        drop(watch);
        sleep(POLL_INTERVAL).await;
    }
}
