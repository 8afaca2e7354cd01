//! Sets of unique members.

use std::borrow::Cow;
use std::ops::{Deref, DerefMut};

use super::map::FieldMap;

/// Members, as a map without values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Set(pub(super) FieldMap);

impl Set {
    /// Returns the members of a set that may have been unpacked.
    pub(crate) fn members_of(set: Cow<'_, Self>) -> Cow<'_, FieldMap> {
        match set {
            Cow::Borrowed(set) => Cow::Borrowed(&set.0),
            Cow::Owned(set) => Cow::Owned(set.0),
        }
    }

    /// Adds a member. Returns whether it is new.
    pub(crate) fn add(&mut self, member: &[u8]) -> bool {
        self.0.add(member)
    }
}

impl From<FieldMap> for Set {
    fn from(members: FieldMap) -> Self {
        Self(members)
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
