//! What a request has to do with the shard of the sessions: fences, ephemeral keys and sequential keys.
//!
//! An ephemeral key [names its session](crate::keyspace), and the table of sessions lists the keys that each may own. The
//! table is not told when a key is deleted or overwritten: it forgets such keys when the session's keys are pruned.

use std::borrow::Cow;
use std::collections::BTreeSet;

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::{Key, Revision};

use super::keyspace::{CrossShardKeyspace, CrossShardStepError, Interruption};
use super::workspace::{KeyOwnership, PartWrite};
use crate::entry::modifiers::{KeyOwner, RequestModifiers};
use crate::entry::reply::{AbortReason, KeyCommandResult, WriteResult};
use crate::entry::request::{BatchExecutionContext, KeyCommand, WriteRequest};
use crate::entry::session::{self, EphemeralKey, Fence, SessionCommand, SessionError, SessionOperation, SessionResult};

/// Most numbers that a sequential key skips to reach a shard with room. Each takes a write.
const SKIPPED_NUMBERS_MAX: u64 = 1_000;

/// A request whose fencing token is valid and whose sequential key has got its numeric suffix, so its commands can run.
pub(super) struct ResolvedRequest<'a> {
    pub(super) request: Cow<'a, WriteRequest>,
    /// The number that the request's sequential key ends with.
    suffix: Option<u64>,
}

/// The ephemeral keys that the table of sessions lists for one session, sorted by what has become of them.
#[derive(Default)]
struct SessionKeys {
    /// The keys that the session still owns, with their current revisions.
    kept: Vec<EphemeralKey>,
    /// The kept keys that do not name their session, because release 0.3 has stored them.
    unmarked: Vec<Key>,
    /// The keys that were deleted, or overwritten by somebody else.
    lost: Vec<Key>,
}

