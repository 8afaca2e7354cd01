//! Changes to what a shard keeps beside its keys. They count as mutations, so that a commit across shards logs them, and
//! notices that its fence may have been released.

use steadfast_codec::types::Revision;

use super::{AppliedKeyChanges, Keyspace, KeyspaceWriteView};
use crate::entry::modifiers::IdempotencyRecord;
use crate::entry::session::{SessionCommand, SessionError, SessionResult};

impl Keyspace {
    pub(crate) fn run_session_command(
        &mut self,
        command: &SessionCommand,
        changes: &mut AppliedKeyChanges,
    ) -> Result<SessionResult, SessionError> {
        let result = self.sessions.run(command, self.now, self.release, &mut changes.wakeups)?;
        self.applied.0 += u64::from(!command.operation.is_read_only());
        Ok(result)
    }

    pub(crate) fn raise_revision(&mut self, floor: Revision) {
        self.applied = self.applied.max(floor);
    }

    pub(crate) fn put_coordinators_record(&mut self, record: &IdempotencyRecord) {
        self.idempotency.put_committed(record, self.now, self.release);
        self.applied.0 += 1;
    }
}

impl KeyspaceWriteView<'_> {
    /// Increments and returns the probe counter. That counts as no mutation, since clients would see it in revisions.
    pub(crate) fn increment_probe_counter(&mut self) -> u64 {
        self.keyspace.probe_counter += 1;
        self.keyspace.probe_counter
    }
}
