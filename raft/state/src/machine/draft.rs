//! The first state of a shard that a split or merge begins: a pure function of its sealed parents (decision 46).
//!
//! Dividing or uniting trees visits every key, so a replica does that while the parents still serve, and then only
//! follows their changes. The result is the same however often it has done so.

use std::ops::RangeInclusive;
use std::sync::Arc;

use steadfast_codec::types::{MembershipOperationId, Slot};

use super::ShardStateMachine;
use super::meta::ClusterMap;
use crate::keyspace::Keyspace;
use crate::keyspace::inheritance::Parent;

/// The keys of a future shard, as of some states of its parents. It shares their values.
#[derive(Debug)]
pub struct ChildDraft {
    operation: MembershipOperationId,
    slots: RangeInclusive<Slot>,
    parents: Vec<ShardStateMachine>,
    keys: Keyspace,
}

impl ChildDraft {
    /// Returns the empty draft of the child that gets `slots` by `operation`.
    pub fn new(operation: MembershipOperationId, slots: RangeInclusive<Slot>) -> Self {
        Self { operation, slots, parents: Vec::new(), keys: Keyspace::default() }
    }

    /// Brings the draft to these states of the parents, which are always given in the same order. Returns how many of
    /// their keys have changed since the last call, and calls `on_key` for each.
    pub fn follow(&mut self, parents: Vec<ShardStateMachine>, mut on_key: impl FnMut()) -> usize {
        self.parents.resize_with(parents.len(), ShardStateMachine::default);
        let earlier = std::mem::replace(&mut self.parents, parents);
        let mut count = 0;
        for (earlier, later) in earlier.iter().zip(&self.parents) {
            self.keys.copy_changes(&earlier.keyspace, &later.keyspace, &self.slots, || {
                count += 1;
                on_key();
            });
        }
        count
    }

    /// Returns the child's first state. `None`: its operation has not sealed all the states that the draft follows. A
    /// seal by another operation means that this one was cancelled.
    pub fn first_state(&self) -> Option<ShardStateMachine> {
        let seal = self.parents.first()?.seal.filter(|seal| seal.operation == self.operation)?;
        if self.parents.iter().any(|parent| parent.seal != Some(seal)) {
            return None;
        }
        let parents = self.parents.iter().map(|it| Some(Parent { keyspace: &it.keyspace, slots: it.slots.first()? }));
        let mut keyspace = self.keys.clone();
        keyspace.inherit(&parents.collect::<Option<Vec<_>>>()?, &self.slots);
        let maps = self.parents.iter().map(|parent| &*parent.meta);
        let meta = ClusterMap::of_child(maps, keyspace.namespaces().settings().clone().into());
        let mut child = ShardStateMachine {
            keyspace,
            slots: Arc::new([self.slots.clone()]),
            epoch: seal.epoch,
            meta: meta.into(),
            // Whoever has staged pieces sends them again.
            uploads: Default::default(),
            // A shard is sealed only without parts and decisions.
            two_phase: Default::default(),
            direct: Default::default(),
            seal: None,
            message_count: 0,
            copies: Arc::default(),
        };
        child.heed_cordon();
        Some(child)
    }
}
