//! The ordered index of stored keys: a persistent B+tree.
//!
//! ```text
//!   branch      | from "a"  | from "k"  | from "t"  |     copies of keys
//!                  /             |            \
//!   leaves   | a c f |      | k m p |      | t z |        hashes, and pointers to what is stored
//! ```
//!
//! Clones share all nodes, and copy a shared node before changing it. So a clone is free, and while it lives the
//! tree pays one copy for each node that it changes.
//!
//! It is not a library map, for two measured reasons (decision 12): a leaf holds many keys and allocates only what
//! it needs; and branches hold copies of keys, whereas a tree whose keys *are* the stored items would keep
//! long-replaced items alive in its branches.
//!
//! # Invariants
//!
//! 1. What is in a leaf, and in all leaves from left to right, ascends.
//! 2. All leaves are equally deep. No node but the root is empty; a root that is a branch has two
//!    children at least.
//! 3. `from` of a child is at or below all in it and above those of the children before it. The
//!    first child takes whatever lies below the second, so its `from` means nothing.
//! 4. A node has at most [`FANOUT`] members.
//! 5. A node that shrinks to a quarter of that is merged with a neighbour whenever the two fit into a half.
//! 6. All children of a branch but the first have the same `skip`, and their `from` agree in that many bytes.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::hint::{black_box, select_unpredictable};
use std::marker::PhantomData;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::{fmt, slice};

use smallvec::SmallVec;
use steadfast_codec::types::ReleaseVersion;
use xxhash_rust::xxh3::xxh3_64;

use super::deferred::DeferredWrites;
use super::members::{FANOUT, insert_or_split, shrink_capacity};
use super::order::TreeOrder;
use super::stored::StoredKeyValue;
use super::usage::StoredTotals;
use crate::entry::eviction::EvictableKeyClass;

/// About as many cache misses as a core can have outstanding.
const PREFETCH_WIDTH: usize = 16;
/// The branches of a smaller tree stay in the processor's cache.
const COLD_BRANCHES_LEN_MIN: usize = 200_000;

/// Stored items in the order `O`. Sort keys are unique.
#[derive(Clone)]
pub(crate) struct KeyTree<O> {
    /// It lacks the deferred writes.
    root: Arc<KeyTreeNode>,
    deferred: Option<Box<DeferredWrites<Arc<KeyTreeNode>>>>,
    len: usize,
    order: PhantomData<O>,
}

pub(crate) enum KeyTreeNode {
    Leaf(KeyTreeLeaf),
    Branch(Vec<KeyTreeChild>),
}

/// Stored items, and a short hash of each one's sort key. A lookup scans the hashes, which take two cache lines, and
/// dereferences only items that match: a cache miss costs more than all the comparisons.
pub(crate) struct KeyTreeLeaf {
    hashes: [u16; FANOUT],
    pub(crate) items: Vec<StoredKeyValue>,
}

#[derive(Clone)]
pub(crate) struct KeyTreeChild {
    pub(crate) from: Arc<[u8]>,
    /// How many bytes of `from` are left out of `head`: real keys often share a long prefix.
    pub(crate) skip: usize,
    /// The next bytes of `from`, which decide most comparisons without a pointer dereference.
    head: SortKeyPrefix,
    pub(crate) node: Arc<KeyTreeNode>,
    /// The totals of what is stored below this child.
    pub(crate) usage: StoredTotals,
}

/// The first 16 bytes of a sort key, padded with zeros. Where two differ, their sort keys differ in the same way.
type SortKeyPrefix = (u64, u64);

fn sort_key_prefix(place: &[u8]) -> SortKeyPrefix {
    let mut args = [[0; 8]; 2];
    let len = place.len().min(size_of::<SortKeyPrefix>());
    args.as_flattened_mut()[..len].copy_from_slice(&place[..len]);
    args.map(u64::from_be_bytes).into()
}

impl<O: TreeOrder> KeyTree<O> {
    pub(super) fn from_root(root: Arc<KeyTreeNode>) -> Self {
        Self { len: root.usage().keys, root, deferred: None, order: PhantomData }
    }

