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
//! It is not a library map, for two measured reasons (decision 17): a leaf holds many keys and allocates only what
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
//! 4. A node has at most [`WIDTH`] members.
//! 5. A node that shrinks to a quarter of that is merged with a neighbour whenever the two fit into a half.
//! 6. All children of a branch but the first have the same `skip`, and their `from` agree in that many bytes.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::marker::PhantomData;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::{fmt, slice};

use steadfast_codec::types::LogTime;
use xxhash_rust::xxh3::xxh3_64;

use super::stored::Stored;
use super::usage::Usage;
use crate::entry::eviction::Scope;

/// Most members of a node. Wider nodes take less memory and more time to copy.
pub(crate) const WIDTH: usize = 64;
/// The step in which a node's capacity grows.
const ROOM: usize = 8;

/// An ordering of stored items by their *place*: a sort key compared as bytes.
pub(crate) trait Order {
    /// Returns the place of `stored`.
    fn place(stored: &Stored) -> Cow<'_, [u8]>;
    /// Compares the place of `stored` to `place`.
    fn compare(stored: &Stored, place: &[u8]) -> Ordering;
}

/// By key.
#[derive(Clone, Debug, Default)]
pub(crate) struct ByKey;

/// By deadline, then by key. For those that have a deadline.
#[derive(Clone, Debug, Default)]
pub(crate) struct ByDeadline;

impl Order for ByKey {
    fn place(stored: &Stored) -> Cow<'_, [u8]> {
        stored.key().into()
    }

    fn compare(stored: &Stored, place: &[u8]) -> Ordering {
        stored.key().cmp(place)
    }
}

impl ByDeadline {
    fn deadline(stored: &Stored) -> [u8; 8] {
        let LogTime(deadline) = stored.deadline().expect("without one it has no place here");
        deadline.to_be_bytes()
    }
}

impl Order for ByDeadline {
    fn place(stored: &Stored) -> Cow<'_, [u8]> {
        [&Self::deadline(stored), stored.key()].concat().into()
    }

    fn compare(stored: &Stored, place: &[u8]) -> Ordering {
        let (deadline, key) = place.split_at(8);
        Self::deadline(stored)[..].cmp(deadline).then_with(|| stored.key().cmp(key))
    }
}

/// Stored items in the order `O`. Places are unique.
#[derive(Clone)]
pub(crate) struct Tree<O> {
    pub(crate) root: Arc<Node>,
    len: usize,
    order: PhantomData<O>,
}

#[derive(Clone)]
pub(crate) enum Node {
    Leaf(Leaf),
    Branch(Vec<Child>),
}

/// Stored items, and a short hash of each one's place. A lookup scans the hashes, which take two cache lines, and
/// dereferences only items that match: a cache miss costs more than all the comparisons.
#[derive(Clone)]
pub(crate) struct Leaf {
    hashes: [u16; WIDTH],
    pub(crate) items: Vec<Stored>,
}

#[derive(Clone)]
pub(crate) struct Child {
    pub(crate) from: Arc<[u8]>,
    /// How many bytes of `from` are left out of `head`: real keys often share a long prefix.
    pub(crate) skip: usize,
    /// The next bytes of `from`, which decide most comparisons without a pointer dereference.
    head: Head,
    pub(crate) node: Arc<Node>,
    /// The totals of what is stored below it.
    pub(crate) usage: Usage,
}

/// The first 16 bytes of a place, padded with zeros. Where two differ, their places differ in the same way.
type Head = (u64, u64);

fn head(place: &[u8]) -> Head {
    let mut words = [[0; 8]; 2];
    let len = place.len().min(size_of::<Head>());
    words.as_flattened_mut()[..len].copy_from_slice(&place[..len]);
    words.map(u64::from_be_bytes).into()
}

impl<O: Order> Tree<O> {
    /// Returns how many there are.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns what is at `place`.
    pub(crate) fn get(&self, place: &[u8]) -> Option<&Stored> {
        let mut node = &self.root;
        loop {
            match &**node {
                Node::Branch(children) => node = &children[child_at(children, place)].node,
                Node::Leaf(leaf) => return leaf.find::<O>(place).map(|at| &leaf.items[at]),
            }
        }
    }

    /// Returns what is at `place`, to be changed in all but its place. If its size changes, call [`Tree::resized`].
    pub(crate) fn get_mut(&mut self, place: &[u8]) -> Option<&mut Stored> {
        let mut node = &mut self.root;
        loop {
            match Arc::make_mut(node) {
                Node::Branch(children) => {
                    let at = child_at(children, place);
                    node = &mut children[at].node;
                }
                Node::Leaf(leaf) => return leaf.find::<O>(place).map(|at| &mut leaf.items[at]),
            }
        }
    }

