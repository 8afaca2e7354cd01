//! The state after an entry that asks replicas to compare theirs, and then its hash.

use std::collections::VecDeque;

use parking_lot::Mutex;
use steadfast_codec::types::LogPosition;
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::meta::MetaCommand;
use tokio::sync::Notify;

use super::content::{AppliedReplicaState, CommittedEntry};

/// How many recent hashes of its state a replica keeps, for peers that lag behind.
const HASHES_KEPT: usize = 8;

#[derive(Debug, Default)]
pub(super) struct StateHashes {
    unhashed: Mutex<Option<AppliedReplicaState>>,
    has_unhashed: Notify,
    recent: Mutex<VecDeque<(LogPosition, u128)>>,
}

impl StateHashes {
    pub(super) fn keep_if_asked(&self, entry: &CommittedEntry, after: &AppliedReplicaState) {
        let asks = |command: &LogCommand| matches!(command, LogCommand::Meta(MetaCommand::CompareStates));
        if entry.command_batch().is_some_and(|batch| batch.commands.iter().any(asks)) {
            *self.unhashed.lock() = Some(after.clone());
            self.has_unhashed.notify_one();
        }
    }

    pub(super) async fn next_unhashed(&self) -> AppliedReplicaState {
        loop {
            if let Some(content) = self.unhashed.lock().take() {
                return content;
            }
            self.has_unhashed.notified().await;
        }
    }

    pub(super) fn has_unhashed(&self) -> bool {
        self.unhashed.lock().is_some()
    }

    pub(super) fn record(&self, position: LogPosition, hash: u128) {
        let mut recent = self.recent.lock();
        recent.push_front((position, hash));
        recent.truncate(HASHES_KEPT);
    }

    pub(super) fn get(&self, position: LogPosition) -> Option<u128> {
        self.recent.lock().iter().find(|(at, _)| *at == position).map(|(_, hash)| *hash)
    }
}
