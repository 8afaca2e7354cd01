//! Cuts a file of a change stream into the batches that a standby applies.
//!
//! A shard that comes whole replaces all keys of its slots. Its keys ascend, so each batch clears only the range that it
//! fills again, and no reader misses a key that both sides have.

use std::collections::{BTreeSet, VecDeque};
use std::fs::File;
use std::io::{self, Seek};
use std::ops::RangeInclusive;

use bytes::Bytes;
use steadfast_backup::reader::{BackupContent, BackupReader, CheckedBackup};
use steadfast_codec::types::Slot;
use steadfast_state::commands::following::SortKeyRange;
use steadfast_state::commands::following::patch::calls_that_store;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::keyspace::checkpoints::MAIN_CHECKPOINT;

use crate::load::CallBatch;
use crate::load::staging::{Stager, key_of};

pub(super) struct FileBatches<'a> {
    file: File,
    checked: &'a CheckedBackup,
    reader: BackupReader,
    /// How many of the file's shards have been begun.
    shards_begun: usize,
    due: VecDeque<FileItem>,
    clears_ranges: bool,
    replaced: Option<ReplacedShard>,
    stager: Stager,
    taken_calls: u64,
    /// How many calls precede the key that is being staged.
    calls_before_key: u64,
}

#[derive(Debug)]
pub(super) struct FileBatch {
    pub(super) calls: Vec<RedisCall>,
    /// The calls that delete what this batch and later ones replace, for a standby that has no room for both.
    pub(super) making_room: Vec<RedisCall>,
    /// How many of the file's calls a replicator that resumes after this batch must skip.
    pub(super) applied_calls: u64,
    /// Whether a shard that comes whole goes on in the next batch.
    pub(super) is_clearing: bool,
    pub(super) is_last: bool,
}

enum FileItem {
    Call(RedisCall),
    EndOfShard,
}

struct ReplacedShard {
    slots: Vec<RangeInclusive<Slot>>,
    /// The keys that earlier batches have not cleared.
    rest: SortKeyRange,
    /// The sort key after that of the last call.
    reached: Bytes,
    /// Where the shard's calls begin in the batch.
    first_call: usize,
}

impl<'a> FileBatches<'a> {
    /// A standby that `is_empty` has a shard's slots cleared at once.
    pub(super) fn new(mut file: File, checked: &'a CheckedBackup, is_empty: bool) -> io::Result<Self> {
        file.rewind()?;
        Ok(Self {
            file,
            checked,
            reader: BackupReader::new(true),
            shards_begun: 1,
            due: VecDeque::new(),
            clears_ranges: !is_empty,
            replaced: None,
            stager: Stager::new(Some(MAIN_CHECKPOINT), false),
            taken_calls: 0,
            calls_before_key: 0,
        })
    }

    /// Passes over the calls that the standby has already.
    pub(super) fn skip(&mut self, applied_calls: u64) -> io::Result<()> {
        while self.taken_calls < applied_calls
            && let Some(item) = self.next_item()?
        {
            match item {
                FileItem::Call(call) => drop(self.note(call, 0)),
                FileItem::EndOfShard => self.replaced = None,
            }
        }
        if let Some(shard) = &mut self.replaced {
            shard.rest.from = shard.reached.clone();
        }
        Ok(())
    }

    pub(super) fn next_batch(&mut self) -> io::Result<FileBatch> {
        let mut batch = CallBatch::default();
        let mut making_room = Vec::from_iter(self.stager.unfinished().map(|it| RedisCall::delete(&it.key)));
        while !batch.is_full()
            && let Some(item) = self.next_item()?
        {
            match item {
                FileItem::Call(call) => self.add(call, &mut batch),
                FileItem::EndOfShard => {
                    self.stager.finish_key(&mut batch);
                    if let Some(shard) = self.replaced.take() {
                        batch.calls.insert(shard.first_call, RedisCall::clear_range(&shard.slots, &shard.rest));
                    }
                }
            }
        }
        let unfinished = self.stager.unfinished();
        making_room.extend(unfinished.map(|it| RedisCall::delete(&it.key)));
        if let Some(shard) = &mut self.replaced {
            making_room.push(RedisCall::clear_range(&shard.slots, &shard.rest));
            let end = unfinished.map_or_else(|| shard.reached.clone(), |it| Bytes::copy_from_slice(it.key.sort_key()));
            if shard.rest.from < end {
                let filled = SortKeyRange { to: Some(end.clone()), ..shard.rest.clone() };
                batch.calls.insert(shard.first_call, RedisCall::clear_range(&shard.slots, &filled));
            }
            let spared = unfinished.map(|it| Bytes::copy_from_slice(it.staging.sort_key()));
            shard.rest = SortKeyRange { from: end, to: None, spared };
            shard.first_call = 0;
        }
        let applied_calls = if unfinished.is_some() { self.calls_before_key } else { self.taken_calls };
        self.fill()?;
        Ok(FileBatch {
            calls: batch.calls,
            making_room,
            applied_calls,
            is_clearing: self.replaced.is_some(),
            is_last: self.due.is_empty(),
        })
    }

