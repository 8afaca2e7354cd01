//! Sends a batch of requests over several connections, and judges the replies.
//!
//! All requests for a key take the same connection, so they keep their order. Sockets do not block, because a server
//! stops reading from a client that does not read its replies.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::time::Duration;

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use steadfast_cli::memcached_text::MemcachedTextReply;

use super::request::{CacheOperation, CacheRequest, ValueNoise, index_among};
use crate::wire::redis::{self, BorrowedRedisReply};
use crate::wire::{LoadProtocol, LoadRequestFailure, MalformedResponse};

const CONNECTIONS: usize = 16;
const READ_BYTES_MAX: usize = 256 << 10;
/// This is longer than a node ever waits for a quorum.
const SILENCE_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CacheVerdict {
    /// A read found this many bytes, which belong to its key.
    Hit(usize),
    WrongValue,
    Miss,
    Stored,
    /// A write that stores no value has ended, or the condition of a write did not hold.
    NotStored,
    Failed(Box<LoadRequestFailure>),
}

#[derive(Debug)]
pub(super) struct CachePipelines<'a> {
    noise: &'a ValueNoise,
    speaks_memcached: bool,
    poll: Poll,
    connections: Vec<PipelinedConnection>,
    chunk: Vec<u8>,
}

#[derive(Debug)]
struct PipelinedConnection {
    stream: TcpStream,
    output: Vec<u8>,
    sent_bytes: usize,
    input: Vec<u8>,
    /// The positions in the batch of the requests that await a reply.
    awaited: VecDeque<usize>,
}

impl<'a> CachePipelines<'a> {
    pub(super) fn connect(address: SocketAddr, protocol: LoadProtocol, noise: &'a ValueNoise) -> io::Result<Self> {
        let poll = Poll::new()?;
        let connect = |at| {
            let stream = std::net::TcpStream::connect(address)?;
            stream.set_nodelay(true)?;
            stream.set_nonblocking(true)?;
            let mut stream = TcpStream::from_std(stream);
            poll.registry().register(&mut stream, Token(at), Interest::READABLE | Interest::WRITABLE)?;
            let awaited = VecDeque::new();
            Ok(PipelinedConnection { stream, output: Vec::new(), sent_bytes: 0, input: Vec::new(), awaited })
        };
        let connections = (0..CONNECTIONS).map(connect).collect::<io::Result<_>>()?;
        let speaks_memcached = protocol == LoadProtocol::Memcached;
        Ok(Self { noise, speaks_memcached, poll, connections, chunk: vec![0; READ_BYTES_MAX] })
    }

    /// Returns a verdict for each request, in the order of the requests.
    pub(super) fn exchange(&mut self, batch: &[CacheRequest]) -> io::Result<Vec<CacheVerdict>> {
        for (at, request) in batch.iter().enumerate() {
            let connection = &mut self.connections[index_among(request.key, CONNECTIONS)];
            if self.speaks_memcached {
                request.encode_for_memcached(self.noise, &mut connection.output);
            } else {
                request.encode_for_redis(self.noise, &mut connection.output);
            }
            connection.awaited.push_back(at);
        }
        self.connections.iter_mut().try_for_each(PipelinedConnection::send)?;
        let mut verdicts = vec![CacheVerdict::Miss; batch.len()];
        let mut events = Events::with_capacity(CONNECTIONS);
        let judge = if self.speaks_memcached { judge_memcached_reply } else { judge_redis_reply };
        while self.connections.iter().any(|connection| !connection.awaited.is_empty()) {
            match self.poll.poll(&mut events, Some(SILENCE_MAX)) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                polled => polled?,
            }
            if events.is_empty() {
                return Err(io::Error::other(format!("it sent nothing for {} s", SILENCE_MAX.as_secs())));
            }
            for event in &events {
                let connection = &mut self.connections[event.token().0];
                connection.send()?;
                connection.receive(&mut self.chunk)?;
                let mut used_bytes = 0;
                while let Some(&at) = connection.awaited.front() {
                    let judged = judge(&connection.input[used_bytes..], &batch[at], self.noise);
                    let Some((verdict, bytes)) = judged.map_err(|error| io::Error::other(error.0))? else { break };
                    verdicts[at] = verdict;
                    used_bytes += bytes;
                    connection.awaited.pop_front();
                }
                connection.input.drain(..used_bytes);
            }
        }
        Ok(verdicts)
    }
}

impl PipelinedConnection {
    fn send(&mut self) -> io::Result<()> {
        while self.sent_bytes < self.output.len() {
            match self.stream.write(&self.output[self.sent_bytes..]) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                written => self.sent_bytes += written?,
            }
        }
        self.output.clear();
        self.sent_bytes = 0;
        Ok(())
    }

    fn receive(&mut self, chunk: &mut [u8]) -> io::Result<()> {
        loop {
            match self.stream.read(chunk) {
                Ok(0) => return Err(io::Error::other("it closed a connection")),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                read => self.input.extend_from_slice(&chunk[..read?]),
            }
        }
    }
}