    /// Corrects the totals above `place`, after what is there was changed.
    pub(crate) fn resized(&mut self, place: &[u8], before: Usage, after: Usage) {
        if before == after {
            return;
        }
        let mut node = &mut self.root;
        while let Node::Branch(children) = Arc::make_mut(node) {
            let at = child_at(children, place);
            children[at].usage = children[at].usage + after - before;
            node = &mut children[at].node;
        }
    }

    /// Returns the totals of all that is below `place`.
    pub(crate) fn usage_below(&self, place: &[u8]) -> Usage {
        let (mut usage, mut node) = (Usage::default(), &self.root);
        loop {
            match &**node {
                Node::Branch(children) => {
                    let at = child_at(children, place);
                    usage = usage + children[..at].iter().map(|child| child.usage).sum();
                    node = &children[at].node;
                }
                Node::Leaf(leaf) => {
                    let below = leaf.items.iter().take_while(|it| O::compare(it, place).is_lt());
                    return usage + below.map(Usage::of).sum();
                }
            }
        }
    }

    /// Returns the lowest.
    pub(crate) fn first(&self) -> Option<&Stored> {
        let mut node = &self.root;
        loop {
            match &**node {
                Node::Branch(children) => node = &children.first()?.node,
                Node::Leaf(leaf) => return leaf.items.first(),
            }
        }
    }

    /// Returns the highest.
    pub(crate) fn last(&self) -> Option<&Stored> {
        let mut node = &self.root;
        loop {
            match &**node {
                Node::Branch(children) => node = &children.last()?.node,
                Node::Leaf(leaf) => return leaf.items.last(),
            }
        }
    }

    /// Returns an item chosen by `number`, roughly uniformly.
    pub(crate) fn any(&self, mut number: u64) -> Option<&Stored> {
        let mut draw = |len: usize| {
            let at = number % len as u64;
            number /= len as u64;
            usize::try_from(at).expect("a node is small")
        };
        let mut node = &self.root;
        loop {
            match &**node {
                Node::Branch(children) => node = &children[draw(children.len())].node,
                Node::Leaf(Leaf { items, .. }) if items.is_empty() => return None,
                Node::Leaf(Leaf { items, .. }) => return Some(&items[draw(items.len())]),
            }
        }
    }

    /// Returns all, ascending.
    pub(crate) fn iter(&self) -> Iter<'_> {
        let mut iter = Iter { path: Vec::new(), leaf: [].iter() };
        iter.enter(&self.root);
        iter
    }

    /// Returns those at `place` and above, ascending.
    pub(crate) fn iter_from(&self, place: &[u8]) -> Iter<'_> {
        let (mut path, mut node) = (Vec::new(), &self.root);
        loop {
            match &**node {
                Node::Branch(children) => {
                    let at = child_at(children, place);
                    path.push(children[at + 1..].iter());
                    node = &children[at].node;
                }
                Node::Leaf(leaf) => {
                    return Iter { path, leaf: leaf.items[leaf.count_below::<O>(place)..].iter() };
                }
            }
        }
    }

    /// Returns all but the first `skipped`, ascending. Unlike [`Tree::any`] it depends on what is stored alone, not
    /// on the tree's history.
    pub(crate) fn iter_behind(&self, skipped: usize) -> Iter<'_> {
        self.iter_from_nth(Scope::All, skipped)
    }

    /// Returns all from the one in `scope` on that has `skipped` others in `scope` before it.
    pub(crate) fn iter_from_nth(&self, scope: Scope, mut skipped: usize) -> Iter<'_> {
        let (mut path, mut node) = (Vec::new(), &self.root);
        loop {
            match &**node {
                Node::Branch(children) => {
                    let mut at = 0;
                    while at + 1 < children.len()
                        && children[at].usage.within(scope).keys <= skipped
                    {
                        skipped -= children[at].usage.within(scope).keys;
                        at += 1;
                    }
                    path.push(children[at + 1..].iter());
                    node = &children[at].node;
                }
                Node::Leaf(Leaf { items, .. }) => {
                    if scope != Scope::All {
                        let mut in_scope = (0..items.len()).filter(|at| items[*at].is_in(scope));
                        skipped = in_scope.nth(skipped).unwrap_or(items.len());
                    }
                    return Iter { path, leaf: items[skipped.min(items.len())..].iter() };
                }
            }
        }
    }

    /// Puts it in its place, and returns what was there.
    pub(crate) fn insert(&mut self, stored: Stored) -> Option<Stored> {
        // The place borrows from a clone, which is cheaper than a copy of the key.
        let (root, clone) = (Arc::make_mut(&mut self.root), stored.clone());
        let (replaced, upper) = root.insert::<O>(&O::place(&clone), stored);
        if let Some(upper) = upper {
            let lower = Child::of([].into(), Arc::clone(&self.root));
            self.root = Arc::new(Node::Branch(vec![lower, upper]));
        }
        self.len += usize::from(replaced.is_none());
        replaced
    }

    /// Takes out what is at `place`.
    pub(crate) fn remove(&mut self, place: &[u8]) -> Option<Stored> {
        self.get(place)?;
        let removed = Arc::make_mut(&mut self.root).remove::<O>(place);
        self.len -= 1;
        self.shorten();
        Some(removed)
    }

    /// Removes all from `from` up to, but without, `to`. It visits the nodes at the two ends, whatever lies between.
    pub(crate) fn remove_range(&mut self, from: &[u8], to: Option<&[u8]>) {
        Arc::make_mut(&mut self.root).remove_range::<O>(from, to);
        self.len = self.root.usage().keys;
        self.shorten();
    }

    /// Removes all for which `stays` is false, in one pass.
    pub(crate) fn retain(&mut self, stays: &impl Fn(&Stored) -> bool) {
        Arc::make_mut(&mut self.root).retain(stays);
        self.len = self.root.usage().keys;
        self.shorten();
    }

    /// Restores invariant 2 at the root.
    fn shorten(&mut self) {
        while let Node::Branch(children) = &*self.root {
            match &children[..] {
                [] => *self = Self::default(),
                [only] => self.root = Arc::clone(&only.node),
                [_, _, ..] => return,
            }
        }
    }
}

