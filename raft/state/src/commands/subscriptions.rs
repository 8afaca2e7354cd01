//! How many clients subscribe to each channel on each node, so that a script, which cannot wait for other nodes, can
//! count the receivers of a message (decision 48). These counts are no part of the replicated state.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use parking_lot::RwLock;
use steadfast_codec::layout;
use steadfast_codec::types::NodeId;

use super::glob::{glob_matches, literal_prefix};
use crate::entry::access::UserRights;
use crate::permissions::{AccessDenied, CommandPermission};

/// What the name in a subscription stands for: the kinds of `SUBSCRIBE`, `PSUBSCRIBE` and `SSUBSCRIBE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum SubscriptionKind {
    Channel = 0,
    /// All plain channels whose names match a pattern.
    Pattern = 1,
    /// A shard channel. It differs from the plain channel of the same name, and patterns do not match it.
    ShardChannel = 2,
}

layout!(enum SubscriptionKind as u8, "kind of subscription", Self::ALL);

impl SubscriptionKind {
    pub const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::ShardChannel];

    /// Checks that `rights` allow subscribing to a name of this kind.
    pub fn authorize(self, rights: &UserRights, name: &[u8]) -> Result<(), AccessDenied> {
        let (command, name) = match self {
            Self::Channel => ("SUBSCRIBE", name),
            Self::Pattern => ("PSUBSCRIBE", literal_prefix(name)),
            Self::ShardChannel => ("SSUBSCRIBE", name),
        };
        rights.check_access(&CommandPermission { name: command, ..CommandPermission::SUBSCRIBE }, [name])
    }
}

/// The node that a subscriber is connected to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SubscriberNode {
    Local,
    Peer(NodeId),
}

/// The numbers of subscribers on all nodes.
#[derive(Debug, Default)]
pub struct SubscriberCensus(RwLock<BTreeMap<SubscriberNode, CountsByKindAndName>>);

type CountsByKindAndName = [BTreeMap<Bytes, u32>; 3];

impl SubscriberCensus {
    pub fn set(&self, node: SubscriberNode, kind: SubscriptionKind, name: Bytes, count: u32) {
        let mut nodes = self.0.write();
        let counts = &mut nodes.entry(node).or_default()[kind as usize];
        if count == 0 {
            counts.remove(&name);
        } else {
            counts.insert(name, count);
        }
    }

    pub fn forget(&self, node: SubscriberNode) {
        let forgotten = self.0.write().remove(&node);
        drop(forgotten);
    }

    /// Returns how many clients subscribe to this very name.
    pub fn subscribers(&self, kind: SubscriptionKind, name: &[u8]) -> usize {
        self.0.read().values().filter_map(|counts| counts[kind as usize].get(name)).map(|count| *count as usize).sum()
    }

    /// Returns how many subscriptions match a message, by its channel's name or by a pattern.
    pub fn receivers(&self, kind: SubscriptionKind, channel: &[u8]) -> usize {
        let by_name = self.subscribers(kind, channel);
        if kind != SubscriptionKind::Channel {
            return by_name;
        }
        let nodes = self.0.read();
        let patterns = nodes.values().flat_map(|counts| &counts[SubscriptionKind::Pattern as usize]);
        let matching = patterns.filter(|(pattern, _)| glob_matches(pattern, channel));
        by_name + matching.map(|(_, count)| *count as usize).sum::<usize>()
    }

    /// Returns the subscribed names that match a pattern.
    pub fn names(&self, kind: SubscriptionKind, pattern: &[u8]) -> BTreeSet<Bytes> {
        let nodes = self.0.read();
        let names = nodes.values().flat_map(|counts| counts[kind as usize].keys());
        names.filter(|name| glob_matches(pattern, name)).cloned().collect()
    }
}
