//! Sets of unique members.

use std::ops::{Deref, DerefMut};

use super::map::FieldMap;

/// Members, as a map without values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Set(FieldMap);

impl Set {
    /// Adds a member. Returns whether it is new.
    pub(crate) fn add(&mut self, member: &[u8]) -> bool {
        self.0.add(member)
    }
}

impl Deref for Set {
    type Target = FieldMap;

    fn deref(&self) -> &FieldMap {
        &self.0
    }
}

impl DerefMut for Set {
    fn deref_mut(&mut self) -> &mut FieldMap {
        &mut self.0
    }
}