impl Node {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.items.len(),
            Self::Branch(children) => children.len(),
        }
    }

    /// Returns the totals of this subtree.
    pub(crate) fn usage(&self) -> Usage {
        match self {
            Self::Leaf(leaf) => leaf.items.iter().map(Usage::of).sum(),
            Self::Branch(children) => children.iter().map(|child| child.usage).sum(),
        }
    }

    /// Inserts into this subtree. Returns what was replaced, and the upper part of the node if it
    /// had to be split.
    fn insert<O: Order>(&mut self, place: &[u8], item: Stored) -> (Option<Stored>, Option<Child>) {
        match self {
            Self::Leaf(leaf) => {
                if let Some(at) = leaf.find::<O>(place) {
                    return (Some(std::mem::replace(&mut leaf.items[at], item)), None);
                }
                let upper = leaf.insert(leaf.count_below::<O>(place), hash(place), item);
                let from = |upper: &Leaf| O::place(&upper.items[0]).into();
                (None, upper.map(|upper| Child::new(from(&upper), Self::Leaf(upper))))
            }
            Self::Branch(children) => {
                let at = child_at(children, place);
                let child = &mut children[at];
                let added = Usage::of(&item);
                let below = Arc::make_mut(&mut child.node).insert::<O>(place, item);
                child.usage =
                    child.usage + added - below.0.as_ref().map(Usage::of).unwrap_or_default();
                let (replaced, Some(new)) = below else { return below };
                child.usage = child.usage - new.usage;
                let mut upper = insert_at(children, at + 1, new);
                update_heads(children);
                if let Some(upper) = &mut upper {
                    update_heads(upper);
                }
                let from = |upper: &Vec<Child>| Arc::clone(&upper[0].from);
                (replaced, upper.map(|upper| Child::new(from(&upper), Self::Branch(upper))))
            }
        }
    }

    /// Removes from this subtree, which contains `place`.
    fn remove<O: Order>(&mut self, place: &[u8]) -> Stored {
        match self {
            Self::Leaf(leaf) => leaf.remove(leaf.find::<O>(place).expect("the caller has seen it")),
            Self::Branch(children) => {
                let at = child_at(children, place);
                let removed = Arc::make_mut(&mut children[at].node).remove::<O>(place);
                children[at].usage = children[at].usage - Usage::of(&removed);
                tidy(children, at);
                removed
            }
        }
    }

    fn remove_range<O: Order>(&mut self, from: &[u8], to: Option<&[u8]>) {
        match self {
            Self::Leaf(leaf) => {
                let end = to.map_or(leaf.items.len(), |to| leaf.count_below::<O>(to));
                let removed = leaf.count_below::<O>(from)..end;
                leaf.retain(|at, _| !removed.contains(&at));
            }
            Self::Branch(children) => {
                let first = child_at(children, from);
                let last = to.map_or(children.len() - 1, |to| child_at(children, to));
                children.drain(last.min(first + 1)..last);
                let ends = first..=last.min(first + 1);
                shrink_children(children, ends, |node| node.remove_range::<O>(from, to));
            }
        }
    }

    fn retain(&mut self, stays: &impl Fn(&Stored) -> bool) {
        match self {
            Self::Leaf(leaf) => leaf.retain(|_, item| stays(item)),
            Self::Branch(children) => {
                let all = 0..=children.len() - 1;
                shrink_children(children, all, |node| node.retain(stays));
            }
        }
    }

    /// Appends the members of the right neighbour, whose place in the parent was `from`.
    fn append(&mut self, right: Self, from: Arc<[u8]>) {
        match (self, right) {
            (Self::Leaf(leaf), Self::Leaf(more)) => leaf.append(more),
            (Self::Branch(children), Self::Branch(mut more)) => {
                // It is no longer the first, so it needs its lower bound.
                (more[0].skip, more[0].head, more[0].from) = (0, head(&from), from);
                children.extend(more);
                update_heads(children);
            }
            (Self::Leaf(_), Self::Branch(_)) | (Self::Branch(_), Self::Leaf(_)) => {
                unreachable!("neighbours are equally deep")
            }
        }
    }
}