impl CrossShardKeyspace {
    pub(super) fn apply_modifiers_before<'a>(
        &mut self,
        request: &'a WriteRequest,
    ) -> Result<ResolvedRequest<'a>, CrossShardStepError> {
        let RequestModifiers { owner, is_sequential, .. } = request.modifiers();
        self.writing_for = owner.as_ref().map(|owner| (owner.session, BTreeSet::new()));
        for fence in request.modifiers().fences() {
            if !self.fence_holds(fence)? {
                return Err(CrossShardStepError::Session(SessionError::Fenced));
            }
        }
        let (mut request, mut suffix) = (Cow::Borrowed(request), None);
        if *is_sequential && let [KeyCommand::Put { key, .. }] = &mut request.to_mut().commands[..] {
            let number = self.next_number()?;
            (*key, suffix) = (sequential_key(key, number), Some(number));
        }
        Ok(ResolvedRequest { request, suffix })
    }

    fn next_number(&mut self) -> Result<u64, CrossShardStepError> {
        let SessionResult::Number(number) = self.run_on_sessions(SessionOperation::NextNumber.into())? else {
            return Err(self.interrupt(Interruption::WorkspaceLost).into());
        };
        Ok(number)
    }

    /// Uses up numbers, so that the next sequential key falls on the shard of `prefix` itself. A workspace's time stands
    /// still, so its numbers are consecutive.
    pub(super) fn skip_numbers_of_other_shards(&mut self, prefix: &Key) -> Result<(), CrossShardStepError> {
        let (last, shard) = (self.next_number()?, self.owner_of(prefix.as_bytes()));
        let is_on_shard = |ahead: u64| self.owner_of(sequential_key(prefix, last + ahead).as_bytes()) == shard;
        if let Some(count @ 1..) = (1..=SKIPPED_NUMBERS_MAX).position(is_on_shard) {
            let skip = PartWrite::Request(WriteRequest::session(SessionOperation::NextNumber.into()));
            self.run_writes(self.owner_of(session::routing_key().as_bytes()), vec![skip; count], usize::MAX)?;
        }
        Ok(())
    }

    pub(super) fn apply_modifiers_after(
        &mut self,
        ResolvedRequest { request, suffix }: ResolvedRequest<'_>,
        mut result: WriteResult,
    ) -> Result<WriteResult, CrossShardStepError> {
        let written = self.writing_for.take().into_iter().flat_map(|(_, keys)| keys);
        let WriteResult::Executed { results, .. } = &mut result else { return Ok(result) };
        results.extend(suffix.map(|number| KeyCommandResult::Session(SessionResult::Number(number).into())));
        let Some(owner) = &request.modifiers().owner else { return Ok(result) };
        let mut stored = self.ownerships(written)?;
        stored.retain(|_, now| now.owner == Some(owner.session));
        let keys = stored.into_iter().map(|(key, now)| EphemeralKey { key, revision: now.revision }).collect();
        self.attach_keys(owner, keys).map(|()| result)
    }

    /// Runs a session's command that needs the session's keys, which may be on any shard.
    pub(super) fn run_session_command(&mut self, command: &SessionCommand) -> Result<WriteResult, CrossShardStepError> {
        let owner = |session| KeyOwner { session, restricted_to: command.restricted_to.clone() };
        if let SessionOperation::Close(session) | SessionOperation::CloseExpired(session) = command.operation {
            self.close_session(&owner(session), command)?;
        } else if let SessionOperation::PruneKeys(session) = command.operation {
            self.prune_keys(&owner(session))?;
        } else {
            unreachable!("no other session command needs a coordinator")
        }
        Ok(WriteResult::executed([KeyCommandResult::Session(SessionResult::Done.into())]))
    }

    /// Closes a session, and deletes its keys.
    fn close_session(&mut self, owner: &KeyOwner, close: &SessionCommand) -> Result<(), CrossShardStepError> {
        let SessionKeys { kept, lost, .. } = self.list_keys(owner)?;
        self.set_keys(owner, kept.iter().map(|it| &it.key).chain(&lost).map(forget).collect())?;
        self.run_on_sessions(close.clone())?;
        for (shard, keys) in self.group_by_shard(kept, |it| it.key.as_bytes()) {
            self.run_writes(shard, keys.into_iter().map(PartWrite::DeleteEphemeral).collect(), usize::MAX)?;
        }
        Ok(())
    }

    /// Makes a session forget its ephemeral keys that were deleted or overwritten, and writes the owner into those that
    /// release 0.3 stored without one.
    fn prune_keys(&mut self, owner: &KeyOwner) -> Result<(), CrossShardStepError> {
        let SessionKeys { unmarked, lost, .. } = self.list_keys(owner)?;
        for (shard, keys) in self.group_by_shard(unmarked, Key::as_bytes) {
            let writes = keys.into_iter().map(|key| PartWrite::HandOver { key, session: owner.session });
            self.run_writes(shard, writes.collect(), usize::MAX)?;
        }
        if lost.is_empty() { Ok(()) } else { self.set_keys(owner, lost.iter().map(forget).collect()) }
    }

    fn fence_holds(&mut self, fence: &Fence) -> Result<bool, CrossShardStepError> {
        let options = BatchExecutionContext { release: self.release(), ..BatchExecutionContext::default() };
        let modifiers = RequestModifiers { fence: Some(fence.clone()), ..RequestModifiers::NONE }.boxed();
        let check = WriteRequest { modifiers, ..WriteRequest::batch(Vec::new(), [], options) };
        self.check_on_shard(self.owner_of(session::routing_key().as_bytes()), check)
    }

    fn attach_keys(&mut self, owner: &KeyOwner, keys: Vec<EphemeralKey>) -> Result<(), CrossShardStepError> {
        // The node has checked the keys that the request names, but a script may write others.
        if keys.iter().any(|it| limits::KEY_BYTES_MAX < it.key.as_bytes().len()) {
            return Err(CrossShardStepError::Session(SessionError::TooManyKeys));
        }
        match self.set_keys(owner, keys.clone()) {
            Err(CrossShardStepError::Session(SessionError::TooManyKeys | SessionError::TableFull)) => {
                // The keys just stored still have their old revisions in the table, so pruning may forget them too.
                self.prune_keys(owner)?;
                self.set_keys(owner, keys)
            }
            attached => attached,
        }
    }

    fn list_keys(&mut self, owner: &KeyOwner) -> Result<SessionKeys, CrossShardStepError> {
        let SessionResult::Keys(keys) =
            self.run_on_sessions(owner.command(SessionOperation::ListKeys(owner.session)))?
        else {
            unreachable!("it answers with keys")
        };
        let (now, mut listed) = (self.ownerships(keys.iter().map(|it| it.key.clone()))?, SessionKeys::default());
        for EphemeralKey { key, revision: stored_at } in keys {
            let KeyOwnership { revision, owner: its } = now[&key];
            if its.map_or(revision == stored_at, |its| its == owner.session) {
                listed.unmarked.extend(its.is_none().then(|| key.clone()));
                listed.kept.push(EphemeralKey { key, revision });
            } else {
                listed.lost.push(key);
            }
        }
        Ok(listed)
    }

    fn set_keys(&mut self, owner: &KeyOwner, keys: Vec<EphemeralKey>) -> Result<(), CrossShardStepError> {
        self.run_on_sessions(owner.command(SessionOperation::SetKeys { session: owner.session, keys })).map(drop)
    }

    fn run_on_sessions(&mut self, command: SessionCommand) -> Result<SessionResult, CrossShardStepError> {
        match self.run_on_shard(self.owner_of(session::routing_key().as_bytes()), WriteRequest::session(command)) {
            Ok(WriteResult::Aborted { reason: AbortReason::Session(error), .. }) => {
                Err(CrossShardStepError::Session(error))
            }
            Ok(ref result) if let [KeyCommandResult::Session(result)] = result.results() => Ok(*result.clone()),
            Err(CrossShardStepError::Interrupted) => Err(CrossShardStepError::Interrupted),
            Ok(_) | Err(_) => Err(self.interrupt(Interruption::WorkspaceLost).into()),
        }
    }
}

impl KeyOwner {
    fn command(&self, operation: SessionOperation) -> SessionCommand {
        SessionCommand { restricted_to: self.restricted_to.clone(), ..operation.into() }
    }
}

/// Returns the entry that removes a key from its session's list of ephemeral keys.
fn forget(key: &Key) -> EphemeralKey {
    EphemeralKey { key: key.clone(), revision: Revision(0) }
}

/// Returns the key of a put that appends a sequence number to `prefix`. All suffixes are equally long, so keys sort as
/// their numbers do.
pub fn sequential_key(prefix: &Key, number: u64) -> Key {
    let suffix = format!("{number:0digits$}", digits = limits::SEQUENTIAL_SUFFIX_BYTES);
    let name = Bytes::from([prefix.as_bytes(), suffix.as_bytes()].concat());
    Key::try_from(name).expect("the node has checked the prefix").in_db(prefix.db())
}