    /// Has a short-lived clone [defer](super::deferred) its writes. That changes no result.
    pub(crate) fn defer_writes(&mut self) {
        self.deferred.get_or_insert_default();
    }

    /// Returns the root, with all deferred writes.
    pub(crate) fn root(&self) -> &Arc<KeyTreeNode> {
        let Some(deferred) = &self.deferred else { return &self.root };
        deferred.applied(|writes| {
            let mut tree = Self::from_root(Arc::clone(&self.root));
            for (place, item) in writes {
                match item {
                    Some(item) => tree.insert(item.clone()),
                    None => tree.remove(place),
                };
            }
            tree.root
        })
    }

    /// Does the same, and defers no further writes.
    pub(super) fn root_mut(&mut self) -> &mut Arc<KeyTreeNode> {
        if self.deferred.is_some() {
            self.root = Arc::clone(self.root());
            self.deferred = None;
        }
        &mut self.root
    }

    /// Whether the next write is deferred. If not, none is left deferred.
    fn defers_next_write(&mut self) -> bool {
        if self.deferred.as_ref().is_some_and(|it| it.is_closed()) {
            self.root_mut();
        }
        self.deferred.is_some()
    }

    /// Defers a write, and returns the item that it replaces.
    fn defer(&mut self, place: &[u8], item: Option<StoredKeyValue>) -> Option<StoredKeyValue> {
        let is_insertion = item.is_some();
        let earlier = self.deferred.as_mut().expect("the caller has asked").insert(place, item);
        let replaced = earlier.unwrap_or_else(|| self.get_from_nodes(place).cloned());
        self.len = self.len + usize::from(is_insertion) - usize::from(replaced.is_some());
        replaced
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, place: &[u8]) -> Option<&StoredKeyValue> {
        let deferred = self.deferred.as_ref().and_then(|it| it.get(place));
        deferred.map_or_else(|| self.get_from_nodes(place), Option::as_ref)
    }

    fn get_from_nodes(&self, place: &[u8]) -> Option<&StoredKeyValue> {
        let mut node = &self.root;
        loop {
            match &**node {
                KeyTreeNode::Branch(children) => node = &children[child_index(children, place)].node,
                KeyTreeNode::Leaf(leaf) => return leaf.index_of::<O>(place).map(|at| &leaf.items[at]),
            }
        }
    }