impl Child {
    fn new(from: Arc<[u8]>, node: Node) -> Self {
        Self::of(from, Arc::new(node))
    }

    fn of(from: Arc<[u8]>, node: Arc<Node>) -> Self {
        let usage = node.usage();
        Self { skip: 0, head: head(&from), from, node, usage }
    }
}

impl Leaf {
    fn new(hashes: &[u16], items: Vec<Stored>) -> Self {
        let mut leaf = Self { hashes: [0; WIDTH], items };
        leaf.hashes[..hashes.len()].copy_from_slice(hashes);
        leaf
    }

    /// Returns the index of the item at `place`.
    pub(crate) fn find<O: Order>(&self, place: &[u8]) -> Option<usize> {
        let wanted = hash(place);
        let mut items = self.hashes.iter().zip(&self.items);
        items.position(|(hash, item)| *hash == wanted && O::compare(item, place).is_eq())
    }

    fn count_below<O: Order>(&self, place: &[u8]) -> usize {
        self.items.partition_point(|item| O::compare(item, place).is_lt())
    }

    /// Inserts an item. A full leaf is split, and its upper part is returned.
    fn insert(&mut self, at: usize, hash: u16, item: Stored) -> Option<Self> {
        let (len, mut hashes) = (self.items.len(), [hash; WIDTH + 1]);
        hashes[..at].copy_from_slice(&self.hashes[..at]);
        hashes[at + 1..=len].copy_from_slice(&self.hashes[at..len]);
        let upper = insert_at(&mut self.items, at, item);
        let (kept, moved) = hashes[..=len].split_at(self.items.len());
        self.hashes[..kept.len()].copy_from_slice(kept);
        upper.map(|items| Self::new(moved, items))
    }

    fn remove(&mut self, at: usize) -> Stored {
        self.hashes.copy_within(at + 1.., at);
        let removed = self.items.remove(at);
        trim(&mut self.items);
        removed
    }

    /// Keeps the items for whose index and content `stays` is true.
    fn retain(&mut self, stays: impl Fn(usize, &Stored) -> bool) {
        let (mut at, mut kept) = (0, 0);
        self.items.retain(|item| {
            let stays = stays(at, item);
            self.hashes[kept] = self.hashes[at];
            (at, kept) = (at + 1, kept + usize::from(stays));
            stays
        });
        trim(&mut self.items);
    }

    fn append(&mut self, right: Self) {
        let count = right.items.len();
        self.hashes[self.items.len()..][..count].copy_from_slice(&right.hashes[..count]);
        self.items.extend(right.items);
    }
}

fn hash(place: &[u8]) -> u16 {
    let [low, high, ..] = xxh3_64(place).to_le_bytes();
    u16::from_le_bytes([low, high])
}

/// Returns the child that `place` belongs to. The first child is skipped: its `from` means nothing.
fn child_at(children: &[Child], place: &[u8]) -> usize {
    let [_, second, ..] = children else { return 0 };
    let (prefix, rest) = place.split_at(second.skip.min(place.len()));
    match prefix.cmp(&second.from[..second.skip]) {
        Ordering::Less => 0,
        Ordering::Greater => children.len() - 1,
        Ordering::Equal => {
            let head = head(rest);
            children[1..].partition_point(|child| (child.head, &*child.from) <= (head, place))
        }
    }
}

