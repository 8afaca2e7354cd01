//! Sessions and locks, as the manual describes them. No lock of this table can have more holders than it allows.

use std::collections::BTreeMap;

use crate::value::Value;

const NO_SESSION: &str = "NOSESSION";
const NOT_HELD: &str = "NOTHELD";

/// Ids count up from 1. A request names a session by the model's id, which is 0 if no reply has shown the real one.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct LockTable {
    last_id: u64,
    sessions: BTreeMap<u64, OpenSession>,
    /// Holders come first.
    queues: BTreeMap<String, Vec<QueuedClaim>>,
}

#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct OpenSession {
    pub(super) may_expire: bool,
    pub(super) is_of_restricted_user: bool,
}

#[derive(Clone, Debug, Hash)]
struct QueuedClaim {
    token: u64,
    session: u64,
    mode: LockMode,
    is_granted: bool,
    /// Whether a request for it has ended without a result. Its node gives the claim up, unless it is confirmed.
    is_in_doubt: bool,
    /// Whether a client was told that it holds the lock.
    is_confirmed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct LockMode {
    pub(super) permits: i64,
    pub(super) value: String,
}

/// What a request for a lock has found when it joined the queue.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) enum Joined {
    Claim(u64),
    Busy,
    OtherMode,
    NoSession,
}

impl LockTable {
    pub(super) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(super) fn open(&mut self, session: OpenSession) -> Value {
        let id = self.next_id();
        self.sessions.insert(id, session);
        Value::Id(id)
    }

    /// Returns the error for a session that has ended, or that the user may not use.
    pub(super) fn check_session(&self, id: u64, is_restricted: bool) -> Result<(), Value> {
        let session = self.sessions.get(&id).ok_or(Value::error(NO_SESSION))?;
        if is_restricted && !session.is_of_restricted_user { Err(Value::error("NOPERM")) } else { Ok(()) }
    }

    pub(super) fn list(&self, is_restricted: bool) -> Value {
        let visible = self.sessions.keys().filter(|id| self.check_session(**id, is_restricted).is_ok());
        Value::List(visible.map(|id| Value::Id(*id)).collect())
    }

    pub(super) fn locks_of(&self, session: u64) -> Value {
        let queues = self.queues.iter().filter(|(_, queue)| queue.iter().any(|claim| claim.session == session));
        Value::Unordered(queues.map(|(lock, _)| Value::text(lock)).collect())
    }

    pub(super) fn close(&mut self, session: u64) {
        self.sessions.remove(&session);
        self.remove_claims(|claim| claim.session == session);
    }

    pub(super) fn holds(&self, lock: &str, token: u64) -> bool {
        self.queues.get(lock).into_iter().flatten().any(|claim| claim.token == token && claim.is_granted)
    }

    /// Returns the holders, then the waiters: each with its session, its token if it holds, its permits and its value.
    pub(super) fn describe(&self, lock: &str) -> Value {
        let describe = |claim: &QueuedClaim| {
            let (token, mode) = (if claim.is_granted { Value::Id(claim.token) } else { Value::Nil }, &claim.mode);
            Value::List(vec![Value::Id(claim.session), token, Value::Int(mode.permits), Value::text(&mode.value)])
        };
        Value::List(self.queues.get(lock).into_iter().flatten().map(describe).collect())
    }

    /// Returns each lock's name, and its numbers of holders and of waiters.
    pub(super) fn list_locks(&self, prefix: &str, after: &str) -> Value {
        let describe = |(lock, queue): (&String, &Vec<QueuedClaim>)| {
            let count = |is_granted| Value::Int(queue.iter().map(|it| i64::from(it.is_granted == is_granted)).sum());
            Value::List(vec![Value::text(lock), count(true), count(false)])
        };
        let listed = self.queues.iter().filter(|(lock, _)| lock.starts_with(prefix) && after < lock.as_str());
        Value::List(listed.map(describe).collect())
    }

    pub(super) fn set_value(&mut self, lock: &str, session: u64, token: u64, value: &str) -> Value {
        let holds = self.holds(lock, token);
        let Some(claim) = self.claim(token).filter(|claim| holds && claim.session == session) else {
            return Value::error(NOT_HELD);
        };
        value.clone_into(&mut claim.mode.value);
        Value::text("OK")
    }

