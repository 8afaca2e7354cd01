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
//! The errors are those of `docs/redis.md`. A connection is closed after a timeout, because a late
//! reply would be matched to the wrong command.

#![expect(clippy::result_large_err, reason = "there are few, and each ends an operation")]

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use redis_protocol::resp2::decode::decode;
use redis_protocol::resp2::types::OwnedFrame;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use crate::history::{Answer, Kind, Mode, Value};
use crate::workload::reply::{Expected, FOREIGN, Failure, Leader, Reply, SeenValue, number};

const NOT_APPLIED: [&str; 6] = ["MOVED", "TRYAGAIN", "CLUSTERDOWN", "LOADING", "NOTAPPLIED", "OOM"];
/// How long a pop blocks, in seconds: well within the shortest timeout of a client.
const BLOCK_SECONDS: &str = "0.05";

/// A connection to one node, made when it is needed.
#[derive(Debug)]
pub(super) struct Connection {
    address: SocketAddr,
    /// How long commands that are sent together may take.
    timeout: Duration,
    stream: Option<TcpStream>,
    /// How many transactions it has tried.
    transactions: u64,
}

impl Connection {
    pub(super) fn new(address: SocketAddr, timeout: Duration) -> Self {
        Self { address, timeout, stream: None, transactions: 0 }
    }

    pub(super) async fn get(&mut self, key: &str) -> Result<Reply, Failure> {
        let [value] = self.ask([&["GET", key]]).await?;
        let saw = seen_value(value)?;
        let value = saw.as_ref().map_or(Value::Null, |saw| Value::One(saw.value));
        Ok(Reply { saw, ..self.reply(value) })
    }

    /// Reads keys, which may be of several shards.
    pub(super) async fn get_all(&mut self, keys: &[String]) -> Result<Vec<Option<u64>>, Failure> {
        let command: Vec<&str> =
            std::iter::once("MGET").chain(keys.iter().map(String::as_str)).collect();
        let [values] = self.ask([&command]).await?;
        let OwnedFrame::Array(values) = values else { return Err(classify(values)) };
        let saw = values.into_iter().map(|value| Ok(seen_value(value)?.map(|saw| saw.value)));
        saw.collect()
    }

    pub(super) async fn set(
        &mut self,
        key: &str,
        value: u64,
        expected: Expected,
    ) -> Result<Reply, Failure> {
        let text = value.to_string();
        let [done] = match expected {
            Expected::Anything => self.ask([&["SET", key, &text]]).await?,
            Expected::Absent => self.ask([&["SET", key, &text, "NX"]]).await?,
            Expected::Seen(saw) => {
                self.watch(key, saw.value).await?;
                [self.exec(&["SET", key, &text]).await?]
            }
        };
        if done == OwnedFrame::Null {
            return Err(Failure::new(Kind::Fail, "there is such a key".to_owned()));
        }
        expect_ok(done)?;
        let saw = Some(SeenValue { value, etag: String::new(), revision: None });
        Ok(Reply { saw, ..self.reply(Value::Null) })
    }

    pub(super) async fn delete(&mut self, key: &str) -> Result<Reply, Failure> {
        let [count] = self.ask([&["DEL", key]]).await?;
        let OwnedFrame::Integer(0 | 1) = count else { return Err(classify(count)) };
        Ok(self.reply(Value::Null))
    }

    /// Adds one to a number: by itself and in a transaction, in turn.
    pub(super) async fn increment(&mut self, key: &str) -> Result<Reply, Failure> {
        self.transactions += 1;
        let sum = if self.transactions.is_multiple_of(2) {
            self.exec(&["INCR", key]).await?
        } else {
            let [sum] = self.ask([&["INCR", key]]).await?;
            sum
        };
        let OwnedFrame::Integer(sum) = sum else { return Err(classify(sum)) };
        Ok(self.reply(Value::One(u64::try_from(sum).unwrap_or(FOREIGN))))
    }

    /// Appends an item to a list, and returns its length.
    pub(super) async fn push(&mut self, key: &str, item: u64) -> Result<Reply, Failure> {
        let [len] = self.ask([&["RPUSH", key, &item.to_string()]]).await?;
        let OwnedFrame::Integer(len) = len else { return Err(classify(len)) };
        Ok(self.reply(Value::One(u64::try_from(len).unwrap_or(FOREIGN))))
    }

