//! Commands about sessions and their locks, and their results. [`crate::sessions`] runs them.

use std::fmt;
use std::sync::LazyLock;

use bytes::Bytes;
use steadfast_codec::types::{Key, LeaderTerm, LogTime, ReleaseVersion, Revision, TtlMs};
use steadfast_codec::{ByteSink, ByteSource, Decode, DecodeError, Encode, LIST32, layout, limits};

/// The hash tag of the slot whose shard keeps all sessions.
const ROUTING_TAG: &str = "{steadfast}";

/// Returns the key that routes session commands. Nothing is stored under it.
pub fn routing_key() -> &'static Key {
    static KEY: LazyLock<Key> = LazyLock::new(|| key_in_routing_slot(""));
    &KEY
}

/// Returns the key whose waiters are woken when a session is granted a lock, leaves a queue or ends.
pub fn session_wakeup_key(id: SessionId) -> Key {
    key_in_routing_slot(&format!("session {id}"))
}

pub fn is_session_wakeup_key(key: &Key) -> bool {
    key.as_bytes().strip_prefix(ROUTING_TAG.as_bytes()).is_some_and(|name| name.starts_with(b"session "))
}

/// Returns the key whose waiters are woken when the holders of a lock change.
pub fn lock_wakeup_key(name: &LockName) -> Key {
    key_in_routing_slot(&format!("lock {name}"))
}

fn key_in_routing_slot(name: &str) -> Key {
    Key::try_from(Bytes::from([ROUTING_TAG, name].concat())).expect("the name of a lock is short")
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionId(pub u64);

/// Text of 1 to [`limits::LOCK_NAME_BYTES_MAX`] bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LockName(String);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the name of a lock is 1 to {} bytes of UTF-8", limits::LOCK_NAME_BYTES_MAX)]
pub struct InvalidLockName;

/// The condition that a grant of a lock still holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    pub lock: LockName,
    pub token: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionCommand {
    /// Since 0.4: a release that all nodes run. The shard follows that release's rules from this command on.
    pub release: Option<ReleaseVersion>,
    /// The [identity](super::access::UserRecord::identity) of the user whose sessions the command may touch. `None`:
    /// anyone's.
    pub restricted_to: Option<String>,
    pub operation: SessionOperation,
}

/// A command that only reads sessions or locks, and so needs no entry in the log. Since 0.4.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionQuery(SessionCommand);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionOperation {
    Open {
        ttl: TtlMs,
        user: String,
    },
    KeepAlive(SessionId),
    /// Ends a session, and releases its locks. If it has ephemeral keys, only a coordinator can run this.
    Close(SessionId),
    /// Ends a session as `Close` does, unless it was kept alive since a check found that its time is up.
    CloseExpired(SessionId),
    /// Ends the sessions whose time is up, except those with ephemeral keys. Only the shard's leader sends it, with its term.
    Expire(LeaderTerm),
    Inspect(SessionId),
    List {
        after: SessionId,
    },
    /// Joins the queue of a lock. A session has one place in it, so a repeat changes nothing.
    Acquire {
        request: LockRequest,
        /// If false, the session joins the queue only if it is granted the lock at once.
        may_wait: bool,
    },
    /// Gives up a lock, or the place in its queue.
    Release {
        lock: LockName,
        session: SessionId,
    },
    /// Leaves the queue, unless the lock was granted meanwhile.
    StopWaiting {
        lock: LockName,
        session: SessionId,
    },
    InspectClaim {
        lock: LockName,
        session: SessionId,
    },
    InspectLock(LockName),
    /// Records a session's ephemeral keys, and forgets those given with revision 0. Only a coordinator sends this,
    /// `ListKeys` and `NextNumber`.
    SetKeys {
        session: SessionId,
        keys: Vec<EphemeralKey>,
    },
    ListKeys(SessionId),
    /// Takes a number for a sequential key.
    NextNumber,
    /// Acts on one place in a lock's queue, and on no later place of the same session. Since 0.4, as are
    /// `ExpireAfterTransfer` and `PruneKeys`.
    Claim {
        claim: ClaimId,
        step: ClaimStep,
    },
    /// As `Expire`, from a leader to which the previous leader handed over, so that there was no outage.
    ExpireAfterTransfer(LeaderTerm),
    /// Replaces `Expire` and `ExpireAfterTransfer` since 0.5.
    ExpireAsOf(ExpiryCheck),
    /// Forgets the keys that a session has lost. Only a coordinator can run this.
    PruneKeys(SessionId),
    /// Changes the value of a grant that still holds. Since 0.4, as is `ListLocks`.
    SetValue {
        claim: ClaimId,
        value: String,
    },
    /// Lists the locks that have a holder, by name.
    ListLocks {
        prefix: String,
        after: String,
    },
}

