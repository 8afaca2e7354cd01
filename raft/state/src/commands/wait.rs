//! What blocking commands (`BLPOP`, `XREAD` and similar) wait for.
//!
//! In the log these are ordinary pops and reads, which return at once, with nil if there is nothing. The serving node
//! waits, and retries when a key has data. If another key then fails the call, it retries without that key.

use std::time::Duration;

use bytes::Bytes;
use steadfast_codec::types::Database;

use super::CommandSpec;
use super::args::parse_block_timeout;
use super::stream::claim::XCLAIM;
use super::stream::read::{XreadArgPositions, parse_block_ms};
use crate::entry::call::RedisCall;

/// What a client waits for, and for how long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockingSpec {
    /// The longest time that the client waits. `None`: for ever.
    pub timeout: Option<Duration>,
    /// The keys that the client waits for; any one suffices.
    pub keys: Vec<AwaitedKey>,
}

/// A key that a blocking command waits for, and the read that says whether it is ready.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AwaitedKey {
    pub key: Bytes,
    /// Reports what is available: a count of items that clients consume, or any other non-nil for all clients.
    pub probe: RedisCall,
}

impl AwaitedKey {
    /// Whether something may become available although the key does not change: a pending entry, by being idle.
    pub fn ripens(&self) -> bool {
        self.probe.args.len() == 3
            && CommandSpec::by_number(self.probe.operation).is_some_and(|it| it.name == "XUNREAD")
    }

    /// Whether a client takes away what it gets, unlike one that reads a stream without a group.
    pub fn is_consumed(&self) -> bool {
        self.probe.name() != "XREAD"
    }

