//! Reads whose replies are too large to be returned at once. They run on a view of the state, off the runtime.

use bytes::Bytes;
use rand::RngExt as _;
use steadfast_codec::types::{Database, LogTime, Slot};
use steadfast_codec::{ConvertingCodec, DecodeError, LIST32, SlotSet, layout};
use steadfast_state::commands::glob::glob_matches;
use steadfast_state::commands::paged::PagedReply;
use steadfast_state::context::CommandContext;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::limit::OVER_BUDGET;
use steadfast_state::machine::ShardStateMachine;
use steadfast_sys::runtime;
use tokio::time::Instant;

use crate::replica::Shard;
use crate::replica::lookup::{LockedSlots, ReadQuery, ShardReadError, UnconfirmedReadResult};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PagedQuery {
    Call(RedisCall),
    /// The keys that have one of the disjoint `prefixes`, and match `pattern`.
    Keys {
        db: Database,
        prefixes: Vec<Bytes>,
        pattern: Bytes,
    },
    /// Those of such keys that lie in `slots`. Since 0.6, as is `Count`.
    KeysInSlots {
        db: Database,
        prefixes: Vec<Bytes>,
        pattern: Bytes,
        slots: SlotSet,
    },
    /// The number of keys in `slots`. Its reply is short, but it visits all keys.
    Count {
        db: Database,
        slots: SlotSet,
    },
}

const DATABASE: ConvertingCodec<Database, u8> = ConvertingCodec(
    |db| db.number(),
    |number| Database::new(number).ok_or(DecodeError::OutOfBounds { what: "database" }),
);

layout!(enum PagedQuery, "query" {
    1 => Call(call),
    2 => Keys { db: DATABASE, prefixes: LIST32, pattern },
    3 => KeysInSlots { db: DATABASE, prefixes: LIST32, pattern, slots },
    4 => Count { db: DATABASE, slots },
});

/// A query, and the memory that a reply may take if it must be built.
#[derive(Debug)]
pub struct PagedRead {
    pub query: PagedQuery,
    pub memory_bytes_max: usize,
}

/// Hits and misses were counted by the read that found the reply too large.
impl ReadQuery for PagedRead {
    type Body = PagedReply;

    fn slot(&self) -> Option<Slot> {
        None
    }

    async fn look_up(
        &self,
        shard: &Shard,
        locked: LockedSlots,
        stamp: impl Fn(&ShardStateMachine) -> Option<LogTime> + Send,
        deadline: Instant,
    ) -> UnconfirmedReadResult<PagedReply> {
        let query = self.query.clone();
        let context = CommandContext::for_paged_read(self.memory_bytes_max, runtime::task_rng().random());
        let open = move |header, state: &ShardStateMachine, stamp: Option<LogTime>| {
            let state = &*locked.view(state);
            let now = stamp.ok_or(ShardReadError::NotLeader)?.max(state.now());
            let reply = match &query {
                PagedQuery::Call(call) => state.open_reply(call, now, context)?,
                PagedQuery::Keys { db, prefixes, pattern } => {
                    let is_meant = |key: &[u8]| glob_matches(pattern, key);
                    list_keys(state, *db, prefixes, is_meant, now)?
                }
                PagedQuery::KeysInSlots { db, prefixes, pattern, slots } => {
                    let is_meant = |key: &[u8]| glob_matches(pattern, key) && slots.has_key(key);
                    list_keys(state, *db, prefixes, is_meant, now)?
                }
                PagedQuery::Count { db, slots } => {
                    state.check_listable()?;
                    // Keys that are due count, as in `DBSIZE`. Among many, one would always fall due before the next try.
                    let keys = state.scan(*db, b"", b"").filter(|(key, stored)| stored.is_some() && slots.has_key(key));
                    Ok(PagedReply::from_reply(RedisReply::from_count(keys.count())))
                }
            };
            Ok(reply.map(|reply| (header, reply)))
        };
        let budgets = shard.inner.replica.capacity.work_budgets().clone();
        let read = shard.read_in_background(stamp, deadline, move |header, state, stamp| {
            let opened = budgets.try_work(|| open(header.clone(), state, stamp));
            opened.unwrap_or_else(|_| Ok(Ok((header, PagedReply::from_reply(OVER_BUDGET.into())))))
        });
        read.await
    }
}

/// Lists the keys that are meant as copies: a view of the state would keep the values alive too. The inner error is the
/// deadline of a key that is present but expired by `now`.
fn list_keys(
    state: &ShardStateMachine,
    db: Database,
    prefixes: &[Bytes],
    is_meant: impl Fn(&[u8]) -> bool,
    now: LogTime,
) -> Result<Result<PagedReply, LogTime>, ShardReadError> {
    state.check_listable()?;
    let mut due = None;
    let walked = prefixes.iter().flat_map(|prefix| state.scan(db, prefix, prefix));
    let keys = walked.filter_map(|(key, stored)| {
        let stored = stored.filter(|_| is_meant(key))?;
        due = due.max(stored.effective_deadline().filter(|end| *end <= now));
        Some(key)
    });
    let reply = PagedReply::from_strings(keys);
    Ok(due.map_or(Ok(reply), Err))
}
