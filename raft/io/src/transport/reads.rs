//! Connections for forwarded reads, one for each thread, so that those reads need not pass through the main thread at
//! either end (decision 8).
//!
//! ```text
//!   thread 0 ==== all requests ====> thread 0
//!   thread 1 ==== its reads =======> any other thread
//!   thread 2 ==== its reads =======> any other thread
//! ```
//!
//! Such a connection is dialled when its thread first forwards a read. While it is not open, or full, reads take the
//! connection for all requests. That one alone tells whether the peer is reachable.

use std::sync::Arc;

use steadfast_codec::{Feature, limits};
use steadfast_sys::runtime::AbortOnDrop;
use tokio::time::sleep;

use super::connect::{self, PeerConnectError};
use super::hello::ConnectionPurpose;
use super::peer_state::PeerState;
use super::{PeerTransportInner, outbound};

/// Spawns a task for each of a peer's read links, on the thread that uses it.
pub(super) fn spawn_diallers(inner: &Arc<PeerTransportInner>, peer: &Arc<PeerState>) -> Vec<AbortOnDrop<()>> {
    let spawn = |index| inner.threads.spawn_on(index + 1, dial_on_demand(Arc::clone(inner), Arc::clone(peer), index));
    (0..peer.read_links.len()).map(spawn).map(AbortOnDrop).collect()
}

async fn dial_on_demand(inner: Arc<PeerTransportInner>, peer: Arc<PeerState>, index: usize) {
    let read_link = &peer.read_links[index];
    loop {
        read_link.wanted.notified().await;
        let is_within_limit = (index + 1) * inner.peer_states.load().len() <= limits::READ_CONNECTIONS_MAX;
        if is_within_limit && peer.has(Feature::ReadConnections) {
            let end = match connect::connect_to_peer(&inner, &peer, ConnectionPurpose::Reads).await {
                Ok(connection) => {
                    let _opened = read_link.link.open();
                    outbound::serve_outbound(&inner, &peer, &read_link.link, connection).await
                }
                Err(PeerConnectError { cause, .. }) => cause,
            };
            tracing::debug!(peer = %peer.node, %end, "no connection for reads");
        }
        sleep(limits::RECONNECT_BACKOFF_MAX).await;
    }
}
