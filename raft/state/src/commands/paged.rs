//! A read's reply, produced a page at a time while the data goes on changing.
//!
//! A reply that lists a collection keeps only a clone of it, which is free to take. Any other is built first, but shares
//! its long strings with the data. Both are cut into [fragments](ReplyFragment) that no page is too small for:
//!
//! ```text
//!   ["a", <1 MiB>]  -->  Begin(List, 2) Whole("a") Begin(Text, 1 MiB) Piece Piece ... End End
//! ```

use std::cell::OnceCell;
use std::fmt;
use std::iter::{from_fn, once};

use bytes::Bytes;
use steadfast_codec::types::{LogTime, Revision};
use steadfast_codec::{layout, limits};

use super::run_read_call;
use super::string::get::GET;
use super::zset::score_to_reply;
use crate::commands::CommandSpec;
use crate::context::CommandContext;
use crate::entry::call::{RedisCall, RedisReply};
use crate::keyspace::Keyspace;
use crate::values::collection::Collection;
use crate::values::list::List;
use crate::values::map::FieldPair;
use crate::values::range::{ItemForm, ItemRange};
use crate::values::sequence::SequenceItemRef;
use crate::values::stream::StreamEntry;
use crate::values::zset::ScoredMember;

/// Items taken from a collection at once.
const BATCH_ITEMS: usize = 128;
/// Most bytes of a piece of a string. A multiple of three, so that pieces can be turned into base64 one by one.
const PIECE_BYTES_MAX: usize = 3 << 15;

type Fragments = Box<dyn Iterator<Item = ReplyFragment> + Send>;

/// One fragment of a Redis reply that is produced a page at a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplyFragment {
    Whole(RedisReply),
    /// A reply of this many items, pairs or bytes follows, up to the matching [`ReplyFragment::End`].
    Begin {
        shape: ReplyShape,
        len: u64,
    },
    /// Some bytes of a string.
    Piece(Bytes),
    End,
}

/// The kind of [`RedisReply`] that comes in fragments. Maps and lists of pairs come as flat lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyShape {
    List,
    Set,
    Map,
    Pairs,
    Named,
    /// A string that is UTF-8, as is each piece.
    Text,
    /// Any other string.
    Binary,
}

layout!(enum ReplyFragment, "fragment of a reply" { 1 => Whole(reply), 2 => Begin { shape, len }, 3 => Piece(bytes), 4 => End });
layout!(enum ReplyShape, "shape of a reply" {
    1 => List, 2 => Set, 3 => Map, 4 => Pairs, 5 => Named, 6 => Text, 7 => Binary,
});

/// What is left of a read's reply that is produced a page at a time. A list always comes in fragments, however short it is.
pub struct PagedReply {
    /// The replies that have begun, the innermost last.
    open: Vec<Fragments>,
    /// The most memory that this reply keeps alive.
    pub held_bytes: u64,
    /// The key and its revision, if the memory that this reply holds is the key's value: all such replies share it.
    pub shared_value: Option<(Bytes, Revision)>,
}

impl ReplyFragment {
    /// Returns about how much memory this fragment takes.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Whole(reply) => reply.approx_bytes(),
                Self::Piece(bytes) => bytes.len(),
                Self::Begin { .. } | Self::End => 0,
            }
    }
}

impl PagedReply {
    /// Runs a read. The error is a deadline to which the state's time must advance first, as in [`super::ReadAttempt`].
    pub(crate) fn open(
        call: &RedisCall,
        keyspace: &Keyspace,
        now: LogTime,
        context: CommandContext,
    ) -> Result<Self, LogTime> {
        let deferred = OnceCell::new();
        let view = keyspace.read_view(now, context).deferring_items_to(&deferred);
        let reply = run_read_call(call, &view);
        let is_get = CommandSpec::by_number(call.operation).is_some_and(|it| it.name == GET.name);
        let mut paged = match deferred.get() {
            Some(range) => {
                if let Some(end) = range.collection.last_passed_deadline(view.now()) {
                    view.check_live_noting_if_overdue(end);
                }
                let shape = ReplyShape::of_aggregate(&reply).expect("a command that defers items returns none");
                Self::from_range(range.clone(), shape, view.now())
            }
            None => Self::from_reply(reply),
        };
        if is_get || deferred.get().is_some() {
            let stored = call.stored_keys().next().and_then(|key| view.get(&key));
            paged.shared_value = stored.map(|it| (Bytes::copy_from_slice(it.key()), it.revision()));
        }
        view.latest_overdue_deadline_seen().map_or(Ok(paged), Err)
    }

