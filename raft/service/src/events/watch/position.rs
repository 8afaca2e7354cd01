//! Where a watch is in each of its shards, as text that a client keeps.
//!
//! A cursor for each shard and a checksum that covers the cluster id, all in hexadecimal:
//! `[shard_]index[.offset]- ... checksum`, such as `1f-2a.3-9-5c0e11d7`. The shards are named unless they are 1, 2 and so
//! on, as before any split or merge.

use std::collections::BTreeMap;
use std::fmt::Write;

use steadfast_codec::types::{ClusterId, ShardId};
use steadfast_raft::replica::history::WatchEventCursor;

pub(super) type Cursors = BTreeMap<ShardId, WatchEventCursor>;

pub(super) fn format_position(cluster: ClusterId, cursors: &Cursors) -> String {
    let mut text = String::new();
    let names_shards = !cursors.keys().map(|it| it.0).eq((1..).take(cursors.len()));
    let mut write = |part: std::fmt::Arguments<'_>| text.write_fmt(part).expect("a string grows");
    for (shard, WatchEventCursor { index, offset }) in cursors {
        if names_shards {
            write(format_args!("{:x}_", shard.0));
        }
        match offset {
            0 => write(format_args!("{index:x}-")),
            _ => write(format_args!("{index:x}.{offset:x}-")),
        }
    }
    let mut checksum = crc32fast::Hasher::new();
    checksum.update(&cluster.0.to_be_bytes());
    checksum.update(text.as_bytes());
    format!("{text}{:08x}", checksum.finalize())
}

/// Accepts exactly what [`format_position`] returns for this cluster.
pub(super) fn parse_position(cluster: ClusterId, text: &str) -> Option<Cursors> {
    let cursor = |(text, unnamed): (&str, u32)| {
        let named = text.split_once('_').map(|(shard, rest)| Some((u32::from_str_radix(shard, 16).ok()?, rest)));
        let (shard, text) = named.unwrap_or(Some((unnamed, text)))?;
        let (index, offset) = text.split_once('.').unwrap_or((text, "0"));
        let index = u64::from_str_radix(index, 16).ok()?;
        Some((ShardId(shard), WatchEventCursor { index, offset: u32::from_str_radix(offset, 16).ok()? }))
    };
    let (cursors, _checksum) = text.rsplit_once('-')?;
    let cursors: Cursors = cursors.split('-').zip(1..).map(cursor).collect::<Option<_>>()?;
    (format_position(cluster, &cursors) == text).then_some(cursors)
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
            let first = random.random_range(1..3);
            let cursor = |shard| {
                (ShardId(shard), WatchEventCursor { index: random.random(), offset: random.random_range(0..3) })
            };
            let cursors: Cursors = (first..first + shards).map(cursor).collect();
            let text = format_position(ClusterId(7), &cursors);
            assert_eq!(parse_position(ClusterId(7), &text), Some(cursors));
            assert_eq!(parse_position(ClusterId(8), &text), None);
            let (at, mut damaged) = (random.random_range(0..text.len()), text.clone());
            assert_eq!(parse_position(ClusterId(7), &text[..at]), None);
            let other = ["", "-", ".", "_", "+", "0", "ff", "\u{e9}"].choose(&mut random).unwrap();
            damaged.replace_range(at..=at, other);
            assert_eq!(parse_position(ClusterId(7), &damaged).is_some(), damaged == text, "{damaged}");
        }
    }

    #[test]
    fn position_names_its_shards_only_after_a_split_or_merge() {
        let cursors = [WatchEventCursor { index: 31, offset: 0 }, WatchEventCursor { index: 42, offset: 3 }];
        let text =
            |shards: [u32; 2]| format_position(ClusterId(7), &shards.map(ShardId).into_iter().zip(cursors).collect());
        assert!(text([1, 2]).starts_with("1f-2a.3-"));
        assert!(text([1, 10]).starts_with("1_1f-a_2a.3-"));
    }
}
