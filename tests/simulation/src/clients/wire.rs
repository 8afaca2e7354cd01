//! The protocols, as a client speaks them. A request is the words of a script, and a reply a [`Value`].
//!
//! ```text
//!   Redis       SET k1 v1
//!   HTTP        PUT /v1/kv/k1?ttl=1s If-Match:"7" =v1       a body begins with `=`, or is JSON
//!               POST /v1/import {...}|{...}|                `|` ends a line of an import
//!   memcached   set k1 0 60 =v1                             the length of the value is left out
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};
use steadfast_sys::net::PeerStream;
use steadfast_testkit::resp::{RespReader, RespValue, encode_command};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::value::Value;

/// The routes whose responses do not end.
const STREAMS: [&str; 3] = ["/v1/watch", "/v1/subscribe", "/v1/observe"];

#[derive(Debug)]
pub(crate) struct Wire {
    stream: PeerStream,
    input: BytesMut,
    resp: RespReader,
    /// What RESP3 has pushed, until it is taken.
    pub(super) pushes: Vec<Value>,
}

pub(super) fn encode_redis(words: &[Bytes], out: &mut Vec<u8>) {
    out.extend(encode_command(words));
}

/// Returns the body of an HTTP request, or the value of a memcached request.
pub(crate) fn body_of(words: &[Bytes]) -> Option<Bytes> {
    let last = words.last().filter(|word| matches!(word.first(), Some(b'=' | b'{' | b'[')))?;
    Some(last.slice(usize::from(last[0] == b'=')..))
}

pub(super) fn encode_http(words: &[Bytes], token: Option<&str>, out: &mut Vec<u8>) {
    let (mut body, is_import) = (body_of(words), words[1].starts_with(b"/v1/import"));
    out.extend([&words[0][..], b" ", &words[1], b" HTTP/1.1\r\nHost: localhost\r\n"].concat());
    for header in &words[2..words.len() - usize::from(body.is_some())] {
        out.extend([&header[..], b"\r\n"].concat());
    }
    if is_import && body.as_ref().is_some_and(|lines| !lines.contains(&b'\n')) {
        body = body.map(|lines| lines.iter().map(|byte| if *byte == b'|' { b'\n' } else { *byte }).collect());
    }
    out.extend(token.iter().flat_map(|token| format!("Authorization: Bearer {token}\r\n").into_bytes()));
    let (media, body) = (if is_import { "x-ndjson" } else { "json" }, body.unwrap_or_default());
    out.extend(format!("Content-Type: application/{media}\r\nContent-Length: {}\r\n\r\n", body.len()).bytes());
    out.extend_from_slice(&body);
}

pub(super) fn encode_memcached(words: &[Bytes], out: &mut Vec<u8>) {
    let (mut line, value) = (words.to_vec(), body_of(words).filter(|_| words[words.len() - 1][0] == b'='));
    if let Some(value) = &value {
        line.pop();
        line.insert(if words[0] == "ms" { 2 } else { 4 }, value.len().to_string().into());
    }
    for part in [line.join(&b' ').into()].into_iter().chain(value) {
        out.extend([&part[..], b"\r\n"].concat());
    }
}

/// Encodes a command of the text protocol in the binary one.
pub(super) fn encode_memcached_binary(words: &[Bytes], out: &mut Vec<u8>) {
    let number = |at: usize| Value::Text(words[at].clone()).as_int().expect("it is a number").cast_unsigned();
    let four = |at: usize| number(at).to_be_bytes()[4..].to_vec();
    let (none, value) = (Bytes::new(), body_of(words).filter(|_| words[words.len() - 1][0] == b'='));
    let counter = || [&number(2).to_be_bytes()[..], &[0; 8], &[0xff; 4]].concat();
    let (opcode, extras, key) = match &words[0][..] {
        b"get" | b"gets" => (0x00, Vec::new(), &words[1]),
        b"set" | b"cas" => (0x01, [four(2), four(3)].concat(), &words[1]),
        b"add" => (0x02, [four(2), four(3)].concat(), &words[1]),
        b"replace" => (0x03, [four(2), four(3)].concat(), &words[1]),
        b"delete" => (0x04, Vec::new(), &words[1]),
        b"incr" => (0x05, counter(), &words[1]),
        b"decr" => (0x06, counter(), &words[1]),
        b"flush_all" => (0x08, four(1), &none),
        b"append" => (0x0e, Vec::new(), &words[1]),
        b"prepend" => (0x0f, Vec::new(), &words[1]),
        b"touch" => (0x1c, four(2), &words[1]),
        b"gat" | b"gats" => (0x1d, four(1), &words[2]),
        b"sasl" => (0x21, Vec::new(), &words[1]),
        name => unreachable!("the binary protocol lacks {}", name.escape_ascii()),
    };
    let body = [&extras[..], key, &value.unwrap_or_default()].concat();
    out.put_slice(&[0x80, opcode]);
    out.put_uint(key.len() as u64, 2);
    out.put_uint((extras.len() as u64) << 24, 4);
    out.put_u64((body.len() as u64) << 32);
    out.put_u64(if words[0] == "cas" { number(4) } else { 0 });
    out.put_slice(&body);
}

