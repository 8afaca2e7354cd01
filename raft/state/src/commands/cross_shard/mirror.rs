//! The keys of a shard on another node that the coordinator has fetched for [predictions](super::prediction), and the
//! calls that it has answered from them.

use std::collections::{BTreeMap, BTreeSet};

use steadfast_codec::types::{Key, ShardId};

use super::workspace::{PartWrite, PartWriteResult, Workspace, WorkspaceReply, WorkspaceRequest, reply_of};
use crate::entry::call::RedisReply;

/// Most bytes of keys in one mirror.
pub(super) const MIRROR_BYTES_MAX: i64 = 4 << 20;

/// The mirrors of one run of a request's scripts.
#[derive(Debug, Default)]
pub(super) struct Mirrors {
    pub(super) by_shard: BTreeMap<ShardId, Mirror>,
    /// The keys that the request names, and that were not fetched yet.
    pub(super) declared: Vec<Key>,
    pub(super) has_mispredicted: bool,
}

#[derive(Debug, Default)]
pub(super) struct Mirror {
    pub(super) calls: usize,
    /// The keys that a call has used. One that was not declared is fetched at its second use.
    pub(super) used: BTreeSet<Key>,
    /// The keys that were asked for once, and are not asked for again.
    pub(super) asked: BTreeSet<Key>,
    /// The mirrored keys, whether they exist or not, and their values.
    pub(super) copies: Option<(BTreeSet<Key>, Workspace)>,
    pub(super) grown_bytes: i64,
    pub(super) unsent: Vec<PartWrite>,
    pub(super) predictions: Vec<Prediction>,
    pub(super) unsent_bytes: usize,
    /// The encoded size of the unsent calls that change something.
    pub(super) written_bytes: usize,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Prediction {
    pub(super) has_effect: bool,
    pub(super) reply: Option<RedisReply>,
}

impl From<PartWriteResult> for Prediction {
    fn from(outcome: PartWriteResult) -> Self {
        Self { has_effect: matches!(outcome, PartWriteResult::Ran { effect: Some(_), .. }), reply: reply_of(outcome) }
    }
}

impl Mirrors {
    pub(super) fn written_bytes(&self) -> usize {
        self.by_shard.values().map(|mirror| mirror.written_bytes).sum()
    }

    /// Drops a shard's copies if `request` may change one of those keys in the workspace.
    pub(super) fn forget_if_outdated_by(&mut self, shard: ShardId, request: &WorkspaceRequest) {
        let Some(mirror) = self.by_shard.get_mut(&shard) else { return };
        mirror.copies.take_if(|(keys, _)| {
            let WorkspaceRequest::Run { writes, .. } = request else {
                return matches!(request, WorkspaceRequest::RollBack { .. });
            };
            writes.iter().any(|it| it.is_flush() || it.written_keys().iter().any(|key| keys.contains(key)))
        });
    }
}

impl Mirror {
    pub(super) fn has_all(&self, keys: &[Key]) -> bool {
        self.copies.as_ref().is_some_and(|(mirrored, _)| keys.iter().all(|key| mirrored.contains(key)))
    }

    pub(super) fn run(&mut self, writes: Vec<PartWrite>) -> Option<(PartWriteResult, PartWrite)> {
        let (_, workspace) = self.copies.as_mut()?;
        let (request, mut room_bytes) = (
            WorkspaceRequest::Run { savepoint: 0, reply_bytes_max: u64::MAX, writes },
            MIRROR_BYTES_MAX - self.grown_bytes,
        );
        let reply = workspace.handle_within(&request, &mut room_bytes);
        self.grown_bytes = MIRROR_BYTES_MAX - room_bytes;
        let (WorkspaceReply::Ran(mut outcomes), WorkspaceRequest::Run { mut writes, .. }) = (reply, request) else {
            return None;
        };
        outcomes.pop().zip(writes.pop())
    }
}
