//! A replica's content, and how entries are applied to it.

use std::io;

use openraft::StoredMembership;
use openraft::entry::EntryPayload;

use super::types::{EncodedEntry, RaftLogId, Types, position};
use crate::codec::DecodeError;
use crate::command::codec;
use crate::state::{Applied, State};
use crate::types::{LogPosition, LogTime};

/// openraft's membership, with the entry that set it.
pub type Membership = openraft::type_config::alias::StoredMembershipOf<Types>;

/// A replica's content: the state and its log position.
#[derive(Clone, Debug, Default)]
pub struct Content {
    /// The keys and values.
    pub state: State,
    /// The last entry that `state` reflects.
    pub position: Option<LogPosition>,
    /// The membership in effect at that position.
    pub membership: Membership,
}

/// An entry that is corrupt or unknown to this release.
#[derive(Debug, thiserror::Error)]
#[error("entry {position} cannot be read: {error}")]
pub struct Unreadable {
    position: LogPosition,
    error: DecodeError,
}

impl From<Unreadable> for io::Error {
    fn from(unreadable: Unreadable) -> Self {
        let kind = match unreadable.error {
            DecodeError::UnknownVersion { .. } | DecodeError::UnknownTag { .. } => {
                io::ErrorKind::Unsupported
            }
            DecodeError::Truncated
            | DecodeError::Trailing { .. }
            | DecodeError::TooLarge { .. }
            | DecodeError::OutOfBounds { .. }
            | DecodeError::Invalid(_) => io::ErrorKind::InvalidData,
        };
        Self::new(kind, unreadable)
    }
}

impl Content {
    /// Applies an entry. `stamp`: a mutant's override of the entry's timestamp.
    pub(super) fn apply(
        &mut self,
        id: &RaftLogId,
        payload: &Payload,
        stamp: Option<LogTime>,
    ) -> Result<Applied, Unreadable> {
        let applied = match payload {
            EntryPayload::Blank => Applied::default(),
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(*id), membership.clone());
                Applied::default()
            }
            EntryPayload::Normal(EncodedEntry(bytes)) => {
                let mut entry = codec::decode(bytes)
                    .map_err(|error| Unreadable { position: position(id), error })?;
                entry.stamp = stamp.unwrap_or(entry.stamp);
                self.state.apply(&entry)
            }
        };
        self.position = Some(position(id));
        Ok(applied)
    }
}

type Payload = <Types as openraft::RaftTypeConfig>::Payload;
