//! What a client may ask of any write: that it is fenced, that its keys are ephemeral, and that it takes effect once.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rand::RngExt as _;
use sha2::{Digest, Sha256};
use steadfast_codec::types::{Key, Revision, Slot, TtlMs};
use steadfast_codec::{Encode, limits};
use steadfast_lua::library::called_function;
use steadfast_lua::sha1_hex;
use steadfast_raft::node::api::{ForwardingMode, ReadConsistency, RequestError, RequestRefusal};
use steadfast_raft::routing::sessions::check_not_refused;
use steadfast_state::commands::CommandSpec;
use steadfast_state::entry::call::{LookupMode, RedisCall, RedisReply};
use steadfast_state::entry::modifiers::{Idempotency, IdempotencyError, KeyOwner, RequestModifiers};
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::entry::request::{BatchExecutionContext, Condition, KeyCommand, Predicate, WriteRequest};
use steadfast_state::entry::session::{Fence, SessionCommand, SessionId, SessionOperation};
use steadfast_state::permissions::CommandPermission;
use steadfast_state::rules::Rule;
use steadfast_sys::mutant::Mutant;
use steadfast_sys::runtime;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::Node;

/// About what an idempotency record takes besides its reply.
const RECORD_OVERHEAD_BYTES: usize = 128;

/// What a client may add to any write: a lock that must still be held, an owning session, an idempotency key, or the
/// attempt of a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteModifiers {
    /// The write is refused unless this grant of a lock still holds.
    pub fence: Option<Fence>,
    /// The grants of the locks around that of `fence`, which must hold too.
    pub outer_fences: Vec<Fence>,
    /// The written keys are deleted when this session ends.
    pub session: Option<SessionId>,
    pub idempotency_key: Option<IdempotencyKey>,
    /// The attempt of a [restore](super::admin::restore) that the write, or the change of settings, belongs to.
    pub restore_attempt: Option<u64>,
}

/// A client's name for one write, by which a repeat of that write takes effect only once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdempotencyKey {
    text: Bytes,
    /// A client may use a key again with a higher sequence number, and so needs only one key for each write in flight.
    sequence: u64,
    /// The index of the item of a batch that the key is for. Each item is a request of its own.
    item: u32,
    /// For the key of a [note](Node::read_note), which is written with full rights: the identity of its user.
    note_owner: Option<String>,
}

/// The refusal of an idempotency key that is empty or too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an idempotency key has 1 to {} bytes", limits::IDEMPOTENCY_KEY_BYTES_MAX)]
pub struct InvalidIdempotencyKey;

impl IdempotencyKey {
    pub fn new(text: &[u8], sequence: u64) -> Result<Self, InvalidIdempotencyKey> {
        let is_valid = (1..=limits::IDEMPOTENCY_KEY_BYTES_MAX).contains(&text.len());
        let key = || Self { text: Bytes::copy_from_slice(text), sequence, item: 0, note_owner: None };
        is_valid.then(key).ok_or(InvalidIdempotencyKey)
    }

    /// Returns the key of the [note](Node::read_note) with this name, which a request with this key may keep.
    #[must_use]
    pub fn for_note(&self, name: &[u8]) -> Self {
        let hash = Sha256::new().chain_update(Sha256::digest(&self.text)).chain_update(name).finalize();
        Self { text: Bytes::copy_from_slice(&hash), sequence: 0, item: u32::MAX, note_owner: None }
    }

    /// Hashes the key with its user's `identity`: cryptographically, so that no user can find a key that names
    /// another's record.
    fn id_for(&self, identity: &String) -> u128 {
        let hash = Sha256::digest((identity, &self.text, self.item).to_bytes());
        u128::from_be_bytes(*hash.first_chunk().expect("it has 32 bytes"))
    }
}

impl Node {
    /// Returns a node whose idempotency key, if it has one, stands for one item of a batch.
    #[must_use]
    pub fn for_batch_item(&self, index: usize) -> Self {
        let Some(mut modifiers) = self.modifiers.as_deref().cloned() else { return self.clone() };
        if let Some(key) = &mut modifiers.idempotency_key {
            key.item = u32::try_from(index).expect("a batch is short");
        }
        self.with_modifiers(modifiers)
    }

