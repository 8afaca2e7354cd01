//! Consecutive pipelined commands of one shard, sent to it in one request.
//!
//! A batch of reads goes to the shard's readers. A batch that begins with a write goes into its log, with the reads
//! between its writes. Calls in the log share one reply budget, so unless all replies are known to be short, the batch
//! runs as a transaction: if it exceeds a limit, nothing is applied, and it can be sent again in smaller pieces.

use steadfast_raft::command::call::{Call, Output};
use steadfast_raft::data::Operation;
use steadfast_raft::limits;
use steadfast_raft::node::Node;
use steadfast_raft::node::api::{Consistency, Refusal, RequestError};
use steadfast_raft::types::{ShardId, Slot};
use tokio::time::Instant;

use super::clients::Client;
use super::port::Port;
use super::split::concatenate;

/// Bytes of calls at which a batch is full.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// A command, or one slot's part of a command, that is still to be executed.
#[derive(Debug)]
pub(super) struct Pending {
    /// The position of its result in the pipeline.
    pub(super) place: usize,
    pub(super) slot: Slot,
    pub(super) writes: bool,
    call: Call,
    /// Further calls, if it has too many keys for one. They are atomic with the first.
    overflow: Vec<Call>,
}

/// The client that sent the commands.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sender<'a> {
    pub(super) client: &'a Client,
    /// The node, acting for its user.
    pub(super) node: &'a Node,
    /// Its read consistency.
    pub(super) consistency: Consistency,
}

/// Commands for one shard, in order.
#[derive(Debug)]
pub(super) struct Batch {
    /// `None`: the slot map is not known yet.
    pub(super) shard: Option<ShardId>,
    pub(super) commands: Vec<Pending>,
    bytes: usize,
    /// Whether it has turned a command away, which all later ones must follow.
    is_closed: bool,
}

/// A batch and its result: for reads, the outputs of as many as fitted.
pub(super) type Executed = (Batch, Result<Vec<Output>, RequestError>);

impl Pending {
    pub(super) fn new(place: usize, call: Call, overflow: Vec<Call>) -> Self {
        let slot = call.slot().expect("it was checked to name a key");
        Self { place, slot, writes: call.writes(), call, overflow }
    }

    pub(super) fn has_short_reply(&self) -> bool {
        has_short_reply(&self.call)
    }
}

impl Batch {
    pub(super) fn new(shard: Option<ShardId>) -> Self {
        Self { shard, commands: Vec::new(), bytes: 0, is_closed: false }
    }

    /// Whether it goes into the log.
    pub(super) fn writes(&self) -> bool {
        self.commands.first().is_some_and(|first| first.writes)
    }

    /// Adds the shard's next command, or hands it back. A batch of writes takes up to `writes_max` commands.
    pub(super) fn push(&mut self, next: Pending, writes_max: usize) -> Option<Pending> {
        self.bytes += next.call.bytes();
        self.is_closed = self.is_closed || !self.can_take(&next, writes_max);
        if self.is_closed {
            return Some(next);
        }
        self.commands.push(next);
        None
    }

    fn can_take(&self, next: &Pending, writes_max: usize) -> bool {
        let Some(first) = self.commands.first() else { return true };
        let fits_kind = if first.writes {
            self.commands.len() < writes_max && (next.writes || !may_search_long(&next.call))
        } else {
            self.commands.len() < limits::BATCH_CALLS_MAX && !next.writes
        };
        // Without a slot map, the next command may be for any shard.
        fits_kind
            && self.shard.is_some()
            && self.bytes <= BATCH_BYTES_MAX
            && first.overflow.is_empty()
            && next.overflow.is_empty()
    }

    /// Removes the reads after its last write: they need not be logged.
    pub(super) fn take_trailing_reads(&mut self) -> Vec<Pending> {
        let last_write = self.commands.iter().rposition(|command| command.writes);
        last_write.map_or_else(Vec::new, |at| self.commands.split_off(at + 1))
    }

