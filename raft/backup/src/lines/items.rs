//! The items of a collection in a line of an import, and the commands that add them.

use bytes::Bytes;
use steadfast_codec::limits::RequestLimits;
use steadfast_codec::types::{Key, ValueTooLong};
use steadfast_state::commands::CommandSpec;
use steadfast_state::commands::number::parse_float;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::values::collection::ValueType;

use super::export::{shift_field_deadline, words_per_item};
use super::packed_strings::PackedStrings;

/// Limits on one command, in arguments and bytes.
pub const COMMAND_ARGS_MAX: usize = 4_096;
pub const COMMAND_BYTES_MAX: usize = 512 << 10;
/// Bytes of a request besides its key and an item, such as a field with its value.
const REQUEST_OVERHEAD_BYTES: usize = 1 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportItems {
    kind: ValueType,
    args: PackedStrings,
    /// When each item expires, if any does: 0 is never.
    deadlines_ms: Vec<u64>,
}

impl ImportItems {
    /// Checks the items of a line.
    pub(super) fn parse(kind: &str, args: PackedStrings, ends: Option<Vec<u64>>) -> Result<Self, String> {
        let collects = |kind: &ValueType| *kind != ValueType::String;
        let kind = ValueType::from_name(kind).filter(collects);
        let kind = kind.ok_or("its type must be hash, list, set, stream, zset or MBbloom--")?;
        if !args.iter().all(|word| kind.accepts_item(word)) {
            return Err(format!("an item is not part of an exported {}", kind.name()));
        }
        let items = Self { kind, args, deadlines_ms: ends.unwrap_or_default() };
        if items.len() == 0 || !items.args.len().is_multiple_of(items.args_per_item()) {
            return Err("its items are empty or incomplete".to_owned());
        }
        if kind == ValueType::SortedSet
            && let Some(score) = items.args.iter().skip(1).step_by(2).find(|it| parse_float(it).is_err())
        {
            return Err(format!("\"{}\" is not a valid score", score.escape_ascii()));
        }
        if !items.deadlines_ms.is_empty() && (kind != ValueType::Hash || items.deadlines_ms.len() != items.len()) {
            return Err("fields_expire_at_ms must have one number per hash field".to_owned());
        }
        Ok(items)
    }

    pub(super) fn check_size(&self, key: &Key, limits: RequestLimits) -> Result<(), String> {
        check_word(self.longest_word_bytes(), limits)?;
        let (bytes, bytes_max) = (self.request_bytes(key), limits.request_bytes_max);
        if bytes_max < bytes {
            return Err(format!("an item takes a request of {bytes} bytes, and request_bytes_max is {bytes_max}"));
        }
        Ok(())
    }

    pub(super) fn longest_word_bytes(&self) -> usize {
        self.args.iter().map(<[u8]>::len).max().unwrap_or(0)
    }

    /// Returns the size of the request that adds the largest of these items.
    pub(super) fn request_bytes(&self, key: &Key) -> usize {
        // The key is also in a condition, and in the commands that delete it and set its TTL.
        let besides_item = 4 * key.as_bytes().len() + REQUEST_OVERHEAD_BYTES;
        besides_item + (0..self.len()).map(|index| self.item_bytes(index)).max().unwrap_or(0)
    }

    pub fn kind(&self) -> ValueType {
        self.kind
    }

    pub fn has_field_deadlines(&self) -> bool {
        !self.deadlines_ms.is_empty()
    }

    pub fn has_only_expired_fields(&self, now_ms: u64) -> bool {
        self.has_field_deadlines() && self.deadlines_ms.iter().all(|at_ms| (1..=now_ms).contains(at_ms))
    }

    fn args_per_item(&self) -> usize {
        words_per_item(self.kind)
    }

    fn len(&self) -> usize {
        self.args.len() / self.args_per_item()
    }

    fn item(&self, index: usize) -> impl DoubleEndedIterator<Item = &[u8]> {
        (index * self.args_per_item()..(index + 1) * self.args_per_item()).map(|word| self.args.get(word))
    }

    fn item_bytes(&self, index: usize) -> usize {
        self.item(index).map(<[u8]>::len).sum()
    }

    /// Returns the calls, not validated, that add these items to a key whose shard's time is `lead_ms` ahead.
    pub fn add_calls(&self, key: &Key, lead_ms: i64) -> impl Iterator<Item = RedisCall> {
        let mut start = 0;
        std::iter::from_fn(move || {
            let call;
            (call, start) = (start < self.len()).then(|| self.build_add_call(key, start, lead_ms))?;
            Some(call)
        })
    }

    /// Returns a command that adds items from `start` on, and the index of the next item.
    fn build_add_call(&self, key: &Key, start: usize, lead_ms: i64) -> (RedisCall, usize) {
        let end_of = |index: usize| self.deadlines_ms.get(index).map_or(0, |it| shift_field_deadline(*it, lead_ms));
        let end = end_of(start);
        let mut next = start + 1;
        let mut bytes = self.item_bytes(start);
        while next < self.len().min(start + COMMAND_ARGS_MAX / self.args_per_item())
            && end_of(next) == end
            && bytes + self.item_bytes(next) <= COMMAND_BYTES_MAX
        {
            bytes += self.item_bytes(next);
            next += 1;
        }
        let mut words = Vec::new();
        let name = match self.kind {
            ValueType::Hash if end != 0 => {
                let until = end.to_string().into();
                let count = (next - start).to_string().into();
                words.extend(["PXAT".into(), until, "FIELDS".into(), count]);
                "HSETEX"
            }
            ValueType::Hash => "HSET",
            ValueType::List | ValueType::String => "RPUSH",
            ValueType::Set => "SADD",
            ValueType::SortedSet => "ZADD",
            ValueType::Stream => "XLOAD",
            ValueType::Bloom => "BF.LOAD",
        };
        for item in (start..next).map(|index| self.item(index).map(Bytes::copy_from_slice)) {
            // The command has the score first.
            if self.kind == ValueType::SortedSet { words.extend(item.rev()) } else { words.extend(item) }
        }
        (call_on(key, name, words), next)
    }
}

/// Returns a call whose first argument is `key`.
pub fn call_on(key: &Key, name: &str, more: impl IntoIterator<Item = Bytes>) -> RedisCall {
    let (operation, _) = CommandSpec::by_name(name.as_bytes()).expect("it is listed");
    let args = std::iter::once(Bytes::copy_from_slice(key.as_bytes())).chain(more).collect();
    RedisCall::in_db(operation, key.db(), args)
}

pub(super) fn check_word(
    bytes: usize,
    RequestLimits { value_bytes_max: bytes_max, .. }: RequestLimits,
) -> Result<(), String> {
    if bytes_max < bytes { Err(ValueTooLong { bytes, bytes_max }.to_string()) } else { Ok(()) }
}