/// A leader's check for expired sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpiryCheck {
    pub term: LeaderTerm,
    /// Whether the previous leader has handed over, so that there was no failover.
    pub is_after_transfer: bool,
    /// Only the sessions end whose time was up by then. Later keep-alives may be queued behind the check.
    pub sent_at: LogTime,
    /// For how long scripts have held up the shard's writes since the previous check. That is no outage.
    pub script_ms: u64,
}

impl ExpiryCheck {
    /// Returns the check of a release before 0.5.
    pub(crate) fn untimed(term: LeaderTerm, now: LogTime) -> Self {
        Self { term, is_after_transfer: false, sent_at: now, script_ms: 0 }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimId {
    pub lock: LockName,
    pub session: SessionId,
    pub token: u64,
}

/// A change to a claim, which is a session's place in a lock's queue. A claim counts the requests that asked for it,
/// since each may tell a client it holds the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimStep {
    Release,
    /// Leaves the queue, unless the lock was granted meanwhile.
    StopWaiting,
    /// Counts one more request for the claim.
    Rejoin,
    /// Counts one request fewer, whose client has left. With the last request, the claim ends, even if it was granted.
    Abandon,
}

/// A key that a session may own. If the stored key names no owner, as in 0.3, the session owns it at this revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EphemeralKey {
    pub key: Key,
    pub revision: Revision,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockRequest {
    pub lock: LockName,
    pub session: SessionId,
    /// How many sessions may hold the lock at once: 1 is exclusive. Only sessions that name the same number share it.
    pub permits: u16,
    /// What observers see of the lock's holder, such as the address of a leader.
    pub value: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionResult {
    Done,
    Session(SessionInfo),
    Sessions(Vec<SessionInfo>),
    Claim(ClaimState),
    Lock(LockInfo),
    Keys(Vec<EphemeralKey>),
    Number(u64),
    Locks(Vec<LockSummary>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockSummary {
    pub name: LockName,
    pub holder_count: u64,
    pub waiter_count: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionInfo {
    pub id: SessionId,
    pub ttl: TtlMs,
    pub user: String,
    pub expires_in_ms: u64,
    /// The first of the locks that the session holds or waits for. Only [`SessionOperation::Inspect`] lists them.
    pub locks: Vec<LockName>,
    /// The first of the session's ephemeral keys, with those lost since the last pruning. Only `Inspect` lists them.
    pub keys: Vec<Key>,
}

/// Where a session stands with a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimState {
    NotQueued,
    Waiting { token: u64 },
    Granted { token: u64 },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LockInfo {
    pub holder_count: u64,
    pub waiter_count: u64,
    /// The first holders, in order of arrival. `waiters` lists the first waiters in the same order.
    pub holders: Vec<LockClaim>,
    pub waiters: Vec<LockClaim>,
}

/// A place in the queue of a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockClaim {
    /// Orders the queue, and is the fencing token once it is granted.
    pub token: u64,
    pub is_granted: bool,
    pub session: SessionId,
    pub permits: u16,
    pub value: String,
}

/// Why a session or lock command, or a write with a fencing token, changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SessionError {
    #[error("the session has ended, or never existed")]
    NoSession,
    #[error("the session belongs to another user")]
    OtherUser,
    #[error("the session neither holds the lock nor waits for it")]
    NotQueued,
    #[error("the session already holds or awaits the lock in another mode, or with another value")]
    OtherClaim,
    #[error("a session holds or awaits {} locks at most", limits::SESSION_LOCKS_MAX)]
    TooManyLocks,
    #[error("sessions and the queues of locks are at their limit of {} bytes", limits::USER_SESSIONS_BYTES_MAX)]
    TableFull,
    #[error("the lock is not held with this fencing token")]
    Fenced,
    #[error(
        "a session has {} ephemeral keys at most, of {} bytes each",
        limits::SESSION_KEYS_MAX,
        limits::KEY_BYTES_MAX
    )]
    TooManyKeys,
    /// The session has ephemeral keys. Clients never see this error or `NotExpired`.
    #[error("the session has ephemeral keys")]
    HasKeys,
    #[error("the session was kept alive")]
    NotExpired,
}

impl From<SessionOperation> for SessionCommand {
    fn from(operation: SessionOperation) -> Self {
        Self { release: None, restricted_to: None, operation }
    }
}

impl SessionQuery {
    /// Wraps a read-only command. A command that may change something is returned as the error.
    pub fn new(command: SessionCommand) -> Result<Self, SessionCommand> {
        if command.operation.is_read_only() { Ok(Self(command)) } else { Err(command) }
    }

    pub fn command(&self) -> &SessionCommand {
        &self.0
    }
}

impl SessionOperation {
    /// Whether a late repeat of the operation could touch another place in a lock's queue than the one that it was
    /// meant for, or bring an earlier value back.
    pub fn takes_idempotency_key(&self) -> bool {
        matches!(
            self,
            Self::Acquire { .. }
                | Self::Release { .. }
                | Self::SetValue { .. }
                | Self::Claim { step: ClaimStep::Release, .. }
        )
    }