    /// Brings the items with the sort keys `places` into the processor's cache. Several lookups descend together, so
    /// that their cache misses overlap instead of adding up. For each place, but perhaps not the last, `found` gets
    /// the item that is most likely there.
    pub(crate) fn prefetch<'a, 't>(
        &'t self,
        places: impl Iterator<Item = Cow<'a, [u8]>>,
        mut found: impl FnMut(Option<&'t StoredKeyValue>),
    ) {
        let mut lookups = places.map(|place| (place, &*self.root));
        loop {
            let mut lookups: SmallVec<_, PREFETCH_WIDTH> = lookups.by_ref().take(PREFETCH_WIDTH).collect();
            if lookups.len() < 2 {
                return;
            }
            while let KeyTreeNode::Branch(_) = lookups[0].1 {
                let searches = || lookups.iter().map(|(place, node)| (node.children(), &**place));
                if COLD_BRANCHES_LEN_MIN <= self.len {
                    prefetch_searches(searches());
                }
                let chosen = searches().map(|(children, place)| &children[child_index(children, place)]);
                let chosen: SmallVec<_, PREFETCH_WIDTH> = chosen.collect();
                // A write also changes the child's totals, and checks that nobody shares its node.
                let touch = |it: &&KeyTreeChild| black_box(it.usage).keys + Arc::strong_count(&it.node) + it.node.len();
                black_box(chosen.iter().map(touch).sum::<usize>());
                lookups.iter_mut().zip(chosen).for_each(|((_, node), child)| *node = &child.node);
            }
            let items = lookups.iter().map(|(place, node)| {
                let KeyTreeNode::Leaf(leaf) = node else { unreachable!("all leaves are equally deep") };
                leaf.items.get(leaf.first_with_hash(short_hash(place)))
            });
            let items: SmallVec<_, PREFETCH_WIDTH> = items.collect();
            black_box(items.iter().flatten().map(|item| item.revision()).max());
            items.iter().flatten().for_each(|item| item.prefetch());
            items.into_iter().for_each(&mut found);
        }
    }

    /// Returns an item, to be changed in all but its sort key. If its size changes, call [`KeyTree::update_usage`].
    pub(crate) fn get_mut(&mut self, place: &[u8]) -> Option<&mut StoredKeyValue> {
        if self.defers_next_write() {
            let item = self.get(place)?.clone();
            return self.deferred.as_mut()?.get_or_insert(place, item);
        }
        let mut node = &mut self.root;
        loop {
            match Arc::make_mut(node) {
                KeyTreeNode::Branch(children) => {
                    let at = child_index(children, place);
                    node = &mut children[at].node;
                }
                KeyTreeNode::Leaf(leaf) => return leaf.index_of::<O>(place).map(|at| &mut leaf.items[at]),
            }
        }
    }

    /// Corrects the totals in the branches above the sort key `place`, after the item there was changed.
    pub(crate) fn update_usage(&mut self, place: &[u8], before: StoredTotals, after: StoredTotals) {
        // A deferred item is counted when it enters the nodes.
        if before == after || self.deferred.is_some() {
            return;
        }
        let mut node = &mut self.root;
        while let KeyTreeNode::Branch(children) = Arc::make_mut(node) {
            let at = child_index(children, place);
            children[at].usage = children[at].usage + after - before;
            node = &mut children[at].node;
        }
    }

    /// Returns the totals of the keys that sort before `place`.
    pub(crate) fn totals_of_keys_before(&self, place: &[u8]) -> StoredTotals {
        let (mut usage, mut node) = (StoredTotals::default(), self.root());
        loop {
            match &**node {
                KeyTreeNode::Branch(children) => {
                    let at = child_index(children, place);
                    usage = usage + children[..at].iter().map(|child| child.usage).sum();
                    node = &children[at].node;
                }
                KeyTreeNode::Leaf(leaf) => {
                    let below = leaf.items.iter().take_while(|it| O::compare(it, place).is_lt());
                    return usage + below.map(StoredTotals::for_key).sum();
                }
            }
        }
    }

    pub(crate) fn first(&self) -> Option<&StoredKeyValue> {
        let mut node = self.root();
        loop {
            match &**node {
                KeyTreeNode::Branch(children) => node = &children.first()?.node,
                KeyTreeNode::Leaf(leaf) => return leaf.items.first(),
            }
        }
    }

    /// Returns an item chosen by `number`, roughly uniformly.
    pub(crate) fn pick_random(&self, mut number: u64) -> Option<&StoredKeyValue> {
        let mut draw = |len: usize| {
            let at = number % len as u64;
            number /= len as u64;
            usize::try_from(at).expect("a node is small")
        };
        let mut node = self.root();
        loop {
            match &**node {
                KeyTreeNode::Branch(children) => node = &children[draw(children.len())].node,
                KeyTreeNode::Leaf(KeyTreeLeaf { items, .. }) if items.is_empty() => return None,
                KeyTreeNode::Leaf(KeyTreeLeaf { items, .. }) => return Some(&items[draw(items.len())]),
            }
        }
    }

    pub(crate) fn iter(&self) -> KeyTreeIter<'_> {
        let mut iter = KeyTreeIter::of(&[]);
        iter.descend(self.root());
        iter
    }