    pub(super) async fn range(&mut self, key: &str) -> Result<Reply, Failure> {
        let [items] = self.ask([&["LRANGE", key, "0", "-1"]]).await?;
        let OwnedFrame::Array(items) = items else { return Err(classify(items)) };
        let items =
            items.into_iter().map(|it| Ok(seen_value(it)?.map_or(FOREIGN, |saw| saw.value)));
        Ok(self.reply(Value::Many(items.collect::<Result<_, Failure>>()?)))
    }

    pub(super) async fn pop(&mut self, key: &str) -> Result<Reply, Failure> {
        let [item] = self.ask([&["LPOP", key]]).await?;
        self.popped(item)
    }

    /// The same, waiting for one. A timeout says that nothing was taken, not that the list was empty.
    pub(super) async fn blocking_pop(&mut self, key: &str) -> Result<Reply, Failure> {
        match self.ask([&["BLPOP", key, BLOCK_SECONDS]]).await? {
            [OwnedFrame::Array(mut pair)] if pair.len() == 2 => self.popped(pair.remove(1)),
            [OwnedFrame::Null] => {
                let leader = Some(Leader::At(self.address));
                Err(Failure { leader, ..Failure::new(Kind::Fail, "no item came".to_owned()) })
            }
            [other] => Err(classify(other)),
        }
    }

    fn popped(&self, item: OwnedFrame) -> Result<Reply, Failure> {
        Ok(self.reply(seen_value(item)?.map_or(Value::Null, |saw| Value::One(saw.value))))
    }

    /// Watches the key for the next transaction and verifies that it is unchanged. This never
    /// writes.
    async fn watch(&mut self, key: &str, expected: u64) -> Result<(), Failure> {
        let refused = |failure| Failure { kind: Kind::Fail, ..failure };
        let asked = self.ask([&["UNWATCH"], &["WATCH", key], &["GET", key]]).await;
        let [_, watched, value] = asked.map_err(refused)?;
        expect_ok(watched).map_err(refused)?;
        match seen_value(value).map_err(refused)? {
            Some(saw) if saw.value == expected => Ok(()),
            _ => Err(Failure::new(Kind::Fail, "the key is not as it was seen".to_owned())),
        }
    }

    /// Executes one command in a transaction, and returns its answer.
    async fn exec(&mut self, command: &[&str]) -> Result<OwnedFrame, Failure> {
        match self.ask([&["MULTI"], command, &["EXEC"]]).await? {
            [.., OwnedFrame::Array(mut answers)] if answers.len() == 1 => Ok(answers.remove(0)),
            [.., OwnedFrame::Null] => {
                Err(Failure::new(Kind::Fail, "the key has changed since it was watched".to_owned()))
            }
            [.., other] => Err(classify(other)),
        }
    }

    /// Sends commands together, and returns the answer to each.
    async fn ask<const COUNT: usize>(
        &mut self,
        commands: [&[&str]; COUNT],
    ) -> Result<[OwnedFrame; COUNT], Failure> {
        let deadline = Instant::now() + self.timeout;
        let mut stream = match self.stream.take().filter(is_open) {
            Some(stream) => stream,
            None => match timeout_at(deadline, TcpStream::connect(self.address)).await {
                Ok(Ok(stream)) => stream,
                Ok(Err(error)) => {
                    return Err(Failure::new(Kind::Fail, format!("not sent: {}", error.kind())));
                }
                Err(_) => return Err(Failure::new(Kind::Fail, "not sent: timeout".to_owned())),
            },
        };
        let request: String = commands.into_iter().map(encode).collect();
        let why = match timeout_at(deadline, exchange(&mut stream, &request, COUNT)).await {
            Ok(Ok(answers)) => {
                self.stream = Some(stream);
                return Ok(answers.try_into().expect("there are as many as commands"));
            }
            Ok(Err(error)) => error.kind().to_string(),
            Err(_) => "timeout".to_owned(),
        };
        Err(Failure::new(Kind::Info, format!("no answer: {why}")))
    }

    fn reply(&self, value: Value) -> Reply {
        // Every answer is linearizable, and says no more of where it comes from.
        let answer = Answer { value, mode: Some(Mode::Linearizable), ..Answer::default() };
        Reply { answer, leader: Some(Leader::At(self.address)), saw: None }
    }
}

