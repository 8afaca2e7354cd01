//! What a request has to do with the shard of the sessions: fences, ephemeral keys and sequential keys.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::{Key, Revision};

use super::keyspace::{CrossShardKeyspace, Interruption};
use super::stage::StagedWrite;
use crate::entry::modifiers::{KeyOwner, RequestModifiers};
use crate::entry::reply::{AbortReason, KeyCommandResult, WriteResult};
use crate::entry::request::{BatchExecutionContext, KeyCommand, WriteRequest};
use crate::entry::session::{self, EphemeralKey, Fence, SessionCommand, SessionError, SessionOperation, SessionResult};
use crate::failure::Failure;

/// The outer error is that a shard could not be reached.
type SessionOutcome<T> = Result<Result<T, SessionError>, Failure>;

/// A request that is about to run.
pub(super) struct ModifiedRequest<'a> {
    pub(super) request: Cow<'a, WriteRequest>,
    /// The number that its sequential key ends with.
    suffix: Option<u64>,
    /// Those of the keys that may become ephemeral.
    revisions_before: BTreeMap<Key, Revision>,
}

impl CrossShardKeyspace {
    pub(super) fn apply_modifiers_before<'a>(
        &mut self,
        request: &'a WriteRequest,
    ) -> SessionOutcome<ModifiedRequest<'a>> {
        let RequestModifiers { fence, owner, is_sequential, .. } = request.modifiers();
        if let Some(fence) = fence
            && !self.fence_holds(fence)?
        {
            return Ok(Err(SessionError::Fenced));
        }
        let (mut request, mut suffix) = (Cow::Borrowed(request), None);
        if *is_sequential && let [KeyCommand::Put { key, .. }] = &mut request.to_mut().commands[..] {
            let Ok(SessionResult::Number(number)) = self.run_on_sessions(SessionOperation::NextNumber.into())? else {
                return Err(self.interrupt(Interruption::StageLost));
            };
            (*key, suffix) = (sequential_key(key, number), Some(number));
        }
        let written = owner.iter().flat_map(|_| request.written_keys());
        let revisions_before = self.revisions(written)?;
        Ok(Ok(ModifiedRequest { request, suffix, revisions_before }))
    }

    pub(super) fn apply_modifiers_after(
        &mut self,
        ModifiedRequest { request, suffix, revisions_before }: ModifiedRequest<'_>,
        mut result: WriteResult,
    ) -> Result<WriteResult, Failure> {
        let WriteResult::Executed { results, .. } = &mut result else { return Ok(result) };
        results.extend(suffix.map(|number| KeyCommandResult::Session(SessionResult::Number(number).into())));
        let Some(owner) = &request.modifiers().owner else { return Ok(result) };
        let changed = self.changed_keys(&revisions_before)?;
        Ok(self.attach_keys(owner, changed)?.map_or_else(WriteResult::refused, |()| result))
    }

    /// Runs a command that closes a session, and deletes that session's keys.
    pub(super) fn close_session(&mut self, close: &SessionCommand) -> Result<WriteResult, Failure> {
        let (SessionOperation::Close(session) | SessionOperation::CloseExpired(session)) = close.operation else {
            unreachable!("no other session command needs a coordinator")
        };
        let owner = KeyOwner { session, restricted_to: close.restricted_to.clone() };
        let keys = match self.list_keys(&owner)? {
            Ok(keys) => keys,
            Err(error) => return Ok(WriteResult::refused(error)),
        };
        let forgotten = self.set_keys(&owner, keys.iter().map(|it| forget(&it.key)).collect())?;
        if let Err(error) = forgotten.and(self.run_on_sessions(close.clone())?) {
            return Ok(WriteResult::refused(error));
        }
        for (shard, keys) in self.group_by_shard(keys, |it| it.key.as_bytes()) {
            self.run_writes(shard, keys.into_iter().map(StagedWrite::DeleteEphemeral).collect(), usize::MAX)?;
        }
        Ok(WriteResult::executed([KeyCommandResult::Session(SessionResult::Done.into())]))
    }

    fn fence_holds(&mut self, fence: &Fence) -> Result<bool, Failure> {
        let options = BatchExecutionContext { release: self.release(), ..BatchExecutionContext::default() };
        let modifiers = RequestModifiers { fence: Some(fence.clone()), ..RequestModifiers::NONE }.boxed();
        let check = WriteRequest { modifiers, ..WriteRequest::batch(Vec::new(), [], options) };
        let result = self.run_part(self.owner_of(session::routing_key().as_bytes()), check)?;
        Ok(matches!(result, Ok(WriteResult::Executed { .. })))
    }

    /// Returns the keys that no longer have these revisions, with those that they have now.
    fn changed_keys(&mut self, before: &BTreeMap<Key, Revision>) -> Result<Vec<EphemeralKey>, Failure> {
        let changed = self.revisions(before.keys().cloned())?.into_iter().filter(|(key, now)| before[key] != *now);
        Ok(changed.map(|(key, revision)| EphemeralKey { key, revision }).collect())
    }

    fn attach_keys(&mut self, owner: &KeyOwner, keys: Vec<EphemeralKey>) -> SessionOutcome<()> {
        let attached = self.set_keys(owner, keys.clone())?;
        if attached != Err(SessionError::TooManyKeys) {
            return Ok(attached);
        }
        // The session is not told when others overwrite or delete its keys, or when they expire.
        let known = self.list_keys(owner)?.into_iter().flatten().map(|it| (it.key, it.revision)).collect();
        let lost = self.changed_keys(&known)?;
        self.set_keys(owner, lost.iter().map(|it| forget(&it.key)).chain(keys).collect())
    }

    fn list_keys(&mut self, owner: &KeyOwner) -> SessionOutcome<Vec<EphemeralKey>> {
        let listed = self.run_on_sessions(owner.command(SessionOperation::ListKeys(owner.session)))?;
        Ok(listed.map(|result| {
            let SessionResult::Keys(keys) = result else { unreachable!("it answers with keys") };
            keys
        }))
    }

    fn set_keys(&mut self, owner: &KeyOwner, keys: Vec<EphemeralKey>) -> SessionOutcome<()> {
        Ok(self.run_on_sessions(owner.command(SessionOperation::SetKeys { session: owner.session, keys }))?.map(drop))
    }

    fn run_on_sessions(&mut self, command: SessionCommand) -> SessionOutcome<SessionResult> {
        match self.run_part(self.owner_of(session::routing_key().as_bytes()), WriteRequest::session(command))? {
            Ok(WriteResult::Aborted { reason: AbortReason::Session(error), .. }) => Ok(Err(error)),
            Ok(ref result) if let [KeyCommandResult::Session(result)] = result.results() => Ok(Ok(*result.clone())),
            Ok(_) | Err(_) => Err(self.interrupt(Interruption::StageLost)),
        }
    }
}

impl KeyOwner {
    fn command(&self, operation: SessionOperation) -> SessionCommand {
        SessionCommand { restricted_to: self.restricted_to.clone(), operation }
    }
}

fn forget(key: &Key) -> EphemeralKey {
    EphemeralKey { key: key.clone(), revision: Revision(0) }
}

/// Returns the key that a sequential put has stored. All suffixes are equally long, so keys sort as their numbers do.
pub fn sequential_key(prefix: &Key, number: u64) -> Key {
    let suffix = format!("{number:0digits$}", digits = limits::SEQUENTIAL_SUFFIX_BYTES);
    let name = Bytes::from([prefix.as_bytes(), suffix.as_bytes()].concat());
    Key::try_from(name).expect("the node has checked the prefix").in_db(prefix.db())
}
