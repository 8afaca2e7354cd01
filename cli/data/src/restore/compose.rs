//! Makes one backup of a whole one and the increments that follow it. A large one is made a range of slots at a time, so
//! that its keys need not fit into memory together.

use std::fs::File;
use std::io::{self, BufWriter, Seek, Write};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use steadfast_backup::format::{BackupBlock, BackupEncoder, BackupHeader};
use steadfast_backup::reader::{BackupContent, BackupReader, CheckedBackup};
use steadfast_codec::limits;
use steadfast_codec::types::{ShardId, Slot};
use steadfast_state::machine::changes::ReplayedKeys;

use crate::backup::shard_blocks;

/// About how many bytes of keys are in memory at once.
const PASS_BYTES: u64 = if cfg!(test) { 4 << 10 } else { 512 << 20 };

/// Returns a file without a name that has the cluster as of the last of `chain`.
pub(crate) fn compose(chain: &[PathBuf]) -> io::Result<File> {
    let (mut last, mut meta, mut bytes_max) = (None::<CheckedBackup>, None, 0);
    for path in chain {
        let checked = read_file(path, false, |_| Ok(()))?;
        if checked.summary.mark.and_then(|it| it.base) != last.and_then(|it| it.summary.mark).map(|it| it.id) {
            return Err(about(path, &"it does not continue the file before it"));
        }
        meta = checked.has_settings.then(|| checked.meta.clone()).or(meta);
        bytes_max = checked.summary.shards.iter().fold(0, |sum, it| it.bytes.saturating_add(sum)).max(bytes_max);
        last = Some(checked);
    }
    let (last, meta) = last.zip(meta).ok_or_else(|| io::Error::other("there is no file"))?;
    let passes =
        u16::try_from(bytes_max.div_ceil(PASS_BYTES).clamp(1, limits::SHARDS_MAX.into())).expect("it is bounded");
    let mut out = BufWriter::new(tempfile::tempfile()?);
    let mut encoder = BackupEncoder::default();
    let mut write = |block: BackupBlock| out.write_all(&encoder.encode(&block));
    write(BackupBlock::Header(BackupHeader { shards: u32::from(passes) + 1, ..last.summary.header }))?;
    shard_blocks(ShardId::META, &meta).try_for_each(&mut write)?;
    for pass in 0..passes {
        let (slots, mut keys) = (slots_of_pass(pass, passes), ReplayedKeys::default());
        for path in chain {
            read_file(path, true, |content| apply(content, &slots, &mut keys))?;
        }
        let state = keys.into_shard(slots, last.summary.header.taken_at, last.highest_revision());
        shard_blocks(ShardId(u32::from(pass) + 1), &state).try_for_each(&mut write)?;
    }
    write(BackupBlock::End)?;
    let mut file = out.into_inner()?;
    file.rewind()?;
    Ok(file)
}

fn slots_of_pass(pass: u16, passes: u16) -> RangeInclusive<Slot> {
    let start = |pass: u16| u32::from(Slot::COUNT) * u32::from(pass) / u32::from(passes);
    let slot = |number: u32| u16::try_from(number).ok().and_then(Slot::new).expect("it is below their count");
    slot(start(pass))..=slot(start(pass + 1) - 1)
}

fn apply(content: BackupContent, slots: &RangeInclusive<Slot>, keys: &mut ReplayedKeys) -> io::Result<()> {
    match content {
        BackupContent::Keys(next) => {
            next.keys
                .into_iter()
                .filter(|it| slots.contains(&Slot::for_key_bytes(it.key())))
                .for_each(|it| keys.store(it));
            Ok(())
        }
        BackupContent::Changes(calls) => {
            let mut calls = calls.iter().filter(|call| call.slot().is_none_or(|slot| slots.contains(&slot)));
            calls.try_for_each(|call| keys.apply(call)).map_err(|why| io::Error::other(why.to_string()))
        }
    }
}

fn read_file(
    path: &Path,
    loads_keys: bool,
    mut take: impl FnMut(BackupContent) -> io::Result<()>,
) -> io::Result<CheckedBackup> {
    let mut read = || {
        let mut file = File::open(path)?;
        let mut reader = BackupReader::new(loads_keys);
        while let Some(content) = reader.read_content(&mut file)? {
            take(content)?;
        }
        reader.finish()
    };
    read().map_err(|error| about(path, &error))
}

fn about(path: &Path, why: &dyn std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, format!("{}: {why}", path.file_name().unwrap_or_default().display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_that_is_made_in_several_passes_has_each_key_once() {
        let directory =
            std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/released/0.4.0-stream")).unwrap();
        let mut chain: Vec<_> = directory.map(|entry| entry.unwrap().path()).collect();
        chain.sort();
        let (mut file, mut reader, mut names) = (compose(&chain).unwrap(), BackupReader::new(true), Vec::new());
        while let Some(next) = reader.read_keys(&mut file).unwrap() {
            names.extend(next.keys.iter().map(|it| String::from_utf8_lossy(it.key()).into_owned()));
        }
        names.sort();
        assert_eq!(names, ["bloom", "hash", "list", "other", "set", "small", "stream", "text", "zset"]);
        assert!(3 < reader.finish().unwrap().summary.shards.len());
        assert!(compose(&chain[1..]).unwrap_err().to_string().contains("does not continue"));
    }
}
