//! Patches: the calls that make a key what it is elsewhere, either from nothing or from an earlier version.
//!
//! ```text
//!   patch   option deadline u64 | 1 value
//!                               | 2 stored type u8 | is new u8 | edits u32 | edit ...
//! ```
//!
//! A large collection takes several patches, of which only the first may be *new*.

use steadfast_codec::types::{Key, LogTime, Value};
use steadfast_codec::{ByteSource, Encode, LIST32, layout};

use crate::entry::call::RedisCall;
use crate::failure::Failure;
use crate::keyspace::KeyspaceWriteView;
use crate::keyspace::stored::StoredKeyValue;
use crate::rules::Rule;
use crate::values::collection::{Collection, KeyContent, StoredType};
use crate::values::edit::ItemEdit;

/// A patch takes no further edit once it has this many bytes.
const PATCH_BYTES: usize = 64 << 10;
const MISMATCH: &str = "a change does not fit the key that it is for";

#[derive(Debug)]
pub(super) struct KeyPatch {
    pub(super) deadline: Option<LogTime>,
    pub(super) change: ContentChange,
}

#[derive(Debug)]
pub(super) enum ContentChange {
    Value(Value),
    Items { form: StoredType, is_new: bool, edits: Vec<ItemEdit> },
}

layout!(struct KeyPatch { deadline, change });
layout!(enum ContentChange, "patch" { 1 => Value(value), 2 => Items { form, is_new, edits: LIST32 } });

/// What a patch says before its value or its edits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PatchHead {
    pub deadline: Option<LogTime>,
    /// Whether the patch disregards what the key holds.
    pub is_new: bool,
    /// Whether further patches may be needed to make the key whole.
    pub may_continue: bool,
}

impl PatchHead {
    pub(super) fn of(mut patch: &[u8]) -> Option<Self> {
        let is_full = PATCH_BYTES <= patch.len();
        let (deadline, tag): (_, u8) = patch.read().ok()?;
        if tag == 1 {
            return Some(Self { deadline, is_new: true, may_continue: false });
        }
        let (_, is_new): (StoredType, _) = patch.read().ok()?;
        Some(Self { deadline, is_new, may_continue: is_full })
    }
}

impl KeyPatch {
    pub(super) fn is_new(&self) -> bool {
        !matches!(self.change, ContentChange::Items { is_new: false, .. })
    }

    pub(super) fn apply(self, key: &Key, edit: &mut KeyspaceWriteView<'_>) -> Result<(), Failure> {
        edit.set_event_name("RESTORE");
        match self.change {
            ContentChange::Value(value) => {
                let metadata = value.metadata();
                let metadata = if edit.follows(Rule::MemcachedItemsAreMarked) { metadata.restored() } else { metadata };
                edit.restore(|edit| edit.put_new_string(key, &value.with_metadata(metadata), self.deadline));
            }
            ContentChange::Items { form, is_new, edits } => {
                // The patch before may have removed the last item, and the key with it.
                let before = match edit.get(key).filter(|_| !is_new) {
                    Some(stored) => {
                        stored.as_collection().map(|it| it.into_owned()).filter(|it| it.kind() == form.kind)
                    }
                    None => Collection::for_form(form),
                };
                let edited = before.and_then(|it| it.edited(&edits, edit.release())).ok_or(MISMATCH)?;
                edit.restore(|edit| edit.put_content(key, KeyContent::Collection(edited), self.deadline));
            }
        }
        Ok(())
    }
}

/// Whether a key is about so large that it is staged.
pub fn may_take_several_patches(stored: &StoredKeyValue) -> bool {
    stored.as_unpacked().is_some_and(|it| PATCH_BYTES as u64 <= it.accounted_bytes())
}

/// Returns the calls that store a key whole.
pub fn calls_that_store(key: &Key, content: &KeyContent, deadline: Option<LogTime>, emit: &mut impl FnMut(RedisCall)) {
    match content {
        KeyContent::Value(value) => {
            let value = value.clone().with_metadata(value.metadata().for_backup());
            emit(RedisCall::patch(key, deadline, ContentChange::Value(value)));
        }
        KeyContent::Collection(collection) => {
            let mut patches = PatchWriter::new(key, collection, deadline, true);
            collection.edits_from_empty().for_each(|edit| patches.add(edit, emit));
            patches.flush(emit);
        }
    }
}

/// Returns the calls that make `new` of `old`, which is what the receiver has under that key.
pub fn calls_that_change(old: Option<&StoredKeyValue>, new: &StoredKeyValue, emit: &mut impl FnMut(RedisCall)) {
    let (key, deadline) = (new.to_key(), new.deadline());
    // No edit moves a field, so a hash that has an order is sent whole.
    let is_editable = |(old, new): &(&Collection, &Collection)| old.kind() == new.kind() && !new.encoding().is_ordered;
    let Some((old, new)) = old.and_then(StoredKeyValue::as_unpacked).zip(new.as_unpacked()).filter(is_editable) else {
        return calls_that_store(&key, &new.content(), deadline, emit);
    };
    let mut patches = PatchWriter::new(&key, new, deadline, false);
    new.edits_since(old, &mut |edit| patches.add(edit, emit));
    patches.flush(emit);
}

/// Cuts the edits of one collection into patches.
struct PatchWriter<'a> {
    key: &'a Key,
    deadline: Option<LogTime>,
    form: StoredType,
    is_new: bool,
    edits: Vec<ItemEdit>,
    bytes: usize,
}

impl<'a> PatchWriter<'a> {
    fn new(key: &'a Key, collection: &Collection, deadline: Option<LogTime>, is_new: bool) -> Self {
        Self { key, deadline, form: collection.encoding(), is_new, edits: Vec::new(), bytes: 0 }
    }

    fn add(&mut self, edit: ItemEdit, emit: &mut impl FnMut(RedisCall)) {
        if PATCH_BYTES <= self.bytes {
            self.flush(emit);
        }
        self.bytes += edit.encoded_len();
        self.edits.push(edit);
    }

    fn flush(&mut self, emit: &mut impl FnMut(RedisCall)) {
        let (form, is_new, edits) = (self.form, std::mem::take(&mut self.is_new), std::mem::take(&mut self.edits));
        self.bytes = 0;
        emit(RedisCall::patch(self.key, self.deadline, ContentChange::Items { form, is_new, edits }));
    }
}