    /// Whether each write carries something of its own, such as an idempotency key.
    pub fn has_modifiers(&self) -> bool {
        self.modifiers.is_some()
    }

    /// Returns the version and the text of the caller's note under a [key](IdempotencyKey::for_note). A note is an
    /// idempotency record in the shard of `slot`.
    pub fn read_note<'a>(
        &'a self,
        key: &'a IdempotencyKey,
        slot: Slot,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Option<(u64, Bytes)>, RequestError>> {
        Box::pin(async move {
            let node = self.with_full_rights();
            let mut calls = vec![RedisCall::get_note(slot, key.id_for(&self.caller_identity()?))];
            let read = node.keys().run_calls(&mut calls, ReadConsistency::Linearizable, deadline).await?;
            if let [RedisReply::List(parts)] = &read.body[..]
                && let [RedisReply::Integer(version), RedisReply::Bytes(text)] = &parts[..]
            {
                return Ok(Some((version.cast_unsigned(), text.clone())));
            }
            Ok(None)
        })
    }

    /// Replaces the [note](Self::read_note) that has this version, or 0 for none, by one with the next version and this
    /// text. Returns false if another has done so first. The note lasts as long as any record that is made now.
    pub fn replace_note<'a>(
        &'a self,
        key: &'a IdempotencyKey,
        slot: Slot,
        (version, text): (u64, Bytes),
        deadline: Instant,
    ) -> BoxFuture<'a, Result<bool, RequestError>> {
        Box::pin(async move {
            let call = RedisCall::set_note(slot, text);
            let request = WriteRequest::batch(Vec::new(), [call], BatchExecutionContext::default());
            let key =
                IdempotencyKey { sequence: version + 1, note_owner: Some(self.caller_identity()?), ..key.clone() };
            let modifiers = WriteModifiers { idempotency_key: Some(key), ..WriteModifiers::default() };
            let node = self.with_full_rights().with_modifiers(modifiers);
            let written = node.keys().write(request, deadline).await;
            match written {
                Err(RequestError::NotApplied(RequestRefusal::Idempotency(IdempotencyError::KeyReused))) => Ok(false),
                written => written.map(|it| it.body.call_replies().any(|reply| matches!(reply, RedisReply::Bytes(_)))),
            }
        })
    }

    /// Returns whether the caller may bring about an effect that is in no log, such as a message. Of the attempts with
    /// this handle's idempotency key and the same `words`, at most one may. The record of that is in the shard of
    /// `beside`, which all attempts must name alike.
    pub fn is_first_attempt<'a>(
        &'a self,
        words: &'a [Bytes],
        beside: Option<Key>,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<bool, RequestError>> {
        Box::pin(async move {
            let key = self.modifiers.as_ref().and_then(|it| it.idempotency_key.as_ref());
            let Some(key) = key else { return Ok(true) };

            // Programs send one key with all requests of a job, so each effect gets a record of its own.
            let mut hash = Sha256::new();
            for word in std::iter::once(&key.text).chain(words) {
                hash.update((word.len() as u64).to_be_bytes());
                hash.update(word);
            }
            let text = Bytes::copy_from_slice(&hash.finalize());
            let key = IdempotencyKey { text, sequence: 0, item: u32::MAX, note_owner: None };
            self.take_idempotency_key(key, beside, deadline).await
        })
    }

    /// Sends a request that changes nothing but leaves a record for `key`, whose text must be a hash. The record is in
    /// the shard of `beside`, or else of that hash. Returns false if another request's record has refused it.
    async fn take_idempotency_key(
        &self,
        key: IdempotencyKey,
        beside: Option<Key>,
        deadline: Instant,
    ) -> Result<bool, RequestError> {
        let beside = beside.unwrap_or_else(|| Key::try_from(key.text.clone()).expect("a hash is short"));
        let node = self.with_modifiers(WriteModifiers { idempotency_key: Some(key), ..WriteModifiers::default() });

        // The request differs in each attempt, so the record of the first refuses the others.
        let predicate = Predicate::RevisionIs(Revision(runtime::task_rng().random()));
        let conditions = vec![Condition { key: beside, predicate }];
        let mut request = WriteRequest::transaction(conditions, Vec::new(), Vec::new(), 0);
        node.add_modifiers(&mut request)?;
        let response = self.inner.router.send(&request, ForwardingMode::Proxy, deadline).await?;
        node.count_idempotency_record(&request, &response.body);
        match check_modifiers_held(&request, &response.body) {
            Err(RequestError::NotApplied(RequestRefusal::Idempotency(IdempotencyError::KeyReused))) => Ok(false),
            checked => checked.map(|()| true),
        }
    }

    /// Adds the modifiers of this handle to a request. A batch's options must not be filled in yet.
    pub(super) fn add_modifiers(&self, request: &mut WriteRequest) -> Result<(), RequestError> {
        let WriteModifiers { fence, outer_fences, session, restore_attempt, .. } =
            self.modifiers.as_deref().cloned().unwrap_or_default();
        let mut modifiers = RequestModifiers {
            fence: fence.filter(|_| !Mutant::FenceIgnored.is_enabled()),
            is_sequential: request.modifiers().is_sequential,
            restore_attempt,
            ..RequestModifiers::default()
        };
        if modifiers.fence.is_some() && !outer_fences.is_empty() {
            // A script may write as a user who knows nothing of the outer locks, which is no reason to refuse it.
            let rights = self.caller_rights_if_restricted()?;
            let may_check = |fence: &Fence| {
                let lock = fence.lock.as_str().as_bytes();
                rights.as_ref().is_none_or(|it| it.check_access(&CommandPermission::FENCE, [lock]).is_ok())
            };
            modifiers.outer_fences = outer_fences.into_iter().filter(may_check).collect();
        }
        if let Some(session) = session.filter(|_| !Mutant::EphemeralKeyStays.is_enabled()) {
            modifiers.owner = Some(KeyOwner { session, restricted_to: self.restricted_user()? });
        }
        if modifiers.needs_coordinator() {
            check_key_lengths(request, modifiers.is_sequential)?;
        }
        modifiers.idempotency = self.idempotency(|| fingerprint(request, &modifiers, name_script_by_hash))?;
        // A first attempt under release 0.4 was recorded by its functions' code.
        if let Some(by_code) = modifiers.idempotency
            && request.calls().any(|call| called_function(call).is_some())
            && !self.has_record_here(&by_code)
        {
            let by_name = fingerprint(request, &modifiers, name_function_or_script);
            modifiers.idempotency = Some(Idempotency { fingerprint: by_name, ..by_code });
        }
        if let Some(idempotency) = &mut modifiers.idempotency {
            // The local replica may lag, so the request's shard decides: without room, it answers only a repeat.
            if self.seems_reused_here(idempotency, Slot::for_key_bytes(request.record_key())) {
                idempotency.table_bytes_max = 0;
            }
            modifiers.has_slotted_record = restore_attempt.is_none();
        }
        request.modifiers = modifiers.boxed();
        Ok(())
    }

    /// Returns what makes a command about a lock take effect once, if this handle was given an idempotency key.
    pub(super) fn session_idempotency(&self, command: &SessionCommand) -> Result<Option<Idempotency>, RequestError> {
        if !command.operation.takes_idempotency_key() {
            return Ok(None);
        }
        if Mutant::ReleaseRunsAgain.is_enabled() && matches!(command.operation, SessionOperation::Release { .. }) {
            return Ok(None);
        }
        self.idempotency(|| session_fingerprint(command.operation.clone()))
    }

    fn idempotency(&self, fingerprint: impl FnOnce() -> u64) -> Result<Option<Idempotency>, RequestError> {
        let key = self.modifiers.as_ref().and_then(|it| it.idempotency_key.as_ref());
        let Some(key) = key.filter(|_| !Mutant::IdempotencyKeyIgnored.is_enabled()) else { return Ok(None) };
        let (user, ttl) = (self.record_owner()?, self.tuning().idempotency_ttl);
        let (shares, share_bytes) = (&self.inner.idempotency_shares, self.idempotency_bytes_per_shard());
        // Keys with a sequence are used again, so they are few. A flood of other keys must not cost them their records.
        // A note's sequence only counts its versions.
        let has_reserve = 0 < key.sequence && key.note_owner.is_none();
        let reserve_bytes = if has_reserve { share_bytes / limits::IDEMPOTENCY_RESERVE_DIVISOR } else { 0 };
        let idempotency = Idempotency {
            id: key.id_for(&user),
            sequence: key.sequence,
            fingerprint: fingerprint(),
            ttl: TtlMs(u64::try_from(ttl.as_millis()).expect("the setting is bounded")),
            table_bytes_max: shares.table_bytes_max(&user, share_bytes, ttl) + reserve_bytes,
        };
        Ok(Some(idempotency))
    }

    /// Returns the identity of the user to whom the record of this handle's idempotency key belongs.
    fn record_owner(&self) -> Result<String, RequestError> {
        let key = self.modifiers.as_ref().and_then(|it| it.idempotency_key.as_ref());
        Ok(key.and_then(|it| it.note_owner.clone()).map_or_else(|| self.caller_identity(), Ok)?)
    }

    /// Counts the record of a request's result, if it has one, toward the share of this handle's user.
    pub(super) fn count_idempotency_record(&self, request: &WriteRequest, result: &WriteResult) {
        let is_recorded = request.modifiers().idempotency.is_some() && !matches!(result, WriteResult::Aborted { .. });
        if is_recorded && let Ok(user) = self.record_owner() {
            let bytes = RECORD_OVERHEAD_BYTES + result.weighed_bytes(0);
            self.inner.idempotency_shares.count(user, bytes as u64, self.tuning().idempotency_ttl);
        }
    }

    pub(super) fn idempotency_bytes_per_shard(&self) -> u64 {
        let node_bytes_max = self.memory_bytes_max().map(|bytes| bytes / limits::IDEMPOTENCY_MEMORY_DIVISOR);
        // Shard 0 has no keys.
        let shards = self.inner.ctx.with_cluster_map(|map| map.shards().len().max(2) - 1);
        node_bytes_max.unwrap_or(limits::IDEMPOTENCY_BYTES_DEFAULT) / shards as u64
    }

    fn has_record_here(&self, request: &Idempotency) -> bool {
        self.local_data_shards().iter().any(|shard| {
            let applied = shard.read_applied_state();
            matches!(applied.state.idempotency().find(request, applied.state.now()), Ok(Some(_)))
        })
    }

    /// Whether a local replica has seen an idempotency key with another request. A request's own shard knows only the
    /// keys that were used on that shard.
    ///
    /// Two shards may each have applied a request with the key, and their repeats must not be refused. Only a replica
    /// with `record_slot` can tell a repeat from a new request.
    fn seems_reused_here(&self, request: &Idempotency, record_slot: Slot) -> bool {
        if 0 < request.sequence {
            return false;
        }
        let (mut is_new, mut is_reused) = (false, false);
        for shard in self.local_data_shards() {
            let (now, applied) = (shard.time().current_log_time(), shard.read_applied_state());
            let found = applied.state.idempotency().find(request, now.unwrap_or_else(|| applied.state.now()));
            is_new |= applied.state.owns_slot(record_slot) && !matches!(found, Ok(Some(_)));
            is_reused |= matches!(found, Err(IdempotencyError::KeyReused));
        }
        is_new && is_reused
    }

    /// Returns a node whose writes belong to an attempt of a restore. Without an attempt, the restore fence treats them
    /// as an ordinary client's writes.
    #[must_use]
    pub fn for_restore(&self, restore_attempt: Option<u64>) -> Self {
        restore_attempt.map_or_else(
            || self.clone(),
            |_| self.with_modifiers(WriteModifiers { restore_attempt, ..WriteModifiers::default() }),
        )
    }
}