    /// Returns the items from the sort key `place` on, ascending.
    pub(crate) fn iter_from(&self, place: &[u8]) -> KeyTreeIter<'_> {
        let (mut path, mut node) = (Vec::new(), self.root());
        loop {
            match &**node {
                KeyTreeNode::Branch(children) => {
                    let at = child_index(children, place);
                    path.push(children[at + 1..].iter());
                    node = &children[at].node;
                }
                KeyTreeNode::Leaf(leaf) => {
                    return KeyTreeIter { path, leaf: leaf.items[leaf.count_below::<O>(place)..].iter() };
                }
            }
        }
    }

    /// Returns all items but the first `skipped`, ascending. Unlike that of [`KeyTree::pick_random`], the result
    /// depends only on what is stored, not on the tree's history.
    pub(crate) fn iter_skipping(&self, skipped: usize) -> KeyTreeIter<'_> {
        self.iter_from_nth(None, skipped)
    }

    /// Iterates over all items, starting at the one with index `skipped` among those in `scope`, if there is one.
    pub(crate) fn iter_from_nth(&self, scope: Option<EvictableKeyClass>, mut skipped: usize) -> KeyTreeIter<'_> {
        let keys_of = |child: &KeyTreeChild| scope.map_or(child.usage, |scope| child.usage.in_scope(scope)).keys;
        let (mut path, mut node) = (Vec::new(), self.root());
        loop {
            match &**node {
                KeyTreeNode::Branch(children) => {
                    let mut at = 0;
                    while at + 1 < children.len() && keys_of(&children[at]) <= skipped {
                        skipped -= keys_of(&children[at]);
                        at += 1;
                    }
                    path.push(children[at + 1..].iter());
                    node = &children[at].node;
                }
                KeyTreeNode::Leaf(KeyTreeLeaf { items, .. }) => {
                    if let Some(scope) = scope {
                        let mut in_scope = (0..items.len()).filter(|at| items[*at].is_in_scope(scope));
                        skipped = in_scope.nth(skipped).unwrap_or(items.len());
                    }
                    return KeyTreeIter { path, leaf: items[skipped.min(items.len())..].iter() };
                }
            }
        }
    }

    /// Returns the index, among the items in `scope`, of the one that has this byte of all their charges under `release`.
    /// It depends only on what is stored.
    pub(crate) fn index_at_byte(&self, scope: EvictableKeyClass, mut byte: u64, release: ReleaseVersion) -> usize {
        let mut index = 0;
        let mut skip_if_before = |totals: StoredTotals| {
            let totals = totals.under(release).in_scope(scope);
            let is_before = totals.bytes <= byte;
            if is_before {
                byte -= totals.bytes;
                index += totals.keys;
            }
            is_before
        };
        let mut node = self.root();
        loop {
            match &**node {
                KeyTreeNode::Branch(children) => match children.iter().find(|child| !skip_if_before(child.usage)) {
                    Some(child) => node = &child.node,
                    None => break,
                },
                KeyTreeNode::Leaf(leaf) => {
                    for item in &leaf.items {
                        if !skip_if_before(StoredTotals::for_key(item)) {
                            break;
                        }
                    }
                    break;
                }
            }
        }
        index
    }

    /// Inserts `stored`, and returns the item that it replaces.
    pub(crate) fn insert(&mut self, stored: StoredKeyValue) -> Option<StoredKeyValue> {
        // The place borrows from a clone, which is cheaper than a copy of the key.
        let clone = stored.clone();
        let place = O::sort_key(&clone);
        if self.defers_next_write() {
            return self.defer(&place, Some(stored));
        }
        let (replaced, upper) = Arc::make_mut(&mut self.root).insert::<O>(&place, stored);
        if let Some(upper) = upper {
            let lower = KeyTreeChild::from_shared([].into(), Arc::clone(&self.root));
            self.root = Arc::new(KeyTreeNode::Branch(vec![lower, upper]));
        }
        self.len += usize::from(replaced.is_none());
        replaced
    }

    pub(crate) fn remove(&mut self, place: &[u8]) -> Option<StoredKeyValue> {
        self.get(place)?;
        Some(self.remove_present(place))
    }

    /// Removes and returns the item at `place`, in one descent of the tree.
    ///
    /// # Panics
    ///
    /// If nothing is at `place`.
    pub(crate) fn remove_present(&mut self, place: &[u8]) -> StoredKeyValue {
        if self.defers_next_write() {
            return self.defer(place, None).expect("the caller has seen it");
        }
        let removed = Arc::make_mut(&mut self.root).remove::<O>(place);
        self.len -= 1;
        self.collapse_root();
        removed
    }

    /// Removes all items from `from` up to, but without, `to`. Only the nodes at the two ends are visited.
    pub(crate) fn remove_range(&mut self, from: &[u8], to: Option<&[u8]>) {
        Arc::make_mut(self.root_mut()).remove_range::<O>(from, to);
        self.len = self.root.usage().keys;
        self.collapse_root();
    }

    pub(crate) fn retain(&mut self, stays: &impl Fn(&StoredKeyValue) -> bool) {
        Arc::make_mut(self.root_mut()).retain(stays);
        self.len = self.root.usage().keys;
        self.collapse_root();
    }

    /// Replaces a root branch that has fewer than two children, since a root branch must have at least two.
    fn collapse_root(&mut self) {
        while let KeyTreeNode::Branch(children) = &*self.root {
            match &children[..] {
                [] => *self = Self::default(),
                [only] => self.root = Arc::clone(&only.node),
                [_, _, ..] => return,
            }
        }
    }
}

