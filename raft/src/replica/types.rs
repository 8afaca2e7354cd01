//! openraft's type configuration, and conversions between its types and ours.

use std::fmt;

use bytes::Bytes;
use openraft::entry::EntryPayload;
use openraft::impls::{BoxedErrorSource, EmptyNode, InlineBatch};
use openraft::metrics::RaftServerMetrics;
use openraft::raft::responder::Responder;
use openraft::vote::RaftLeaderId;
use openraft::{OptionalSend, RaftTypeConfig};
use steadfast_codec::types::{LeaderTerm, LogPosition, ReplicaId, Vote};
use steadfast_state::entry::reply::LogCommandReply;
use steadfast_sys::runtime::SeededRuntime;

/// An encoded [`steadfast_state::entry::TimestampedLogCommands`]. Cheap to clone: openraft clones each entry for every
/// follower and for apply.
#[derive(Clone, PartialEq, Eq)]
pub struct EncodedEntry(pub Bytes);

impl fmt::Debug for EncodedEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({} bytes)", self.0.len())
    }
}

impl fmt::Display for EncodedEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// Hands the outcome of a proposal to whoever waits for it.
pub struct ProposalCallback<T>(pub Box<dyn FnOnce(T) + Send>);

impl<T> fmt::Debug for ProposalCallback<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OnComplete")
    }
}

impl<T: OptionalSend + 'static> Responder<OpenraftTypeConfig, T> for ProposalCallback<T> {
    fn on_complete(self, outcome: T) {
        (self.0)(outcome);
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct OpenraftTypeConfig;

impl RaftTypeConfig for OpenraftTypeConfig {
    type D = EncodedEntry;
    /// One reply for each command of an entry, and none for entries of Raft's own.
    type R = Vec<LogCommandReply>;
    type NodeId = u64;
    type Node = EmptyNode;
    type Term = u64;
    type LeaderId = OpenraftLeaderId;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = RaftMembership;
    type MembershipEdit = openraft::ChangeMembers<Self::NodeId, Self::Node>;
    type Payload = EntryPayload<Self::D, Self::Membership>;
    type Entry = openraft::impls::Entry<<Self::LeaderId as RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = SeededRuntime;
    type Responder<T>
        = ProposalCallback<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}

pub type OpenraftLeaderId = openraft::impls::leader_id_adv::LeaderId<u64, u64>;
pub(crate) type RaftLogId = openraft::type_config::alias::LogIdOf<OpenraftTypeConfig>;
pub type RaftVote = openraft::type_config::alias::VoteOf<OpenraftTypeConfig>;
pub(crate) type RaftEntry = openraft::type_config::alias::EntryOf<OpenraftTypeConfig>;
pub(super) type RaftServerMetricsReceiver =
    openraft::type_config::alias::WatchReceiverOf<OpenraftTypeConfig, RaftServerMetrics<OpenraftTypeConfig>>;
pub type RaftMembership = openraft::Membership<u64, EmptyNode>;

pub(crate) fn to_log_position(id: &RaftLogId) -> LogPosition {
    LogPosition { term: term_from_leader_id(id.committed_leader_id()), index: id.index }
}

pub fn to_raft_log_id(position: LogPosition) -> RaftLogId {
    RaftLogId::new(to_raft_leader_id(position.term), position.index)
}

pub(crate) fn from_raft_vote(vote: &RaftVote) -> Vote {
    Vote { term: term_from_leader_id(&vote.leader_id), committed: vote.committed }
}

pub fn to_raft_vote(vote: Vote) -> RaftVote {
    RaftVote { leader_id: to_raft_leader_id(vote.term), committed: vote.committed }
}

pub(crate) fn term_from_leader_id(id: &OpenraftLeaderId) -> LeaderTerm {
    LeaderTerm { number: id.term, leader: ReplicaId(id.node_id) }
}

fn to_raft_leader_id(term: LeaderTerm) -> OpenraftLeaderId {
    OpenraftLeaderId { term: term.number, node_id: term.leader.0 }
}