/// Returns an error if a request was refused because of its modifiers. One that was given no room for its record has
/// reused its idempotency key.
pub(crate) fn check_modifiers_held(request: &WriteRequest, result: &WriteResult) -> Result<(), RequestError> {
    let refusal = |error| RequestError::NotApplied(RequestRefusal::Idempotency(error));
    let has_no_room = request.modifiers().idempotency.is_some_and(|it| it.table_bytes_max == 0);
    match check_not_refused(result) {
        Err(error) if has_no_room && error == refusal(IdempotencyError::TableFull) => {
            Err(refusal(IdempotencyError::KeyReused))
        }
        checked => checked,
    }
}

/// Refuses ephemeral and sequential keys that are too long for the table of sessions, which holds their names.
fn check_key_lengths(request: &WriteRequest, is_sequential: bool) -> Result<(), RequestError> {
    let suffix_bytes = if is_sequential { limits::SEQUENTIAL_SUFFIX_BYTES } else { 0 };
    if request.written_keys().all(|key| key.as_bytes().len() + suffix_bytes <= limits::KEY_BYTES_MAX) {
        return Ok(());
    }
    let why = format!("an ephemeral or sequential key has {} bytes at most", limits::KEY_BYTES_MAX);
    Err(RequestError::NotApplied(RequestRefusal::TooLarge { why }))
}

