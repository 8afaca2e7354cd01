//! Moving a shard's keys and values within memory, so that the allocator can return the pages that they leave.
//!
//! A walk offers each block that only the state owns to a [`Relocator`], and copies those that it wants moved. Nothing
//! that commands or snapshots can see changes, so each replica does this when it likes.

use std::sync::Arc;

/// How often a block is copied in search of a better place.
const ATTEMPTS_MAX: usize = 4;
/// The counts of references before the content of a [`std::sync::Arc`].
const ARC_HEADER_BYTES: usize = 2 * size_of::<usize>();

/// One allocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBlock {
    /// An address within the block.
    pub address: usize,
    /// The size that was asked of the allocator.
    pub bytes: usize,
}

/// Decides which blocks move.
pub trait Relocator {
    /// Is called once for each block of a walk.
    fn wants_moved(&mut self, block: MemoryBlock) -> bool;

    /// Whether a block may stay where its copy has landed.
    fn accepts(&mut self, copy: MemoryBlock) -> bool;

    /// Whether the walk should let others at the state.
    fn is_step_over(&self) -> bool;
}

/// Where a walk goes on.
#[derive(Debug, Default)]
pub struct RelocationCursor {
    /// How many of the keyspace's trees are done.
    pub(crate) trees: usize,
    /// The next sort key of the next tree. `None`: its root comes next.
    pub(crate) from: Option<Arc<[u8]>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RelocationStep {
    /// The walk has more to do.
    Paused,
    /// The step did nothing, because a clone or a workspace shares the next keys.
    Shared,
    Done,
}

impl MemoryBlock {
    pub(crate) fn of_arc<T: ?Sized>(arc: &Arc<T>) -> Self {
        Self { address: Arc::as_ptr(arc).addr(), bytes: ARC_HEADER_BYTES + size_of_val(&**arc) }
    }
}

/// Has `renew` move `owner` to a new block, if the relocator wants that. Returns whether it has.
pub(crate) fn relocate<T>(
    owner: &mut T,
    relocator: &mut dyn Relocator,
    block_of: impl Fn(&T) -> MemoryBlock,
    renew: impl Fn(&mut T),
) -> bool {
    let is_wanted = relocator.wants_moved(block_of(owner));
    for _ in 0..if is_wanted { ATTEMPTS_MAX } else { 0 } {
        renew(owner);
        if relocator.accepts(block_of(owner)) {
            break;
        }
    }
    is_wanted
}

pub(crate) fn relocate_bytes(bytes: &mut Arc<[u8]>, relocator: &mut dyn Relocator) {
    relocate(bytes, relocator, MemoryBlock::of_arc, |it| *it = Arc::from(&it[..]));
}

pub(crate) fn relocate_vec<T>(items: &mut Vec<T>, relocator: &mut dyn Relocator) {
    let block_of = |it: &Vec<T>| MemoryBlock { address: it.as_ptr().addr(), bytes: it.capacity() * size_of::<T>() };
    relocate(items, relocator, block_of, |old| {
        let mut new = Vec::with_capacity(old.capacity());
        new.append(old);
        *old = new;
    });
}

/// Offers the block of an `Arc` that nobody shares. `empty` takes the place of its content for a moment.
pub(crate) fn relocate_arc<T>(arc: &mut Arc<T>, relocator: &mut dyn Relocator, empty: impl Fn() -> T) {
    relocate(arc, relocator, MemoryBlock::of_arc, |old| {
        if let Some(content) = Arc::get_mut(old) {
            *old = Arc::new(std::mem::replace(content, empty()));
        }
    });
}