    pub(crate) fn is_read_only(&self) -> bool {
        matches!(
            self,
            Self::Inspect(_)
                | Self::List { .. }
                | Self::InspectClaim { .. }
                | Self::InspectLock(_)
                | Self::ListKeys(_)
                | Self::ListLocks { .. }
        )
    }
}

impl SessionResult {
    pub(crate) fn approx_bytes(&self) -> usize {
        self.encoded_len()
    }
}

impl ClaimState {
    pub fn token(self) -> Option<u64> {
        match self {
            Self::NotQueued => None,
            Self::Waiting { token } | Self::Granted { token } => Some(token),
        }
    }
}

impl LockInfo {
    /// Returns the token of the lock's first holder, or 0.
    pub fn first_token(&self) -> u64 {
        self.holders.first().map_or(0, |holder| holder.token)
    }

    /// Returns the value of the lock's first holder, or nothing.
    pub fn first_value(&self) -> &str {
        self.holders.first().map_or("", |holder| &holder.value)
    }
}

impl LockName {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<&[u8]> for LockName {
    type Error = InvalidLockName;

    fn try_from(name: &[u8]) -> Result<Self, InvalidLockName> {
        let name = str::from_utf8(name).ok().filter(|it| (1..=limits::LOCK_NAME_BYTES_MAX).contains(&it.len()));
        name.map(|name| Self(name.to_owned())).ok_or(InvalidLockName)
    }
}

impl fmt::Display for LockName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl Encode for LockName {
    fn put(&self, out: &mut impl ByteSink) {
        self.0.put(out);
    }
}

impl Decode for LockName {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        let name: String = input.read()?;
        name.as_bytes().try_into().or(Err(DecodeError::OutOfBounds { what: "name of a lock" }))
    }
}

/// Precedes the release in an encoded session command that names one. A command of 0.3 begins with an option's flag.
const NAMES_RELEASE: u8 = 2;

impl Encode for SessionCommand {
    fn put(&self, out: &mut impl ByteSink) {
        self.release.iter().for_each(|release| (NAMES_RELEASE, release).put(out));
        (&self.restricted_to, &self.operation).put(out);
    }
}

impl Decode for SessionCommand {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        let names_release = input.remaining_bytes().first() == Some(&NAMES_RELEASE);
        let release = names_release.then(|| input.skip(1).and_then(|()| input.read())).transpose()?;
        Ok(Self { release, restricted_to: input.read()?, operation: input.read()? })
    }
}

impl Encode for SessionQuery {
    fn put(&self, out: &mut impl ByteSink) {
        self.0.put(out);
    }
}

impl Decode for SessionQuery {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        Self::new(input.read()?).or(Err(DecodeError::OutOfBounds { what: "query about sessions" }))
    }
}

layout!(struct SessionId { 0 });
layout!(struct Fence { lock, token });
layout!(enum SessionOperation, "session operation" {
    1 => Open { ttl, user },
    2 => KeepAlive(session),
    3 => Close(session),
    4 => Expire(term),
    5 => Inspect(session),
    6 => List { after },
    7 => Acquire { request, may_wait },
    8 => Release { lock, session },
    9 => StopWaiting { lock, session },
    10 => InspectClaim { lock, session },
    11 => InspectLock(lock),
    12 => CloseExpired(session),
    13 => SetKeys { session, keys: LIST32 },
    14 => ListKeys(session),
    15 => NextNumber,
    16 => Claim { claim, step },
    17 => ExpireAfterTransfer(term),
    18 => PruneKeys(session),
    19 => SetValue { claim, value },
    20 => ListLocks { prefix, after },
    21 => ExpireAsOf(check),
});
layout!(struct ExpiryCheck { term, is_after_transfer, sent_at, script_ms });
layout!(struct ClaimId { lock, session, token });
layout!(enum ClaimStep, "step of a claim" { 1 => Release, 2 => StopWaiting, 3 => Rejoin, 4 => Abandon });
layout!(struct EphemeralKey { key, revision });
layout!(struct LockRequest { lock, session, permits, value });
layout!(enum SessionResult, "session result" {
    0 => Done,
    1 => Session(session),
    2 => Sessions(sessions),
    3 => Claim(state),
    4 => Lock(lock),
    5 => Keys(keys),
    6 => Number(number),
    7 => Locks(locks),
});
layout!(struct LockSummary { name, holder_count, waiter_count });
layout!(struct SessionInfo { id, ttl, user, expires_in_ms, locks, keys });
layout!(enum ClaimState, "state of a claim" { 0 => NotQueued, 1 => Waiting { token }, 2 => Granted { token } });
layout!(struct LockInfo { holder_count, waiter_count, holders, waiters });
layout!(struct LockClaim { token, is_granted, session, permits, value });
layout!(enum SessionError, "session error" {
    1 => NoSession,
    2 => OtherUser,
    3 => NotQueued,
    4 => OtherClaim,
    5 => TooManyLocks,
    6 => TableFull,
    7 => Fenced,
    8 => TooManyKeys,
    9 => HasKeys,
    10 => NotExpired,
});