    pub(super) async fn execute(mut self, port: &Port, sender: Sender<'_>) -> Executed {
        let Sender { client, node, consistency } = sender;
        let has_overflow = !self.commands[0].overflow.is_empty();
        let is_logged = self.writes() || has_overflow;
        // They are lent, and put back below.
        let lend = |it: &mut Pending| Call { words: std::mem::take(&mut it.call.words), ..it.call };
        let mut calls: Vec<_> = self.commands.iter_mut().map(lend).collect();
        calls.extend(self.commands[0].overflow.iter().cloned());
        let (write, read) = (limits::WRITE_TIMEOUT_DEFAULT, limits::READ_TIMEOUT_DEFAULT);
        let started = Instant::now();
        let deadline = started + if is_logged { write } else { read };
        let shares_limits = is_logged && 1 < calls.len() && !calls.iter().all(has_short_reply);
        let answered = if has_overflow || shares_limits {
            Box::pin(node.run_if(Vec::new(), calls.clone(), deadline)).await
        } else {
            node.run(&mut calls, consistency, deadline).await
        };
        let mut answered = answered.map(|it| it.outputs.expect("it watches no keys"));
        if !answered.as_ref().is_err_and(|error| self.must_be_divided(error)) {
            port.took(&calls, answered.as_deref().unwrap_or_default(), client, started.elapsed());
        }
        self.commands.iter_mut().zip(calls).for_each(|(command, call)| command.call = call);
        if has_overflow {
            answered = answered.map(|outputs| vec![concatenate(outputs)]);
        }
        (self, answered)
    }

    /// Whether it was refused as a whole, though some of its commands might succeed alone.
    pub(super) fn must_be_divided(&self, error: &RequestError) -> bool {
        self.writes() && 1 < self.commands.len() && depends_on_commands(error)
    }
}

/// Whether an error is about the commands that were sent, rather than the shard's availability.
pub(super) fn depends_on_commands(error: &RequestError) -> bool {
    matches!(
        error,
        RequestError::NotApplied(
            Refusal::Forbidden { .. }
                | Refusal::OverLimit(_)
                | Refusal::DiskFull { .. }
                | Refusal::MemoryFull { .. }
                | Refusal::KeyFull { .. }
        )
    )
}

fn name(call: &Call) -> &'static str {
    Operation::numbered(call.operation).map_or("", |operation| operation.name)
}

/// Whether a call's reply is known to take a few bytes. Leaving one out only costs speed.
pub(super) fn has_short_reply(call: &Call) -> bool {
    match name(call) {
        "SET" => !call.words.iter().skip(2).any(|option| option.eq_ignore_ascii_case(b"GET")),
        "SETEX" | "PSETEX" | "SETNX" | "MSET" | "MSETNX" | "APPEND" | "SETBIT" | "SETRANGE"
        | "INCR" | "INCRBY" | "DECR" | "DECRBY" | "STRLEN" | "PFADD" | "BF.ADD" | "DEL"
        | "UNLINK" | "EXISTS" | "EXPIRE" | "PEXPIRE" | "EXPIREAT" | "PEXPIREAT" | "PERSIST"
        | "TTL" | "PTTL" | "RENAME" | "RESTORE" | "HSET" | "HMSET" | "HSETNX" | "HDEL"
        | "HINCRBY" | "HLEN" | "LPUSH" | "RPUSH" | "LTRIM" | "LLEN" | "SADD" | "SREM" | "SCARD"
        | "SISMEMBER" | "ZADD" | "ZINCRBY" | "ZREM" | "ZCARD" | "ZSCORE" | "ZREMRANGEBYRANK"
        | "ZREMRANGEBYSCORE" | "XADD" | "XACK" | "XDEL" | "XTRIM" | "XLEN" => true,
        _ => false,
    }
}

/// Whether a read may visit far more items than it returns. Readers run it in the background; in the log it would
/// block the shard.
fn may_search_long(call: &Call) -> bool {
    let name = name(call);
    let starts = [
        "SINTER",
        "SUNION",
        "SDIFF",
        "ZINTER",
        "ZUNION",
        "ZDIFF",
        "SORT",
        "GEOSEARCH",
        "GEORADIUS",
    ];
    starts.iter().any(|start| name.starts_with(start))
        || matches!(name, "LCS" | "LPOS" | "PFCOUNT" | "BITCOUNT" | "BITPOS" | "XPENDING" | "XINFO")
}
