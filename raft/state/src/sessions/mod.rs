//! Sessions, their locks and the names of their ephemeral keys (decision 38). One shard keeps them all.
//!
//! # Invariants
//!
//! 1. A session ends only when it is closed, or after a whole TTL in which its shard has committed entries without an
//!    outage or a failover, and none has kept it alive. A transfer of leadership, a split, a merge and a slow
//!    script are neither.
//! 2. Each claim on a lock, and each ephemeral key, is that of a live session.
//! 3. A lock's claims are ordered by token. Those that are granted come first, and the next is granted as soon as it can
//!    share the lock with them.
//! 4. Ids and tokens only grow, and are at least the microseconds of log time: a new cluster does not repeat an old one's.

use std::ops::Range;

use steadfast_codec::types::{Key, LeaderTerm, LogTime, ReleaseVersion};
use steadfast_codec::{layout, limits};

use self::records::{Session, SessionRecords};
use crate::entry::access::{UserDirectory, name_of_identity};
use crate::entry::session::{
    ClaimId, ClaimState, ClaimStep, EphemeralKey, ExpiryCheck, Fence, LockClaim, LockInfo, LockName, LockRequest,
    LockSummary, SessionCommand, SessionError, SessionId, SessionInfo, SessionOperation, SessionQuery, SessionResult,
    lock_wakeup_key, session_wakeup_key,
};
use crate::rules::Rule;

pub(crate) mod records;