    pub(super) fn join(&mut self, lock: &str, session: u64, mode: &LockMode, may_wait: bool) -> Joined {
        let queue = self.queues.entry(lock.to_owned()).or_default();
        if let Some(claim) = queue.iter().find(|claim| claim.session == session) {
            return if claim.mode == *mode { Joined::Claim(claim.token) } else { Joined::OtherMode };
        }
        let is_granted = queue.iter().all(|claim| claim.is_granted) && can_share(queue, mode);
        if !is_granted && !may_wait {
            return Joined::Busy;
        }
        self.last_id += 1;
        let (token, mode) = (self.last_id, mode.clone());
        queue.push(QueuedClaim { token, session, mode, is_granted, is_in_doubt: false, is_confirmed: false });
        Joined::Claim(token)
    }

    /// Returns what a repeat of a request finds, if the first has found `joined`.
    pub(super) fn join_again(&mut self, joined: Joined) -> Joined {
        if matches!(joined, Joined::Claim(token) if self.claim(token).is_none()) { Joined::Busy } else { joined }
    }

    pub(super) fn doubt(&mut self, token: u64) {
        self.claim(token).into_iter().for_each(|claim| claim.is_in_doubt = true);
    }

    /// Ends a request for a lock in the way that its real `reply` suggests, and returns the reply that this gives.
    pub(super) fn conclude(&mut self, joined: Joined, session: u64, keeps_place: bool, reply: &Value) -> Value {
        let token = match joined {
            Joined::Claim(token) => token,
            Joined::Busy => return Value::Nil,
            Joined::OtherMode => return Value::error(""),
            Joined::NoSession => return Value::error(NO_SESSION),
        };
        let has_session = self.sessions.contains_key(&session);
        match (self.claim(token), reply) {
            (claim, Value::Int(0)) => {
                claim.into_iter().for_each(|claim| claim.is_in_doubt |= !keeps_place);
                Value::Int(0)
            }
            (None, Value::Nil) => Value::Nil,
            (None, _) => Value::error(if has_session { NOT_HELD } else { NO_SESSION }),
            (Some(claim), _) if claim.is_granted => {
                claim.is_confirmed = true;
                Value::Id(token)
            }
            (Some(_), _) if keeps_place => Value::Int(0),
            (Some(_), _) => {
                self.give_up(token);
                Value::Nil
            }
        }
    }

    /// Releases the session's claim on a lock: the one with this token, or else any.
    pub(super) fn release(&mut self, lock: &str, session: u64, token: Option<u64>) -> Value {
        let mut queue = self.queues.get(lock).into_iter().flatten();
        let claim = queue.find(|claim| claim.session == session && token.is_none_or(|token| token == claim.token));
        let Some(token) = claim.map(|claim| claim.token) else { return Value::error(NOT_HELD) };
        self.give_up(token);
        Value::text("OK")
    }

    pub(super) fn give_up(&mut self, token: u64) {
        self.remove_claims(|claim| claim.token == token);
    }

    pub(super) fn expiring_sessions(&self) -> impl Iterator<Item = u64> {
        self.sessions.iter().filter(|(_, session)| session.may_expire).map(|(id, _)| *id)
    }

    pub(super) fn doubtful_claims(&self) -> impl Iterator<Item = u64> {
        self.queues.values().flatten().filter(|claim| claim.is_in_doubt && !claim.is_confirmed).map(|it| it.token)
    }

    fn claim(&mut self, token: u64) -> Option<&mut QueuedClaim> {
        self.queues.values_mut().flatten().find(|claim| claim.token == token)
    }

    fn remove_claims(&mut self, is_removed: impl Fn(&QueuedClaim) -> bool) {
        for queue in self.queues.values_mut() {
            queue.retain(|claim| !is_removed(claim));
            while let Some(next) = queue.iter().position(|claim| !claim.is_granted)
                && can_share(&queue[..next], &queue[next].mode)
            {
                queue[next].is_granted = true;
            }
        }
        self.queues.retain(|_, queue| !queue.is_empty());
    }
}

fn can_share(holders: &[QueuedClaim], mode: &LockMode) -> bool {
    let has_room = usize::try_from(mode.permits).is_ok_and(|permits| holders.len() < permits);
    has_room && holders.iter().all(|holder| holder.mode.permits == mode.permits)
}
