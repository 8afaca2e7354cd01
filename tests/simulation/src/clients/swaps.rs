//! Whether `SWAPDB` may have brought [`OTHER_DATABASE_KEY`] into database 0, where the restricted user may see it.
//!
//! That takes a request that names the key and was sent before the swap ended. Without one, to be told of it is a leak.

use crate::names::OTHER_DATABASE_KEY;

#[derive(Debug, Default)]
pub(super) struct SwapHistory {
    /// The swaps that may yet take effect.
    open: usize,
    is_key_named: bool,
    // See exceptions.toml: leaks-after-a-swap.
    pub(super) may_have_moved_key: bool,
}

impl SwapHistory {
    /// Call it before the request is sent.
    pub(super) fn note_request(&mut self, text: &str) {
        self.open += usize::from(text.contains("SWAPDB"));
        self.is_key_named |= text.contains(OTHER_DATABASE_KEY);
        self.may_have_moved_key |= self.is_key_named && 0 < self.open;
    }

    /// Call it only for a request that can take no effect from now on.
    pub(super) fn note_end(&mut self, text: &str) {
        self.open -= usize::from(text.contains("SWAPDB"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_swap_that_ends_after_the_key_was_named_may_move_it() {
        let (swap, write) = ("SWAPDB 0 1", format!("SET {OTHER_DATABASE_KEY} 1"));
        let mut swaps = SwapHistory::default();
        swaps.note_request(swap);
        swaps.note_end(swap);
        swaps.note_request(&write);
        assert!(!swaps.may_have_moved_key, "the swap ended before the write");
        swaps.note_request(swap);
        assert!(swaps.may_have_moved_key, "the second swap follows the write");

        let mut swaps = SwapHistory::default();
        swaps.note_request(swap);
        swaps.note_request(&write);
        swaps.note_end(swap);
        assert!(swaps.may_have_moved_key, "the write may have overtaken the swap");
    }
}
