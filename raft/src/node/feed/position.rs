//! The position of a watch as text: a cursor for each shard, and a checksum that includes the cluster's id.
//!
//! ```text
//!   1f-2a.3-9-5c0e11d7        index[.offset]- ... checksum, all hexadecimal
//! ```

use std::fmt::Write;

use crate::shard::history::Cursor;
use crate::types::ClusterId;

pub(super) fn format(cluster: ClusterId, cursors: impl Iterator<Item = Cursor>) -> String {
    let mut text = String::new();
    for Cursor { index, offset } in cursors {
        let written = match offset {
            0 => write!(text, "{index:x}-"),
            _ => write!(text, "{index:x}.{offset:x}-"),
        };
        written.expect("a string grows");
    }
    let mut checksum = crc32fast::Hasher::new();
    checksum.update(&cluster.0.to_be_bytes());
    checksum.update(text.as_bytes());
    format!("{text}{:08x}", checksum.finalize())
}

/// Accepts exactly what [`format()`] returns for this cluster.
pub(super) fn parse(cluster: ClusterId, text: &str) -> Option<Vec<Cursor>> {
    let cursor = |text: &str| {
        let (index, offset) = text.split_once('.').unwrap_or((text, "0"));
        let index = u64::from_str_radix(index, 16).ok()?;
        Some(Cursor { index, offset: u32::from_str_radix(offset, 16).ok()? })
    };
    let (cursors, _checksum) = text.rsplit_once('-')?;
    let cursors: Vec<_> = cursors.split('-').map(cursor).collect::<Option<_>>()?;
    (format(cluster, cursors.iter().copied()) == text).then_some(cursors)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn watch_position_is_refused_when_damaged_or_foreign() {
        let mut random = StdRng::seed_from_u64(1);
        for shards in (1..5).cycle().take(2_000) {
            let cursor = |_| Cursor { index: random.random(), offset: random.random_range(0..3) };
            let cursors: Vec<_> = (0..shards).map(cursor).collect();
            let text = format(ClusterId(7), cursors.iter().copied());
            assert_eq!(parse(ClusterId(7), &text), Some(cursors));
            assert_eq!(parse(ClusterId(8), &text), None);
            let (at, mut damaged) = (random.random_range(0..text.len()), text.clone());
            assert_eq!(parse(ClusterId(7), &text[..at]), None);
            let other = ["", "-", ".", "+", "0", "ff", "\u{e9}"].choose(&mut random).unwrap();
            damaged.replace_range(at..=at, other);
            assert_eq!(parse(ClusterId(7), &damaged).is_some(), damaged == text, "{damaged}");
        }
    }
}
