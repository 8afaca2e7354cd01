//! A Redis client, and the classification of its replies.
//!
//! | Answer | to a write | to a read |
//! |---|---|---|
//! | a value, a number, `OK` | ok | ok |
//! | nil, where something was to be there or not; EXEC that finds a watched key changed | fail | |
//! | `MOVED`, `TRYAGAIN`, `CLUSTERDOWN`, `LOADING`, `NOTAPPLIED`, `OOM` | fail | fail |
//! | `UNKNOWN`, any other error | info | fail |
//! | no answer in time, a connection that broke | info | fail |
//! | no connection, so nothing was sent | fail | fail |
//!
//! The errors are those of `docs/use/redis.md`.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use redis_protocol::resp2::decode::decode;
use redis_protocol::resp2::types::OwnedFrame;

use crate::history::{HistoryEventPayload, HistoryEventType, HistoryValue, ListStep, ReadMode};
use crate::workload::reply::{
    LeaderHintFromReply, ObservedValue, UNPARSABLE_VALUE, WorkloadOpFailure, WorkloadOpSuccess, WritePrecondition,
    parse_value,
};
use crate::workload::socket::WorkloadSocket;

pub(super) const NOT_APPLIED_PREFIXES: [&str; 6] = ["MOVED", "TRYAGAIN", "CLUSTERDOWN", "LOADING", "NOTAPPLIED", "OOM"];
/// How long a pop blocks, in seconds: well within the shortest timeout of a client.
const BLOCK_SECONDS: &str = "0.05";
/// Takes pairs of a list and an item to append; without an item it reads the list.
const LIST_STEPS_SCRIPT: &str = "local replies = {} for i = 1, #ARGV, 2 do replies[#replies + 1] = \
    ARGV[i + 1] == '' and redis.call('LRANGE', ARGV[i], 0, -1) or redis.call('RPUSH', ARGV[i], ARGV[i + 1]) \
    end return replies";
/// Takes triples of a key, its old value and its new one, then keys to return if any old value differs.
const SWAP_SCRIPT: &str = "local last = 1 + 3 * ARGV[1] for i = 2, last, 3 do \
    if (redis.call('GET', ARGV[i]) or '') ~= ARGV[i + 1] then return redis.call('MGET', unpack(ARGV, last + 1)) end \
    end for i = 2, last, 3 do redis.call('SET', ARGV[i], ARGV[i + 2]) end return redis.status_reply('OK')";

/// How the appends and reads of a transaction on lists are sent to Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ListStepsForm {
    /// A single step, by itself.
    Command,
    Multi,
    /// A script that declares only the keys of the first `declared_keys` steps.
    Script {
        declared_keys: usize,
    },
}

/// A write that depends on its key's value.
#[derive(Debug)]
pub(super) struct ValueSwap<'a> {
    pub(super) key: &'a str,
    /// The value that the key must have. Empty: the key must not exist.
    pub(super) old: String,
    pub(super) new: String,
}

#[derive(Debug)]
pub(super) struct WorkloadRedisConnection {
    socket: WorkloadSocket,
    /// How many increments the connection has tried. Every second one is sent as a transaction.
    transactions: u64,
}

impl WorkloadRedisConnection {
    pub(super) fn new(address: SocketAddr, timeout: Duration) -> Self {
        Self { socket: WorkloadSocket::new(address, timeout), transactions: 0 }
    }

    pub(super) async fn get(&mut self, key: &str) -> Result<WorkloadOpSuccess, WorkloadOpFailure> {
        let [value] = self.send_pipeline([&["GET", key]]).await?;
        let observed = parse_observed_value(value)?;
        let value = observed.as_ref().map_or(HistoryValue::Null, |observed| HistoryValue::One(observed.value));
        Ok(WorkloadOpSuccess { observed, ..self.success_with(value) })
    }

    /// Reads keys, which may be of several shards.
    pub(super) async fn mget(&mut self, keys: &[String]) -> Result<Vec<Option<u64>>, WorkloadOpFailure> {
        let values = self.mget_texts(keys).await?;
        Ok(values.into_iter().map(|value| value.map(|text| parse_value(text.as_bytes()))).collect())
    }

    pub(super) async fn mget_texts(&mut self, keys: &[String]) -> Result<Vec<Option<String>>, WorkloadOpFailure> {
        let command: Vec<&str> = std::iter::once("MGET").chain(keys.iter().map(String::as_str)).collect();
        let [values] = self.send_pipeline([&command]).await?;
        parse_texts(values)
    }

