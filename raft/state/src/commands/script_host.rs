//! What a script learns from the node that runs it: `PUBSUB`, `WAIT`, `COMMAND`, `INFO`, and the count of `PUBLISH`. Only a
//! script's effects are logged, so the answers may differ between nodes.

use std::fmt;
use std::sync::OnceLock;

use bytes::Bytes;

use super::args::{NOT_AN_INTEGER, parse_integer};
use super::key::keyspace::is_info_section_asked;
use super::subscriptions::SubscriberCensus;
use super::subscriptions::SubscriptionKind::{Channel, Pattern, ShardChannel};
use crate::entry::access::UserRights;
use crate::entry::call::{RedisCall, RedisReply};
use crate::failure::Failure;

/// Connection commands that scripts can use.
pub(super) const NON_DATA_COMMANDS: &[&[u8]] =
    &[b"COMMAND", b"ECHO", b"PING", b"PUBLISH", b"PUBSUB", b"SELECT", b"SPUBLISH", b"TIME", b"WAIT", b"WAITAOF"];

/// Connection and node commands, which scripts cannot use.
pub(super) const FORBIDDEN_COMMANDS: &[&[u8]] = &[
    b"ACL",
    b"AUTH",
    b"CLIENT",
    b"CLUSTER",
    b"CONFIG",
    b"DISCARD",
    b"EXEC",
    b"FUNCTION",
    b"HELLO",
    b"MULTI",
    b"PSUBSCRIBE",
    b"PUNSUBSCRIBE",
    b"QUIT",
    b"RESET",
    b"ROLE",
    b"SCRIPT",
    b"SSUBSCRIBE",
    b"SUBSCRIBE",
    b"SUNSUBSCRIBE",
    b"UNSUBSCRIBE",
    b"UNWATCH",
    b"WATCH",
];

/// Answers `COMMAND` with these arguments.
pub type DescribeCommandsFn = fn(&[Bytes]) -> Result<RedisReply, Failure>;

/// Returns the sections of `INFO` that these arguments ask for, except the one about keys.
pub type DescribeNodeFn = Box<dyn Fn(&[Bytes]) -> String + Send + Sync>;

/// Takes a call of a script that has yielded for so many milliseconds. Returns the reads that count those items which
/// the call could take, and for which blocked clients have waited longer.
pub type FindWaitersFn = Box<dyn Fn(&RedisCall, u16) -> Vec<RedisCall> + Send + Sync>;

/// Takes one of those reads, which has found items, and the same milliseconds. Returns whether the script has yielded for
/// long enough. If so, the nodes that have left the items lying are no longer waited for.
pub type GiveUpOnWaitersFn = Box<dyn Fn(&RedisCall, u16) -> bool + Send + Sync>;

pub struct ScriptHost {
    pub subscribers: SubscriberCensus,
    /// Set by the Redis port, which has the table of commands.
    pub describe_commands: OnceLock<DescribeCommandsFn>,
    /// Set by the Redis port, if the node has one.
    pub describe_node: OnceLock<DescribeNodeFn>,
    pub find_waiters: OnceLock<FindWaitersFn>,
    pub give_up_on_waiters: OnceLock<GiveUpOnWaitersFn>,
    acknowledging_replicas: Box<dyn Fn() -> usize + Send + Sync>,
    /// Says whether so many bytes more fit within the process's memory limit.
    pub has_room_for: Box<dyn Fn(u64) -> bool + Send + Sync>,
}

impl ScriptHost {
    /// `acknowledging_replicas` returns how many replicas besides the leader have each acknowledged write.
    pub fn new(acknowledging_replicas: impl Fn() -> usize + Send + Sync + 'static) -> Self {
        let (subscribers, describe_commands, describe_node) = Default::default();
        Self {
            subscribers,
            describe_commands,
            describe_node,
            find_waiters: OnceLock::new(),
            give_up_on_waiters: OnceLock::new(),
            acknowledging_replicas: Box::new(acknowledging_replicas),
            has_room_for: Box::new(|_| true),
        }
    }

    /// Answers `WAIT` at once. Its last argument is a timeout, and the others are counts.
    pub fn wait(&self, args: &[Bytes]) -> Result<RedisReply, Failure> {
        let (timeout, counts) = args.split_last().ok_or(NOT_AN_INTEGER)?;
        counts.iter().try_for_each(|count| parse_integer(count).map(drop).ok_or(NOT_AN_INTEGER))?;
        if parse_integer(timeout).ok_or("timeout is not an integer or out of range")? < 0 {
            return Err("timeout is negative".into());
        }
        Ok(RedisReply::from_count((self.acknowledging_replicas)()))
    }

    /// Answers `WAITAOF`: the leader has each acknowledged write on disk, and so have the replicas that `WAIT` counts.
    pub fn wait_for_disks(&self, args: &[Bytes]) -> Result<RedisReply, Failure> {
        Ok(RedisReply::List(vec![RedisReply::Integer(1), self.wait(args)?]))
    }

    pub(super) fn info(&self, args: &[Bytes]) -> Option<String> {
        self.describe_node.get().map(|describe| describe(args))
    }

    /// Whether `INFO` with these arguments needs all shards.
    pub(super) fn info_needs_keys(&self, args: &[Bytes]) -> bool {
        is_info_section_asked(args, "keyspace")
            || self.describe_node.get().is_none() && is_info_section_asked(args, "memory")
    }

    pub(super) fn command(&self, args: &[Bytes]) -> Result<RedisReply, Failure> {
        self.describe_commands.get().ok_or("this node has no table of commands yet")?(args)
    }

    /// Answers `PUBSUB` as if only the channels that `rights` allow existed. `None`: the arguments are invalid.
    pub(super) fn pubsub(&self, args: &[Bytes], rights: Option<&UserRights>) -> Option<RedisReply> {
        let (subcommand, args) = args.split_first()?;
        let is_visible = |name: &Bytes| rights.is_none_or(|it| it.may_receive(name, b""));
        let names = |kind| {
            let pattern = args.first().map_or(&b"*"[..], |it| it);
            self.subscribers.names(kind, pattern).into_iter().filter(is_visible)
        };
        let counts = |kind| {
            let count = move |name: &Bytes| if is_visible(name) { self.subscribers.subscribers(kind, name) } else { 0 };
            args.iter().flat_map(move |name| [RedisReply::Bytes(name.clone()), RedisReply::from_count(count(name))])
        };
        Some(match (subcommand.to_ascii_uppercase().as_slice(), args.len()) {
            (b"CHANNELS", 0..=1) => RedisReply::List(names(Channel).map(RedisReply::Bytes).collect()),
            (b"SHARDCHANNELS", 0..=1) => RedisReply::List(names(ShardChannel).map(RedisReply::Bytes).collect()),
            (b"NUMPAT", 0) => RedisReply::from_count(names(Pattern).count()),
            (b"NUMSUB", _) => RedisReply::List(counts(Channel).collect()),
            (b"SHARDNUMSUB", _) => RedisReply::List(counts(ShardChannel).collect()),
            _ => return None,
        })
    }
}

/// Returns the host of a node that is alone, and has no subscribers.
impl Default for ScriptHost {
    fn default() -> Self {
        Self::new(|| 0)
    }
}

impl fmt::Debug for ScriptHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ScriptHost")
    }
}
