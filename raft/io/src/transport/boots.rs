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
use steadfast_codec::types::{BootNumber, DirectoryId};
use steadfast_codec::{ByteSink, ByteSource, Decode, DecodeError, Encode, layout};
use xxhash_rust::xxh3::xxh3_128;

/// One start of a node. The nonce tells apart the starts of copies of one directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BootId {
    pub boot: BootNumber,
    /// Drawn at random for this start.
    pub nonce: u64,
}

/// The boots of a node: the last [`BOOTS_KEPT_MAX`], and the hash of those before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootChain {
    /// The chain's hash before the first pair kept.
    base: u128,
    /// Ascending by one, never empty.
    kept: VecDeque<BootId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootChainLookupResult {
    /// The boot is in the chain.
    Same,
    /// The chain has another nonce for the boot's number.
    OtherNonce,
    /// The chain ends before the boot.
    Later,
    /// The boot is older than all pairs kept, so the result is unknown.
    Forgotten,
}

impl BootChain {
    pub fn with_first_boot(directory: DirectoryId, nonce: u64) -> Self {
        Self { base: directory.0, kept: VecDeque::from([BootId { boot: BootNumber(1), nonce }]) }
    }

    pub fn add_boot(&mut self, nonce: u64) {
        let boot = BootNumber(self.last_boot().boot.0 + 1);
        self.kept.push_back(BootId { boot, nonce });
        while BOOTS_KEPT_MAX < self.kept.len() {
            let oldest = self.kept.pop_front().expect("the list is not empty");
            self.base = extend_chain_hash(self.base, oldest);
        }
    }

    pub fn last_boot(&self) -> BootId {
        *self.kept.back().expect("a list of starts has at least one")
    }

    pub fn chain_hash(&self) -> u128 {
        self.kept.iter().fold(self.base, |hash, start| extend_chain_hash(hash, *start))
    }

    pub fn find_boot(&self, start: BootId) -> BootChainLookupResult {
        if self.last_boot().boot < start.boot {
            return BootChainLookupResult::Later;
        }
        match self.kept.iter().find(|kept| kept.boot == start.boot) {
            None => BootChainLookupResult::Forgotten,
            Some(kept) if kept.nonce == start.nonce => BootChainLookupResult::Same,
            Some(_) => BootChainLookupResult::OtherNonce,
        }
    }
}

impl Encode for BootChain {
    fn put(&self, out: &mut impl ByteSink) {
        (self.base, self.kept[0].boot).put(out);
        out.put_list16(self.kept.iter().map(|start| start.nonce));
    }
}

impl Decode for BootChain {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        let (base, first, count): (u128, u64, u16) = input.read()?;
        let count = u64::from(count);
        if count == 0 || (BOOTS_KEPT_MAX as u64) < count || first == 0 {
            return Err(DecodeError::invalid(format!("a list of {count} starts from {first}")));
        }
        let end = first.checked_add(count).ok_or(DecodeError::OutOfBounds { what: "boot number" })?;
        let kept = (first..end).map(|boot| Ok(BootId { boot: BootNumber(boot), nonce: input.read()? }));
        Ok(Self { base, kept: kept.collect::<Result<_, _>>()? })
    }
}

layout!(struct BootId { boot, nonce });

fn extend_chain_hash(hash: u128, start: BootId) -> u128 {
    let mut bytes = [0; 32];
    bytes[..16].copy_from_slice(&hash.to_be_bytes());
    bytes[16..24].copy_from_slice(&start.boot.0.to_be_bytes());
    bytes[24..].copy_from_slice(&start.nonce.to_be_bytes());
    xxh3_128(&bytes)
}
