//! Request templates and minimal response validation.
//!
//! ```text
//!   http        our own API: PUT and GET /v1/kv/{key}
//!   etcd        the JSON gateway of etcd: /v3/kv/put and /v3/kv/range
//!   etcd_grpc   the same calls over gRPC
//!   redis       SET and GET, and WAIT behind writes if asked
//!   memcached   set and get, in the text protocol
//! ```
//!
//! A request is copied from a template, then its key and the start of its value are overwritten. A
//! key's value is its ten digits followed by fixed filler, so a truncated value or one of another
//! key is detected.

use std::sync::Arc;
use std::time::Duration;

use steadfast_cli::memcached_text::encode_login;

use crate::keys::{self, KEY_DIGITS, KeyDigits};

pub(crate) mod etcd;
pub(crate) mod etcd_grpc;
pub(crate) mod http;
pub(crate) mod memcached;
pub(crate) mod redis;

const RESPONSE_OVERHEAD_BYTES_MAX: usize = 1 << 20;

/// What a server speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum LoadProtocol {
    /// The HTTP API of steadfast
    Http,
    /// The JSON gateway of etcd
    Etcd,
    /// The gRPC API of etcd, without TLS or a login
    EtcdGrpc,
    /// The Redis protocol, for steadfast, Redis or any compatible server
    Redis,
    /// The text protocol of memcached, for steadfast or memcached
    Memcached,
}

#[derive(Clone, Debug)]
pub(crate) struct LoadRequestOptions {
    pub(crate) protocol: LoadProtocol,
    pub(crate) value_bytes: usize,
    pub(crate) ttl: Option<Duration>,
    /// The Redis write command used instead of SET, see [`redis::command_template`]. It must reply with a number.
    pub(crate) command: Option<&'static [&'static str]>,
    /// Whether each write over HTTP has an idempotency key of its own.
    pub(crate) has_idempotency_keys: bool,
    pub(crate) token: Option<Arc<str>>,
    /// How many replicas must have a write, by Redis's WAIT, until it counts as done.
    pub(crate) replicas: u32,
    /// How long to wait for the replicas.
    pub(crate) timeout: Duration,
}

/// Encodes requests and checks responses. For gRPC it speaks to the gateway on the same port, as the probes before a
/// load do.
#[derive(Clone, Debug)]
pub(crate) struct LoadRequestCodec {
    protocol: LoadProtocol,
    put: EncodedLoadRequestTemplate,
    get: EncodedLoadRequestTemplate,
    /// Sent first on a connection; gets one reply. May be empty.
    pub(crate) greeting: Vec<u8>,
    /// Sent after a batch with writes; gets one reply. May be empty.
    pub(crate) wait: Vec<u8>,
    replicas: u64,
    /// Whether writes are another command than SET.
    has_command: bool,
    has_idempotency_keys: bool,
    value: LoadValueTemplate,
}

#[derive(Clone, Debug)]
struct EncodedLoadRequestTemplate {
    bytes: Vec<u8>,
    key_offset: usize,
    /// The end of the request if it has no value.
    value_offset: usize,
}