impl KeyTreeNode {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.items.len(),
            Self::Branch(children) => children.len(),
        }
    }

    fn children(&self) -> &[KeyTreeChild] {
        if let Self::Branch(children) = self { children } else { &[] }
    }

    pub(crate) fn usage(&self) -> StoredTotals {
        match self {
            Self::Leaf(leaf) => leaf.items.iter().map(StoredTotals::for_key).sum(),
            Self::Branch(children) => children.iter().map(|child| child.usage).sum(),
        }
    }

    /// Drops a subtree, and calls `between` between its leaves.
    pub(super) fn free_in_steps(node: Arc<Self>, between: &mut dyn FnMut()) {
        match Arc::into_inner(node) {
            Some(Self::Branch(children)) => children.into_iter().for_each(|it| Self::free_in_steps(it.node, between)),
            Some(Self::Leaf(_)) | None => between(),
        }
    }

    /// Inserts into this subtree. Returns what was replaced, and the upper part of the node if it
    /// had to be split.
    fn insert<O: TreeOrder>(
        &mut self,
        place: &[u8],
        item: StoredKeyValue,
    ) -> (Option<StoredKeyValue>, Option<KeyTreeChild>) {
        match self {
            Self::Leaf(leaf) => {
                if let Some(at) = leaf.index_of::<O>(place) {
                    return (Some(std::mem::replace(&mut leaf.items[at], item)), None);
                }
                let upper = leaf.insert(leaf.count_below::<O>(place), short_hash(place), item);
                let from = |upper: &KeyTreeLeaf| O::sort_key(&upper.items[0]).into();
                (None, upper.map(|upper| KeyTreeChild::new(from(&upper), Self::Leaf(upper))))
            }
            Self::Branch(children) => {
                let at = child_index(children, place);
                let child = &mut children[at];
                let added = StoredTotals::for_key(&item);
                let below = Arc::make_mut(&mut child.node).insert::<O>(place, item);
                child.usage = child.usage + added - below.0.as_ref().map(StoredTotals::for_key).unwrap_or_default();
                let (replaced, Some(new)) = below else { return below };
                child.usage = child.usage - new.usage;
                let mut upper = insert_or_split(children, at + 1, new);
                recompute_separator_prefixes(children);
                if let Some(upper) = &mut upper {
                    recompute_separator_prefixes(upper);
                }
                let from = |upper: &Vec<KeyTreeChild>| Arc::clone(&upper[0].from);
                (replaced, upper.map(|upper| KeyTreeChild::new(from(&upper), Self::Branch(upper))))
            }
        }
    }

    /// Removes from this subtree, which contains `place`.
    fn remove<O: TreeOrder>(&mut self, place: &[u8]) -> StoredKeyValue {
        match self {
            Self::Leaf(leaf) => leaf.remove(leaf.index_of::<O>(place).expect("the caller has seen it")),
            Self::Branch(children) => {
                let at = child_index(children, place);
                let removed = Arc::make_mut(&mut children[at].node).remove::<O>(place);
                children[at].usage = children[at].usage - StoredTotals::for_key(&removed);
                merge_if_small(children, at);
                removed
            }
        }
    }

    fn remove_range<O: TreeOrder>(&mut self, from: &[u8], to: Option<&[u8]>) {
        match self {
            Self::Leaf(leaf) => {
                let end = to.map_or(leaf.items.len(), |to| leaf.count_below::<O>(to));
                let removed = leaf.count_below::<O>(from)..end;
                leaf.retain(|at, _| !removed.contains(&at));
            }
            Self::Branch(children) => {
                let first = child_index(children, from);
                let last = to.map_or(children.len() - 1, |to| child_index(children, to));
                children.drain(last.min(first + 1)..last);
                let ends = first..=last.min(first + 1);
                remove_from_children(children, ends, |node| node.remove_range::<O>(from, to));
            }
        }
    }

    fn retain(&mut self, stays: &impl Fn(&StoredKeyValue) -> bool) {
        match self {
            Self::Leaf(leaf) => leaf.retain(|_, item| stays(item)),
            Self::Branch(children) => {
                let all = 0..=children.len() - 1;
                remove_from_children(children, all, |node| node.retain(stays));
            }
        }
    }

    /// Appends the items or children of the right neighbour, whose separator key in the parent was `from`.
    fn append(&mut self, right: Self, from: Arc<[u8]>) {
        match (self, right) {
            (Self::Leaf(leaf), Self::Leaf(more)) => leaf.append(more),
            (Self::Branch(children), Self::Branch(mut more)) => {
                // It is no longer the first, so it needs its lower bound.
                (more[0].skip, more[0].head, more[0].from) = (0, sort_key_prefix(&from), from);
                children.extend(more);
                recompute_separator_prefixes(children);
            }
            (Self::Leaf(_), Self::Branch(_)) | (Self::Branch(_), Self::Leaf(_)) => {
                unreachable!("neighbours are equally deep")
            }
        }
    }
}

