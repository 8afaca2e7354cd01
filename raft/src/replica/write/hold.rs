//! A *hold* keeps a leader from proposing for a moment, so that its holder knows the state that the next entry meets.
//!
//! ```text
//!   propose loop   entry | granted ....................... holder's entry | the writes that waited | entry
//!   holder                 gets the state, works on a copy, proposes        or drops the hold
//! ```
//!
//! Reads go on. A hold lapses after its duration, and its holder can then propose nothing, so no clock affects safety.

use std::time::Duration;

use steadfast_codec::types::{LogPosition, LogTime};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::replica::content::AppliedReplicaState;
use crate::replica::types::OpenraftLeaderId;

/// Closes once the outcome of the entry that ends a pause of the leader's proposals is known.
type EntryInFlight = oneshot::Receiver<()>;

/// Asks a leader's proposing loop to pause for at most `duration`, and to hand out the state at which it paused.
#[derive(Debug)]
pub(super) struct HoldRequest {
    pub(super) duration: Duration,
    /// Whether the state may [include entries in flight](super::ahead).
    pub(super) may_look_ahead: bool,
    pub(super) granted: oneshot::Sender<(Hold, AppliedReplicaState)>,
}

/// A pause of a leader's proposals, at a known entry. Dropping the hold lets the leader go on.
#[derive(Debug)]
pub struct Hold {
    /// The last entry, which is of the leader's own term.
    pub(crate) position: LogPosition,
    /// The stamp of the entry that may be proposed under the hold.
    pub(crate) time: LogTime,
    pub(super) leader: OpenraftLeaderId,
    end: oneshot::Sender<EntryInFlight>,
}

impl HoldRequest {
    pub(super) fn is_awaited(&self) -> bool {
        !self.granted.is_closed()
    }

    /// Grants the requested pause of proposals, and returns once it has ended.
    pub(super) async fn grant(self, content: AppliedReplicaState, leader: OpenraftLeaderId, stamp: LogTime) {
        let Some(position) = content.position else { return };
        let (end, mut ended) = oneshot::channel();
        let hold = Hold { position, time: stamp.max(content.state.now()), leader, end };
        // If the holder has gone, this drops the hold.
        drop(self.granted.send((hold, content)));
        let entry = match timeout(self.duration, &mut ended).await {
            Ok(entry) => entry.ok(),
            Err(_elapsed) => {
                ended.close();
                ended.try_recv().ok()
            }
        };
        if let Some(entry) = entry {
            drop(entry.await);
        }
    }
}

impl Hold {
    /// Whether the leader has proposed nothing since the hold was granted.
    pub(crate) fn is_intact(&self) -> bool {
        !self.end.is_closed()
    }

    /// Makes the pause of proposals last until the returned sender is dropped. `None`: the pause has lapsed.
    pub(super) fn extend_for_entry(self) -> Option<oneshot::Sender<()>> {
        let (done, in_flight) = oneshot::channel();
        self.end.send(in_flight).ok().map(|()| done)
    }
}
