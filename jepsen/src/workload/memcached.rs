//! A client of memcached's text protocol, and the classification of its replies.
//!
//! | Answer | to a write | to a read |
//! |---|---|---|
//! | a value, `END`, `STORED`, `DELETED`; `NOT_FOUND` to a `delete` | ok | ok |
//! | `NOT_STORED` to an `add`; `EXISTS` or `NOT_FOUND` to a `cas` | fail | |
//! | `SERVER_ERROR` with a code that is a `fail` in [`super::redis`], or for lack of memory | fail | fail |
//! | any other error, no answer in time, a connection that broke | info | fail |
//! | no connection, so nothing was sent | fail | fail |

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use steadfast_cli::memcached_text::MemcachedTextReply;

use crate::history::{HistoryEventPayload, HistoryEventType, HistoryValue, ReadMode};
use crate::workload::redis::NOT_APPLIED_PREFIXES;
use crate::workload::reply::{ObservedValue, WorkloadOpFailure, WorkloadOpSuccess, WritePrecondition, parse_value};
use crate::workload::socket::WorkloadSocket;

#[derive(Debug)]
pub(super) struct WorkloadMemcachedConnection(WorkloadSocket);

impl WorkloadMemcachedConnection {
    pub(super) fn new(address: SocketAddr, timeout: Duration) -> Self {
        Self(WorkloadSocket::new(address, timeout))
    }

    /// Reads a value, with its CAS value as the etag.
    pub(super) async fn get(&mut self, key: &str) -> Result<WorkloadOpSuccess, WorkloadOpFailure> {
        let parse = |come: &mut Vec<u8>| {
            Ok(parse_reply(come)?.map(|reply| match reply {
                MemcachedTextReply::Value(header, value) => match header.cas.filter(|_| header.key == key.as_bytes()) {
                    Some(cas) => Ok(Some(observed_value(parse_value(value), cas.to_string()))),
                    None => Err(classify_error_reply(format!("strange: {header:?}"))),
                },
                MemcachedTextReply::Line(b"END") => Ok(None),
                MemcachedTextReply::Line(line) => Err(classify_error_reply(String::from_utf8_lossy(line).into())),
            }))
        };
        let observed = self.0.exchange(&format!("gets {key}\r\n"), parse).await??;
        let value = observed.as_ref().map_or(HistoryValue::Null, |observed| HistoryValue::One(observed.value));
        Ok(WorkloadOpSuccess { observed, ..success_with(value) })
    }

    pub(super) async fn set(
        &mut self,
        key: &str,
        value: u64,
        expected: WritePrecondition,
    ) -> Result<WorkloadOpSuccess, WorkloadOpFailure> {
        let (command, cas, refusals): (_, _, &[&str]) = match expected {
            WritePrecondition::None => ("set", String::new(), &[]),
            WritePrecondition::Absent => ("add", String::new(), &["NOT_STORED"]),
            WritePrecondition::Unchanged(saw) => {
                ("cas", format!(" {}", self.cas_value_of(key, saw).await?), &["EXISTS", "NOT_FOUND"])
            }
        };
        let text = value.to_string();
        match self.ask(&format!("{command} {key} 0 0 {}{cas}\r\n{text}\r\n", text.len())).await? {
            reply if reply == "STORED" => {
                let observed = Some(observed_value(value, String::new()));
                Ok(WorkloadOpSuccess { observed, ..success_with(HistoryValue::Null) })
            }
            reply if refusals.contains(&&*reply) => Err(WorkloadOpFailure::new(HistoryEventType::Fail, reply)),
            reply => Err(classify_error_reply(reply)),
        }
    }

    pub(super) async fn delete(&mut self, key: &str) -> Result<WorkloadOpSuccess, WorkloadOpFailure> {
        match self.ask(&format!("delete {key}\r\n")).await? {
            reply if reply == "DELETED" || reply == "NOT_FOUND" => Ok(success_with(HistoryValue::Null)),
            reply => Err(classify_error_reply(reply)),
        }
    }

    /// Adds one to the number at `key`. `incr` does not create a key, so the first increment is an `add`.
    pub(super) async fn increment(&mut self, key: &str) -> Result<WorkloadOpSuccess, WorkloadOpFailure> {
        let reply = self.ask(&format!("incr {key} 1\r\n")).await?;
        let sum = if reply == "NOT_FOUND" {
            self.set(key, 1, WritePrecondition::Absent).await.map(|_| 1)
        } else {
            reply.parse().map_err(|_no_number| classify_error_reply(reply))
        };
        Ok(success_with(HistoryValue::One(sum?)))
    }

