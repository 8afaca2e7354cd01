//! What a request has to do with the shard of the sessions: fences, ephemeral keys and sequential keys.
//!
//! An ephemeral key [names its session](crate::keyspace), and the table of sessions lists the keys that each may own. The
//! table is not told when a key is deleted or overwritten: it forgets those when the session's keys are pruned.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::{Key, ReleaseVersion, Revision};

use super::keyspace::{CrossShardKeyspace, Interruption};
use super::stage::{KeyOwnership, StagedWrite};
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
    /// Before 0.4, a key becomes ephemeral if the request names it and changes this revision.
    revisions_before: BTreeMap<Key, Revision>,
}

/// The keys that the table lists for a session.
#[derive(Default)]
struct ListedKeys {
    /// Those that it still has, with their current revisions.
    kept: Vec<EphemeralKey>,
    /// Those of them that do not name it, because release 0.3 has stored them.
    unmarked: Vec<Key>,
    lost: Vec<Key>,
}

impl CrossShardKeyspace {
    pub(super) fn apply_modifiers_before<'a>(
        &mut self,
        request: &'a WriteRequest,
    ) -> SessionOutcome<ModifiedRequest<'a>> {
        let RequestModifiers { fence, owner, is_sequential, .. } = request.modifiers();
        let marking = owner.as_ref().filter(|_| self.keys_name_owners());
        self.writing_for = marking.map(|owner| (owner.session, BTreeSet::new()));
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
        let written = owner.iter().filter(|_| marking.is_none()).flat_map(|_| request.written_keys());
        let revisions_before = self.ownerships(written)?.into_iter().map(|(key, it)| (key, it.revision)).collect();
        Ok(Ok(ModifiedRequest { request, suffix, revisions_before }))
    }

    pub(super) fn apply_modifiers_after(
        &mut self,
        ModifiedRequest { request, suffix, revisions_before }: ModifiedRequest<'_>,
        mut result: WriteResult,
    ) -> Result<WriteResult, Failure> {
        let written = self.writing_for.take().into_iter().flat_map(|(_, keys)| keys);
        let WriteResult::Executed { results, .. } = &mut result else { return Ok(result) };
        results.extend(suffix.map(|number| KeyCommandResult::Session(SessionResult::Number(number).into())));
        let Some(owner) = &request.modifiers().owner else { return Ok(result) };
        let mut stored = self.ownerships(written.chain(revisions_before.keys().cloned()))?;
        stored.retain(|key, now| {
            now.owner == Some(owner.session) || revisions_before.get(key).is_some_and(|before| *before != now.revision)
        });
        let keys = stored.into_iter().map(|(key, now)| EphemeralKey { key, revision: now.revision }).collect();
        Ok(self.attach_keys(owner, keys)?.map_or_else(WriteResult::refused, |()| result))
    }

    /// Runs a command that needs the keys of its session.
    pub(super) fn run_session_command(&mut self, command: &SessionCommand) -> Result<WriteResult, Failure> {
        let owner = |session| KeyOwner { session, restricted_to: command.restricted_to.clone() };
        let done = if let SessionOperation::Close(session) | SessionOperation::CloseExpired(session) = command.operation
        {
            self.close_session(&owner(session), command)?
        } else if let SessionOperation::PruneKeys(session) = command.operation {
            self.prune_keys(&owner(session))?
        } else {
            unreachable!("no other session command needs a coordinator")
        };
        let executed = |()| WriteResult::executed([KeyCommandResult::Session(SessionResult::Done.into())]);
        Ok(done.map_or_else(WriteResult::refused, executed))
    }

    fn keys_name_owners(&self) -> bool {
        ReleaseVersion::V0_4 <= self.release()
    }

    /// Closes a session, and deletes its keys.
    fn close_session(&mut self, owner: &KeyOwner, close: &SessionCommand) -> SessionOutcome<()> {
        let ListedKeys { kept, lost, .. } = match self.list_keys(owner)? {
            Ok(listed) => listed,
            Err(error) => return Ok(Err(error)),
        };
        let forgotten = self.set_keys(owner, kept.iter().map(|it| &it.key).chain(&lost).map(forget).collect())?;
        if let Err(error) = forgotten.and(self.run_on_sessions(close.clone())?) {
            return Ok(Err(error));
        }
        for (shard, keys) in self.group_by_shard(kept, |it| it.key.as_bytes()) {
            self.run_writes(shard, keys.into_iter().map(StagedWrite::DeleteEphemeral).collect(), usize::MAX)?;
        }
        Ok(Ok(()))
    }

    /// Forgets the keys that a session has lost, and has those of release 0.3 name it.
    fn prune_keys(&mut self, owner: &KeyOwner) -> SessionOutcome<()> {
        let ListedKeys { unmarked, lost, .. } = match self.list_keys(owner)? {
            Ok(listed) => listed,
            Err(error) => return Ok(Err(error)),
        };
        for (shard, keys) in self.group_by_shard(unmarked, Key::as_bytes) {
            let writes = keys.into_iter().map(|key| StagedWrite::HandOver { key, session: owner.session });
            self.run_writes(shard, writes.collect(), usize::MAX)?;
        }
        if lost.is_empty() { Ok(Ok(())) } else { self.set_keys(owner, lost.iter().map(forget).collect()) }
    }

    fn fence_holds(&mut self, fence: &Fence) -> Result<bool, Failure> {
        let options = BatchExecutionContext { release: self.release(), ..BatchExecutionContext::default() };
        let modifiers = RequestModifiers { fence: Some(fence.clone()), ..RequestModifiers::NONE }.boxed();
        let check = WriteRequest { modifiers, ..WriteRequest::batch(Vec::new(), [], options) };
        let result = self.run_part(self.owner_of(session::routing_key().as_bytes()), check)?;
        Ok(matches!(result, Ok(WriteResult::Executed { .. })))
    }

    fn attach_keys(&mut self, owner: &KeyOwner, keys: Vec<EphemeralKey>) -> SessionOutcome<()> {
        // The node has checked those that the request names, but a script may write others.
        if keys.iter().any(|it| limits::KEY_BYTES_MAX < it.key.as_bytes().len()) {
            return Ok(Err(SessionError::TooManyKeys));
        }
        match self.set_keys(owner, keys.clone())? {
            Err(SessionError::TooManyKeys | SessionError::TableFull) => {
                // The keys just stored still have their old revisions in the table, so pruning may forget them too.
                Ok(self.prune_keys(owner)?.and(self.set_keys(owner, keys)?))
            }
            attached => Ok(attached),
        }
    }

    fn list_keys(&mut self, owner: &KeyOwner) -> SessionOutcome<ListedKeys> {
        let keys = match self.run_on_sessions(owner.command(SessionOperation::ListKeys(owner.session)))? {
            Ok(SessionResult::Keys(keys)) => keys,
            Ok(_) => unreachable!("it answers with keys"),
            Err(error) => return Ok(Err(error)),
        };
        let (now, mut listed) = (self.ownerships(keys.iter().map(|it| it.key.clone()))?, ListedKeys::default());
        for EphemeralKey { key, revision: stored_at } in keys {
            let KeyOwnership { revision, owner: its } = now[&key];
            if its.map_or(revision == stored_at, |its| its == owner.session) {
                listed.unmarked.extend((its.is_none() && self.keys_name_owners()).then(|| key.clone()));
                listed.kept.push(EphemeralKey { key, revision });
            } else {
                listed.lost.push(key);
            }
        }
        Ok(Ok(listed))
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
        SessionCommand { restricted_to: self.restricted_to.clone(), ..operation.into() }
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