/// Parses a value; foreign data becomes one that nobody wrote.
fn seen_value(reply: OwnedFrame) -> Result<Option<SeenValue>, Failure> {
    if let OwnedFrame::BulkString(bytes) = &reply {
        return Ok(Some(SeenValue { value: number(bytes), etag: String::new(), revision: None }));
    }
    if reply == OwnedFrame::Null { Ok(None) } else { Err(classify(reply)) }
}

fn expect_ok(reply: OwnedFrame) -> Result<(), Failure> {
    let is_ok = matches!(&reply, OwnedFrame::SimpleString(text) if text == b"OK");
    if is_ok { Ok(()) } else { Err(classify(reply)) }
}

fn classify(reply: OwnedFrame) -> Failure {
    let OwnedFrame::Error(text) = reply else {
        return Failure::new(Kind::Info, format!("strange: {reply:?}"));
    };
    let mut words = text.split(' ');
    let name = words.next().unwrap_or_default();
    if !NOT_APPLIED.contains(&name) {
        return Failure::new(Kind::Info, text);
    }
    // MOVED, the slot, and who leads it.
    let leader = words.nth(1).filter(|_| name == "MOVED").and_then(|it| it.parse().ok());
    let why = if name == "MOVED" { name.to_owned() } else { text.clone() };
    Failure { leader: leader.map(Leader::At), ..Failure::new(Kind::Fail, why) }
}

/// Returns whether an idle connection is still open. A request on a closed one would be needlessly
/// indeterminate.
fn is_open(stream: &TcpStream) -> bool {
    matches!(stream.try_read(&mut [0]), Err(error) if error.kind() == io::ErrorKind::WouldBlock)
}

fn encode(command: &[&str]) -> String {
    let words = command.iter().map(|word| format!("${}\r\n{word}\r\n", word.len()));
    format!("*{}\r\n{}", command.len(), words.collect::<String>())
}

async fn exchange(
    stream: &mut TcpStream,
    request: &str,
    count: usize,
) -> io::Result<Vec<OwnedFrame>> {
    stream.set_nodelay(true)?;
    stream.write_all(request.as_bytes()).await?;
    let (mut come, mut answers) = (Vec::new(), Vec::new());
    while answers.len() < count {
        let decoded = decode(&come).or(Err(io::ErrorKind::InvalidData))?;
        if let Some((answer, bytes)) = decoded {
            come.drain(..bytes);
            answers.push(answer);
        } else if stream.read_buf(&mut come).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(answers)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// What a client makes of these answers, after which the connection is closed.
    async fn increment(answer: &'static str) -> Result<Reply, Failure> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("it listens");
        let mut connection = Connection::new(address, Duration::from_secs(5));
        let serve = async {
            let (mut stream, _) = listener.accept().await.expect("somebody comes");
            stream.read_exact(&mut [0; 21]).await.expect("INCR k");
            stream.write_all(answer.as_bytes()).await.expect("it listens");
        };
        tokio::join!(connection.increment("k"), serve).0
    }

    #[tokio::test]
    async fn errors_are_classified_as_fail_or_info() {
        let done = increment(":7\r\n").await.expect("it was done");
        assert_eq!(done.answer.value, Value::One(7));
        let moved = increment("-MOVED 7 127.0.0.1:7602\r\n").await.expect_err("elsewhere");
        let there = Leader::At(([127, 0, 0, 1], 7602).into());
        assert_eq!((moved.kind, moved.leader), (Kind::Fail, Some(there)));
        for refused in ["TRYAGAIN x", "CLUSTERDOWN x", "LOADING x", "NOTAPPLIED x", "OOM x"] {
            let answer = format!("-{refused}\r\n").leak();
            let failure = increment(answer).await.expect_err(refused);
            assert_eq!((failure.kind, &*failure.why), (Kind::Fail, refused));
        }
        for unknown in ["-UNKNOWN time is up\r\n", "-ERR x\r\n", "+OK\r\n", "!\r\n", ":7", ""] {
            assert_eq!(increment(unknown).await.expect_err(unknown).kind, Kind::Info, "{unknown}");
        }
        let nobody = ([127, 0, 0, 1], 1).into();
        let mut connection = Connection::new(nobody, Duration::from_secs(5));
        assert_eq!(connection.increment("k").await.expect_err("nobody").kind, Kind::Fail);
    }
}