    /// Returns a reply that lists `strings`, and keeps them packed.
    pub fn from_strings<'a>(strings: impl Iterator<Item = &'a [u8]>) -> Self {
        let mut list = List::default();
        strings.for_each(|string| list.push(string));
        let indexes = 0..list.len();
        let range = ItemRange { collection: list.into(), indexes, is_reversed: false, form: ItemForm::Element };
        Self::from_range(range, ReplyShape::List, LogTime(0))
    }

    pub fn from_reply(reply: RedisReply) -> Self {
        let held_bytes = (reply.approx_bytes() + size_of::<RedisReply>() * count_items(&reply)) as u64;
        let fragments = split(reply).unwrap_or_else(|reply| Box::new(once(ReplyFragment::Whole(reply))));
        Self { open: vec![fragments], held_bytes, shared_value: None }
    }

    /// Returns a reply that lists the items of `range`, without the hash fields that have expired by `now`.
    fn from_range(range: ItemRange, shape: ReplyShape, now: LogTime) -> Self {
        let ItemRange { collection, mut indexes, is_reversed, form } = range;
        let expired = if let Collection::Hash(hash) = &collection { hash.count_expired(now) } else { 0 };
        let (len, held_bytes) = (indexes.len() - expired, collection.accounted_bytes());
        let batches = from_fn(move || {
            let count = Some(indexes.len().min(BATCH_ITEMS)).filter(|count| 0 < *count)?;
            let start = if is_reversed { indexes.end - count } else { indexes.start };
            indexes = if is_reversed { indexes.start..start } else { start + count..indexes.end };
            let is_live = |item: &SequenceItemRef<'_>| collection.item_deadline(*item).is_none_or(|end| now < end);
            let mut items: Vec<_> = collection.items_from(start).take(count).filter(is_live).collect();
            if is_reversed {
                items.reverse();
            }
            Some(items.into_iter().flat_map(|item| render_item(item, form)).collect::<Vec<_>>())
        });
        let fragments = enclose(shape, len, batches.flatten().map(ReplyFragment::Whole));
        Self { open: vec![fragments], held_bytes, shared_value: None }
    }

    /// Returns the next fragments, up to twice [`limits::REPLY_PAGE_BYTES`]; none at the end.
    pub fn next_page(&mut self) -> Vec<ReplyFragment> {
        let (mut page, mut bytes) = (Vec::new(), 0);
        while bytes < limits::REPLY_PAGE_BYTES
            && let Some(fragments) = self.open.last_mut()
        {
            let fragment = match fragments.next() {
                Some(ReplyFragment::Whole(reply)) if limits::REPLY_PAGE_BYTES < reply.approx_bytes() => {
                    match split(reply) {
                        Ok(inner) => {
                            self.open.push(inner);
                            continue;
                        }
                        Err(reply) => ReplyFragment::Whole(reply),
                    }
                }
                Some(fragment) => fragment,
                None => {
                    self.open.pop();
                    continue;
                }
            };
            bytes += fragment.memory_bytes();
            page.push(fragment);
        }
        page
    }
}

impl fmt::Debug for PagedReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PagedReply").field("held_bytes", &self.held_bytes).finish_non_exhaustive()
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "other replies have no fragments")]
impl ReplyShape {
    fn of_aggregate(reply: &RedisReply) -> Option<Self> {
        match reply {
            RedisReply::List(_) => Some(Self::List),
            RedisReply::Set(_) => Some(Self::Set),
            RedisReply::Map(_) => Some(Self::Map),
            RedisReply::Pairs(_) => Some(Self::Pairs),
            RedisReply::Named(_) => Some(Self::Named),
            _ => None,
        }
    }
}

/// Counts the replies within a reply.
#[expect(clippy::wildcard_enum_match_arm, reason = "other replies have no fragments")]
fn count_items(reply: &RedisReply) -> usize {
    match reply {
        RedisReply::List(items) | RedisReply::Set(items) => items.iter().map(|it| 1 + count_items(it)).sum(),
        RedisReply::Map(pairs) | RedisReply::Pairs(pairs) | RedisReply::Named(pairs) => {
            pairs.iter().map(|(name, value)| 2 + count_items(name) + count_items(value)).sum()
        }
        _ => 0,
    }
}

/// Returns the fragments of a reply, or the reply if it has none.
fn split(reply: RedisReply) -> Result<Fragments, RedisReply> {
    match (ReplyShape::of_aggregate(&reply), reply) {
        (Some(shape), RedisReply::List(items) | RedisReply::Set(items)) => {
            Ok(enclose(shape, items.len(), items.into_iter().map(ReplyFragment::Whole)))
        }
        (Some(shape), RedisReply::Map(pairs) | RedisReply::Pairs(pairs) | RedisReply::Named(pairs)) => {
            let len = pairs.len();
            Ok(enclose(shape, len, pairs.into_iter().flat_map(<[RedisReply; 2]>::from).map(ReplyFragment::Whole)))
        }
        (_, RedisReply::Bytes(string)) => Ok(split_string(string)),
        (_, reply) => Err(reply),
    }
}

fn split_string(mut rest: Bytes) -> Fragments {
    let (len, is_text) = (rest.len(), str::from_utf8(&rest).is_ok());
    let pieces = from_fn(move || {
        let mut end = rest.len().min(PIECE_BYTES_MAX);
        while is_text && rest.get(end).is_some_and(|byte| byte & 0xc0 == 0x80) {
            end -= 1;
        }
        (0 < end).then(|| ReplyFragment::Piece(rest.split_to(end)))
    });
    enclose(if is_text { ReplyShape::Text } else { ReplyShape::Binary }, len, pieces)
}

fn enclose(
    shape: ReplyShape,
    len: usize,
    fragments: impl Iterator<Item = ReplyFragment> + Send + 'static,
) -> Fragments {
    Box::new(once(ReplyFragment::Begin { shape, len: len as u64 }).chain(fragments).chain(once(ReplyFragment::End)))
}

fn render_item(item: SequenceItemRef<'_>, form: ItemForm) -> impl Iterator<Item = RedisReply> + use<> {
    let string = |item: SequenceItemRef<'_>| RedisReply::Bytes(item.to_bytes());
    let (first, second) = match form {
        ItemForm::Element => (string(item), None),
        ItemForm::Name => (string(FieldPair::decode(item).name), None),
        ItemForm::Value => (string(FieldPair::decode(item).value), None),
        ItemForm::NameAndValue => {
            let FieldPair { name, value } = FieldPair::decode(item);
            (string(name), Some(string(value)))
        }
        ItemForm::Member => (string(ScoredMember::decode(item).member), None),
        ItemForm::MemberAndScore => {
            let ScoredMember { member, score } = ScoredMember::decode(item);
            (string(member), Some(score_to_reply(score)))
        }
        ItemForm::StreamEntry => (StreamEntry::from_record(item).to_reply(), None),
    };
    once(first).chain(second)
}