    fn new(db: Database, key: &Bytes, count: &str, args: &[&[u8]]) -> Self {
        let (operation, _) = CommandSpec::by_name(count.as_bytes()).expect("it is listed");
        // A slice would pin the whole read buffer.
        let args = args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
        Self { key: Bytes::copy_from_slice(key), probe: RedisCall::in_db(operation, db, args) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BlockingArgLayout {
    /// `key [key ...] timeout`
    Keys,
    /// `timeout numkeys key [key ...] ...`
    Counted,
    /// `source destination ... timeout`
    Move,
}

impl BlockingArgLayout {
    /// Returns a blocking operation's layout, and the command that counts a key's items.
    fn for_command(operation: &CommandSpec) -> Option<(Self, &'static str)> {
        Some(match operation.name {
            "BLPOP" | "BRPOP" => (Self::Keys, "LLEN"),
            "BLMPOP" => (Self::Counted, "LLEN"),
            "BLMOVE" | "BRPOPLPUSH" => (Self::Move, "LLEN"),
            "BZPOPMIN" | "BZPOPMAX" => (Self::Keys, "ZCARD"),
            "BZMPOP" => (Self::Counted, "ZCARD"),
            _ => return None,
        })
    }
}

impl RedisCall {
    /// Returns what the call waits for when there is no data, if it blocks.
    #[inline]
    pub fn blocking_spec(&self) -> Option<BlockingSpec> {
        let operation = CommandSpec::by_number(self.operation)?;
        if operation.keys.after_streams {
            return self.stream_blocking_spec();
        }
        let (form, length) = BlockingArgLayout::for_command(operation)?;
        let timeout = if form == BlockingArgLayout::Counted { self.args.first() } else { self.args.last() };
        let longest = parse_block_timeout(timeout?).ok().filter(|longest| !longest.is_zero());
        let keys = operation.key_args(&self.args);
        let keys = keys.take(if form == BlockingArgLayout::Move { 1 } else { usize::MAX });
        let awaited = keys.map(|key| AwaitedKey::new(self.db, key, length, &[key])).collect();
        Some(BlockingSpec { timeout: longest, keys: awaited })
    }

    fn stream_blocking_spec(&self) -> Option<BlockingSpec> {
        let (places, args) = (XreadArgPositions::locate(&self.args), &self.args);
        let timeout = parse_block_ms(args.get(places.wait_timeout?)?).ok()?;
        let (keys, ids) = (&args[places.keys.clone()], &args[places.keys.end..]);
        let group = places.group.and_then(|at| args.get(at));
        if group.is_some() && ids.iter().any(|id| id != ">") {
            // A consumer's pending entries either exist or not: reading them never blocks.
            return None;
        }
        let min_idle = places.min_idle.and_then(|at| args.get(at));
        let awaited = keys.iter().zip(ids).map(|(key, id)| match (group, min_idle) {
            (Some(group), Some(min_idle)) => AwaitedKey::new(self.db, key, "XUNREAD", &[key, group, min_idle]),
            (Some(group), None) => AwaitedKey::new(self.db, key, "XUNREAD", &[key, group]),
            (None, _) => AwaitedKey::new(self.db, key, "XREAD", &[b"COUNT", b"1", b"STREAMS", key, id]),
        });
        let timeout = (0 < timeout).then_some(Duration::from_millis(timeout));
        Some(BlockingSpec { timeout, keys: awaited.collect() })
    }

    /// Returns the positions of the `$` ids of an `XREAD`, which mean a stream's last entry, each with the `XINFO` call
    /// that resolves it. A client waiting for new entries must know after which id.
    pub fn xinfo_calls_for_dollar_ids(&self) -> Vec<(usize, Self)> {
        let is_read = CommandSpec::by_number(self.operation).is_some_and(|it| it.name == "XREAD");
        let keys = if is_read { XreadArgPositions::locate(&self.args).keys } else { 0..0 };
        let open = keys.clone().filter(|at| self.args[at + keys.len()] == "$");
        open.map(|at| {
            let AwaitedKey { probe, .. } =
                AwaitedKey::new(self.db, &self.args[at], "XINFO", &[b"STREAM", &self.args[at]]);
            (at + keys.len(), probe)
        })
        .collect()
    }

    /// Returns, for each stream of an `XREADGROUP`, the call that says whether its consumer exists.
    pub fn consumer_probes(&self) -> Vec<Self> {
        let places =
            if self.name() == "XREADGROUP" { XreadArgPositions::locate(&self.args) } else { return Vec::new() };
        let Some([group, consumer]) = places.group.and_then(|at| self.args.get(at..)?.first_chunk()) else {
            return Vec::new();
        };
        let probe = |key| AwaitedKey::new(self.db, key, "XHASCONSUMER", &[key, group, consumer]).probe;
        self.args[places.keys].iter().map(probe).collect()
    }

    /// Returns, for each stream of an `XREADGROUP`, a call that resets its consumer's idle time and does nothing else:
    /// the claim of an id that no entry can have.
    pub fn empty_claims(&self) -> Vec<Self> {
        let claim = |probe: Self| {
            let args = probe.args.into_iter().chain(["0", "0-0"].map(Bytes::from)).collect();
            Self::of(&XCLAIM, self.db, args)
        };
        self.consumer_probes().into_iter().map(claim).collect()
    }

    /// Returns the same call restricted to `key`, one of the awaited keys.
    pub fn restrict_to_key(&self, key: &Bytes) -> Self {
        self.restrict_to_keys(|other| other == key)
    }

    /// Returns the same call restricted to some of the awaited keys, which must be at least one.
    pub fn restrict_to_keys(&self, is_kept: impl Fn(&Bytes) -> bool) -> Self {
        let (operation, args) = (CommandSpec::by_number(self.operation), &self.args);
        if operation.is_some_and(|it| it.keys.after_streams) {
            let keys = XreadArgPositions::locate(args).keys;
            let kept = keys.clone().filter(|at| is_kept(&args[*at]));
            let places = (0..keys.start).chain(kept.clone()).chain(kept.map(|at| at + keys.len()));
            return Self { args: places.map(|at| args[at].clone()).collect(), ..*self };
        }
        let kept = |keys: &[Bytes]| -> Vec<Bytes> { keys.iter().filter(|key| is_kept(key)).cloned().collect() };
        let args = match operation.and_then(BlockingArgLayout::for_command).map(|(form, _)| form) {
            Some(BlockingArgLayout::Keys) => {
                kept(&args[..args.len() - 1]).into_iter().chain(args.last().cloned()).collect()
            }
            Some(BlockingArgLayout::Counted) => {
                let (keys, options) = args[2..].split_at(self.keys().count());
                let keys = kept(keys);
                let head = [args[0].clone(), Bytes::from(keys.len().to_string())];
                head.into_iter().chain(keys).chain(options.iter().cloned()).collect()
            }
            Some(BlockingArgLayout::Move) | None => args.clone(),
        };
        Self { args, ..*self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_call(text: &'static str) -> RedisCall {
        let mut words = text.split(' ').map(Bytes::from);
        let (operation, _) = CommandSpec::by_name(&words.next().expect("a name")).expect("it is listed");
        let call = RedisCall::new(operation, words.collect());
        crate::commands::validate_call(&call, steadfast_codec::types::ReleaseVersion::LATEST).expect("it is right");
        call
    }

    #[track_caller]
    fn assert_blocks_on(text: &'static str, keys: &'static str, length: &str, ms: u64, of_b: &'static str) {
        let wait = parse_call(text).blocking_spec().expect("it waits");
        let of = |key: &'static str| AwaitedKey::new(Database::ZERO, &key.into(), length, &[key.as_bytes()]);
        assert_eq!(wait.keys, keys.split(' ').map(of).collect::<Vec<_>>());
        assert_eq!(wait.timeout, (0 < ms).then_some(Duration::from_millis(ms)));
        assert_eq!(parse_call(text).restrict_to_key(&Bytes::from_static(b"b")), parse_call(of_b));
    }

    #[test]
    fn blocking_commands_are_parsed_into_their_keys_and_timeout() {
        assert_blocks_on("BLPOP a b 0", "a b", "LLEN", 0, "BLPOP b 0");
        assert_blocks_on("BRPOP b 0.25", "b", "LLEN", 250, "BRPOP b 0.25");
        assert_blocks_on("BZPOPMAX a b c 1e-9", "a b c", "ZCARD", 1, "BZPOPMAX b 1e-9");
        assert_blocks_on("BLMOVE a b LEFT RIGHT 2", "a", "LLEN", 2_000, "BLMOVE a b LEFT RIGHT 2");
        assert_blocks_on("BRPOPLPUSH a b 0", "a", "LLEN", 0, "BRPOPLPUSH a b 0");
        let one = "BLMPOP 1 1 b LEFT COUNT 3";
        assert_blocks_on("BLMPOP 1 3 a b c LEFT COUNT 3", "a b c", "LLEN", 1_000, one);
        assert_blocks_on("BZMPOP 0 1 b MIN", "b", "ZCARD", 0, "BZMPOP 0 1 b MIN");
        assert_eq!(parse_call("LPOP a").blocking_spec(), None);
    }

    #[test]
    fn a_restricted_call_keeps_the_order_of_its_other_keys() {
        for (whole, without_b) in [
            ("BLPOP c b a 0", "BLPOP c a 0"),
            ("BZMPOP 0 3 c b a MIN COUNT 2", "BZMPOP 0 2 c a MIN COUNT 2"),
            ("XREAD BLOCK 0 STREAMS c b a 3 2 1", "XREAD BLOCK 0 STREAMS c a 3 1"),
        ] {
            assert_eq!(parse_call(whole).restrict_to_keys(|key| *key != "b"), parse_call(without_b));
        }
    }

    #[test]
    fn blocking_stream_reads_report_the_awaited_ids() {
        let wait = parse_call("XREAD COUNT 5 BLOCK 20 STREAMS a b 1-1 $").blocking_spec().expect("it waits");
        let of = |key: &'static str, count| AwaitedKey { key: key.into(), probe: parse_call(count) };
        let (a, b) = ("XREAD COUNT 1 STREAMS a 1-1", "XREAD COUNT 1 STREAMS b $");
        assert_eq!(wait.keys, [of("a", a), of("b", b)]);
        assert_eq!(wait.timeout, Some(Duration::from_millis(20)));
        let asked = parse_call("XREAD COUNT 5 BLOCK 20 STREAMS a b 1-1 $");
        assert_eq!(asked.restrict_to_key(&"b".into()), parse_call("XREAD COUNT 5 BLOCK 20 STREAMS b $"));
        assert_eq!(asked.xinfo_calls_for_dollar_ids(), [(8, parse_call("XINFO STREAM b"))]);
        let asked = parse_call("XREADGROUP GROUP streams c BLOCK 0 STREAMS a >");
        let wait = asked.blocking_spec().expect("it waits");
        assert_eq!(wait, BlockingSpec { timeout: None, keys: vec![of("a", "XUNREAD a streams")] });
        for at_once in ["XREAD STREAMS a $", "XREADGROUP GROUP g c BLOCK 0 STREAMS a 0"] {
            assert_eq!(parse_call(at_once).blocking_spec(), None);
        }
    }
}
