//! What a request may carry besides its conditions and commands. Since 0.3.

use bytes::Bytes;
use steadfast_codec::types::{LogTime, Revision, Slot, TtlMs};
use steadfast_codec::{ByteSink, ByteSource, CustomFieldCodec, Decode, DecodeError, Encode, layout};

use super::direct::DirectRole;
use super::session::{Fence, SessionId};

/// What a request carries besides conditions and commands. The fields are checked in order, before the conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestModifiers {
    pub idempotency: Option<Idempotency>,
    /// Unless this holds, the request is aborted.
    pub fence: Option<Fence>,
    /// These must hold too. Only a request with a `fence` has any. Since 0.6.
    pub outer_fences: Vec<Fence>,
    /// The keys that the request writes are deleted when this session ends. Only a coordinator runs such a request.
    pub owner: Option<KeyOwner>,
    /// Whether the request's one command is a put whose key gets a growing suffix. Only a coordinator runs it.
    pub is_sequential: bool,
    /// Only in the writes that replace a script: the record of that script's request.
    pub record: Option<IdempotencyRecord>,
    /// Set in a write of a restore, which is refused unless this attempt holds the [fence](super::meta::RestoreCordon).
    /// Since 0.4.
    pub restore_attempt: Option<u64>,
    /// Set in a share of a direct commit, which has no other modifiers. Since 0.4.
    pub direct: Option<DirectRole>,
    /// Whether the request's idempotency record names its slot. Since 0.5.
    pub has_slotted_record: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyOwner {
    pub session: SessionId,
    /// The user that the session must belong to. `None`: any user.
    pub restricted_to: Option<String>,
}

/// Makes a request take effect once, however often it is [sent](crate::idempotency).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Idempotency {
    /// A hash of the user and the idempotency key.
    pub id: u128,
    /// A request with a higher sequence may reuse the idempotency key.
    pub sequence: u64,
    /// A hash of the request.
    pub fingerprint: u64,
    /// How long the request's record is kept.
    pub ttl: TtlMs,
    /// The request is refused if the shard's idempotency records already take this many bytes.
    pub table_bytes_max: u64,
}

/// What a shard remembers of a request with an idempotency key, to answer a repeat with the same result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdempotencyRecord {
    pub(crate) id: u128,
    pub(crate) deadline: LogTime,
    pub(crate) sequence: u64,
    pub(crate) fingerprint: u64,
    /// The shard's revision and time after the request.
    pub(crate) revision: Revision,
    pub(crate) log_time: LogTime,
    /// The request's encoded result. Empty: a release before 0.6 found it too large.
    pub(crate) result: Bytes,
    /// The slot in whose shard a repeat looks for the record. `None`: it may look in any.
    pub(crate) slot: Option<Slot>,
}

/// Why a request with an idempotency key was not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdempotencyError {
    #[error("the idempotency key was used for another request")]
    KeyReused,
    #[error("the replies that are kept for idempotency keys have used up their memory")]
    TableFull,
    #[error("it has run before, and its reply was too large to be kept")]
    ReplyNotKept,
}

impl RequestModifiers {
    pub(crate) const NONE: Self = Self {
        idempotency: None,
        fence: None,
        outer_fences: Vec::new(),
        owner: None,
        is_sequential: false,
        record: None,
        restore_attempt: None,
        direct: None,
        has_slotted_record: false,
    };

    /// Returns the modifiers boxed, as a request holds them, or `None` if none is set.
    pub fn boxed(self) -> Option<Box<Self>> {
        (self != Self::NONE).then(|| self.into())
    }

    pub fn needs_coordinator(&self) -> bool {
        self.owner.is_some() || self.is_sequential
    }

    pub(crate) fn fences(&self) -> impl Iterator<Item = &Fence> {
        self.fence.iter().chain(&self.outer_fences)
    }

    pub(crate) fn needs_sessions(&self) -> bool {
        self.fence.is_some() || self.needs_coordinator()
    }
}

/// Skips a field that release 0.3 lacks: the [request](super::codec) encodes it in front of the other modifiers.
struct InFront;

impl<T: Default> CustomFieldCodec<T> for InFront {
    fn put(&self, _: &T, _: &mut impl ByteSink) {}

    fn get(&self, _: &mut impl ByteSource) -> Result<T, DecodeError> {
        Ok(T::default())
    }
}

layout!(struct RequestModifiers {
    idempotency, fence, owner, is_sequential, record, restore_attempt: InFront, direct: InFront,
    has_slotted_record: InFront, outer_fences: InFront
});
layout!(struct KeyOwner { session, restricted_to });
layout!(struct Idempotency { id, sequence, fingerprint, ttl, table_bytes_max });
layout!(enum IdempotencyError, "idempotency error" { 1 => KeyReused, 2 => TableFull, 3 => ReplyNotKept });

/// Set in the log time of a record that ends with a slot. Since 0.5.
const HAS_SLOT: u64 = 1 << 63;

impl Encode for IdempotencyRecord {
    fn put(&self, out: &mut impl ByteSink) {
        let Self { id, deadline, sequence, fingerprint, revision, log_time, result, slot } = self;
        (id, deadline, sequence, fingerprint, revision).put(out);
        match slot {
            Some(slot) => (log_time.0 | HAS_SLOT, result, slot).put(out),
            None => (log_time, result).put(out),
        }
    }
}

impl Decode for IdempotencyRecord {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        let (id, deadline, sequence, fingerprint, revision) = input.read()?;
        let (time, result): (u64, _) = input.read()?;
        let slot = (time & HAS_SLOT != 0).then(|| input.read()).transpose()?;
        Ok(Self { id, deadline, sequence, fingerprint, revision, log_time: LogTime(time & !HAS_SLOT), result, slot })
    }
}
