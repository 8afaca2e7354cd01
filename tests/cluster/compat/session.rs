//! A client of one node, by HTTP, the Redis and memcached protocols, and the command line.
//!
//! Bytes are Latin-1 text here, in commands and in replies, so that any of them fit into JSON.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use steadfast_testkit::resp::{RespValue, encode_command};

use super::releases::{PastRelease, run_checked};
use crate::http::{TestHttpClient, TestHttpResponse};
use crate::process::{NodeProcess, free_address};
use crate::redis::RedisTextClient;

/// The token of these clusters. It is part of the recorded data, and protects nothing else.
const TOKEN: &str = "the-token-of-these-test-clusters";
const REDIS_ENV: &str = "STEADFAST_REDIS";
const MEMCACHED_ENV: &str = "STEADFAST_MEMCACHED";

/// Gives a node what a release has: since 0.2 a token, a Redis port, and so little memory that it evicts; since 0.3 a
/// memcached port, and room for a value that is logged in pieces.
pub(super) fn enable_features(release: PastRelease, node: &mut NodeProcess, root: &Path) {
    if !release.has_redis() {
        return;
    }
    if release.has_sessions() {
        node.environment.push((MEMCACHED_ENV, free_address().to_string().into()));
    }
    let file = root.join("token");
    fs::write(&file, TOKEN).expect("a temporary directory");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).expect("it is there");
    node.token = Some(TOKEN);
    node.environment.extend([
        ("STEADFAST_TOKEN_FILE", file),
        ("STEADFAST_MEMORY_MAX", if release.has_sessions() { "12MiB" } else { "4MiB" }.into()),
        (REDIS_ENV, free_address().to_string().into()),
    ]);
}

/// Connections to one node.
pub(super) struct CompatClient {
    pub(super) http: TestHttpClient,
    redis_client: Option<RedisTextClient>,
    memcached: Option<SocketAddr>,
    program: PathBuf,
    environment: Vec<(&'static str, PathBuf)>,
}

impl CompatClient {
    pub(super) fn open(node: &NodeProcess) -> Self {
        let address_in = |variable| {
            let (_, address) = node.environment.iter().find(|(name, _)| *name == variable)?;
            Some(address.to_string_lossy().parse::<SocketAddr>().expect("an address"))
        };
        let redis_client = address_in(REDIS_ENV).map(|address| RedisTextClient::connect(address.port()));
        let mut environment = node.environment.clone();
        environment.push(("STEADFAST_ENDPOINTS", format!("http://{}", node.http).into()));
        let mut session = Self {
            http: node.client(),
            redis_client,
            memcached: address_in(MEMCACHED_ENV),
            program: node.program.clone(),
            environment,
        };
        if session.has_redis() {
            session.redis(&format!("AUTH {TOKEN}"));
        }
        session
    }

    pub(super) fn has_redis(&self) -> bool {
        self.redis_client.is_some()
    }

    /// Whether the node has the features of 0.3.
    pub(super) fn has_sessions(&self) -> bool {
        self.memcached.is_some()
    }

    /// Sends lines that end in `|` on a new connection to the memcached port, and returns those of its responses.
    #[track_caller]
    pub(super) fn memcached(&self, lines: &str) -> String {
        let login = format!("set login 0 0 {}|default {TOKEN}|", "default ".len() + TOKEN.len());
        let responses = crate::memcached::exchange(self.memcached.expect("the node has that port"), &(login + lines));
        responses.strip_prefix("STORED|").expect("it logs in").to_owned()
    }

    /// Sends an HTTP request, which must succeed.
    #[track_caller]
    pub(super) fn http_request(&mut self, method: &str, target: &str, body: &[u8]) -> TestHttpResponse {
        let json = [("Content-Type", "application/json")];
        let headers = if method == "POST" && !body.is_empty() { &json[..] } else { &[] };
        let response = self.http.send(method, target, headers, body).expect("an answer");
        assert!(response.status < 300, "{method} {target}: {} {}", response.status, response.text());
        response
    }