/// Each method returns `None` if the connection has ended.
impl Wire {
    pub(super) fn new(stream: PeerStream) -> Self {
        Self { stream, input: BytesMut::new(), resp: RespReader::accepting_resp3(), pushes: Vec::new() }
    }

    /// Reads meanwhile, since the replies to a pipeline may fill the connection.
    pub(super) async fn send(&mut self, bytes: &[u8]) -> Option<()> {
        let read = async { while let Ok(1..) = self.stream.reader.read_buf(&mut self.input).await {} };
        tokio::select! {
            biased;
            sent = self.stream.writer.write_all(bytes) => sent.ok(),
            () = read => None,
        }
    }

    async fn read_more(&mut self) -> Option<()> {
        self.input.reserve(4 << 10);
        self.stream.reader.read_buf(&mut self.input).await.ok().filter(|bytes| 0 < *bytes).map(drop)
    }

    async fn read_exactly(&mut self, bytes: usize) -> Option<Bytes> {
        while self.input.len() < bytes {
            self.read_more().await?;
        }
        Some(self.input.split_to(bytes).freeze())
    }

    /// Reads so many bytes, and the line break after them.
    async fn read_block(&mut self, bytes: usize) -> Option<Bytes> {
        let block = self.read_exactly(bytes + 2).await?;
        assert!(block.ends_with(b"\r\n"), "a block is longer than it says");
        Some(block.slice(..bytes))
    }

    async fn read_line(&mut self) -> Option<String> {
        loop {
            if let Some(end) = self.input.windows(2).position(|pair| pair == b"\r\n") {
                return Some(String::from_utf8_lossy(&self.read_block(end).await?).into_owned());
            }
            self.read_more().await?;
        }
    }

    /// Reads a reply, and keeps what is pushed before it.
    pub(super) async fn read_redis(&mut self) -> Option<Value> {
        loop {
            match self.resp.read(&mut self.input) {
                None => self.read_more().await?,
                Some(push @ RespValue::Push(_)) => self.pushes.push(push.into()),
                Some(reply) => return Some(reply.into()),
            }
        }
    }

    /// Reads the response to a request. Of a stream that does not end, it reads only the head.
    pub(super) async fn read_http(&mut self, request: &[Bytes]) -> Option<Value> {
        let mut fields = loop {
            let mut headers = [httparse::EMPTY_HEADER; 32];
            let mut head = httparse::Response::new(&mut headers);
            if let httparse::Status::Complete(bytes) = head.parse(&self.input).expect("the response is HTTP") {
                let headers = head.headers.iter().filter(|header| header.name != "date");
                let mut fields = vec![("status".to_owned(), Value::Int(head.code?.into()))];
                fields.extend(headers.map(|header| (header.name.to_ascii_lowercase(), Value::text(header.value))));
                self.input.advance(bytes);
                break fields;
            }
            self.read_more().await?;
        };
        let (head, mut body) = (Value::Fields(fields.clone()), Vec::new());
        if request[0] == "HEAD" || head.get("status") == &Value::Int(304) || is_endless(request, &head) {
            return Some(head);
        }
        if head.get("transfer-encoding") == &Value::Nil {
            body.extend(self.read_exactly(head.get("content-length").as_str().parse().unwrap_or(0)).await?);
        } else {
            while let chunk = self.read_chunk().await?
                && !chunk.is_empty()
            {
                body.extend(chunk);
            }
        }
        fields.push(("body".to_owned(), Value::Text(body.into())));
        Some(Value::Fields(fields))
    }

