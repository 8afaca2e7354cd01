//! The records of sessions and locks, in one ordered tree, so that a view or an undo log of them is a free clone.
//!
//! ```text
//!   1 | session        -> ttl | renewed at | user
//!   2 | session | lock -> token                                  what a session holds or awaits
//!   3 | lock | token   -> is granted | session | permits | value   the queue of a lock
//!   4 | session | key  -> revision                               the ephemeral keys that it may own
//!   5 | token          -> repeats                                since 0.4: more requests for that claim
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use steadfast_codec::types::{LogTime, Revision, TtlMs};
use steadfast_codec::{Decode, DecodeError, Encode, layout};

use crate::entry::session::{EphemeralKey, LockClaim, LockName, SessionId};
use crate::values::sequence::{ItemSequence, SequenceIter};

const SESSION: u8 = 1;
const CLAIM_OF_SESSION: u8 = 2;
const CLAIM_OF_LOCK: u8 = 3;
const KEY_OF_SESSION: u8 = 4;
const REPEATS_OF_CLAIM: u8 = 5;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SessionRecords {
    items: ItemSequence,
    /// The bytes of each user's records, without those of repeats. A snapshot lacks them: they follow from `items`.
    bytes_by_user: Arc<BTreeMap<String, u64>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Session {
    pub(super) id: SessionId,
    pub(super) ttl: TtlMs,
    pub(super) renewed_at: LogTime,
    pub(super) user: String,
}

layout!(struct Session { id, ttl, renewed_at, user });

impl SessionRecords {
    pub(crate) fn iter(&self) -> SequenceIter<'_> {
        self.items.iter()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.items.bytes()
    }

    pub(super) fn bytes_of_user(&self, user: &str) -> u64 {
        self.bytes_by_user.get(user).copied().unwrap_or(0)
    }

    /// Adds a record from a snapshot, in which sessions come first.
    pub(crate) fn load(&mut self, record: &[u8]) -> Result<(), DecodeError> {
        let session = match record.first() {
            Some(&SESSION) => Some(<(u8, Session)>::from_bytes(record)?.1),
            Some(&CLAIM_OF_SESSION) => self.session(<(u8, SessionId, LockName, u64)>::from_bytes(record)?.1),
            Some(&KEY_OF_SESSION) => self.session(<(u8, SessionId, EphemeralKey)>::from_bytes(record)?.1),
            Some(&REPEATS_OF_CLAIM) => <(u8, u64, u64)>::from_bytes(record).map(|_| None)?,
            _ => self.session(<(u8, LockName, LockClaim)>::from_bytes(record)?.2.session),
        };
        self.change_for(session, |records| records.items.insert_sorted(record));
        Ok(())
    }

    /// Makes a change to a session's records, and counts their growth for the session's user.
    fn change_for(&mut self, session: Option<Session>, change: impl FnOnce(&mut Self)) {
        let before = self.bytes();
        change(self);
        let Some(Session { user, .. }) = session.filter(|_| self.bytes() != before) else { return };
        match self.bytes_of_user(&user) + self.bytes() - before {
            0 => Arc::make_mut(&mut self.bytes_by_user).remove(&user),
            bytes => Arc::make_mut(&mut self.bytes_by_user).insert(user, bytes),
        };
    }

    pub(super) fn session(&self, id: SessionId) -> Option<Session> {
        self.find((SESSION, id)).map(|(_, session): (u8, _)| session)
    }

    pub(super) fn sessions_from(&self, first: SessionId) -> impl Iterator<Item = Session> {
        let indexes = self.index_of((SESSION, first))..self.index_of(CLAIM_OF_SESSION);
        self.decode_range(indexes).map(|(_, session): (u8, _)| session)
    }

    pub(super) fn put_session(&mut self, session: &Session) {
        let prefix_bytes = (SESSION, session.id).encoded_len();
        self.change_for(Some(session.clone()), |records| records.put((SESSION, session), prefix_bytes));
    }

    /// Removes a session, whose claims on locks and ephemeral keys must already be gone.
    pub(super) fn remove_session(&mut self, id: SessionId) {
        self.change_for(self.session(id), |records| records.remove((SESSION, id)));
    }

    /// Returns the locks that a session holds or awaits.
    pub(super) fn locks_of(&self, id: SessionId) -> impl ExactSizeIterator<Item = LockName> {
        let start = self.index_of((CLAIM_OF_SESSION, id));
        let end = self.index_of((CLAIM_OF_SESSION, id, u16::MAX));
        self.decode_range(start..end).map(|(_, _, lock, _): (u8, SessionId, _, u64)| lock)
    }

    pub(super) fn claim_of(&self, lock: &LockName, id: SessionId) -> Option<LockClaim> {
        let (_, _, _, token): (u8, SessionId, LockName, u64) = self.find((CLAIM_OF_SESSION, id, lock))?;
        self.claim(lock, token)
    }

    pub(super) fn claim(&self, lock: &LockName, token: u64) -> Option<LockClaim> {
        self.find((CLAIM_OF_LOCK, lock, token)).map(|(_, _, claim): (u8, LockName, _)| claim)
    }

    /// Returns the positions of the claims that hold or await a lock, for [`SessionRecords::claims_at`].
    pub(super) fn queue_of(&self, lock: &LockName) -> Range<usize> {
        self.index_of((CLAIM_OF_LOCK, lock))..self.index_of((CLAIM_OF_LOCK, lock, u64::MAX))
    }

    pub(super) fn claims_at(&self, positions: Range<usize>) -> impl Iterator<Item = LockClaim> {
        self.decode_range(positions).map(|(_, _, claim): (u8, LockName, _)| claim)
    }

    /// Returns the first `count` locks that have this prefix and follow `after`, by name. Records are ordered by the
    /// length of the name first, so each length is searched by itself.
    pub(super) fn lock_names(&self, prefix: &str, after: &str, count: usize) -> BTreeSet<LockName> {
        let name_at =
            |at: usize| self.decode_range(at..at + 1).map(|(_, name, _): (u8, LockName, LockClaim)| name).next();
        let (mut names, mut start, end) =
            (BTreeSet::new(), self.index_of(CLAIM_OF_LOCK), self.index_of(KEY_OF_SESSION));
        while let Some(first) = (start < end).then(|| name_at(start)).flatten() {
            let length = u16::try_from(first.as_str().len()).expect("the name of a lock is short");
            let from = prefix.max(after).as_bytes();
            let from = [&(CLAIM_OF_LOCK, length).to_bytes()[..], &from[..from.len().min(length.into())]].concat();
            let mut at = self.items.search(&from).0;
            start = self.index_of((CLAIM_OF_LOCK, length + 1));
            while let Some(name) = (at < start).then(|| name_at(at)).flatten() {
                at = self.queue_of(&name).end;
                if name.as_str() <= after {
                    continue;
                }
                if !name.as_str().starts_with(prefix) || count <= names.len() && names.last() < Some(&name) {
                    break;
                }
                names.insert(name);
                if count < names.len() {
                    names.pop_last();
                }
            }
        }
        names
    }

    pub(super) fn session_count(&self) -> usize {
        self.index_of(CLAIM_OF_SESSION)
    }

    /// Returns how many claims there are on all locks, and how many of them are granted.
    pub(super) fn claim_counts(&self) -> (usize, usize) {
        let positions = self.index_of(CLAIM_OF_LOCK)..self.index_of(KEY_OF_SESSION);
        // There may be very many, so they are not decoded.
        let is_granted = |record: &[u8]| {
            let name_bytes = usize::from(u16::from_be_bytes([record[1], record[2]]));
            record[size_of::<u8>() + size_of::<u16>() + name_bytes + size_of::<u64>()] != 0
        };
        (positions.len(), self.items.range(positions).filter(|record| is_granted(record.bytes())).count())
    }

    pub(super) fn put_claim(&mut self, lock: &LockName, claim: &LockClaim) {
        let of_session = (CLAIM_OF_SESSION, claim.session, lock);
        self.change_for(self.session(claim.session), |records| {
            records.put((of_session, claim.token), of_session.encoded_len());
            records.put((CLAIM_OF_LOCK, lock, claim), (CLAIM_OF_LOCK, lock, claim.token).encoded_len());
        });
    }

    pub(super) fn remove_claim(&mut self, lock: &LockName, claim: &LockClaim) {
        self.change_for(self.session(claim.session), |records| {
            records.remove((CLAIM_OF_SESSION, claim.session, lock));
            records.remove((CLAIM_OF_LOCK, lock, claim.token));
        });
        self.set_repeats(claim.token, 0);
    }

    /// Returns how many requests besides the first have asked for the lock claim `token`, and have not abandoned it.
    pub(super) fn repeats(&self, token: u64) -> u64 {
        self.find((REPEATS_OF_CLAIM, token)).map_or(0, |(_, _, repeats): (u8, u64, _)| repeats)
    }

    pub(super) fn set_repeats(&mut self, token: u64, repeats: u64) {
        let prefix = (REPEATS_OF_CLAIM, token);
        if 0 < repeats {
            self.put((prefix, repeats), prefix.encoded_len());
        } else if 0 < self.repeats(token) {
            self.remove(prefix);
        }
    }

    pub(super) fn has_keys(&self) -> bool {
        self.index_of(KEY_OF_SESSION) < self.index_of(REPEATS_OF_CLAIM)
    }

    pub(super) fn keys_of(&self, id: SessionId) -> impl ExactSizeIterator<Item = EphemeralKey> {
        let indexes = self.index_of((KEY_OF_SESSION, id))..self.index_of((KEY_OF_SESSION, id.0.saturating_add(1)));
        self.decode_range(indexes).map(|(_, _, key): (u8, SessionId, _)| key)
    }

    /// Records an ephemeral key of a session, or removes the record if the key's revision is 0.
    pub(super) fn put_key(&mut self, id: SessionId, key: &EphemeralKey) {
        let prefix = (KEY_OF_SESSION, id, &key.key);
        self.change_for(self.session(id), |records| {
            if key.revision != Revision(0) {
                records.put((KEY_OF_SESSION, id, key), prefix.encoded_len());
            } else if records.items.find(&prefix.to_bytes()).is_some() {
                records.remove(prefix);
            }
        });
    }

    fn index_of(&self, prefix: impl Encode) -> usize {
        self.items.search(&prefix.to_bytes()).0
    }

    fn find<T: Decode>(&self, prefix: impl Encode) -> Option<T> {
        self.items.find(&prefix.to_bytes()).map(|record| decode(record.bytes()))
    }

    fn decode_range<T: Decode>(&self, indexes: Range<usize>) -> impl ExactSizeIterator<Item = T> {
        self.items.range(indexes).map(|record| decode(record.bytes()))
    }

    fn put(&mut self, record: impl Encode, prefix_bytes: usize) {
        self.items.upsert_sorted(&record.to_bytes(), prefix_bytes);
    }

    fn remove(&mut self, prefix: impl Encode) {
        let (at, record) = self.items.search(&prefix.to_bytes());
        assert!(record.is_some(), "the caller has seen it");
        self.items.remove(at..at + 1);
    }
}

fn decode<T: Decode>(record: &[u8]) -> T {
    T::from_bytes(record).expect("it was encoded here, or checked when it was loaded")
}
