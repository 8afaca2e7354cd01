//! Writes of several clients that wait for a shard's next entry outside its queue, to enter it as one command.
//!
//! They wait for what the queue waits for: room for a further entry, and then the [pacer](super::pacer). So they get into
//! the entry that they would have got into one by one.

use std::time::Duration;

use futures_util::future::BoxFuture;
use steadfast_io::transport::offload::wait_for_second_poll;
use tokio::time::timeout;

use super::pacer::{GatheringGuard, ProposalPacer};
use crate::replica::Shard;

/// How long writes are gathered behind an entry in flight. Then they wait in the queue, where their deadline counts.
pub const GATHERING_TIME_MAX: Duration = Duration::from_millis(10);

impl Shard {
    /// Counts a client's write as waiting, until [`Self::end_gathering`].
    pub fn gather_write(&self) {
        ProposalPacer::note_write(&self.inner.network.gate.condition());
        self.inner.proposer.pacer.record_queued(1);
    }

    /// Notes that the running task's client has the reply to its write.
    pub fn note_reply(&self) {
        self.inner.proposer.pacer.note_reply(&self.inner.network.gate.condition());
    }

    /// Waits until the gathered writes should be submitted. The guard must be dropped as soon as they are.
    pub fn wait_for_next_entry(&self) -> BoxFuture<'_, GatheringGuard> {
        Box::pin(async move {
            let proposer = &self.inner.proposer;
            if let Some(end) = proposer.room_for_entry() {
                drop(timeout(GATHERING_TIME_MAX, end).await);
            }
            let guard = proposer.pacer.linger_to_gather().await;
            // Connections that are ready to run now add their writes too, even if nobody expected them. This is a
            // yield which, unlike `yield_now`, does not wait for the runtime to poll the sockets.
            wait_for_second_poll().await;
            guard
        })
    }

    pub fn end_gathering(&self, clients: usize) {
        self.inner.proposer.pacer.forget_gathered(clients);
    }
}