    /// Reads a chunk of a body. The last is empty.
    pub(super) async fn read_chunk(&mut self) -> Option<Bytes> {
        let bytes = usize::from_str_radix(&self.read_line().await?, 16).expect("a chunk begins with its length");
        self.read_block(bytes).await
    }

    /// Reads a response as a list of its lines, each a list of its words and its value. `END` is left out.
    pub(super) async fn read_memcached(&mut self) -> Option<Value> {
        let mut lines = Vec::new();
        loop {
            let line = self.read_line().await?;
            let words: Vec<_> = line.split(' ').collect();
            let mut values: Vec<_> = words.iter().map(Value::text).collect();
            match words[..] {
                ["END"] => return Some(Value::List(lines)),
                ["ERROR" | "CLIENT_ERROR" | "SERVER_ERROR", ..] => {
                    return Some(Value::error(line.split_once(' ').map_or("", |(_, why)| why)));
                }
                ["VALUE", _, _, bytes, ..] | ["VA", bytes, ..] => {
                    values.push(Value::Text(self.read_block(bytes.parse().expect("a length is a number")).await?));
                }
                _ => {}
            }
            lines.push(Value::List(values));
            if !matches!(words[0], "VALUE" | "STAT") {
                return Some(Value::List(lines));
            }
        }
    }

    /// Reads a response of the binary protocol, and returns what the text protocol would have.
    pub(super) async fn read_memcached_binary(&mut self, request: &[Bytes]) -> Option<Value> {
        let head = self.read_exactly(24).await?;
        let (status, cas) = ((&head[6..]).get_u16(), (&head[16..]).get_u64());
        let mut extras = self.read_exactly((&head[8..]).get_u32() as usize).await?;
        let mut value = extras.split_off(head[4].into());
        let word = match (status, &request[0][..]) {
            (0, b"get" | b"gets" | b"gat" | b"gats") => {
                let key = Value::Text(request[request.len() - 1].clone());
                let [flags, cas] = [extras.get_u32().into(), cas].map(|it: u64| Value::text(it.to_string()));
                let line = vec![Value::text("VALUE"), key, flags, Value::Any, cas, Value::Text(value)];
                return Some(Value::List(vec![Value::List(line)]));
            }
            (1, b"get" | b"gets" | b"gat" | b"gats") => return Some(Value::List(Vec::new())),
            (0, b"incr" | b"decr") => &value.get_u64().to_string(),
            (0, b"delete") => "DELETED",
            (0, b"touch") => "TOUCHED",
            (0, b"flush_all") => "OK",
            (0, _) => "STORED",
            (5, _) | (2, b"add") | (1, b"replace") => "NOT_STORED",
            (1, _) => "NOT_FOUND",
            (2, _) => "EXISTS",
            (6, _) => return Some(Value::error("cannot increment or decrement non-numeric value")),
            (0x82, _) => return Some(Value::error("out of memory storing object")),
            (0x03, _) => return Some(Value::error("object too large for cache")),
            (0x20, _) => return Some(Value::error("NOPERM")),
            _ => return Some(Value::error(&String::from_utf8_lossy(&value))),
        };
        Some(Value::List(vec![Value::List(vec![Value::text(word)])]))
    }
}

/// Whether the body of this response does not end.
pub(super) fn is_endless(request: &[Bytes], response: &Value) -> bool {
    response.get("status") == &Value::Int(200) && STREAMS.iter().any(|path| request[1].starts_with(path.as_bytes()))
}

impl From<RespValue> for Value {
    fn from(reply: RespValue) -> Self {
        match reply {
            RespValue::Nil => Self::Nil,
            RespValue::Integer(number) => Self::Int(number),
            RespValue::Text(text) => Self::Text(text),
            RespValue::Error(text) => Self::error(&text),
            RespValue::List(items) | RespValue::Push(items) => Self::List(items.into_iter().map(Self::from).collect()),
        }
    }
}