/// A longer gap between two checks for expired sessions counts as an outage, after which their TTLs start again.
const OUTAGE_MS_MIN: u64 = 1_000;
/// A session lasts 1/N longer than its TTL, since log time may run 5 % fast (decision 5).
const CLOCK_MARGIN_DIVISOR: u64 = 16;
/// Most sessions that one check for expiry ends.
const EXPIRED_PER_CHECK_MAX: usize = 1_000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionTable {
    pub(crate) header: SessionTableHeader,
    pub(crate) records: SessionRecords,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SessionTableHeader {
    last_id: u64,
    /// The last check for expiry.
    checked_at: LogTime,
    checked_term: LeaderTerm,
    /// The end of the last failover or outage. Each session has a whole TTL from then.
    available_since: LogTime,
}

layout!(struct SessionTableHeader { last_id, checked_at, checked_term, available_since });

impl SessionTable {
    /// Whether there has never been a session.
    pub(crate) fn is_unused(&self) -> bool {
        self.header == SessionTableHeader::default()
    }

    pub fn bytes(&self) -> u64 {
        self.records.bytes()
    }

    pub fn session_count(&self) -> u64 {
        self.records.session_count() as u64
    }

    /// Returns the numbers of holders and of waiters of all locks.
    pub fn holder_and_waiter_counts(&self) -> (u64, u64) {
        let (claims, granted) = self.records.claim_counts();
        (granted as u64, (claims - granted) as u64)
    }

    /// Forgets who has last checked for expiry, since another shard's terms say nothing here.
    pub(crate) fn forget_checked_term(&mut self) {
        self.header.checked_term = LeaderTerm::default();
    }

    pub(crate) fn shift_times(&mut self, shift: impl Fn(LogTime) -> LogTime) {
        if self.is_unused() {
            return;
        }
        self.header.checked_at = shift(self.header.checked_at);
        self.header.available_since = shift(self.header.available_since);
        for session in self.records.clone().sessions_from(SessionId(0)) {
            self.records.put_session(&Session { renewed_at: shift(session.renewed_at), ..session });
        }
    }

    /// Returns the expired sessions that have ephemeral keys, and so must be closed by a commit across shards.
    pub fn expired_with_keys(&self) -> impl Iterator<Item = SessionId> {
        self.records.has_keys().then(|| self.expired()).into_iter().flatten().filter(|id| self.has_keys(*id))
    }

    /// Returns all keys that sessions may own.
    pub fn ephemeral_keys(&self) -> impl Iterator<Item = EphemeralKey> {
        self.sessions_with_keys().flat_map(|id| self.keys_of(id))
    }

    pub fn sessions_with_keys(&self) -> impl Iterator<Item = SessionId> {
        let sessions = self.records.has_keys().then(|| self.records.sessions_from(SessionId(0)));
        sessions.into_iter().flatten().map(|session| session.id).filter(|id| self.has_keys(*id))
    }

    /// Returns the keys that a session may own.
    pub fn keys_of(&self, id: SessionId) -> impl Iterator<Item = EphemeralKey> {
        self.records.keys_of(id)
    }

    /// Returns the sessions that were opened by a user who is not among `users`.
    pub fn orphans(&self, users: &UserDirectory) -> impl Iterator<Item = SessionId> {
        let is_orphan = |session: &Session| !session.user.is_empty() && !users.has_identity(&session.user);
        // Without a change there has never been a user.
        let sessions = (0 < users.version).then(|| self.records.sessions_from(SessionId(0)));
        sessions.into_iter().flatten().filter(is_orphan).map(|session| session.id)
    }

    /// Ends all sessions without touching their keys.
    pub(crate) fn clear(&mut self) {
        self.records = SessionRecords::default();
    }

    pub(crate) fn check_fence(&self, Fence { lock, token }: &Fence) -> Result<(), SessionError> {
        self.records.claim(lock, *token).filter(|claim| claim.is_granted).map(drop).ok_or(SessionError::Fenced)
    }

    pub fn claim_state(&self, lock: &LockName, session: SessionId) -> Result<ClaimState, SessionError> {
        self.records.session(session).ok_or(SessionError::NoSession)?;
        Ok(match self.records.claim_of(lock, session) {
            None => ClaimState::NotQueued,
            Some(LockClaim { token, is_granted: false, .. }) => ClaimState::Waiting { token },
            Some(LockClaim { token, .. }) => ClaimState::Granted { token },
        })
    }

    /// Answers as the log would at `now`. Time alone ends no session: only a logged check does.
    pub(crate) fn answer(&self, query: &SessionQuery, now: LogTime) -> Result<SessionResult, SessionError> {
        // A clone shares the records.
        self.clone().run(query.command(), now, ReleaseVersion::LATEST, &mut Vec::new())
    }

    /// Runs a command, and adds to `wakeups` the keys on which clients may wait for it. A failure changes nothing.
    pub(crate) fn run(
        &mut self,
        command: &SessionCommand,
        now: LogTime,
        release: ReleaseVersion,
        wakeups: &mut Vec<Key>,
    ) -> Result<SessionResult, SessionError> {
        let is_visible = |session: &Session| command.restricted_to.as_ref().is_none_or(|user| *user == session.user);
        let session = |id: &SessionId| {
            let session = self.records.session(*id).ok_or(SessionError::NoSession)?;
            Some(session).filter(is_visible).ok_or(SessionError::OtherUser)
        };
        Ok(match &command.operation {
            SessionOperation::Open { ttl, user } => {
                self.check_room(user, release)?;
                let id = SessionId(self.next_id(now));
                self.renew(Session { id, ttl: *ttl, renewed_at: now, user: user.clone() }, now)
            }
            SessionOperation::KeepAlive(id) => self.renew(session(id)?, now),
            SessionOperation::CloseExpired(id) if !self.is_expired(&session(id)?) => {
                return Err(SessionError::NotExpired);
            }
            SessionOperation::Close(id) | SessionOperation::CloseExpired(id) => self.close(session(id)?.id, wakeups)?,
            SessionOperation::Expire(term) => {
                self.expire(ExpiryCheck::untimed(*term, now), self.header.checked_term != *term, now, wakeups)
            }
            SessionOperation::ExpireAfterTransfer(term) => {
                self.expire(ExpiryCheck::untimed(*term, now), false, now, wakeups)
            }
            SessionOperation::ExpireAsOf(check) => {
                let is_new_leader = ![check.term, LeaderTerm::default()].contains(&self.header.checked_term);
                self.expire(*check, is_new_leader && !check.is_after_transfer, now, wakeups)
            }
            SessionOperation::Inspect(id) => SessionResult::Session(self.inspect(session(id)?, now)),
            SessionOperation::List { after } => {
                let sessions = self.records.sessions_from(SessionId(after.0.saturating_add(1))).filter(is_visible);
                let page = sessions.take(limits::SESSION_PAGE_ITEMS_MAX);
                SessionResult::Sessions(page.map(|session| self.describe(session, now)).collect())
            }
            SessionOperation::Acquire { request, may_wait } => {
                session(&request.session)?;
                match self.records.claim_of(&request.lock, request.session) {
                    Some(claim) => self.repeat(&claim, request, release)?,
                    None => self.acquire(request, *may_wait, (now, release), wakeups)?,
                }
                SessionResult::Claim(self.claim_state(&request.lock, request.session)?)
            }
            SessionOperation::Release { lock, session: id } => {
                let claim = self.records.claim_of(lock, session(id)?.id).ok_or(SessionError::NotQueued)?;
                self.end_claim(lock, &claim, wakeups);
                SessionResult::Done
            }
            SessionOperation::StopWaiting { lock, session: id } => {
                if let Some(claim) = self.records.claim_of(lock, session(id)?.id).filter(|it| !it.is_granted) {
                    self.end_claim(lock, &claim, wakeups);
                }
                SessionResult::Claim(self.claim_state(lock, *id)?)
            }
            SessionOperation::Claim { claim, step } => {
                session(&claim.session)?;
                self.take_step(claim, *step, wakeups)?
            }
            SessionOperation::InspectClaim { lock, session: id } => {
                SessionResult::Claim(self.claim_state(lock, session(id)?.id)?)
            }
            SessionOperation::InspectLock(lock) => SessionResult::Lock(self.describe_lock(lock)),
            SessionOperation::ListLocks { prefix, after } => SessionResult::Locks(self.list_locks(prefix, after)),
            SessionOperation::SetValue { claim, value } => {
                session(&claim.session)?;
                self.set_value(claim, value, release, wakeups)?
            }
            SessionOperation::SetKeys { session: id, keys } => self.set_keys(&session(id)?, keys, release)?,
            SessionOperation::ListKeys(id) => SessionResult::Keys(self.records.keys_of(session(id)?.id).collect()),
            SessionOperation::NextNumber => SessionResult::Number(self.next_id(now)),
            // Without a coordinator, nothing can be told about keys.
            SessionOperation::PruneKeys(_) => return Err(SessionError::HasKeys),
        })
    }

    /// Checks that a user may add to the table. The more a user has, the more room must be left for the others.
    fn check_room(&self, user: &str, release: ReleaseVersion) -> Result<(), SessionError> {
        let has_room = if !Rule::SessionRoomPerUser.holds_in(release) {
            self.records.bytes() < limits::USER_SESSIONS_BYTES_MAX
        } else {
            let free_bytes = limits::SESSION_TABLE_BYTES_MAX.saturating_sub(self.records.bytes());
            self.records.bytes_of_user(user) < limits::SHARE_MULTIPLE_MAX * free_bytes
        };
        if has_room { Ok(()) } else { Err(SessionError::TableFull) }
    }

    fn next_id(&mut self, now: LogTime) -> u64 {
        self.header.last_id = (self.header.last_id + 1).max(now.0.saturating_mul(1_000));
        self.header.last_id
    }

    fn renew(&mut self, session: Session, now: LogTime) -> SessionResult {
        let session = Session { renewed_at: now, ..session };
        self.records.put_session(&session);
        SessionResult::Session(self.describe(session, now))
    }

    /// Returns when the session's TTL began to count.
    fn alive_at(&self, session: &Session) -> LogTime {
        session.renewed_at.max(self.header.available_since)
    }

    fn describe(&self, session: Session, now: LogTime) -> SessionInfo {
        let expires_in_ms = session.ttl.0.saturating_sub(now.0.saturating_sub(self.alive_at(&session).0));
        let Session { id, ttl, user, .. } = session;
        let user = name_of_identity(&user).to_owned();
        SessionInfo { id, ttl, user, expires_in_ms, locks: Vec::new(), keys: Vec::new() }
    }

    fn inspect(&self, session: Session, now: LogTime) -> SessionInfo {
        let locks = self.records.locks_of(session.id).take(limits::SESSION_PAGE_ITEMS_MAX).collect();
        let keys = self.records.keys_of(session.id).take(limits::SESSION_PAGE_ITEMS_MAX).map(|it| it.key).collect();
        SessionInfo { locks, keys, ..self.describe(session, now) }
    }

    fn has_keys(&self, id: SessionId) -> bool {
        0 < self.records.keys_of(id).len()
    }

    fn set_keys(
        &mut self,
        session: &Session,
        keys: &[EphemeralKey],
        release: ReleaseVersion,
    ) -> Result<SessionResult, SessionError> {
        let (id, mut records) = (session.id, self.records.clone());
        keys.iter().for_each(|key| records.put_key(id, key));
        if limits::SESSION_KEYS_MAX < records.keys_of(id).len() {
            return Err(SessionError::TooManyKeys);
        }
        if self.records.bytes() < records.bytes() {
            self.check_room(&session.user, release)?;
        }
        self.records = records;
        Ok(SessionResult::Done)
    }

    fn close(&mut self, id: SessionId, wakeups: &mut Vec<Key>) -> Result<SessionResult, SessionError> {
        if self.has_keys(id) {
            return Err(SessionError::HasKeys);
        }
        self.end_sessions(&[id], wakeups);
        Ok(SessionResult::Done)
    }

    /// Whether the session's time was up at the last check for expiry, and it has not been kept alive since.
    fn is_expired(&self, session: &Session) -> bool {
        let silent_ms = self.header.checked_at.0.saturating_sub(self.alive_at(session).0);
        session.ttl.0 + session.ttl.0 / CLOCK_MARGIN_DIVISOR < silent_ms
    }

    fn expired(&self) -> impl Iterator<Item = SessionId> {
        self.records.sessions_from(SessionId(0)).filter(|session| self.is_expired(session)).map(|session| session.id)
    }

    fn expire(
        &mut self,
        check: ExpiryCheck,
        has_failed_over: bool,
        now: LogTime,
        wakeups: &mut Vec<Key>,
    ) -> SessionResult {
        let header = &mut self.header;
        let sent_at = check.sent_at.min(now);
        let gap_ms = sent_at.0.saturating_sub(header.checked_at.0);
        if has_failed_over || OUTAGE_MS_MIN < gap_ms.saturating_sub(check.script_ms) {
            header.available_since = now;
        }
        (header.checked_term, header.checked_at) = (check.term, sent_at);
        let expired: Vec<_> = self.expired().filter(|id| !self.has_keys(*id)).take(EXPIRED_PER_CHECK_MAX).collect();
        self.end_sessions(&expired, wakeups);
        SessionResult::Done
    }

    /// Ends sessions. Their locks are granted only once all have left the queues, so that none of them gets a lock.
    fn end_sessions(&mut self, ids: &[SessionId], wakeups: &mut Vec<Key>) {
        let mut left = Vec::new();
        for id in ids {
            for lock in self.records.locks_of(*id).collect::<Vec<_>>() {
                let claim = self.records.claim_of(&lock, *id).expect("both records are written together");
                self.leave_queue(&lock, &claim, wakeups);
                left.push(lock);
            }
            self.records.remove_session(*id);
        }
        left.iter().for_each(|lock| self.grant_next(lock, wakeups));
    }

    fn acquire(
        &mut self,
        LockRequest { lock, session, permits, value }: &LockRequest,
        may_wait: bool,
        (now, release): (LogTime, ReleaseVersion),
        wakeups: &mut Vec<Key>,
    ) -> Result<(), SessionError> {
        let (holders, waiters) = self.holders_and_waiters(lock);
        let is_granted = waiters.is_empty() && self.can_share(holders, *permits);
        if !is_granted && !may_wait {
            return Ok(());
        }
        self.check_room(&self.records.session(*session).ok_or(SessionError::NoSession)?.user, release)?;
        if limits::SESSION_LOCKS_MAX <= self.records.locks_of(*session).len() {
            return Err(SessionError::TooManyLocks);
        }
        let token = self.next_id(now);
        let claim = LockClaim { token, is_granted, session: *session, permits: *permits, value: value.clone() };
        self.records.put_claim(lock, &claim);
        wakeups.extend(is_granted.then(|| lock_wakeup_key(lock)));
        Ok(())
    }

    fn repeat(
        &mut self,
        claim: &LockClaim,
        request: &LockRequest,
        release: ReleaseVersion,
    ) -> Result<(), SessionError> {
        if (claim.permits, &claim.value) != (request.permits, &request.value) {
            return Err(SessionError::OtherClaim);
        }
        if Rule::ClaimsCountRequests.holds_in(release) {
            self.records.set_repeats(claim.token, self.records.repeats(claim.token) + 1);
        }
        Ok(())
    }

    fn take_step(
        &mut self,
        ClaimId { lock, session, token }: &ClaimId,
        step: ClaimStep,
        wakeups: &mut Vec<Key>,
    ) -> Result<SessionResult, SessionError> {
        let Some(claim) = self.records.claim(lock, *token).filter(|claim| claim.session == *session) else {
            let gone = SessionResult::Claim(ClaimState::NotQueued);
            return if step == ClaimStep::Release { Err(SessionError::NotQueued) } else { Ok(gone) };
        };
        let repeats = self.records.repeats(*token);
        match step {
            ClaimStep::Rejoin => self.records.set_repeats(*token, repeats + 1),
            ClaimStep::Abandon if 0 < repeats => self.records.set_repeats(*token, repeats - 1),
            ClaimStep::StopWaiting if claim.is_granted => {}
            ClaimStep::Release | ClaimStep::StopWaiting | ClaimStep::Abandon => self.end_claim(lock, &claim, wakeups),
        }
        self.claim_state(lock, *session).map(SessionResult::Claim)
    }

    fn set_value(
        &mut self,
        ClaimId { lock, session, token }: &ClaimId,
        value: &str,
        release: ReleaseVersion,
        wakeups: &mut Vec<Key>,
    ) -> Result<SessionResult, SessionError> {
        let claim = self.records.claim(lock, *token).filter(|claim| claim.is_granted && claim.session == *session);
        let claim = claim.ok_or(SessionError::NotQueued)?;
        if claim.value.len() < value.len() {
            self.check_room(&self.records.session(*session).ok_or(SessionError::NoSession)?.user, release)?;
        }
        self.records.put_claim(lock, &LockClaim { value: value.to_owned(), ..claim });
        wakeups.push(lock_wakeup_key(lock));
        Ok(SessionResult::Done)
    }

    fn end_claim(&mut self, lock: &LockName, claim: &LockClaim, wakeups: &mut Vec<Key>) {
        self.leave_queue(lock, claim, wakeups);
        self.grant_next(lock, wakeups);
    }

    fn leave_queue(&mut self, lock: &LockName, claim: &LockClaim, wakeups: &mut Vec<Key>) {
        self.records.remove_claim(lock, claim);
        wakeups.push(if claim.is_granted { lock_wakeup_key(lock) } else { session_wakeup_key(claim.session) });
    }

    /// Grants the lock to the next waiters that can share it, after a holder or a waiter was removed.
    fn grant_next(&mut self, lock: &LockName, wakeups: &mut Vec<Key>) {
        let (mut holders, waiters) = self.holders_and_waiters(lock);
        while let Some(next) = self.first_claim(holders.end..waiters.end)
            && self.can_share(holders.clone(), next.permits)
        {
            wakeups.extend([session_wakeup_key(next.session), lock_wakeup_key(lock)]);
            self.records.put_claim(lock, &LockClaim { is_granted: true, ..next });
            holders.end += 1;
        }
    }

    fn can_share(&self, holders: Range<usize>, permits: u16) -> bool {
        holders.len() < permits.into() && self.first_claim(holders).is_none_or(|first| first.permits == permits)
    }

    fn first_claim(&self, positions: Range<usize>) -> Option<LockClaim> {
        self.records.claims_at(positions).next()
    }

    /// Returns the positions of a lock's holders, and of its waiters, among the session records.
    fn holders_and_waiters(&self, lock: &LockName) -> (Range<usize>, Range<usize>) {
        let queue = self.records.queue_of(lock);
        let (mut low, mut high) = (queue.start, queue.end);
        while low < high {
            let middle = low.midpoint(high);
            if self.first_claim(middle..high).is_some_and(|claim| claim.is_granted) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        (queue.start..low, low..queue.end)
    }

    fn list_locks(&self, prefix: &str, after: &str) -> Vec<LockSummary> {
        let summary = |name| {
            let (holders, waiters) = self.holders_and_waiters(&name);
            LockSummary { name, holder_count: holders.len() as u64, waiter_count: waiters.len() as u64 }
        };
        self.records.lock_names(prefix, after, limits::SESSION_PAGE_ITEMS_MAX).into_iter().map(summary).collect()
    }

    fn describe_lock(&self, lock: &LockName) -> LockInfo {
        let (holders, waiters) = self.holders_and_waiters(lock);
        let page = |positions| self.records.claims_at(positions).take(limits::SESSION_PAGE_ITEMS_MAX).collect();
        LockInfo {
            holder_count: holders.len() as u64,
            waiter_count: waiters.len() as u64,
            holders: page(holders),
            waiters: page(waiters),
        }
    }
}
