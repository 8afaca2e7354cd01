//! Which of a node's threads the caller is on.

use std::cell::Cell;

thread_local!(static THREAD_NUMBER: Cell<Option<usize>> = const { Cell::new(None) });

/// Returns the number of the caller's thread. The main thread is 0, and so is any that is not a pool's.
#[inline]
pub fn current_thread() -> usize {
    THREAD_NUMBER.get().unwrap_or(0)
}

pub(super) fn is_pool_thread(number: usize) -> bool {
    THREAD_NUMBER.get() == Some(number)
}

pub(super) fn set_current_thread(number: usize) {
    THREAD_NUMBER.set(Some(number));
}
