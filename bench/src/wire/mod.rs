//! Request templates and minimal response validation.
//!
//! ```text
//!   http    our own API: PUT and GET /v1/kv/{key}
//!   etcd    the JSON gateway of etcd: /v3/kv/put and /v3/kv/range
//!   redis   SET and GET, and WAIT behind writes if asked
//! ```
//!
//! A request is copied from a template, then its key and the start of its value are overwritten. A
//! key's value is its ten digits followed by fixed filler, so a truncated value or one of another
//! key is detected.

use std::sync::Arc;
use std::time::Duration;

use crate::keys::{self, DIGITS, Digits};

pub(crate) mod etcd;
pub(crate) mod http;
pub(crate) mod redis;

/// Bytes beside the value that an answer may have at most.
const ANSWER_REST_BYTES_MAX: usize = 1 << 20;

/// What a server speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Protocol {
    /// The HTTP API of steadfast
    Http,
    /// The JSON gateway of etcd
    Etcd,
    /// The Redis protocol, for steadfast, Redis or any compatible server
    Redis,
}

/// What shapes all requests of a load.
#[derive(Clone, Debug)]
pub(crate) struct Shape {
    pub(crate) protocol: Protocol,
    pub(crate) value_bytes: usize,
    pub(crate) ttl: Option<Duration>,
    /// The Redis command that writes in the place of SET, see [`redis::template`]. It must answer with a number.
    pub(crate) command: Option<&'static [&'static str]>,
    pub(crate) token: Option<Arc<str>>,
    /// How many replicas must have a write, by Redis's WAIT, until it counts as done.
    pub(crate) replicas: u32,
    /// How long to wait for them.
    pub(crate) timeout: Duration,
}

/// The prepared requests to one server.
#[derive(Clone, Debug)]
pub(crate) struct Wire {
    protocol: Protocol,
    put: Template,
    get: Template,
    /// What comes first on a connection, and is answered once. May be empty.
    pub(crate) greeting: Vec<u8>,
    /// What follows a batch that writes, and is answered once. May be empty.
    pub(crate) wait: Vec<u8>,
    replicas: u64,
    /// Whether writes are another command than SET.
    has_command: bool,
    value: Value,
}

/// A request with holes.
#[derive(Clone, Debug)]
struct Template {
    bytes: Vec<u8>,
    key_at: usize,
    /// Where the value begins; the end of the request if it has none.
    value_at: usize,
}

/// What is stored under keys: digits, then letters. All are alike but for the digits.
#[derive(Clone, Debug)]
struct Value {
    /// As it is sent, with room for the digits at its beginning.
    sent: Vec<u8>,
    /// The letters between the digits and the next whole number of three bytes, for base64.
    joint: [u8; 2],
    /// Whether it is sent as base64.
    is_encoded: bool,
    bytes: usize,
}

/// The expected response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asked {
    Greeting,
    Write,
    /// The value of this key.
    Read(Digits),
    /// How many replicas have the writes before.
    Wait,
}

/// What a server said to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Right,
    Absent,
    Wrong(Wrong),
}

/// An answer that is not the right one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Wrong {
    /// The kind, by which it is counted.
    pub(crate) kind: String,
    /// The words of the server this time.
    pub(crate) example: String,
}

/// The first answer among received bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    pub(crate) length: usize,
    pub(crate) verdict: Verdict,
    /// The server will close the connection.
    pub(crate) closes: bool,
}

/// What was received is no answer in this protocol, so nothing behind it can be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Garbage(pub(crate) String);

impl Wrong {
    pub(crate) fn new(kind: impl Into<String>, example: impl Into<String>) -> Self {
        Self { kind: kind.into(), example: example.into() }
    }
}

impl Wire {
    /// Prepares the requests to `host`.
    pub(crate) fn new(shape: &Shape, host: &str) -> Self {
        let value = Value::new(shape.value_bytes, shape.protocol == Protocol::Etcd);
        let token = shape.token.as_deref();
        let (put, get) = match shape.protocol {
            Protocol::Http => http::requests(host, token, shape.ttl, &value.sent),
            Protocol::Etcd => etcd::requests(host, token, &value.sent),
            Protocol::Redis => redis::requests(shape.ttl, &value.sent),
        };
        let put = shape.command.map_or(put, |words| redis::template(words, &value.sent));
        let speaks_redis = shape.protocol == Protocol::Redis;
        let greeting = token.filter(|_| speaks_redis).map(redis::auth).unwrap_or_default();
        let waits = speaks_redis && 0 < shape.replicas;
        let wait = if waits { redis::wait(shape.replicas, shape.timeout) } else { Vec::new() };
        let replicas = u64::from(shape.replicas);
        Self {
            protocol: shape.protocol,
            put,
            get,
            greeting,
            wait,
            replicas,
            has_command: shape.command.is_some(),
            value,
        }
    }

