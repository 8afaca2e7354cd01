//! Writes that exceed a limit of a namespace are undone.
//!
//! A write is applied first and checked afterwards, so no operation has to predict its size. Operations store only under
//! the keys that they declare: putting those back undoes the write. A write that grows nothing always passes, so a
//! namespace that is over a lowered limit can shrink.

use std::collections::BTreeMap;

use super::undo::Savepoint;
use super::{Changes, Keyspace};
use crate::entry::namespace::{Limit, Violation};
use crate::keyspace::stored::Stored;
use crate::keyspace::usage::Usage;

/// What a write did to one namespace.
#[derive(Default)]
struct Delta {
    removed: Usage,
    written: Usage,
}

impl Keyspace {
    /// Prepares for a write of these keys. `None`: no limit applies to them.
    pub fn checkpoint<'a>(
        &self,
        keys: impl FnOnce() -> Vec<&'a [u8]>,
        changes: &Changes,
    ) -> Option<Savepoint> {
        if self.namespaces.is_empty() {
            return None;
        }
        let keys = keys();
        let mut namespaces = keys.iter().filter_map(|key| self.namespaces.of(key));
        let is_limited = namespaces.any(|it| it.quota_bytes.or(it.value_bytes_max).is_some());
        is_limited.then(|| {
            let mut savepoint = self.savepoint(changes);
            keys.iter().for_each(|key| savepoint.undo.save(self, key));
            savepoint
        })
    }

    /// Undoes the write since `checkpoint` if it exceeds a limit.
    pub fn enforce_limits(
        &mut self,
        checkpoint: Option<Savepoint>,
        changes: &mut Changes,
    ) -> Result<(), Violation> {
        let Some(checkpoint) = checkpoint else { return Ok(()) };
        let Some(violation) = self.violation(&checkpoint) else { return Ok(()) };
        self.restore(checkpoint, changes);
        Err(violation)
    }

    fn violation(&self, checkpoint: &Savepoint) -> Option<Violation> {
        let settings = self.namespaces.settings();
        let violation = |index: usize, limit, bytes_max| Violation {
            limit,
            bytes_max,
            namespace: settings.list()[index].name.clone(),
        };
        let mut deltas = BTreeMap::<usize, Delta>::new();
        for (key, before) in &checkpoint.undo.stored {
            let Ok(index) = settings.search(key) else { continue };
            let [before, after] = [before.as_ref(), self.stored.get(key)]
                .map(|stored| stored.filter(|it| it.exists_at(self.now)));
            if before.map(Stored::revision) == after.map(Stored::revision) {
                continue;
            }
            if let Some(bytes_max) = settings.list()[index].value_bytes_max
                && bytes_max.max(value_bytes(before)) < value_bytes(after)
            {
                return Some(violation(index, Limit::ValueSize, bytes_max));
            }
            let delta = deltas.entry(index).or_default();
            delta.removed = delta.removed + before.map(Usage::of).unwrap_or_default();
            delta.written = delta.written + after.map(Usage::of).unwrap_or_default();
        }
        deltas.into_iter().find_map(|(index, Delta { removed, written })| {
            let (namespace, usage) = (&settings.list()[index], self.namespaces.usage(index));
            let quota = namespace.quota_bytes?;
            let scope = namespace.quota_policy().scope();
            let pinned = |usage: Usage| usage.bytes - usage.within(scope).bytes;
            let grows = removed.bytes < written.bytes || pinned(removed) < pinned(written);
            let exceeds = grows && quota < pinned(usage - written) + written.bytes;
            exceeds.then(|| violation(index, Limit::Quota, quota))
        })
    }
}

fn value_bytes(stored: Option<&Stored>) -> u64 {
    match stored {
        None => 0,
        Some(Stored::Plain(plain)) => plain.value_bytes().len() as u64,
        Some(Stored::Collected(collected)) => collected.collection().counted_bytes(),
    }
}