impl KeyTreeChild {
    pub(super) fn new(from: Arc<[u8]>, node: KeyTreeNode) -> Self {
        Self::from_shared(from, Arc::new(node))
    }

    fn from_shared(from: Arc<[u8]>, node: Arc<KeyTreeNode>) -> Self {
        let usage = node.usage();
        Self { skip: 0, head: sort_key_prefix(&from), from, node, usage }
    }
}

impl KeyTreeLeaf {
    pub(super) fn new(hashes: &[u16], items: Vec<StoredKeyValue>) -> Self {
        let mut leaf = Self { hashes: [0; FANOUT], items };
        leaf.hashes[..hashes.len()].copy_from_slice(hashes);
        leaf
    }

    pub(crate) fn index_of<O: TreeOrder>(&self, place: &[u8]) -> Option<usize> {
        let wanted = short_hash(place);
        let is_it = |at: &usize| self.hashes[*at] == wanted && O::compare(&self.items[*at], place).is_eq();
        (self.first_with_hash(wanted)..self.items.len()).find(is_it)
    }

    /// Returns the first index with this hash, or one beyond the items. It compiles to a few vector instructions.
    fn first_with_hash(&self, wanted: u16) -> usize {
        let indexes = self.hashes.iter().zip(0_i16..).map(|(hash, at)| if *hash == wanted { at } else { i16::MAX });
        indexes.fold(i16::MAX, i16::min).cast_unsigned().into()
    }

    fn count_below<O: TreeOrder>(&self, place: &[u8]) -> usize {
        self.items.partition_point(|item| O::compare(item, place).is_lt())
    }

    /// Inserts an item. A full leaf is split, and its upper part is returned.
    fn insert(&mut self, at: usize, hash: u16, item: StoredKeyValue) -> Option<Self> {
        let (len, mut hashes) = (self.items.len(), [hash; FANOUT + 1]);
        hashes[..at].copy_from_slice(&self.hashes[..at]);
        hashes[at + 1..=len].copy_from_slice(&self.hashes[at..len]);
        let upper = insert_or_split(&mut self.items, at, item);
        let (kept, moved) = hashes[..=len].split_at(self.items.len());
        self.hashes[..kept.len()].copy_from_slice(kept);
        upper.map(|items| Self::new(moved, items))
    }

    fn remove(&mut self, at: usize) -> StoredKeyValue {
        self.hashes.copy_within(at + 1.., at);
        let removed = self.items.remove(at);
        shrink_capacity(&mut self.items);
        removed
    }

