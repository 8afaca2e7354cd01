//! Diverts the patches of a large key to its [staging key](steadfast_state::commands::following::staging).

use steadfast_codec::types::{Key, LogTime};
use steadfast_state::commands::following::staging::staging_key;
use steadfast_state::entry::call::RedisCall;

use super::CallBatch;

#[derive(Debug)]
pub(crate) struct Stager {
    /// The checkpoint under which the keys are loaded. `None`, only for a planted bug: no key is staged.
    checkpoint: Option<u16>,
    /// Whether the keys that the cluster has stay as they are.
    if_absent: bool,
    unfinished: Option<StagedKey>,
}

#[derive(Clone, Debug)]
pub(crate) struct StagedKey {
    pub(crate) key: Key,
    pub(crate) staging: Key,
    deadline: Option<LogTime>,
}

impl Stager {
    pub(crate) fn new(checkpoint: Option<u16>, if_absent: bool) -> Self {
        Self { checkpoint, if_absent, unfinished: None }
    }

    /// Returns the key that has yet to get its name.
    pub(crate) fn unfinished(&self) -> Option<&StagedKey> {
        self.unfinished.as_ref()
    }

    /// Whether a call is a further patch of the unfinished key.
    pub(crate) fn is_continued_by(&self, call: &RedisCall) -> bool {
        self.unfinished.as_ref().is_some_and(|it| {
            call.patch_head().is_some_and(|head| !head.is_new) && key_of(call).as_ref() == Some(&it.key)
        })
    }

    pub(crate) fn add(&mut self, call: RedisCall, batch: &mut CallBatch) {
        if !self.is_continued_by(&call) {
            self.finish_key(batch);
        }
        let Some(head) = call.patch_head() else { return batch.push(call) };
        if head.is_new
            && head.may_continue
            && let Some((checkpoint, key)) = self.checkpoint.zip(key_of(&call))
        {
            self.unfinished = Some(StagedKey { staging: staging_key(&key, checkpoint), key, deadline: None });
        }
        let Some(staged) = &mut self.unfinished else {
            return batch.push(if self.if_absent && head.is_new { call.if_absent() } else { call });
        };
        staged.deadline = head.deadline;
        batch.push(call.staged_under(&staged.staging));
        if !head.may_continue {
            self.finish_key(batch);
        }
    }

    /// Call it when the last key has no further patch.
    pub(crate) fn finish_key(&mut self, batch: &mut CallBatch) {
        if let Some(StagedKey { key, staging, deadline }) = self.unfinished.take() {
            batch.push(RedisCall::name_staged(&staging, &key, deadline, self.if_absent));
        }
    }
}

/// Returns the key of a patch or a deletion.
pub(crate) fn key_of(call: &RedisCall) -> Option<Key> {
    Key::new(call.db, call.args.first()?.clone()).ok()
}
