//! The list of a [tree](super::tree) node's members, which allocates little more than it holds.

/// Most items of a leaf, or children of a branch. Wider nodes take less memory and more time to copy.
pub(crate) const FANOUT: usize = 64;
const CAPACITY_STEP: usize = 8;

/// Inserts a member. A full node is split, and its upper part is returned. Where members come in
/// order, as from a snapshot, the lower part stays full.
pub(super) fn insert_or_split<T>(members: &mut Vec<T>, at: usize, member: T) -> Option<Vec<T>> {
    if members.len() < FANOUT {
        reserve_one(members);
        members.insert(at, member);
        return None;
    }
    let middle = if at == FANOUT { FANOUT } else { FANOUT / 2 };
    let mut upper = members.split_off(middle);
    members.shrink_to_fit();
    let (part, at) = if at < middle { (members, at) } else { (&mut upper, at - middle) };
    reserve_one(part);
    part.insert(at, member);
    Some(upper)
}

/// Reserves space for a member, without doubling the capacity.
fn reserve_one<T>(members: &mut Vec<T>) {
    if members.len() == members.capacity() {
        members.reserve_exact(CAPACITY_STEP.min(FANOUT - members.len()));
    }
}

pub(super) fn shrink_capacity<T>(members: &mut Vec<T>) {
    if members.len() + 2 * CAPACITY_STEP <= members.capacity() {
        members.shrink_to(members.len() + CAPACITY_STEP);
    }
}