    /// Makes all swaps or none, with `WATCH` and `MSET`.
    pub(super) async fn swap_watched(&mut self, swaps: &[ValueSwap<'_>]) -> Result<(), WorkloadOpFailure> {
        let refused = |failure| WorkloadOpFailure { kind: HistoryEventType::Fail, ..failure };
        let with_keys = |name| std::iter::once(name).chain(swaps.iter().map(|it| it.key)).collect::<Vec<_>>();
        let asked = self.send_pipeline([&["UNWATCH"], &with_keys("WATCH"), &with_keys("MGET")]).await;
        let [_, watched, values] = asked.map_err(refused)?;
        let values = expect_ok(watched).and_then(|()| parse_texts(values)).map_err(refused)?;
        if !values.iter().map(|it| it.as_deref().unwrap_or_default()).eq(swaps.iter().map(|it| &it.old)) {
            return Err(WorkloadOpFailure::new(HistoryEventType::Fail, "a key is not as it was seen".to_owned()));
        }
        let command: Vec<_> = std::iter::once("MSET").chain(swaps.iter().flat_map(|it| [it.key, &it.new])).collect();
        self.socket.needs_same_connection = true;
        expect_ok(self.exec_in_transaction(&command).await?)
    }

    /// Makes all swaps in a script that declares no key, or else returns the values of `otherwise`.
    pub(super) async fn swap_by_script(
        &mut self,
        swaps: &[ValueSwap<'_>],
        otherwise: &[String],
    ) -> Result<Option<Vec<Option<String>>>, WorkloadOpFailure> {
        let count = swaps.len().to_string();
        let mut command = vec!["EVAL", SWAP_SCRIPT, "0", &count];
        command.extend(swaps.iter().flat_map(|it| [it.key, &it.old, &it.new]));
        command.extend(otherwise.iter().map(String::as_str));
        let [reply] = self.send_pipeline([&command]).await?;
        if matches!(reply, OwnedFrame::Array(_)) {
            parse_texts(reply).map(Some)
        } else {
            expect_ok(reply).map(|()| None)
        }
    }

    /// Runs appends and reads of lists atomically, each on its key.
    pub(super) async fn run_list_steps(
        &mut self,
        form: ListStepsForm,
        keys: &[String],
        steps: Vec<ListStep>,
    ) -> Result<WorkloadOpSuccess, WorkloadOpFailure> {
        let items: Vec<_> = steps.iter().map(item_to_append).collect();
        let pairs = keys.iter().zip(&items).map(|(key, item)| [key.as_str(), item.as_str()]);
        let commands = pairs.clone().map(|[key, item]| encode_list_step(key, item));
        let request = match form {
            ListStepsForm::Command => commands.collect(),
            ListStepsForm::Multi => {
                [encode_command(&["MULTI"])].into_iter().chain(commands).chain([encode_command(&["EXEC"])]).collect()
            }
            ListStepsForm::Script { declared_keys } => {
                let count = declared_keys.to_string();
                let mut command = vec!["EVAL", LIST_STEPS_SCRIPT, &count];
                command.extend(keys[..declared_keys].iter().map(String::as_str).chain(pairs.flatten()));
                vec![encode_command(&command)]
            }
        };
        let reply = self.send_encoded(&request).await?.pop().expect("each command has a reply");
        let replies = match (form, reply) {
            (ListStepsForm::Command, reply) => vec![reply],
            (_, OwnedFrame::Array(replies)) if replies.len() == steps.len() => replies,
            (_, other) => return Err(classify_error_reply(other)),
        };
        self.list_steps_result(steps, replies)
    }

    /// Sends appends and reads of lists in one write, each on its key, and returns the result of each.
    pub(super) async fn pipeline_list_steps(
        &mut self,
        keys: &[String],
        steps: Vec<ListStep>,
    ) -> Vec<Result<WorkloadOpSuccess, WorkloadOpFailure>> {
        let commands = keys.iter().zip(&steps).map(|(key, step)| encode_list_step(key, &item_to_append(step)));
        match self.send_encoded(&commands.collect::<Vec<_>>()).await {
            Ok(replies) => {
                let pairs = steps.into_iter().zip(replies);
                pairs.map(|(step, reply)| self.list_steps_result(vec![step], vec![reply])).collect()
            }
            Err(failure) => vec![Err(failure); steps.len()],
        }
    }

    fn list_steps_result(
        &self,
        mut steps: Vec<ListStep>,
        replies: Vec<OwnedFrame>,
    ) -> Result<WorkloadOpSuccess, WorkloadOpFailure> {
        for (step, reply) in steps.iter_mut().zip(replies) {
            match (step, reply) {
                (ListStep::Append { length, .. }, OwnedFrame::Integer(len)) => {
                    *length = Some(usize::try_from(len).unwrap_or_default());
                }
                (ListStep::Read { items, .. }, reply) => *items = Some(parse_items(reply)?),
                (_, other) => return Err(classify_error_reply(other)),
            }
        }
        let mut success = self.success_with(HistoryValue::Null);
        success.payload.steps = steps;
        Ok(success)
    }

    pub(super) async fn set(
        &mut self,
        key: &str,
        value: u64,
        expected: WritePrecondition,
    ) -> Result<WorkloadOpSuccess, WorkloadOpFailure> {
        let text = value.to_string();
        let [done] = match expected {
            WritePrecondition::None => self.send_pipeline([&["SET", key, &text]]).await?,
            WritePrecondition::Absent => self.send_pipeline([&["SET", key, &text, "NX"]]).await?,
            WritePrecondition::Unchanged(observed) => {
                self.watch_and_verify(key, observed.value).await?;
                self.socket.needs_same_connection = true;
                [self.exec_in_transaction(&["SET", key, &text]).await?]
            }
        };
        if done == OwnedFrame::Null {
            return Err(WorkloadOpFailure::new(HistoryEventType::Fail, "there is such a key".to_owned()));
        }
        expect_ok(done)?;
        let observed = Some(ObservedValue { value, etag: String::new(), revision: None });
        Ok(WorkloadOpSuccess { observed, ..self.success_with(HistoryValue::Null) })
    }

    pub(super) async fn delete(&mut self, key: &str) -> Result<WorkloadOpSuccess, WorkloadOpFailure> {
        let [count] = self.send_pipeline([&["DEL", key]]).await?;
        let OwnedFrame::Integer(0 | 1) = count else { return Err(classify_error_reply(count)) };
        Ok(self.success_with(HistoryValue::Null))
    }

    /// Adds one to the number at `key`. Calls alternate between a plain `INCR` and one in a transaction.
    pub(super) async fn increment(&mut self, key: &str) -> Result<WorkloadOpSuccess, WorkloadOpFailure> {
        self.transactions += 1;
        let sum = if self.transactions.is_multiple_of(2) {
            self.exec_in_transaction(&["INCR", key]).await?
        } else {
            let [sum] = self.send_pipeline([&["INCR", key]]).await?;
            sum
        };
        let OwnedFrame::Integer(sum) = sum else { return Err(classify_error_reply(sum)) };
        Ok(self.success_with(HistoryValue::One(u64::try_from(sum).unwrap_or(UNPARSABLE_VALUE))))
    }

    /// Appends an item to a list, and returns the list's length.
    pub(super) async fn push(&mut self, key: &str, item: u64) -> Result<WorkloadOpSuccess, WorkloadOpFailure> {
        let [len] = self.send_pipeline([&["RPUSH", key, &item.to_string()]]).await?;
        let OwnedFrame::Integer(len) = len else { return Err(classify_error_reply(len)) };
        Ok(self.success_with(HistoryValue::One(u64::try_from(len).unwrap_or(UNPARSABLE_VALUE))))
    }

    pub(super) async fn read_list(&mut self, key: &str) -> Result<WorkloadOpSuccess, WorkloadOpFailure> {
        let [items] = self.send_pipeline([&["LRANGE", key, "0", "-1"]]).await?;
        Ok(self.success_with(HistoryValue::Many(parse_items(items)?)))
    }

    pub(super) async fn pop(&mut self, key: &str) -> Result<WorkloadOpSuccess, WorkloadOpFailure> {
        let [item] = self.send_pipeline([&["LPOP", key]]).await?;
        self.popped_item_result(item)
    }

    /// Pops a list's first item, waiting for one. A timeout says that nothing was taken, not that the list was empty.
    pub(super) async fn blocking_pop(&mut self, key: &str) -> Result<WorkloadOpSuccess, WorkloadOpFailure> {
        match self.send_pipeline([&["BLPOP", key, BLOCK_SECONDS]]).await? {
            [OwnedFrame::Array(mut pair)] if pair.len() == 2 => self.popped_item_result(pair.remove(1)),
            [OwnedFrame::Null] => {
                let leader = Some(LeaderHintFromReply::At(self.socket.address));
                Err(WorkloadOpFailure {
                    leader,
                    ..WorkloadOpFailure::new(HistoryEventType::Fail, "no item came".to_owned())
                })
            }
            [other] => Err(classify_error_reply(other)),
        }
    }

    fn popped_item_result(&self, item: OwnedFrame) -> Result<WorkloadOpSuccess, WorkloadOpFailure> {
        Ok(self
            .success_with(parse_observed_value(item)?.map_or(HistoryValue::Null, |saw| HistoryValue::One(saw.value))))
    }

    /// Watches `key` for the next transaction, and verifies that its value is `expected`. Never writes.
    async fn watch_and_verify(&mut self, key: &str, expected: u64) -> Result<(), WorkloadOpFailure> {
        let refused = |failure| WorkloadOpFailure { kind: HistoryEventType::Fail, ..failure };
        let asked = self.send_pipeline([&["UNWATCH"], &["WATCH", key], &["GET", key]]).await;
        let [_, watched, value] = asked.map_err(refused)?;
        expect_ok(watched).map_err(refused)?;
        match parse_observed_value(value).map_err(refused)? {
            Some(saw) if saw.value == expected => Ok(()),
            _ => Err(WorkloadOpFailure::new(HistoryEventType::Fail, "the key is not as it was seen".to_owned())),
        }
    }

    async fn exec_in_transaction(&mut self, command: &[&str]) -> Result<OwnedFrame, WorkloadOpFailure> {
        match self.send_pipeline([&["MULTI"], command, &["EXEC"]]).await? {
            [.., OwnedFrame::Array(mut replies)] if replies.len() == 1 => Ok(replies.remove(0)),
            [.., OwnedFrame::Null] => Err(WorkloadOpFailure::new(
                HistoryEventType::Fail,
                "the key has changed since it was watched".to_owned(),
            )),
            [.., other] => Err(classify_error_reply(other)),
        }
    }

    async fn send_pipeline<const COUNT: usize>(
        &mut self,
        commands: [&[&str]; COUNT],
    ) -> Result<[OwnedFrame; COUNT], WorkloadOpFailure> {
        let replies = self.send_encoded(&commands.map(encode_command)).await?;
        Ok(replies.try_into().expect("there are as many as commands"))
    }

    async fn send_encoded(&mut self, commands: &[String]) -> Result<Vec<OwnedFrame>, WorkloadOpFailure> {
        let mut replies = Vec::new();
        let parse = |come: &mut Vec<u8>| {
            while replies.len() < commands.len() {
                let Some((reply, bytes)) = decode(come).or(Err(io::ErrorKind::InvalidData))? else { return Ok(None) };
                come.drain(..bytes);
                replies.push(reply);
            }
            Ok(Some(std::mem::take(&mut replies)))
        };
        self.socket.exchange(&commands.concat(), parse).await
    }

    fn success_with(&self, value: HistoryValue) -> WorkloadOpSuccess {
        // Every answer is linearizable, and says no more of where it comes from.
        let payload =
            HistoryEventPayload { value, mode: Some(ReadMode::Linearizable), ..HistoryEventPayload::default() };
        WorkloadOpSuccess { payload, leader: Some(LeaderHintFromReply::At(self.socket.address)), observed: None }
    }
}

/// Parses the reply to a read. A foreign value becomes one that nobody wrote.
fn parse_observed_value(reply: OwnedFrame) -> Result<Option<ObservedValue>, WorkloadOpFailure> {
    if let OwnedFrame::BulkString(bytes) = &reply {
        return Ok(Some(ObservedValue { value: parse_value(bytes), etag: String::new(), revision: None }));
    }
    if reply == OwnedFrame::Null { Ok(None) } else { Err(classify_error_reply(reply)) }
}

fn parse_items(reply: OwnedFrame) -> Result<Vec<u64>, WorkloadOpFailure> {
    let OwnedFrame::Array(items) = reply else { return Err(classify_error_reply(reply)) };
    items.into_iter().map(|it| Ok(parse_observed_value(it)?.map_or(UNPARSABLE_VALUE, |saw| saw.value))).collect()
}

fn parse_texts(reply: OwnedFrame) -> Result<Vec<Option<String>>, WorkloadOpFailure> {
    let OwnedFrame::Array(values) = reply else { return Err(classify_error_reply(reply)) };
    let text = |value| {
        if let OwnedFrame::BulkString(bytes) = &value {
            return Ok(Some(String::from_utf8_lossy(bytes).into_owned()));
        }
        if value == OwnedFrame::Null { Ok(None) } else { Err(classify_error_reply(value)) }
    };
    values.into_iter().map(text).collect()
}

fn expect_ok(reply: OwnedFrame) -> Result<(), WorkloadOpFailure> {
    let is_ok = matches!(&reply, OwnedFrame::SimpleString(text) if text == b"OK");
    if is_ok { Ok(()) } else { Err(classify_error_reply(reply)) }
}

fn classify_error_reply(reply: OwnedFrame) -> WorkloadOpFailure {
    let OwnedFrame::Error(text) = reply else {
        return WorkloadOpFailure::new(HistoryEventType::Info, format!("strange: {reply:?}"));
    };
    let mut args = text.split(' ');
    let name = args.next().unwrap_or_default();
    if !NOT_APPLIED_PREFIXES.contains(&name) {
        return WorkloadOpFailure::new(HistoryEventType::Info, text);
    }
    // MOVED, the slot, and who leads it.
    let leader = args.nth(1).filter(|_| name == "MOVED").and_then(|it| it.parse().ok());
    let why = if name == "MOVED" { name.to_owned() } else { text.clone() };
    WorkloadOpFailure {
        leader: leader.map(LeaderHintFromReply::At),
        ..WorkloadOpFailure::new(HistoryEventType::Fail, why)
    }
}

/// Returns the item of an append, and nothing for a read.
fn item_to_append(step: &ListStep) -> String {
    if let ListStep::Append { item, .. } = step { item.to_string() } else { String::new() }
}

fn encode_list_step(key: &str, item: &str) -> String {
    if item.is_empty() { encode_command(&["LRANGE", key, "0", "-1"]) } else { encode_command(&["RPUSH", key, item]) }
}

fn encode_command(command: &[&str]) -> String {
    let args = command.iter().map(|arg| format!("${}\r\n{arg}\r\n", arg.len()));
    format!("*{}\r\n{}", command.len(), args.collect::<String>())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// What a client makes of these answers, after which the connection is closed.
    async fn increment_with_reply(reply: &'static str) -> Result<WorkloadOpSuccess, WorkloadOpFailure> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("it listens");
        let mut connection = WorkloadRedisConnection::new(address, Duration::from_secs(5));
        let serve = async {
            let (mut stream, _) = listener.accept().await.expect("somebody comes");
            stream.read_exact(&mut [0; 21]).await.expect("INCR k");
            stream.write_all(reply.as_bytes()).await.expect("it listens");
        };
        tokio::join!(connection.increment("k"), serve).0
    }

    #[tokio::test]
    async fn redis_errors_are_classified_as_fail_or_info() {
        let done = increment_with_reply(":7\r\n").await.expect("it was done");
        assert_eq!(done.payload.value, HistoryValue::One(7));
        let moved = increment_with_reply("-MOVED 7 127.0.0.1:7602\r\n").await.expect_err("elsewhere");
        let there = LeaderHintFromReply::At(([127, 0, 0, 1], 7602).into());
        assert_eq!((moved.kind, moved.leader), (HistoryEventType::Fail, Some(there)));
        for refused in ["TRYAGAIN x", "CLUSTERDOWN x", "LOADING x", "NOTAPPLIED x", "OOM x"] {
            let reply = format!("-{refused}\r\n").leak();
            let failure = increment_with_reply(reply).await.expect_err(refused);
            assert_eq!((failure.kind, &*failure.why), (HistoryEventType::Fail, refused));
        }
        for unknown in ["-UNKNOWN time is up\r\n", "-ERR x\r\n", "+OK\r\n", "!\r\n", ":7", ""] {
            assert_eq!(
                increment_with_reply(unknown).await.expect_err(unknown).kind,
                HistoryEventType::Info,
                "{unknown}"
            );
        }
        let nobody = ([127, 0, 0, 1], 1).into();
        let mut connection = WorkloadRedisConnection::new(nobody, Duration::from_secs(5));
        assert_eq!(connection.increment("k").await.expect_err("nobody").kind, HistoryEventType::Fail);
    }
}