    fn retain(&mut self, stays: impl Fn(usize, &StoredKeyValue) -> bool) {
        let (mut at, mut kept) = (0, 0);
        self.items.retain(|item| {
            let stays = stays(at, item);
            self.hashes[kept] = self.hashes[at];
            (at, kept) = (at + 1, kept + usize::from(stays));
            stays
        });
        shrink_capacity(&mut self.items);
    }

    fn append(&mut self, mut right: Self) {
        let count = right.items.len();
        self.hashes[self.items.len()..][..count].copy_from_slice(&right.hashes[..count]);
        self.items.append(&mut right.items);
    }
}

/// Loads the items' counts of references, so that their cache misses overlap. Atomic updates would wait for each in turn,
/// which is most of what it costs to copy or drop a leaf of a large tree.
pub(crate) fn prefetch_items<'a>(items: impl Iterator<Item = &'a StoredKeyValue>) {
    black_box(items.map(StoredKeyValue::reference_count).sum::<usize>());
}

impl Clone for KeyTreeNode {
    fn clone(&self) -> Self {
        match self {
            Self::Leaf(KeyTreeLeaf { hashes, items }) => {
                prefetch_items(items.iter());
                Self::Leaf(KeyTreeLeaf { hashes: *hashes, items: items.clone() })
            }
            Self::Branch(children) => {
                let counts = children.iter().map(|it| Arc::strong_count(&it.from) + Arc::strong_count(&it.node));
                black_box(counts.sum::<usize>());
                Self::Branch(children.clone())
            }
        }
    }
}

impl Drop for KeyTreeLeaf {
    fn drop(&mut self) {
        prefetch_items(self.items.iter());
    }
}

pub(super) fn short_hash(place: &[u8]) -> u16 {
    let [low, high, ..] = xxh3_64(place).to_le_bytes();
    u16::from_le_bytes([low, high])
}

/// Loads what [`child_index`] will read for each branch and sort key. Each step of a binary search waits for the one
/// before, so the searches take turns, and their cache misses overlap.
fn prefetch_searches<'t, 'a>(searches: impl Iterator<Item = (&'t [KeyTreeChild], &'a [u8])>) {
    let searches: SmallVec<_, PREFETCH_WIDTH> =
        searches.filter_map(|(all, place)| Some((all.get(1..)?, place))).collect();
    black_box(searches.iter().filter_map(|(rest, _)| rest.first()).map(|it| it.skip).sum::<usize>());
    let begin = |(rest, place): (&'t [KeyTreeChild], &[u8])| {
        let second = rest.first()?;
        let head = prefix_number(sort_key_prefix(place.get(second.skip..)?));
        Some((rest, head, 0, rest.len(), second.from.first().filter(|_| 0 < second.skip).copied()))
    };
    let mut searches: SmallVec<_, PREFETCH_WIDTH> = searches.into_iter().filter_map(begin).collect();
    for _ in 0..=FANOUT.ilog2() {
        for (rest, head, low, len, _) in &mut searches {
            let middle = *low + *len / 2;
            *low = select_unpredictable(prefix_number(rest[middle].head) <= *head, middle, *low);
            *len -= *len / 2;
        }
    }
    black_box(&searches);
}

/// Comparing prefixes as numbers takes no branch that the processor could guess wrong.
fn prefix_number((high, low): SortKeyPrefix) -> u128 {
    u128::from(high) << 64 | u128::from(low)
}

/// Returns the child that the sort key `place` belongs to. The first child's separator key is ignored.
pub(super) fn child_index(children: &[KeyTreeChild], place: &[u8]) -> usize {
    let [_, second, ..] = children else { return 0 };
    let (prefix, rest) = place.split_at(second.skip.min(place.len()));
    match prefix.cmp(&second.from[..second.skip]) {
        Ordering::Less => 0,
        Ordering::Greater => children.len() - 1,
        Ordering::Equal => {
            let head = sort_key_prefix(rest);
            let last = children[1..].partition_point(|child| prefix_number(child.head) <= prefix_number(head));
            if last == 0 || children[last].head != head {
                return last;
            }
            children[1..=last].partition_point(|child| (child.head, &*child.from) <= (head, place))
        }
    }
}