/// Restores invariant 6 after a branch got children.
fn update_heads(children: &mut [Child]) {
    let Some(children) = children.get_mut(1..).filter(|it| !it.is_empty()) else { return };
    let (low, high) = (&children[0].from, &children[children.len() - 1].from);
    // Short keys fit into their heads whole, and a prefix costs each lookup a dereference.
    let is_short = low.len().max(high.len()) <= size_of::<Head>();
    let common = low.iter().zip(high.iter()).take_while(|(a, b)| a == b);
    let skip = if is_short { 0 } else { common.count() };
    for child in children.iter_mut().filter(|child| child.skip != skip) {
        (child.skip, child.head) = (skip, head(&child.from[skip..]));
    }
}

/// Inserts a member. A full node is split, and its upper part is returned. Where members come in
/// order, as from a snapshot, the lower part stays full.
fn insert_at<T>(members: &mut Vec<T>, at: usize, member: T) -> Option<Vec<T>> {
    if members.len() < WIDTH {
        grow(members);
        members.insert(at, member);
        return None;
    }
    let middle = if at == WIDTH { WIDTH } else { WIDTH / 2 };
    let mut upper = members.split_off(middle);
    members.shrink_to_fit();
    let (part, at) = if at < middle { (members, at) } else { (&mut upper, at - middle) };
    grow(part);
    part.insert(at, member);
    Some(upper)
}

/// Makes room for a member, without doubling the capacity.
fn grow<T>(members: &mut Vec<T>) {
    if members.len() == members.capacity() {
        members.reserve_exact(ROOM.min(WIDTH - members.len()));
    }
}

/// Releases unused capacity.
fn trim<T>(members: &mut Vec<T>) {
    if members.len() + 2 * ROOM <= members.capacity() {
        members.shrink_to(members.len() + ROOM);
    }
}

/// Removes members from some children, and tidies up.
fn shrink_children(
    children: &mut Vec<Child>,
    some: RangeInclusive<usize>,
    shrink: impl Fn(&mut Node),
) {
    for child in &mut children[some.clone()] {
        shrink(Arc::make_mut(&mut child.node));
        child.usage = child.node.usage();
    }
    children.retain(|child| 0 < child.node.len());
    for at in some.rev() {
        if at < children.len() {
            tidy(children, at);
        }
    }
}

/// Drops the child that lost a member if it is empty, and joins it with a neighbour if both are
/// small.
fn tidy(children: &mut Vec<Child>, at: usize) {
    let len = children[at].node.len();
    if len == 0 {
        children.remove(at);
    } else if len <= WIDTH / 4 {
        let fits = |left: &usize| {
            let pair = children.get(*left..left + 2);
            pair.is_some_and(|pair| pair[0].node.len() + pair[1].node.len() <= WIDTH / 2)
        };
        let Some(left) = [at.checked_sub(1), Some(at)].into_iter().flatten().find(fits) else {
            return;
        };
        let Child { from, node, usage, .. } = children.remove(left + 1);
        children[left].usage = children[left].usage + usage;
        Arc::make_mut(&mut children[left].node).append(Arc::unwrap_or_clone(node), from);
    } else {
        return;
    }
    trim(children);
}

/// Walks a tree in order.
pub struct Iter<'a> {
    /// What is left of the branches above the leaf.
    path: Vec<slice::Iter<'a, Child>>,
    leaf: slice::Iter<'a, Stored>,
}

impl<'a> Iter<'a> {
    fn enter(&mut self, node: &'a Node) {
        match node {
            Node::Leaf(leaf) => self.leaf = leaf.items.iter(),
            Node::Branch(children) => self.path.push(children.iter()),
        }
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = &'a Stored;

    fn next(&mut self) -> Option<&'a Stored> {
        loop {
            if let Some(item) = self.leaf.next() {
                return Some(item);
            }
            match self.path.last_mut()?.next() {
                Some(child) => self.enter(&child.node),
                None => drop(self.path.pop()),
            }
        }
    }
}

impl<O> Default for Tree<O> {
    fn default() -> Self {
        let root = Arc::new(Node::Leaf(Leaf::new(&[], Vec::new())));
        Self { root, len: 0, order: PhantomData }
    }
}

impl<O: Order> PartialEq for Tree<O> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<O: Order> Eq for Tree<O> {}

impl<O: Order> fmt::Debug for Tree<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl fmt::Debug for Iter<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Iter").finish_non_exhaustive()
    }
}