    /// Appends the request to write or to read a key.
    pub(crate) fn ask(&self, out: &mut Vec<u8>, digits: &Digits, writes: bool) {
        let template = if writes { &self.put } else { &self.get };
        let start = out.len();
        out.extend_from_slice(&template.bytes);
        let request = &mut out[start..];
        if self.protocol == Protocol::Etcd {
            let key = etcd::encoded(digits);
            request[template.key_at..][..key.len()].copy_from_slice(&key);
        } else {
            request[template.key_at..][..DIGITS].copy_from_slice(digits);
        }
        if writes && template.value_at < request.len() {
            // To add a member that is there already would be no write.
            let digits = if self.has_command { keys::digits(rand::random()) } else { *digits };
            let (head, length) = self.value.head(&digits);
            request[template.value_at..][..length].copy_from_slice(&head[..length]);
        }
    }

    /// Reads the first answer among `bytes`. `None`: it is not whole yet.
    pub(crate) fn answer(&self, bytes: &[u8], asked: Asked) -> Result<Option<Answer>, Garbage> {
        let is_value = |body: &[u8], key: &Digits| self.value.is(body, key);
        let answer = match self.protocol {
            Protocol::Http => http::answer(bytes, asked, is_value),
            Protocol::Etcd => etcd::answer(bytes, asked, is_value),
            Protocol::Redis => redis::answer(bytes, asked, self),
        }?;
        if answer.is_none() && self.value.sent.len() + ANSWER_REST_BYTES_MAX < bytes.len() {
            return Err(Garbage("an oversized response".to_owned()));
        }
        Ok(answer)
    }
}

impl Value {
    fn new(bytes: usize, is_encoded: bool) -> Self {
        // Any varied filler will do; it must not compress trivially.
        let letters = b"steadfast0bench1measures2what3servers4do5".iter().copied().cycle();
        let plain: Vec<u8> = letters.take(bytes).collect();
        let joint = [DIGITS, DIGITS + 1].map(|at| plain.get(at).copied().unwrap_or_default());
        let sent = if is_encoded { etcd::encode(&plain) } else { plain };
        Self { sent, joint, is_encoded, bytes }
    }

    /// Returns how the value of a key begins as it is sent, and how much of that there is.
    fn head(&self, digits: &Digits) -> ([u8; 16], usize) {
        let mut plain = [0; DIGITS + 2];
        plain[..DIGITS].copy_from_slice(digits);
        plain[DIGITS..].copy_from_slice(&self.joint);
        let plain = &plain[..self.bytes.min(DIGITS + 2)];
        let mut head = [0; 16];
        if self.is_encoded {
            let length = etcd::encode_into(plain, &mut head);
            return (head, length);
        }
        head[..plain.len()].copy_from_slice(plain);
        (head, plain.len())
    }