/// Hashes what a repeat must have in common with a request. Conditions of `WATCH` are left out: the repeat has new
/// revisions.
fn fingerprint(request: &WriteRequest, modifiers: &RequestModifiers, name_script: fn(&mut KeyCommand)) -> u64 {
    let mut same = WriteRequest { modifiers: None, ..request.clone() };
    if let Some(options) = same.batch_options_mut() {
        // Stored records hold this hash, so the release in it never changes.
        *options = BatchExecutionContext { release: Rule::NamedReleases.release(), ..BatchExecutionContext::default() };
        same.conditions.clear();
        for command in &mut same.commands {
            name_script(command);
            // A repeat may come on a connection without `CLIENT NO-TOUCH`.
            if let KeyCommand::Call(call) = command {
                call.lookup_mode = LookupMode::Normal;
            }
        }
    }
    let session = modifiers.owner.as_ref().map(|owner| owner.session);
    xxh3_64(&(same, &modifiers.fence, session, modifiers.is_sequential).to_bytes())
}

/// Hashes what a repeat must have in common with an operation on a lock.
fn session_fingerprint(mut operation: SessionOperation) -> u64 {
    // Whether a request may wait depends on the node's load, and on how much of its time a client has left.
    if let SessionOperation::Acquire { may_wait, .. } = &mut operation {
        *may_wait = false;
    }
    fingerprint(&WriteRequest::session(operation.into()), &RequestModifiers::default(), name_script_by_hash)
}

