//! Sets of unique members.

pub mod change;
pub mod combine;
pub mod get;

use std::ops::{Deref, DerefMut};

use steadfast_codec::types::Key;

use super::Failure;
use super::scan::Names;
use crate::keyspace::View;
use crate::keyspace::map::Map;

/// Members, as a map without values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Set(Map);

impl Set {
    /// Adds a member. Returns whether it is new.
    pub fn add(&mut self, member: &[u8]) -> bool {
        self.0.add(member)
    }

    /// Finds the members of the set under a key.
    fn names<'a>(view: &'a View<'_>, key: &Key) -> Result<Option<Names<'a>>, Failure> {
        Ok(view.find::<Self>(key)?.map(|set| Names::Members(&set.0)))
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