    /// Returns the CAS value of what the client `saw`. The reply to a write has none, so a value that the client wrote
    /// itself is read first.
    async fn cas_value_of(&mut self, key: &str, saw: ObservedValue) -> Result<String, WorkloadOpFailure> {
        if !saw.etag.is_empty() {
            return Ok(saw.etag);
        }
        let read = self.get(key).await.map_err(|failure| WorkloadOpFailure { kind: HistoryEventType::Fail, ..failure });
        let same = read?.observed.filter(|now| now.value == saw.value).map(|now| now.etag);
        same.ok_or_else(|| WorkloadOpFailure::new(HistoryEventType::Fail, "the key is not as it was seen".to_owned()))
    }

    /// Sends a command whose reply is a line.
    async fn ask(&mut self, request: &str) -> Result<String, WorkloadOpFailure> {
        let parse = |come: &mut Vec<u8>| match parse_reply(come)? {
            Some(MemcachedTextReply::Line(line)) => Ok(Some(String::from_utf8_lossy(line).into_owned())),
            Some(MemcachedTextReply::Value(..)) => Err(io::ErrorKind::InvalidData.into()),
            None => Ok(None),
        };
        self.0.exchange(request, parse).await
    }
}

fn parse_reply(come: &[u8]) -> io::Result<Option<MemcachedTextReply<'_>>> {
    Ok(MemcachedTextReply::parse(come).or(Err(io::ErrorKind::InvalidData))?.map(|(reply, _)| reply))
}

fn observed_value(value: u64, etag: String) -> ObservedValue {
    ObservedValue { value, etag, revision: None }
}

fn success_with(value: HistoryValue) -> WorkloadOpSuccess {
    // Every answer is linearizable, and says no more of where it comes from.
    let payload = HistoryEventPayload { value, mode: Some(ReadMode::Linearizable), ..HistoryEventPayload::default() };
    WorkloadOpSuccess { payload, ..WorkloadOpSuccess::default() }
}

fn classify_error_reply(reply: String) -> WorkloadOpFailure {
    let is_refusal = reply.strip_prefix("SERVER_ERROR ").is_some_and(|text| {
        text.starts_with("out of memory") || NOT_APPLIED_PREFIXES.contains(&text.split(' ').next().unwrap_or_default())
    });
    WorkloadOpFailure::new(if is_refusal { HistoryEventType::Fail } else { HistoryEventType::Info }, reply)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// What a client makes of this answer to a `cas`, after which the connection is closed.
    async fn outcome_of_cas(reply: &str) -> HistoryEventType {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("it listens");
        let mut connection = WorkloadMemcachedConnection::new(address, Duration::from_secs(30));
        let serve = async {
            let (mut stream, _) = listener.accept().await.expect("somebody comes");
            let mut request = [0; 18];
            stream.read_exact(&mut request).await.expect("a request");
            assert_eq!(&request, b"cas k 0 0 1 9\r\n2\r\n");
            stream.write_all(reply.as_bytes()).await.expect("it listens");
        };
        let expected = WritePrecondition::Unchanged(observed_value(1, "9".to_owned()));
        tokio::join!(connection.set("k", 2, expected), serve).0.map_or_else(|it| it.kind, |_| HistoryEventType::Ok)
    }

    #[tokio::test]
    async fn memcached_errors_are_classified_as_fail_or_info() {
        assert_eq!(outcome_of_cas("STORED\r\n").await, HistoryEventType::Ok);
        for refused in ["EXISTS", "NOT_FOUND", "SERVER_ERROR TRYAGAIN x", "SERVER_ERROR out of memory storing object"] {
            assert_eq!(outcome_of_cas(&format!("{refused}\r\n")).await, HistoryEventType::Fail, "{refused}");
        }
        for unknown in ["SERVER_ERROR UNKNOWN x\r\n", "SERVER_ERROR x\r\n", "NOT_STORED\r\n", "STORED", ""] {
            assert_eq!(outcome_of_cas(unknown).await, HistoryEventType::Info, "{unknown}");
        }
    }
}
