//! The seed of a segment's checksums.

use crc32fast::Hasher;
use steadfast_codec::layout;

pub(super) const SECRET_BYTES: usize = 16;

/// The random number that seeds all checksums of a segment, so that neither a crafted value nor bytes left by an
/// earlier use of the file can be mistaken for one of its batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ChecksumSeed(pub(super) [u8; SECRET_BYTES]);

impl ChecksumSeed {
    pub(super) fn random() -> std::io::Result<Self> {
        let mut bytes = [0; SECRET_BYTES];
        getrandom::fill(&mut bytes).map_err(|error| std::io::Error::other(error.to_string()))?;
        Ok(Self(bytes))
    }

    pub(super) fn crc(self, bytes: &[u8]) -> u32 {
        let mut hasher = Hasher::new();
        hasher.update(&self.0);
        hasher.update(bytes);
        hasher.finalize()
    }
}

layout!(struct ChecksumSeed { 0 });
