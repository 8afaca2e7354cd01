//! The boots of a node on its data directory, as a hash chain that detects copied directories.
//!
//! Each boot adds a pair of its number and a random nonce. Copies of a directory draw their own nonces, so their lists
//! differ for ever from the first separate boot. The hash covers all pairs, including those no longer kept:
//!
//! ```text
//! hash(0) = directory id
//! hash(n) = xxh3-128(hash(n-1) | boot | nonce)        all big-endian
//! ```

use std::collections::VecDeque;

use steadfast_codec::limits::BOOTS_KEPT_MAX;
use steadfast_codec::types::{Boot, DirectoryId};
use steadfast_codec::{Decode, DecodeError, Encode, Sink, Source, layout};
use xxhash_rust::xxh3::xxh3_128;

/// One boot of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Start {
    /// Its number.
    pub boot: Boot,
    /// Drawn at random for it.
    pub nonce: u64,
}

/// The boots of a node: the last [`BOOTS_KEPT_MAX`], and the hash of those before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Boots {
    /// The chain's hash before the first pair kept.
    base: u128,
    /// Ascending by one, never empty.
    kept: VecDeque<Start>,
}

/// The result of looking up a pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// It is in the list.
    Same,
    /// The list has another nonce for that number.
    Other,
    /// The list ends before it.
    Later,
    /// It is older than all pairs kept, so the result is unknown.
    Forgotten,
}

impl Boots {
    /// Returns the list after the first boot in `directory`.
    pub fn first(directory: DirectoryId, nonce: u64) -> Self {
        Self { base: directory.0, kept: VecDeque::from([Start { boot: Boot(1), nonce }]) }
    }

    /// Adds the next boot.
    pub fn add(&mut self, nonce: u64) {
        let boot = Boot(self.last().boot.0 + 1);
        self.kept.push_back(Start { boot, nonce });
        while BOOTS_KEPT_MAX < self.kept.len() {
            let oldest = self.kept.pop_front().expect("the list is not empty");
            self.base = link(self.base, oldest);
        }
    }

    /// Returns the last boot.
    pub fn last(&self) -> Start {
        *self.kept.back().expect("a list of starts has at least one")
    }

    /// Returns the hash over all boots.
    pub fn hash(&self) -> u128 {
        self.kept.iter().fold(self.base, |hash, start| link(hash, *start))
    }

    /// Looks a pair up.
    pub fn find(&self, start: Start) -> Found {
        if self.last().boot < start.boot {
            return Found::Later;
        }
        match self.kept.iter().find(|kept| kept.boot == start.boot) {
            None => Found::Forgotten,
            Some(kept) if kept.nonce == start.nonce => Found::Same,
            Some(_) => Found::Other,
        }
    }
}

impl Encode for Boots {
    fn put(&self, out: &mut impl Sink) {
        (self.base, self.kept[0].boot).put(out);
        out.list16(self.kept.iter().map(|start| start.nonce));
    }
}

impl Decode for Boots {
    fn get(input: &mut impl Source) -> Result<Self, DecodeError> {
        let (base, first, count): (u128, u64, u16) = input.read()?;
        let count = u64::from(count);
        if count == 0 || (BOOTS_KEPT_MAX as u64) < count || first == 0 {
            return Err(DecodeError::invalid(format!("a list of {count} starts from {first}")));
        }
        let end =
            first.checked_add(count).ok_or(DecodeError::OutOfBounds { what: "boot number" })?;
        let kept = (first..end).map(|boot| Ok(Start { boot: Boot(boot), nonce: input.read()? }));
        Ok(Self { base, kept: kept.collect::<Result<_, _>>()? })
    }
}

layout!(struct Start { boot, nonce });

fn link(hash: u128, start: Start) -> u128 {
    let mut bytes = [0; 32];
    bytes[..16].copy_from_slice(&hash.to_be_bytes());
    bytes[16..24].copy_from_slice(&start.boot.0.to_be_bytes());
    bytes[24..].copy_from_slice(&start.nonce.to_be_bytes());
    xxh3_128(&bytes)
}
