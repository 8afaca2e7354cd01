//! A replica's content, and how entries are applied to it.

use std::io;

use openraft::StoredMembership;
use openraft::entry::EntryPayload;
use steadfast_codec::DecodeError;
use steadfast_codec::types::{LogPosition, LogTime};
use steadfast_state::entry::{Command, Entry, codec};
use steadfast_state::machine::release::Unsupported;
use steadfast_state::machine::{Applied, State};

use super::types::{EncodedEntry, RaftLogId, Types, position};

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

/// A committed entry, decoded.
#[derive(Debug)]
pub(super) struct Committed {
    id: RaftLogId,
    change: Change,
}

#[derive(Debug)]
enum Change {
    None,
    Membership(Membership),
    State(Entry),
}

/// An entry that is corrupt or unknown to this release.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unreadable {
    #[error("entry {0} cannot be read: {1}")]
    Malformed(LogPosition, DecodeError),
    #[error("entry {0} cannot be applied: {1}")]
    Unsupported(LogPosition, Unsupported),
}

impl From<Unreadable> for io::Error {
    fn from(unreadable: Unreadable) -> Self {
        let kind = match unreadable {
            Unreadable::Unsupported(..)
            | Unreadable::Malformed(
                _,
                DecodeError::UnknownVersion { .. } | DecodeError::UnknownTag { .. },
            ) => io::ErrorKind::Unsupported,
            Unreadable::Malformed(..) => io::ErrorKind::InvalidData,
        };
        Self::new(kind, unreadable)
    }
}

impl Committed {
    /// `stamp`: a mutant's override of the entry's timestamp.
    pub(super) fn decode(
        id: RaftLogId,
        payload: Payload,
        stamp: Option<LogTime>,
    ) -> Result<Self, Unreadable> {
        let change = match payload {
            EntryPayload::Blank => Change::None,
            EntryPayload::Membership(membership) => {
                Change::Membership(StoredMembership::new(Some(id), membership))
            }
            EntryPayload::Normal(EncodedEntry(bytes)) => {
                let entry = codec::decode(&bytes)
                    .map_err(|error| Unreadable::Malformed(position(&id), error))?;
                let supported = entry.commands.iter().try_for_each(Command::check_supported);
                supported.map_err(|error| Unreadable::Unsupported(position(&id), error))?;
                Change::State(Entry { stamp: stamp.unwrap_or(entry.stamp), ..entry })
            }
        };
        Ok(Self { id, change })
    }

    pub(super) fn position(&self) -> LogPosition {
        position(&self.id)
    }

    /// Returns what it asks of the state, if anything.
    pub(super) fn entry(&self) -> Option<&Entry> {
        if let Change::State(entry) = &self.change { Some(entry) } else { None }
    }
}

impl Content {
    pub(super) fn apply(&mut self, committed: &Committed) -> Applied {
        if let Change::Membership(membership) = &committed.change {
            self.membership.clone_from(membership);
        }
        self.position = Some(committed.position());
        committed.entry().map(|entry| self.state.apply(entry)).unwrap_or_default()
    }
}

type Payload = <Types as openraft::RaftTypeConfig>::Payload;
