//! Tells subscribers of the messages that ended with a node: at its next start, by the data directory's
//! [mark](steadfast_raft::node::directory::undelivered), or else at its removal.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_codec::types::NodeId;
use steadfast_raft::node::directory::DataDirectory;
use tokio::time::{Instant, sleep, timeout};

use super::PubSubBroker;

const UPKEEP_INTERVAL: Duration = Duration::from_millis(500);
/// How long a publisher waits for a disk that has stalled.
const MARK_TIMEOUT: Duration = Duration::from_millis(500);
/// How much earlier than this node a peer that is well may learn of its removal, and hang up.
const FAREWELL_TIME_MAX: Duration = Duration::from_millis(1_200);

#[derive(Debug)]
pub(super) struct UndeliveredMark {
    directory: Arc<DataDirectory>,
    /// When a publisher last went on without a peer's confirmation, unless all peers have caught up since.
    needed_at: Mutex<Option<Instant>>,
    is_on_disk: AtomicBool,
    /// Held while the file changes.
    turn: tokio::sync::Mutex<()>,
}

impl UndeliveredMark {
    pub(super) fn new(directory: &Arc<DataDirectory>) -> Arc<Self> {
        let is_on_disk = directory.has_lost_messages;
        let (directory, needed_at) = (Arc::clone(directory), Mutex::new(is_on_disk.then(Instant::now)));
        Arc::new(Self { directory, needed_at, is_on_disk: is_on_disk.into(), turn: Default::default() })
    }

    /// Sets the mark. A disk that fails does not stop publishing.
    pub(super) async fn set(&self) {
        *self.needed_at.lock() = Some(Instant::now());
        let write = async {
            let _turn = self.turn.lock().await;
            if !self.is_on_disk.load(Ordering::SeqCst) {
                self.directory.mark_undelivered_messages(true).await?;
                self.is_on_disk.store(true, Ordering::SeqCst);
            }
            std::io::Result::Ok(())
        };
        if let Err(error) = timeout(MARK_TIMEOUT, write).await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            tracing::debug!(%error, "the mark of undelivered messages is not on disk");
        }
    }

    async fn clear_if(&self, have_arrived: impl Fn(Instant) -> bool) {
        let _turn = self.turn.lock().await;
        if self.needed_at.lock().take_if(|at| have_arrived(*at)).is_some() {
            self.is_on_disk.store(false, Ordering::SeqCst);
            if let Err(error) = self.directory.mark_undelivered_messages(false).await {
                tracing::debug!(%error, "the mark of undelivered messages stays on disk");
            }
        }
    }
}

/// Tells the peers if the last process has lost messages, and clears the mark whenever they have caught up. Drops this
/// node's subscribers when a peer is removed that could not say what it still owed them.
pub(super) async fn run_mark_upkeep(channels: &PubSubBroker) {
    if channels.ctx.directory.has_lost_messages {
        let (lost_at, transport) = (Instant::now(), channels.ctx.transport());
        while !channels.numbers_messages() || transport.peers().is_empty() {
            sleep(UPKEEP_INTERVAL / 10).await;
        }
        channels.relay.report_loss(Some(lost_at), &transport.peers());
    }
    let mut unreachable = BTreeMap::new();
    loop {
        sleep(UPKEEP_INTERVAL).await;
        let transport = channels.ctx.transport();
        channels.relay.report_loss(None, &transport.peers());
        let is_lost =
            |(node, since): (&NodeId, &Instant)| transport.peer(*node).is_none() && FAREWELL_TIME_MAX < since.elapsed();
        if unreachable.iter().any(is_lost) {
            channels.registry.drop_subscribers_as_of(Instant::now(), |_| true);
        }
        let since = |node| (node, unreachable.get(&node).copied().unwrap_or_else(Instant::now));
        unreachable = transport.peers().iter().filter(|it| !it.is_connected()).map(|it| since(it.node_id())).collect();
        channels.undelivered.clear_if(|at| channels.relay.has_delivered_all_as_of(at)).await;
    }
}
