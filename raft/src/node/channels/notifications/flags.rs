//! The value of `notify-keyspace-events`: a letter for each class of events and each kind of channel.

use std::fmt::{self, Write};

/// The letters by their bits, in the order in which Redis prints them.
const LETTERS: &[u8] = b"g$lshzxetdnKE";
/// The bits that `A` stands for: all classes but `n`.
const ALL: u16 = (1 << 10) - 1;

/// Which notifications are published. By default none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct NotifyFlags(u16);

/// A letter that is unknown, or `m`: reads are not in the feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the event class '{}' is not supported; use letters of 'Ag$lshzxetdnKE'", .0.escape_ascii())]
pub struct BadFlag(u8);

impl NotifyFlags {
    /// Reads the letters.
    pub fn parse(letters: &[u8]) -> Result<Self, BadFlag> {
        let add =
            |Self(flags), letter: &u8| Ok(Self(flags | bits(*letter).ok_or(BadFlag(*letter))?));
        letters.iter().try_fold(Self::default(), add)
    }

    pub(super) fn has(self, letter: u8) -> bool {
        bits(letter).is_some_and(|bits| self.0 & bits == bits)
    }

    /// Whether anything is published: that takes a kind of channel and a class.
    pub(super) fn is_on(self) -> bool {
        (self.has(b'K') || self.has(b'E')) && (self.0 & ALL != 0 || self.has(b'n'))
    }
}

fn bits(letter: u8) -> Option<u16> {
    match letter {
        b'A' => Some(ALL),
        _ => LETTERS.iter().position(|it| *it == letter).map(|at| 1 << at),
    }
}

impl fmt::Display for NotifyFlags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let letters = if self.has(b'A') { b"AnKE" } else { LETTERS };
        letters.iter().filter(|it| self.has(**it)).try_for_each(|it| f.write_char(char::from(*it)))
    }
}