/// Replaces a function's script by its name, since its library may change before a repeat, and any other by its hash.
fn name_function_or_script(command: &mut KeyCommand) {
    if let KeyCommand::Call(call) = command
        && let Some(function) = called_function(call)
    {
        (call.operation, _) = CommandSpec::by_name(b"FCALL").expect("it is listed");
        call.args[0] = function.to_ascii_lowercase().into();
    } else {
        name_script_by_hash(command);
    }
}

/// Replaces a script by its hash, since whether a call carries the text depends on the node's cache.
fn name_script_by_hash(command: &mut KeyCommand) {
    if let KeyCommand::Call(call) = command
        && let Some(script) = call.as_script()
    {
        let hash = if script.is_hash { script.text.to_ascii_lowercase() } else { sha1_hex(script.text).into() };
        let name: &[u8] = if script.is_read_only { b"EVALSHA_RO" } else { b"EVALSHA" };
        ((call.operation, _), call.args[0]) = (CommandSpec::by_name(name).expect("it is listed"), hash.into());
    }
}

#[cfg(test)]
mod tests {
    use steadfast_codec::types::Database;
    use steadfast_lua::library::{build_call_script, load_library};
    use steadfast_state::entry::call::RedisCall;

    use super::*;

    #[test]
    fn a_function_has_the_hash_that_release_0_4_recorded() {
        let code = "#!lua name=l\nredis.register_function('f', function() error('x') end)";
        let (_, library) = load_library(&code.into()).unwrap();
        let (operation, _) = CommandSpec::by_name(b"FCALL").unwrap();
        let args = vec![build_call_script(&library, &library.functions[0]), "0".into()];
        let mut command = KeyCommand::Call(RedisCall::in_db(operation, Database::ZERO, args));
        name_script_by_hash(&mut command);
        let KeyCommand::Call(call) = command else { panic!("it is no longer a call") };
        // Release 0.4 shows this hash in the function's error.
        assert_eq!(call.args[0], "11c917d1c1aa1c5fc99eca4dd941358e1114df8e");
    }
}