/// Recomputes the abbreviated separator keys (`skip` and `head`) of a branch's children, after it got new ones.
pub(super) fn recompute_separator_prefixes(children: &mut [KeyTreeChild]) {
    let Some(children) = children.get_mut(1..).filter(|it| !it.is_empty()) else { return };
    let (low, high) = (&children[0].from, &children[children.len() - 1].from);
    // Short keys fit into their heads whole, and a prefix costs each lookup a dereference.
    let is_short = low.len().max(high.len()) <= size_of::<SortKeyPrefix>();
    let common = low.iter().zip(high.iter()).take_while(|(a, b)| a == b);
    let skip = if is_short { 0 } else { common.count() };
    for child in children.iter_mut().filter(|child| child.skip != skip) {
        (child.skip, child.head) = (skip, sort_key_prefix(&child.from[skip..]));
    }
}

fn remove_from_children(
    children: &mut Vec<KeyTreeChild>,
    some: RangeInclusive<usize>,
    shrink: impl Fn(&mut KeyTreeNode),
) {
    for child in &mut children[some.clone()] {
        shrink(Arc::make_mut(&mut child.node));
        child.usage = child.node.usage();
    }
    children.retain(|child| 0 < child.node.len());
    for at in some.rev() {
        if at < children.len() {
            merge_if_small(children, at);
        }
    }
}

/// Drops the child at `at` if it is empty, or merges it with a neighbour if both are small.
fn merge_if_small(children: &mut Vec<KeyTreeChild>, at: usize) {
    let len = children[at].node.len();
    if len == 0 {
        children.remove(at);
    } else if len <= FANOUT / 4 {
        let fits = |left: &usize| {
            let pair = children.get(*left..left + 2);
            pair.is_some_and(|pair| pair[0].node.len() + pair[1].node.len() <= FANOUT / 2)
        };
        let Some(left) = [at.checked_sub(1), Some(at)].into_iter().flatten().find(fits) else {
            return;
        };
        let KeyTreeChild { from, node, usage, .. } = children.remove(left + 1);
        children[left].usage = children[left].usage + usage;
        Arc::make_mut(&mut children[left].node).append(Arc::unwrap_or_clone(node), from);
    } else {
        return;
    }
    shrink_capacity(children);
}

pub struct KeyTreeIter<'a> {
    /// What is left of the branches above the leaf.
    path: Vec<slice::Iter<'a, KeyTreeChild>>,
    leaf: slice::Iter<'a, StoredKeyValue>,
}

impl<'a> KeyTreeIter<'a> {
    pub(crate) fn of(items: &'a [StoredKeyValue]) -> Self {
        Self { path: Vec::new(), leaf: items.iter() }
    }

    fn descend(&mut self, node: &'a KeyTreeNode) {
        match node {
            KeyTreeNode::Leaf(leaf) => self.leaf = leaf.items.iter(),
            KeyTreeNode::Branch(children) => self.path.push(children.iter()),
        }
    }
}

impl<'a> Iterator for KeyTreeIter<'a> {
    type Item = &'a StoredKeyValue;

    fn next(&mut self) -> Option<&'a StoredKeyValue> {
        loop {
            if let Some(item) = self.leaf.next() {
                return Some(item);
            }
            match self.path.last_mut()?.next() {
                Some(child) => self.descend(&child.node),
                None => drop(self.path.pop()),
            }
        }
    }
}

impl<O> Default for KeyTree<O> {
    fn default() -> Self {
        let root = Arc::new(KeyTreeNode::Leaf(KeyTreeLeaf::new(&[], Vec::new())));
        Self { root, deferred: None, len: 0, order: PhantomData }
    }
}

impl<O: TreeOrder> PartialEq for KeyTree<O> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<O: TreeOrder> Eq for KeyTree<O> {}

impl<O: TreeOrder> fmt::Debug for KeyTree<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl fmt::Debug for KeyTreeIter<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Iter").finish_non_exhaustive()
    }
}
