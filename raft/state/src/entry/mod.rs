//! Log entries, the commands in them, and the state machine's replies.
//!
//! A [`TimestampedLogCommands`] is a timestamp and a list of commands; each command has its own reply. Everything that
//! affects a result is in the entry or in the state, never in configuration (decision 2).

use std::ops::RangeInclusive;

use steadfast_codec::types::{LogTime, Slot, SlotMapEpoch};

pub mod access;
pub mod call;
pub mod codec;
pub mod direct;
pub mod eviction;
pub mod increment;
pub mod jobs;
pub mod library;
pub mod membership;
pub mod meta;
pub mod modifiers;
pub mod namespace;
pub mod node_groups;
pub mod reply;
pub mod request;
pub mod session;
pub mod tag;
pub mod two_phase;
pub mod upload;

use self::direct::DirectRole;
use self::eviction::EvictionRequest;
use self::meta::MetaCommand;
use self::request::WriteRequest;
use self::two_phase::TwoPhaseStep;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimestampedLogCommands {
    /// The leader's log time when it proposed the entry.
    pub stamp: LogTime,
    /// How many expired keys the entry removes at most.
    pub expired_max: u32,
    /// The eviction to run after its commands. Only if every replica supports it.
    pub eviction: Option<EvictionRequest>,
    /// At most [`steadfast_codec::limits::ENTRY_COMMANDS_MAX`], applied in order. None: a tick, which only advances the
    /// time.
    pub commands: Vec<LogCommand>,
}

/// A change requested by a client or the node itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogCommand {
    /// Reads and changes keys.
    Write(WriteRequest),
    /// Makes the shard the owner of exactly these slots. Ignored unless `epoch` is higher than that of the last one
    /// applied.
    OwnSlots {
        /// Ascending, neither empty nor touching ranges.
        slots: Vec<RangeInclusive<Slot>>,
        /// The slot map version that assigns them.
        epoch: SlotMapEpoch,
    },
    /// Changes the cluster's map, which the meta shard keeps.
    Meta(MetaCommand),
    /// Takes part in a commit across shards.
    TwoPhase(TwoPhaseStep),
}

impl LogCommand {
    /// Returns the write request, if this command is one.
    pub fn as_write_request(&self) -> Option<&WriteRequest> {
        if let Self::Write(request) = self { Some(request) } else { None }
    }

    /// Returns the command's role, if it is a share of a direct commit.
    pub fn direct_role(&self) -> Option<&DirectRole> {
        self.as_write_request()?.modifiers().direct.as_ref()
    }
}
