//! Reads whose replies are too large to be returned at once. They run on a view of the state, off the runtime.

use bytes::Bytes;
use rand::RngExt as _;
use steadfast_codec::types::{Database, LogTime, Slot};
use steadfast_codec::{ConvertingCodec, DecodeError, LIST32, layout};
use steadfast_state::commands::glob::glob_matches;
use steadfast_state::commands::paged::PagedReply;
use steadfast_state::context::CommandContext;
use steadfast_state::entry::call::RedisCall;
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
}

const DATABASE: ConvertingCodec<Database, u8> = ConvertingCodec(
    |db| db.number(),
    |number| Database::new(number).ok_or(DecodeError::OutOfBounds { what: "database" }),
);

layout!(enum PagedQuery, "query" { 1 => Call(call), 2 => Keys { db: DATABASE, prefixes: LIST32, pattern } });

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
        let read = shard.read_in_background(stamp, deadline, move |header, state, stamp| {
            let state = &*locked.view(state);
            let now = stamp.ok_or(ShardReadError::NotLeader)?.max(state.now());
            let reply = match &query {
                PagedQuery::Call(call) => state.open_reply(call, now, context)?,
                PagedQuery::Keys { db, prefixes, pattern } => {
                    state.check_listable()?;
                    list_keys(state, *db, prefixes, pattern, now)
                }
            };
            Ok(reply.map(|reply| (header, reply)))
        });
        read.await
    }
}

/// Lists the matching keys as copies: a view of the state would keep the values alive too. The error is the deadline of
/// a key that is present but expired by `now`.
fn list_keys(
    state: &ShardStateMachine,
    db: Database,
    prefixes: &[Bytes],
    pattern: &[u8],
    now: LogTime,
) -> Result<PagedReply, LogTime> {
    let mut due = None;
    let walked = prefixes.iter().flat_map(|prefix| state.scan(db, prefix, prefix));
    let keys = walked.filter_map(|(key, stored)| {
        let stored = stored.filter(|_| glob_matches(pattern, key))?;
        due = due.max(stored.effective_deadline().filter(|end| *end <= now));
        Some(key)
    });
    let reply = PagedReply::from_strings(keys);
    due.map_or(Ok(reply), Err)
}