/// What is stored under keys: digits, then letters. All are alike but for the digits.
#[derive(Clone, Debug)]
struct LoadValueTemplate {
    /// In wire format, with space for the digits at the start.
    encoded: Vec<u8>,
    /// The letters between the digits and the next whole number of three bytes, for base64.
    joint: [u8; 2],
    is_base64: bool,
    bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExpectedLoadResponseKind {
    Greeting,
    Write,
    /// The value of this key.
    Read(KeyDigits),
    /// How many replicas have the preceding writes.
    Wait,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LoadResponseVerdict {
    Correct,
    Miss,
    Failed(LoadRequestFailure),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LoadRequestFailure {
    /// The kind, by which the failure is counted.
    pub(crate) kind: String,
    pub(crate) example: String,
}

/// One response that the load generator has read and judged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ParsedResponse {
    pub(crate) total_bytes: usize,
    pub(crate) verdict: LoadResponseVerdict,
    pub(crate) closes_connection: bool,
}

/// A response after which nothing on the connection can be parsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MalformedResponse(pub(crate) String);

impl LoadProtocol {
    pub(crate) fn is_etcd(self) -> bool {
        matches!(self, Self::Etcd | Self::EtcdGrpc)
    }
}

impl LoadRequestFailure {
    pub(crate) fn new(kind: impl Into<String>, example: impl Into<String>) -> Self {
        Self { kind: kind.into(), example: example.into() }
    }
}

impl LoadRequestCodec {
    pub(crate) fn new(shape: &LoadRequestOptions, host: &str) -> Self {
        let value = LoadValueTemplate::new(shape.value_bytes, shape.protocol.is_etcd());
        let token = shape.token.as_deref();
        let (put, get) = match shape.protocol {
            LoadProtocol::Http => http::put_and_get_templates(host, shape, &value.encoded),
            LoadProtocol::Etcd | LoadProtocol::EtcdGrpc => etcd::put_and_get_templates(host, token, &value.encoded),
            LoadProtocol::Redis => redis::set_and_get_templates(shape.ttl, &value.encoded),
            LoadProtocol::Memcached => memcached::set_and_get_templates(shape.ttl, &value.encoded),
        };
        let put = shape.command.map_or(put, |words| redis::command_template(words, &value.encoded));
        let speaks_redis = shape.protocol == LoadProtocol::Redis;
        let greeting = match (shape.protocol, token) {
            (LoadProtocol::Redis, Some(token)) => redis::encode_auth(token),
            (LoadProtocol::Memcached, Some(token)) => encode_login(memcached::USER, token),
            _ => Vec::new(),
        };
        let waits = speaks_redis && 0 < shape.replicas;
        let wait = if waits { redis::encode_wait(shape.replicas, shape.timeout) } else { Vec::new() };
        let replicas = u64::from(shape.replicas);
        Self {
            protocol: shape.protocol,
            put,
            get,
            greeting,
            wait,
            replicas,
            has_command: shape.command.is_some(),
            has_idempotency_keys: shape.has_idempotency_keys && shape.protocol == LoadProtocol::Http,
            value,
        }
    }

    pub(crate) fn encode_request(&self, out: &mut Vec<u8>, digits: &KeyDigits, writes: bool) {
        let template = if writes { &self.put } else { &self.get };
        let start = out.len();
        out.extend_from_slice(&template.bytes);
        let request = &mut out[start..];
        if self.protocol.is_etcd() {
            let key = etcd::base64_key_digits(digits);
            request[template.key_offset..][..key.len()].copy_from_slice(&key);
        } else {
            request[template.key_offset..][..KEY_DIGITS].copy_from_slice(digits);
        }
        if writes && self.has_idempotency_keys {
            http::randomize_idempotency_key(&mut request[..template.value_offset]);
        }
        if writes && template.value_offset < request.len() {
            // To add a member that is there already would be no write.
            let digits = if self.has_command { keys::key_digits(rand::random()) } else { *digits };
            let (head, length) = self.value.encoded_prefix(&digits);
            let length = if self.has_command { length.min(KEY_DIGITS) } else { length };
            request[template.value_offset..][..length].copy_from_slice(&head[..length]);
        }
    }

    /// Returns `None` if the first response is incomplete.
    pub(crate) fn check_response(
        &self,
        bytes: &[u8],
        asked: ExpectedLoadResponseKind,
    ) -> Result<Option<ParsedResponse>, MalformedResponse> {
        let is_value = |body: &[u8], key: &KeyDigits| self.value.is_expected_value_for_key(body, key);
        let response = match self.protocol {
            LoadProtocol::Http => http::check_response(bytes, asked, is_value),
            LoadProtocol::Etcd | LoadProtocol::EtcdGrpc => etcd::check_response(bytes, asked, is_value),
            LoadProtocol::Redis => redis::check_reply(bytes, asked, self),
            LoadProtocol::Memcached => memcached::check_reply(bytes, asked, is_value),
        }?;
        if response.is_none() && self.value.encoded.len() + RESPONSE_OVERHEAD_BYTES_MAX < bytes.len() {
            return Err(MalformedResponse("an oversized response".to_owned()));
        }
        Ok(response)
    }
}

impl LoadValueTemplate {
    fn new(bytes: usize, is_base64: bool) -> Self {
        // Any varied filler will do; it must not compress trivially.
        let letters = b"steadfast0bench1measures2what3servers4do5".iter().copied().cycle();
        let plain: Vec<u8> = letters.take(bytes).collect();
        let joint = [KEY_DIGITS, KEY_DIGITS + 1].map(|at| plain.get(at).copied().unwrap_or_default());
        let encoded = if is_base64 { etcd::base64_encode(&plain) } else { plain };
        Self { encoded, joint, is_base64, bytes }
    }

    /// Returns the start of a key's value as it is sent, and its length.
    fn encoded_prefix(&self, digits: &KeyDigits) -> ([u8; 16], usize) {
        let mut plain = [0; KEY_DIGITS + 2];
        plain[..KEY_DIGITS].copy_from_slice(digits);
        plain[KEY_DIGITS..].copy_from_slice(&self.joint);
        let plain = &plain[..self.bytes.min(KEY_DIGITS + 2)];
        let mut head = [0; 16];
        if self.is_base64 {
            let length = etcd::base64_encode_into(plain, &mut head);
            return (head, length);
        }
        head[..plain.len()].copy_from_slice(plain);
        (head, plain.len())
    }

    fn is_expected_value_for_key(&self, body: &[u8], digits: &KeyDigits) -> bool {
        let (head, length) = self.encoded_prefix(digits);
        body.len() == self.encoded.len() && body[..length] == head[..length] && body[length..] == self.encoded[length..]
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::keys::key_digits;

    const ALL: [LoadProtocol; 4] =
        [LoadProtocol::Http, LoadProtocol::Etcd, LoadProtocol::Redis, LoadProtocol::Memcached];

    fn test_codec(protocol: LoadProtocol, value_bytes: usize) -> LoadRequestCodec {
        let timeout = Duration::from_secs(1);
        let ttl = None;
        let shape = LoadRequestOptions {
            protocol,
            value_bytes,
            ttl,
            command: None,
            has_idempotency_keys: false,
            token: None,
            replicas: 1,
            timeout,
        };
        LoadRequestCodec::new(&shape, "h:1")
    }

    fn encoded_request(wire: &LoadRequestCodec, number: u64, writes: bool) -> String {
        let mut out = Vec::new();
        wire.encode_request(&mut out, &key_digits(number), writes);
        String::from_utf8(out).expect("text")
    }

    fn read_response_with(protocol: LoadProtocol, value: Option<&str>) -> String {
        match (protocol, value) {
            (LoadProtocol::Http, Some(value)) => {
                format!("HTTP/1.1 200 OK\r\nETag: \"1\"\r\nContent-Length: {}\r\n\r\n{value}", value.len())
            }
            (LoadProtocol::Http, None) => {
                let body = r#"{"code":"key-not-found","detail":"there is no such key"}"#;
                format!("HTTP/1.1 404 Not Found\r\ncontent-length: {}\r\n\r\n{body}", body.len())
            }
            (LoadProtocol::Etcd | LoadProtocol::EtcdGrpc, value) => {
                let kvs = value.map(|it| format!(r#","kvs":[{{"key":"x","value":"{it}"}}],"count":"1""#));
                let body = format!(r#"{{"header":{{"revision":"5"}}{}}}"#, kvs.unwrap_or_default());
                let (first, second) = body.split_at(7);
                let (a, b) = (first.len(), second.len());
                format!(
                    "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{a:x}\r\n{first}\r\n{b:X};x=y\r\n{second}\r\n0\r\n\r\n"
                )
            }
            (LoadProtocol::Redis, Some(value)) => format!("${}\r\n{value}\r\n", value.len()),
            (LoadProtocol::Redis, None) => "$-1\r\n".to_owned(),
            (LoadProtocol::Memcached, Some(value)) => format!("VALUE k 0 {}\r\n{value}\r\nEND\r\n", value.len()),
            (LoadProtocol::Memcached, None) => "END\r\n".to_owned(),
        }
    }

    fn written_value(wire: &LoadRequestCodec, number: u64) -> String {
        let request = encoded_request(wire, number, true);
        request[wire.put.value_offset..][..wire.value.encoded.len()].to_owned()
    }

    #[test]
    fn bench_requests_match_the_documented_wire_format() {
        let http = test_codec(LoadProtocol::Http, 12);
        let put = "PUT /v1/kv/bench:0000000042 HTTP/1.1\r\nHost: h:1\r\nContent-Length: 12\r\n\r\n0000000042be";
        assert_eq!(encoded_request(&http, 42, true), put);
        let get = "GET /v1/kv/bench:0000000042 HTTP/1.1\r\nHost: h:1\r\n\r\n";
        assert_eq!(encoded_request(&http, 42, false), get);
        let redis = test_codec(LoadProtocol::Redis, 12);
        let set = "*3\r\n$3\r\nSET\r\n$16\r\nbench:0000000042\r\n$12\r\n0000000042be\r\n";
        assert_eq!(encoded_request(&redis, 42, true), set);
        assert_eq!(encoded_request(&redis, 42, false), "*2\r\n$3\r\nGET\r\n$16\r\nbench:0000000042\r\n");
        assert_eq!(redis.wait, b"*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$4\r\n1000\r\n");
    }

    #[test]
    fn etcd_requests_are_json_with_base64() {
        for value_bytes in [1, 9, 11, 12, 13, 256] {
            let wire = test_codec(LoadProtocol::Etcd, value_bytes);
            let request = encoded_request(&wire, 1_234_567_890, true);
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
    fn bench_encodes_ttl_and_token_into_its_requests() {
        let (ttl, timeout) = (Some(Duration::from_secs(60)), Duration::from_secs(1));
        let shape = |protocol| LoadRequestOptions {
            command: None,
            has_idempotency_keys: false,
            protocol,
            value_bytes: 1,
            ttl,
            token: Some("secret".into()),
            replicas: 0,
            timeout,
        };
        let http = LoadRequestCodec::new(&shape(LoadProtocol::Http), "h:1");
        let put = encoded_request(&http, 1, true);
        assert!(put.starts_with("PUT /v1/kv/bench:0000000001?ttl=60000ms HTTP/1.1\r\n"), "{put}");
        assert!(put.contains("\r\nAuthorization: Bearer secret\r\n") && http.greeting.is_empty());
        let redis = LoadRequestCodec::new(&shape(LoadProtocol::Redis), "h:1");
        let set = encoded_request(&redis, 1, true);
        assert!(set.starts_with("*5\r\n") && set.ends_with("\r\n$2\r\nPX\r\n$5\r\n60000\r\n"), "{set}");
        assert_eq!(redis.greeting, b"*2\r\n$4\r\nAUTH\r\n$6\r\nsecret\r\n");
        assert!(redis.wait.is_empty());
        let memcached = LoadRequestCodec::new(&shape(LoadProtocol::Memcached), "h:1");
        assert_eq!(encoded_request(&memcached, 1, true), "set bench:0000000001 0 60 1\r\n0\r\n");
        assert_eq!(memcached.greeting, b"set login 0 -1 14\r\ndefault secret\r\n");
    }

    #[test]
    fn bench_detects_a_wrong_value_in_a_response() {
        for protocol in ALL {
            for value_bytes in [1, 12, 300] {
                let wire = test_codec(protocol, value_bytes);
                let verdict = |value: Option<&str>| {
                    let response = read_response_with(protocol, value);
                    let response = wire
                        .check_response(response.as_bytes(), ExpectedLoadResponseKind::Read(key_digits(9_876_543_210)));
                    response.expect("an answer").expect("a whole one").verdict
                };
                let right = written_value(&wire, 9_876_543_210);
                assert_eq!(verdict(Some(&right)), LoadResponseVerdict::Correct, "{protocol:?} {value_bytes}");
                assert_eq!(verdict(None), LoadResponseVerdict::Miss, "{protocol:?}");
                let others = [written_value(&wire, 1), right[1..].to_owned(), format!("{right}x")];
                for other in others {
                    assert!(matches!(verdict(Some(&other)), LoadResponseVerdict::Failed(_)), "{protocol:?}: {other}");
                }
            }
        }
    }

    #[test]
    fn responses_parse_when_split_at_any_byte() {
        for protocol in ALL {
            let wire = test_codec(protocol, 30);
            let key = key_digits(5);
            let first = read_response_with(protocol, Some(&written_value(&wire, 5)));
            let both = [first.as_bytes(), read_response_with(protocol, None).as_bytes()].concat();
            for cut in 0..first.len() {
                assert_eq!(
                    wire.check_response(&both[..cut], ExpectedLoadResponseKind::Read(key)),
                    Ok(None),
                    "{protocol:?} {cut}"
                );
            }
            let response =
                wire.check_response(&both, ExpectedLoadResponseKind::Read(key)).expect("an answer").expect("whole");
            assert_eq!((response.total_bytes, response.verdict), (first.len(), LoadResponseVerdict::Correct));
        }
    }

    #[test]
    fn bench_classifies_error_responses_by_their_code() {
        let kind = |protocol, text: &str, asked| {
            let response = test_codec(protocol, 9).check_response(text.as_bytes(), asked);
            match response.expect("an answer").expect("a whole one").verdict {
                LoadResponseVerdict::Failed(wrong) => (wrong.kind, wrong.example),
                verdict @ (LoadResponseVerdict::Correct | LoadResponseVerdict::Miss) => panic!("{text}: {verdict:?}"),
            }
        };
        let said = |kind: &str, example: &str| (kind.to_owned(), example.to_owned());
        let problem = r#"{"code":"no-leader","detail":"s3 has none"}"#;
        let head = format!("HTTP/1.1 503 Service Unavailable\r\nContent-Length: {}", problem.len());
        let unavailable = format!("{head}\r\nConnection: close\r\n\r\n{problem}");
        assert_eq!(
            kind(LoadProtocol::Http, &unavailable, ExpectedLoadResponseKind::Write),
            said("503 no-leader", "s3 has none")
        );
        // A 404 that is not about the key is no missing key.
        let nothing = "HTTP/1.1 404 Not Found\r\nContent-Length: 4\r\n\r\nwhat";
        let read = ExpectedLoadResponseKind::Read(key_digits(1));
        assert_eq!(kind(LoadProtocol::Http, nothing, read), said("404", "what"));
        let moved = "-MOVED 5 127.0.0.1:7602\r\n";
        assert_eq!(kind(LoadProtocol::Redis, moved, read), said("MOVED", "MOVED 5 127.0.0.1:7602"));
        assert_eq!(kind(LoadProtocol::Redis, ":0\r\n", ExpectedLoadResponseKind::Wait).0, "too few replicas");
        assert_eq!(kind(LoadProtocol::Memcached, "SERVER_ERROR TRYAGAIN x\r\n", read).0, "SERVER_ERROR TRYAGAIN");
        assert_eq!(kind(LoadProtocol::Redis, "+OK\r\n", read).0, "an unexpected reply");
        assert_eq!(
            kind(LoadProtocol::Etcd, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}", read).0,
            "not an etcd response"
        );
    }

    #[test]
    fn parsers_never_panic_on_arbitrary_bytes() {
        let mut random = SmallRng::seed_from_u64(1);
        for protocol in ALL {
            let wire = test_codec(protocol, 30);
            let good =
                [read_response_with(protocol, Some(&written_value(&wire, 5))), read_response_with(protocol, None)]
                    .concat();
            for _ in 0..3_000 {
                let mut bytes = good.clone().into_bytes();
                for _ in 0..random.random_range(1..4) {
                    let at = random.random_range(0..bytes.len());
                    bytes[at] = *b"0:$*-\r\n\xff9{".get(random.random_range(0..12)).unwrap_or(&b'a');
                }
                // An answer never claims more bytes than there are.
                if let Ok(Some(response)) = wire.check_response(&bytes, ExpectedLoadResponseKind::Read(key_digits(5))) {
                    assert!(0 < response.total_bytes && response.total_bytes <= bytes.len());
                }
            }
            assert!(
                wire.check_response(b"SSH-2.0-OpenSSH\r\n", ExpectedLoadResponseKind::Write).is_err(),
                "{protocol:?}"
            );
        }
        let endless = [b"HTTP/1.1 200 OK\r\n".as_slice(), &vec![b'a'; 1 << 17]].concat();
        assert!(test_codec(LoadProtocol::Http, 9).check_response(&endless, ExpectedLoadResponseKind::Write).is_err());
        let deep = "*1\r\n".repeat(100);
        assert!(redis::parse_reply(deep.as_bytes(), 0).is_err());
    }
}