/// A verdict and the length of its reply, or `None` if the reply is incomplete.
type JudgedCacheReply = Result<Option<(CacheVerdict, usize)>, MalformedResponse>;

fn judge_redis_reply(bytes: &[u8], request: &CacheRequest, noise: &ValueNoise) -> JudgedCacheReply {
    use CacheOperation::{Add, Delete, Expire, Get, Replace, Set, SetHash};
    let Some((reply, length)) = redis::parse_reply(bytes, 0)? else { return Ok(None) };
    let verdict = match (reply, request.operation) {
        (BorrowedRedisReply::Bulk(Some(value)), Get) => judge_value(value, request, noise),
        (BorrowedRedisReply::Bulk(None), Get) => CacheVerdict::Miss,
        (BorrowedRedisReply::Simple(b"OK"), Set | Add | Replace) | (BorrowedRedisReply::Integer(_), SetHash) => {
            CacheVerdict::Stored
        }
        (BorrowedRedisReply::Bulk(None), Add | Replace) | (BorrowedRedisReply::Integer(_), Delete | Expire) => {
            CacheVerdict::NotStored
        }
        (BorrowedRedisReply::Error(text), _) => judge_error(text),
        _ => judge_unexpected(&bytes[..length]),
    };
    Ok(Some((verdict, length)))
}

fn judge_memcached_reply(bytes: &[u8], request: &CacheRequest, noise: &ValueNoise) -> JudgedCacheReply {
    use CacheOperation::{Add, Delete, Get, Replace, Set};
    let parsed = MemcachedTextReply::parse(bytes).map_err(|error| MalformedResponse(error.to_string()))?;
    let Some((reply, length)) = parsed else { return Ok(None) };
    let verdict = match (reply, request.operation) {
        (MemcachedTextReply::Value(_, value), Get) => judge_value(value, request, noise),
        (MemcachedTextReply::Line(b"END"), Get) => CacheVerdict::Miss,
        (MemcachedTextReply::Line(b"STORED"), Set | Add | Replace) => CacheVerdict::Stored,
        (MemcachedTextReply::Line(b"NOT_STORED"), Add | Replace)
        | (MemcachedTextReply::Line(b"DELETED" | b"NOT_FOUND"), Delete) => CacheVerdict::NotStored,
        (MemcachedTextReply::Line(line), _) if line.starts_with(b"SERVER_ERROR ") => judge_error(line),
        _ => judge_unexpected(&bytes[..length]),
    };
    Ok(Some((verdict, length)))
}

fn judge_value(value: &[u8], request: &CacheRequest, noise: &ValueNoise) -> CacheVerdict {
    if noise.is_value_of(request.key, value) { CacheVerdict::Hit(value.len()) } else { CacheVerdict::WrongValue }
}

fn judge_error(text: &[u8]) -> CacheVerdict {
    let text = String::from_utf8_lossy(text);
    CacheVerdict::Failed(Box::new(LoadRequestFailure::new(text.split(' ').next().unwrap_or_default(), &*text)))
}

fn judge_unexpected(reply: &[u8]) -> CacheVerdict {
    let start = String::from_utf8_lossy(&reply[..reply.len().min(40)]);
    CacheVerdict::Failed(Box::new(LoadRequestFailure::new("an unexpected reply", start)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_values_and_errors_are_neither_hits_nor_misses() {
        let noise = ValueNoise::new();
        let get = CacheRequest { operation: CacheOperation::Get, key: 7, key_bytes: 20, value_bytes: 4, ttl_s: 0 };
        let redis = |bytes: &[u8]| judge_redis_reply(bytes, &get, &noise).unwrap().map(|it| it.0);
        let memcached = |bytes: &[u8]| judge_memcached_reply(bytes, &get, &noise).unwrap().map(|it| it.0);
        assert_eq!(redis(&[b"$4\r\n", noise.value(7, 4), b"\r\n"].concat()), Some(CacheVerdict::Hit(4)));
        assert_eq!(redis(b"$4\r\nabcd\r\n"), Some(CacheVerdict::WrongValue));
        assert_eq!(memcached(b"VALUE k 0 4\r\nabcd\r\nEND\r\n"), Some(CacheVerdict::WrongValue));
        assert_eq!([redis(b"$-1\r\n"), memcached(b"END\r\n")], [Some(CacheVerdict::Miss), Some(CacheVerdict::Miss)]);
        assert_eq!(redis(b"$4\r\nab"), None);
        for verdict in [redis(b"-OOM full\r\n"), redis(b"+OK\r\n"), memcached(b"SERVER_ERROR full\r\n")] {
            assert!(matches!(verdict, Some(CacheVerdict::Failed(_))), "{verdict:?}");
        }
    }
}
