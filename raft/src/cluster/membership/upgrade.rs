//! Rolling upgrades.
//!
//! ```text
//!   0.1 0.1 0.2   all talk and write as 0.1 does, and each may go back
//!   0.2 0.2 0.2   Need{0.2} --> each notes, durably, that its data needs 0.2
//!                 then Release{0.2} --> the map: entries and snapshots may hold what came with 0.2
//! ```
//!
//! The note is in the [identity](crate::node::directory::identity), which every build reads before it changes anything. It comes before
//! the first byte that an earlier release cannot read; and it stays where the map is never told, for a leader
//! that ended in between: then the next one does both again.

use std::io;

use bytes::Bytes;
use futures_util::future::try_join_all;
use steadfast_codec::types::{GroupId, NodeId, Release};
use steadfast_codec::{Decode, DecodeError, Encode, limits};
use steadfast_state::machine::meta::Meta;
use tokio::time::timeout;

use super::Membership;
use crate::node::own_release;
use crate::sys::disk::is_passing;
use crate::transport::frame::{Kind, Reason, Refused};
use crate::transport::peer::Peer;
use crate::transport::refusal::{Code, Refusal};

impl Membership {
    /// Returns the release to raise the map to, once every node runs it and has recorded that.
    pub(super) async fn next_release(&self, map: &Meta) -> Option<Release> {
        let release = self.release_of_all(map).filter(|release| map.release() < *release)?;
        let noting = map.nodes().keys().map(|node| self.require_release(*node, release));
        match try_join_all(noting).await {
            Ok(_) => Some(release),
            Err(why) => {
                tracing::info!(%release, why, "not every node supports this release yet");
                None
            }
        }
    }

    /// Returns the release that every node of the map runs at least, if all are connected.
    fn release_of_all(&self, map: &Meta) -> Option<Release> {
        let release = |node: &NodeId| {
            if *node == self.ctx.me() {
                return Some(own_release());
            }
            let peer = self.ctx.transport().peer(*node).filter(Peer::is_connected)?;
            Release::of(&peer.announced()?.build)
        };
        let releases: Option<Vec<_>> = map.nodes().keys().map(release).collect();
        releases?.into_iter().min()
    }

    async fn require_release(&self, node: NodeId, release: Release) -> Result<(), String> {
        if node == self.ctx.me() {
            return self.record_release(release).await.map_err(|error| error.to_string());
        }
        let peer =
            self.ctx.transport().peer(node).ok_or_else(|| format!("{node} is not a peer"))?;
        let asked = peer.request(Kind::Need, GroupId::default(), encode(release));
        let waiting = asked.map_err(|error| error.to_string())?;
        match timeout(limits::BOOTSTRAP_TIMEOUT, waiting).await {
            Ok(answer) => answer.map(drop).map_err(|error| format!("{node}: {error}")),
            Err(_elapsed) => Err(format!("{node} did not respond in time")),
        }
    }

    /// Notes for the leader of the meta shard what the data here needs.
    pub(crate) async fn handle_need(&self, body: Bytes) -> Result<Bytes, Refused> {
        let release = decode(body)?;
        let noted = self.record_release(release).await;
        noted
            .map(|()| Bytes::new())
            .map_err(|error| Refused::new(Reason::NotNow, error.to_string()))
    }

    async fn record_release(&self, release: Release) -> io::Result<()> {
        let noted = self.ctx.directory.need(release).await;
        if let Err(error) = &noted
            && !is_passing(error)
        {
            self.ctx.tasks.fail(format!("the identity cannot be written: {error}"));
        }
        noted
    }
}

/// Rejects a node whose release is too old to read the logs.
pub(crate) fn check_release(map: &Meta, build: &str) -> Result<(), Refusal> {
    let needed = map.release();
    if needed <= Release::of(build).unwrap_or_default() {
        return Ok(());
    }
    let text =
        format!("this cluster needs release {needed}, but that node runs {build}: upgrade it");
    Err(Refusal::new(Code::Version, text))
}

fn encode(release: Release) -> Bytes {
    release.to_bytes()
}

fn decode(body: Bytes) -> Result<Release, DecodeError> {
    Release::from_bytes(body)
}
