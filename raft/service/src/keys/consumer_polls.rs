//! The `idle` time of a stream's consumer, which a read or a claim resets even if it finds nothing.
//!
//! The stream records such reads only by [periods](limits::POLL_PERIOD_MS), or each poll of a script or a blocked client
//! would cost a write. For the exact time, each node also remembers the reads of its own clients, and `XINFO CONSUMERS`
//! asks all nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use parking_lot::Mutex;
use steadfast_codec::types::Database;
use steadfast_codec::{LIST32, layout, limits};
use steadfast_io::transport::call::PeerCall;
use steadfast_io::transport::frame::PeerRequestKind;
use steadfast_raft::node::elapsed_ms;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::reply::{KeyCommandResult, WriteResult};
use steadfast_state::entry::request::{KeyCommand, WriteRequest};
use tokio::time::Instant;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::KeysHandle;

/// A node remembers at least so many of the consumers that have read last, and at most twice as many.
const CONSUMERS_MIN: usize = 1 << 15;

/// The request is the hash of a group.
pub(crate) const CONSUMER_POLLS: PeerCall<u64, PollAges> =
    PeerCall::new(PeerRequestKind::ConsumerPolls).timeout(Duration::from_millis(500));

/// The hashes of consumers' names, each with the milliseconds since one of its reads.
#[derive(Debug)]
pub(crate) struct PollAges(Vec<(u64, u64)>);

layout!(struct PollAges { 0: LIST32 });

/// When consumers last read, by the hashes of group and name.
type PollTimes = BTreeMap<(u64, u64), LastPoll>;

#[derive(Clone, Copy, Debug)]
struct LastPoll {
    at: Instant,
    /// When the last of those reads came that were due for the log.
    logged_at: Instant,
}

/// The current generation of reads at this node, and the one before.
#[derive(Debug, Default)]
pub(crate) struct ConsumerPolls(Mutex<[PollTimes; 2]>);

impl ConsumerPolls {
    /// Notes a read, and returns whether it is due for the log.
    fn note(&self, group: u64, consumer: &[u8]) -> bool {
        let [current, previous] = &mut *self.0.lock();
        if CONSUMERS_MIN <= current.len() {
            *previous = std::mem::take(current);
        }
        let (id, at) = ((group, xxh3_64(consumer)), Instant::now());
        let logged_at = current.get(&id).or_else(|| previous.get(&id)).map(|it| it.logged_at);
        let recent = logged_at.filter(|since| elapsed_ms(*since) < limits::POLL_PERIOD_MS);
        current.insert(id, LastPoll { at, logged_at: recent.unwrap_or(at) });
        recent.is_none()
    }

    pub(crate) fn ages(&self, group: u64) -> PollAges {
        let generations = self.0.lock();
        let polls = generations.iter().flat_map(|polls| polls.range((group, 0)..=(group, u64::MAX)));
        PollAges(polls.map(|((_, consumer), poll)| (*consumer, elapsed_ms(poll.at))).collect())
    }
}

fn group_hash(db: Database, key: &[u8], group: &[u8]) -> u64 {
    xxh3_64_with_seed(group, xxh3_64_with_seed(key, db.number().into()))
}

/// Whether a call is one for [`KeysHandle::account_for_polls`].
#[inline]
pub(super) fn concerns_polls(call: &RedisCall) -> bool {
    matches!(call.name(), "XREADGROUP" | "XCLAIM" | "XAUTOCLAIM" | "XINFO")
}

/// Returns the calls of a request that has run, each with its reply.
pub(super) fn answered_calls<'a>(
    request: &'a WriteRequest,
    result: &'a mut WriteResult,
) -> Vec<(&'a RedisCall, &'a mut RedisReply)> {
    let WriteResult::Executed { results, .. } = result else { return Vec::new() };
    let mut answered = Vec::new();
    for (command, result) in request.commands.iter().zip(results.iter_mut()) {
        if let (KeyCommand::Call(call), KeyCommandResult::Output(reply)) = (command, result) {
            answered.push((call, reply));
        }
    }
    answered
}

impl KeysHandle<'_> {
    /// Notes the reads of consumers among calls that have run, and corrects the replies of `XINFO CONSUMERS`.
    pub(super) async fn account_for_polls(self, answered: Vec<(&RedisCall, &mut RedisReply)>) {
        let mut corrections = Vec::new();
        for (call, reply) in answered {
            self.note_poll(call);
            if let ("XINFO", [what, key, group], RedisReply::List(consumers)) = (call.name(), &call.args[..], reply)
                && what.eq_ignore_ascii_case(b"CONSUMERS")
            {
                corrections.push(self.lower_idle_times(group_hash(call.db, key, group), consumers));
            }
        }
        // Together, so that a silent node is waited for once.
        join_all(corrections).await;
    }

    /// Notes a call if it is a consumer's read or claim, and returns whether it is due for the log.
    pub(super) fn note_poll(self, call: &RedisCall) -> bool {
        let note = |args: &[Bytes]| match args {
            [key, group, consumer, ..] => self.inner.consumer_polls.note(group_hash(call.db, key, group), consumer),
            _ => false,
        };
        match call.name() {
            "XCLAIM" | "XAUTOCLAIM" => note(&call.args),
            _ => call.consumer_probes().iter().fold(false, |is_due, probe| is_due | note(&probe.args)),
        }
    }

    async fn lower_idle_times(self, group: u64, consumers: &mut [RedisReply]) {
        let ages_ms = self.poll_ages_ms(group).await;
        consumers.iter_mut().for_each(|consumer| lower_idle_time(consumer, &ages_ms));
    }

    /// Returns the time since each consumer's latest read at any node that answers.
    async fn poll_ages_ms(self, group: u64) -> BTreeMap<u64, u64> {
        let of_peers: Vec<_> = self.inner.ctx.transport().call_all(CONSUMER_POLLS, &group).collect().await;
        let of_all = of_peers.into_iter().flatten().chain([self.inner.consumer_polls.ages(group)]);
        let mut ages_ms = BTreeMap::new();
        for (consumer, age_ms) in of_all.flat_map(|ages| ages.0) {
            let least_ms = ages_ms.entry(consumer).or_insert(age_ms);
            *least_ms = age_ms.min(*least_ms);
        }
        ages_ms
    }
}

fn lower_idle_time(consumer: &mut RedisReply, ages_ms: &BTreeMap<u64, u64>) {
    if let RedisReply::Map(fields) = consumer
        && let [(_, RedisReply::Bytes(name)), _pending, (_, RedisReply::Integer(idle_ms)), ..] = &mut fields[..]
        && let Some(age_ms) = ages_ms.get(&xxh3_64(name))
    {
        *idle_ms = age_ms.cast_signed().min(*idle_ms);
    }
}