    /// Runs a command of the node's own program, which must succeed.
    #[track_caller]
    pub(super) fn run_cli(&self, words: &str) {
        let mut command = Command::new(&self.program);
        run_checked(command.env_clear().envs(self.environment.clone()).args(words.split(' ')));
    }

    /// Runs a Redis command, which must succeed. Its arguments are separated by single spaces.
    #[track_caller]
    pub(super) fn redis(&mut self, command: &str) -> Value {
        self.redis_args(&command.split(' ').collect::<Vec<_>>())
    }

    /// The same, with any arguments.
    #[track_caller]
    pub(super) fn redis_args(&mut self, words: &[&str]) -> Value {
        self.send_redis(words);
        self.read_reply().unwrap_or_else(|error| panic!("{:.200}: {error}", words.join(" ")))
    }

    pub(super) fn try_redis(&mut self, command: &str) -> Result<Value, String> {
        self.send_redis(&command.split(' ').collect::<Vec<_>>());
        self.read_reply()
    }

    /// Runs commands as one pipeline. All must succeed.
    pub(super) fn redis_pipeline(&mut self, commands: impl IntoIterator<Item = String>) {
        let commands: Vec<_> = commands.into_iter().collect();
        commands.iter().for_each(|command| self.send_redis(&command.split(' ').collect::<Vec<_>>()));
        for command in commands {
            self.read_reply().unwrap_or_else(|error| panic!("{command:.200}: {error}"));
        }
    }

    /// Runs commands between `MULTI` and `EXEC`, and returns their replies. All must succeed.
    #[track_caller]
    pub(super) fn redis_transaction(&mut self, commands: impl IntoIterator<Item = String>) -> Value {
        self.redis_pipeline(["MULTI".to_owned()].into_iter().chain(commands));
        self.redis("EXEC")
    }

    pub(super) fn send_redis(&mut self, words: &[&str]) {
        let words: Vec<Vec<u8>> = words.iter().copied().map(encode_latin1).collect();
        self.redis_client().send(&encode_command(&words));
    }

    /// Reads a whole reply. It is an error if any part of it is one.
    pub(super) fn read_reply(&mut self) -> Result<Value, String> {
        frame_to_json(self.redis_client().read_frame())
    }

    fn redis_client(&mut self) -> &mut RedisTextClient {
        self.redis_client.as_mut().expect("the node has a Redis port")
    }
}

fn frame_to_json(frame: RespValue) -> Result<Value, String> {
    match frame {
        RespValue::Text(bytes) => Ok(decode_latin1(&bytes).into()),
        RespValue::Error(text) => Err(text),
        RespValue::Integer(number) => Ok(number.into()),
        RespValue::List(items) | RespValue::Push(items) => items.into_iter().map(frame_to_json).collect(),
        RespValue::Nil => Ok(Value::Null),
    }
}

fn encode_latin1(text: &str) -> Vec<u8> {
    if text.is_ascii() {
        return text.as_bytes().to_vec();
    }
    text.chars().map(|c| u8::try_from(c).expect("Latin-1")).collect()
}

pub(super) fn decode_latin1(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        // The large values are ASCII, and an unoptimised loop over them is slow.
        Ok(text) if text.is_ascii() => text.to_owned(),
        Ok(_) | Err(_) => bytes.iter().copied().map(char::from).collect(),
    }
}

pub(super) fn key_url_path(key: &[u8]) -> String {
    use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
    format!("/v1/kv?key64={}", BASE64_URL_SAFE_NO_PAD.encode(key))
}

#[track_caller]
pub(super) fn as_text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("not text: {value}"))
}

#[track_caller]
pub(super) fn as_list(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_else(|| panic!("not a list: {value}"))
}

/// Returns an argument, or several, for each number.
pub(super) fn join_args(numbers: std::ops::Range<usize>, word: impl Fn(usize) -> String) -> String {
    numbers.map(word).collect::<Vec<_>>().join(" ")
}