    /// Whether this is the value of the key, as it is sent.
    fn is(&self, body: &[u8], digits: &Digits) -> bool {
        let (head, length) = self.head(digits);
        body.len() == self.sent.len()
            && body[..length] == head[..length]
            && body[length..] == self.sent[length..]
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::keys::digits;

    const ALL: [Protocol; 3] = [Protocol::Http, Protocol::Etcd, Protocol::Redis];

    fn wire(protocol: Protocol, value_bytes: usize) -> Wire {
        let timeout = Duration::from_secs(1);
        let ttl = None;
        let shape =
            Shape { protocol, value_bytes, ttl, command: None, token: None, replicas: 1, timeout };
        Wire::new(&shape, "h:1")
    }

    fn asked(wire: &Wire, number: u64, writes: bool) -> String {
        let mut out = Vec::new();
        wire.ask(&mut out, &digits(number), writes);
        String::from_utf8(out).expect("text")
    }

    /// An answer with this value as it is sent, or without one.
    fn found(protocol: Protocol, value: Option<&str>) -> String {
        match (protocol, value) {
            (Protocol::Http, Some(value)) => {
                format!(
                    "HTTP/1.1 200 OK\r\nETag: \"1\"\r\nContent-Length: {}\r\n\r\n{value}",
                    value.len()
                )
            }
            (Protocol::Http, None) => {
                let body = r#"{"code":"key-not-found","detail":"there is no such key"}"#;
                format!("HTTP/1.1 404 Not Found\r\ncontent-length: {}\r\n\r\n{body}", body.len())
            }
            (Protocol::Etcd, value) => {
                let kvs =
                    value.map(|it| format!(r#","kvs":[{{"key":"x","value":"{it}"}}],"count":"1""#));
                let body = format!(r#"{{"header":{{"revision":"5"}}{}}}"#, kvs.unwrap_or_default());
                let (first, second) = body.split_at(7);
                let (a, b) = (first.len(), second.len());
                format!(
                    "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{a:x}\r\n{first}\r\n{b:X};x=y\r\n{second}\r\n0\r\n\r\n"
                )
            }
            (Protocol::Redis, Some(value)) => format!("${}\r\n{value}\r\n", value.len()),
            (Protocol::Redis, None) => "$-1\r\n".to_owned(),
        }
    }

    /// The value in a request that writes it.
    fn sent(wire: &Wire, number: u64) -> String {
        let request = asked(wire, number, true);
        request[wire.put.value_at..][..wire.value.sent.len()].to_owned()
    }

    #[test]
    fn requests_are_what_the_servers_document() {
        let http = wire(Protocol::Http, 12);
        let put = "PUT /v1/kv/bench:0000000042 HTTP/1.1\r\nHost: h:1\r\nContent-Length: 12\r\n\r\n0000000042be";
        assert_eq!(asked(&http, 42, true), put);
        let get = "GET /v1/kv/bench:0000000042 HTTP/1.1\r\nHost: h:1\r\n\r\n";
        assert_eq!(asked(&http, 42, false), get);
        let redis = wire(Protocol::Redis, 12);
        let set = "*3\r\n$3\r\nSET\r\n$16\r\nbench:0000000042\r\n$12\r\n0000000042be\r\n";
        assert_eq!(asked(&redis, 42, true), set);
        assert_eq!(asked(&redis, 42, false), "*2\r\n$3\r\nGET\r\n$16\r\nbench:0000000042\r\n");
        assert_eq!(redis.wait, b"*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$4\r\n1000\r\n");
    }

    #[test]
    fn etcd_requests_are_json_with_base64() {
        for value_bytes in [1, 9, 11, 12, 13, 256] {
            let wire = wire(Protocol::Etcd, value_bytes);
            let request = asked(&wire, 1_234_567_890, true);
            let (head, body) = request.split_once("\r\n\r\n").expect("a body");
            assert!(head.ends_with(&format!("Content-Length: {}", body.len())), "{head}");
            let body: serde_json::Value = serde_json::from_str(body).expect("JSON");
            let plain = |name: &str| {
                let text = body[name].as_str().expect("text");
                use base64::Engine;
                let bytes = base64::engine::general_purpose::STANDARD.decode(text);
                String::from_utf8(bytes.expect("base64")).expect("text")
            };
            assert_eq!(plain("key"), "bench:1234567890");
            assert_eq!(plain("value").len(), value_bytes);
            assert!(plain("value").starts_with(&"1234567890"[..value_bytes.min(10)]));
        }
    }

    #[test]
    fn a_time_to_live_and_a_token_go_with_requests() {
        let (ttl, timeout) = (Some(Duration::from_secs(60)), Duration::from_secs(1));
        let shape = |protocol| Shape {
            command: None,
            protocol,
            value_bytes: 1,
            ttl,
            token: Some("secret".into()),
            replicas: 0,
            timeout,
        };
        let http = Wire::new(&shape(Protocol::Http), "h:1");
        let put = asked(&http, 1, true);
        assert!(put.starts_with("PUT /v1/kv/bench:0000000001?ttl=60000ms HTTP/1.1\r\n"), "{put}");
        assert!(put.contains("\r\nAuthorization: Bearer secret\r\n") && http.greeting.is_empty());
        let redis = Wire::new(&shape(Protocol::Redis), "h:1");
        let set = asked(&redis, 1, true);
        assert!(
            set.starts_with("*5\r\n") && set.ends_with("\r\n$2\r\nPX\r\n$5\r\n60000\r\n"),
            "{set}"
        );
        assert_eq!(redis.greeting, b"*2\r\n$4\r\nAUTH\r\n$6\r\nsecret\r\n");
        assert!(redis.wait.is_empty());
    }

    #[test]
    fn wrong_values_are_detected() {
        for protocol in ALL {
            for value_bytes in [1, 12, 300] {
                let wire = wire(protocol, value_bytes);
                let verdict = |value: Option<&str>| {
                    let answer = found(protocol, value);
                    let answer = wire.answer(answer.as_bytes(), Asked::Read(digits(9_876_543_210)));
                    answer.expect("an answer").expect("a whole one").verdict
                };
                let right = sent(&wire, 9_876_543_210);
                assert_eq!(verdict(Some(&right)), Verdict::Right, "{protocol:?} {value_bytes}");
                assert_eq!(verdict(None), Verdict::Absent, "{protocol:?}");
                let others = [sent(&wire, 1), right[1..].to_owned(), format!("{right}x")];
                for other in others {
                    assert!(
                        matches!(verdict(Some(&other)), Verdict::Wrong(_)),
                        "{protocol:?}: {other}"
                    );
                }
            }
        }
    }

    #[test]
    fn answers_are_read_wherever_they_are_cut() {
        for protocol in ALL {
            let wire = wire(protocol, 30);
            let key = digits(5);
            let first = found(protocol, Some(&sent(&wire, 5)));
            let both = [first.as_bytes(), found(protocol, None).as_bytes()].concat();
            for cut in 0..first.len() {
                assert_eq!(
                    wire.answer(&both[..cut], Asked::Read(key)),
                    Ok(None),
                    "{protocol:?} {cut}"
                );
            }
            let answer = wire.answer(&both, Asked::Read(key)).expect("an answer").expect("whole");
            assert_eq!((answer.length, answer.verdict), (first.len(), Verdict::Right));
        }
    }

    #[test]
    fn refusals_are_counted_by_their_kind() {
        let kind = |protocol, text: &str, asked| {
            let answer = wire(protocol, 9).answer(text.as_bytes(), asked);
            match answer.expect("an answer").expect("a whole one").verdict {
                Verdict::Wrong(wrong) => (wrong.kind, wrong.example),
                verdict @ (Verdict::Right | Verdict::Absent) => panic!("{text}: {verdict:?}"),
            }
        };
        let said = |kind: &str, example: &str| (kind.to_owned(), example.to_owned());
        let problem = r#"{"code":"no-leader","detail":"s3 has none"}"#;
        let head = format!("HTTP/1.1 503 Service Unavailable\r\nContent-Length: {}", problem.len());
        let unavailable = format!("{head}\r\nConnection: close\r\n\r\n{problem}");
        assert_eq!(
            kind(Protocol::Http, &unavailable, Asked::Write),
            said("503 no-leader", "s3 has none")
        );
        // A 404 that is not about the key is no missing key.
        let nothing = "HTTP/1.1 404 Not Found\r\nContent-Length: 4\r\n\r\nwhat";
        let read = Asked::Read(digits(1));
        assert_eq!(kind(Protocol::Http, nothing, read), said("404", "what"));
        let moved = "-MOVED 5 127.0.0.1:7602\r\n";
        assert_eq!(kind(Protocol::Redis, moved, read), said("MOVED", "MOVED 5 127.0.0.1:7602"));
        assert_eq!(kind(Protocol::Redis, ":0\r\n", Asked::Wait).0, "too few replicas");
        assert_eq!(kind(Protocol::Redis, "+OK\r\n", read).0, "an unexpected reply");
        assert_eq!(
            kind(Protocol::Etcd, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}", read).0,
            "not an etcd response"
        );
    }

    #[test]
    fn no_bytes_whatever_upset_the_parsers() {
        let mut random = SmallRng::seed_from_u64(1);
        for protocol in ALL {
            let wire = wire(protocol, 30);
            let good = [found(protocol, Some(&sent(&wire, 5))), found(protocol, None)].concat();
            for _ in 0..3_000 {
                let mut bytes = good.clone().into_bytes();
                for _ in 0..random.random_range(1..4) {
                    let at = random.random_range(0..bytes.len());
                    bytes[at] =
                        *b"0:$*-\r\n\xff9{".get(random.random_range(0..12)).unwrap_or(&b'a');
                }
                // An answer never claims more bytes than there are.
                if let Ok(Some(answer)) = wire.answer(&bytes, Asked::Read(digits(5))) {
                    assert!(0 < answer.length && answer.length <= bytes.len());
                }
            }
            assert!(wire.answer(b"GET / HTTP/1.1\r\n", Asked::Write).is_err(), "{protocol:?}");
        }
        let endless = [b"HTTP/1.1 200 OK\r\n".as_slice(), &vec![b'a'; 1 << 17]].concat();
        assert!(wire(Protocol::Http, 9).answer(&endless, Asked::Write).is_err());
        let deep = "*1\r\n".repeat(100);
        assert!(redis::reply(deep.as_bytes(), 0).is_err());
    }
}
