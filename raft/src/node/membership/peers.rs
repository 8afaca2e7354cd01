//! Finding the others again when they are not where they were.
//!
//! One that has moved says so to those that it reaches, and they tell the rest ([`transport::exchange`]). Where
//! all have moved nobody reaches anybody. So a node that misses a peer asks at the places that its operator
//! named: its seeds. Each may be any node, this one included, or a name that leads to several. Who answers
//! there says which node it is.
//!
//! [`transport::exchange`]: crate::transport::exchange

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::Inner;
use crate::net::Address;
use crate::types::NodeId;

/// Time between two looks, while the same peers are missed doubled up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// Asks the seeds while a peer is missed, for ever.
pub(super) async fn run(inner: Arc<Inner>) {
    if inner.config.seeds.is_empty() {
        return;
    }
    let (mut pause, mut missed) = (PAUSE_MIN, BTreeSet::new());
    loop {
        sleep(pause).await;
        let now = inner.missed_peers();
        let is_news = now.is_empty() || now != missed;
        pause = if is_news { PAUSE_MIN } else { PAUSE_MAX.min(2 * pause) };
        missed = now;
        if !missed.is_empty() {
            inner.ask_seeds().await;
        }
    }
}

impl Inner {
    fn missed_peers(&self) -> BTreeSet<NodeId> {
        let peers = self.transport().peers().into_iter();
        peers.filter(|peer| !peer.is_connected()).map(|peer| peer.node()).collect()
    }

    /// Asks at every address of every seed who is there.
    async fn ask_seeds(&self) {
        let Some(own) = self.directory.member() else { return };
        let resolve = |seed| self.seams.net.resolve(seed);
        let found = join_all(self.config.seeds.iter().map(resolve)).await;
        let places: BTreeSet<Address> = found.into_iter().flatten().flatten().collect();
        let met = join_all(places.iter().map(|place| self.transport().meet(place))).await;
        for (place, met) in places.iter().zip(met) {
            match met.map(|met| (met.member, met)) {
                Ok((Some(member), met)) if member.cluster == own.cluster => {
                    if member.node != own.node {
                        self.transport().sighted(member.node, met.start().boot, met.peer);
                    }
                }
                Ok(_) => tracing::debug!(%place, "a seed is no node of this cluster"),
                Err(error) => tracing::debug!(%error, "a seed does not answer"),
            }
        }
    }
}
