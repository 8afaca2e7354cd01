//! Sets of unique members.

use std::ops::{Deref, DerefMut};

use super::map::Map;

/// Members, as a map without values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Set(Map);

impl Set {
    /// Adds a member. Returns whether it is new.
    pub fn add(&mut self, member: &[u8]) -> bool {
        self.0.add(member)
    }
}

impl Deref for Set {
    type Target = Map;

    fn deref(&self) -> &Map {
        &self.0
    }
}

impl DerefMut for Set {
    fn deref_mut(&mut self) -> &mut Map {
        &mut self.0
    }
}