    /// Returns the deletions among the remaining calls that can be applied before their turn: no edit needs their keys.
    pub(super) fn into_deletions(mut self) -> io::Result<Vec<RedisCall>> {
        let mut edited = BTreeSet::new();
        let mut deletions = Vec::new();
        while let Some(item) = self.next_item()? {
            let FileItem::Call(call) = item else { continue };
            let Some(key) = key_of(&call) else { continue };
            if call.patch_head().is_some_and(|head| !head.is_new) {
                edited.insert(key);
            } else if call == RedisCall::delete(&key) && !edited.contains(&key) {
                deletions.push(call);
            }
        }
        Ok(deletions)
    }

    fn add(&mut self, call: RedisCall, batch: &mut CallBatch) {
        if !self.stager.is_continued_by(&call) {
            self.calls_before_key = self.taken_calls;
        }
        if let Some(call) = self.note(call, batch.calls.len()) {
            self.stager.add(call, batch);
        }
    }

    /// Counts a call that would have this place in its batch. Returns it, unless cleared ranges stand in for it.
    fn note(&mut self, call: RedisCall, place: usize) -> Option<RedisCall> {
        self.taken_calls += 1;
        if let Some(slots) = call.cleared_slots().filter(|_| self.clears_ranges) {
            self.replaced =
                Some(ReplacedShard { slots, rest: SortKeyRange::default(), reached: Bytes::new(), first_call: place });
            return None;
        }
        if let Some(shard) = &mut self.replaced
            && let Some(key) = key_of(&call)
        {
            shard.reached = [key.sort_key(), &[0]].concat().into();
        }
        Some(call)
    }

    fn next_item(&mut self) -> io::Result<Option<FileItem>> {
        self.fill().map(|()| self.due.pop_front())
    }

    /// Reads on until an item is due, or the file has ended.
    fn fill(&mut self) -> io::Result<()> {
        while self.due.is_empty() && self.shards_begun <= self.checked.summary.shards.len() {
            let content = self.reader.read_content(&mut self.file)?;
            // A shard without keys or changes has no content.
            while self.shards_begun < self.reader.seen().shards.len() + usize::from(content.is_none()) {
                self.begin_next_shard()?;
            }
            let emit = &mut |call| self.due.push_back(FileItem::Call(call));
            match content {
                Some(BackupContent::Changes(calls)) => calls.into_iter().for_each(emit),
                Some(BackupContent::Keys(next)) => {
                    next.keys.iter().for_each(|it| calls_that_store(&it.to_key(), &it.content(), it.deadline(), emit));
                }
                None if self.reader.seen() != &self.checked.summary => return Err(io::Error::other("it has changed")),
                None => {}
            }
        }
        Ok(())
    }

    fn begin_next_shard(&mut self) -> io::Result<()> {
        let CheckedBackup { summary, meta, .. } = self.checked;
        self.due.push_back(FileItem::EndOfShard);
        if let Some(next) = summary.shards.get(self.shards_begun).filter(|_| !summary.is_increment()) {
            let record = meta
                .cluster_map()
                .shards()
                .get(&next.shard)
                .ok_or_else(|| io::Error::other("its map lacks a shard"))?;
            self.due.push_back(FileItem::Call(RedisCall::clear_slots(&record.slots)));
        }
        self.shards_begun += 1;
        Ok(())
    }
}
