//! Clients that cost a node much memory: by what they ask for, or by how slowly they send or read.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::json;
use steadfast_testkit::resp::encode_command;

use super::commands::{Amplifier, Words, words};
use crate::http::TestHttpClient;
use crate::redis::RedisTextClient;

/// A slow script may wait for memory for its reply, use its first deadline, and then get 30 s more.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);
/// Runs the commands of its arguments, each of which begins with its count of words.
const RUN_ALL: &str = "local at, all = 1, {} while ARGV[at] do local last = at + ARGV[at] \
                       all[#all + 1] = redis.pcall(unpack(ARGV, at + 1, last)) at = last + 1 end return #all";
/// Takes memory until it is stopped.
const HOARD: &str =
    "local all, long = {}, string.rep(string.rep('x', 1000), 1000) for n = 1, 999 do all[n] = long .. n end";

/// The client ports of one node.
#[derive(Clone, Copy)]
pub(super) struct Ports {
    pub(super) http: SocketAddr,
    pub(super) redis: SocketAddr,
    pub(super) memcached: SocketAddr,
    /// The largest value that the node takes.
    pub(super) value_bytes: usize,
}

fn encode(commands: &[Words]) -> String {
    commands.iter().map(|words| String::from_utf8(encode_command(words)).expect("the words are text")).collect()
}

fn script_of(calls: Vec<Words>) -> Words {
    let counted = calls.into_iter().flat_map(|words| [vec![words.len().to_string()], words].concat());
    ["EVAL", RUN_ALL, "0"].map(str::to_owned).into_iter().chain(counted).collect()
}

/// Sends a pipeline, and reads its replies. Each may be a refusal.
pub(super) fn run_pipeline(client: &mut RedisTextClient, commands: &[Words]) {
    try_pipeline(client, commands).expect("the connection stays open");
}

/// Like [`run_pipeline`]. `None`: the node has closed the connection before the last reply.
pub(super) fn try_pipeline(client: &mut RedisTextClient, commands: &[Words]) -> Option<()> {
    client.set_reply_timeout(REPLY_TIMEOUT);
    client.send(&encode(commands));
    commands.iter().try_for_each(|_| client.skip_reply())
}

impl Ports {
    /// Sends several calls of one command, in one of the ways that there are.
    pub(super) fn amplify(self, random: &mut StdRng) {
        let (amplifier, count) = (Amplifier::draw(random), [1, 8, 40][random.random_range(0..3)]);
        let calls: Vec<_> = (0..count).filter_map(|_| amplifier.draw_call(random)).collect();
        let mut client = RedisTextClient::connect(self.redis.port());
        run_pipeline(&mut client, &[amplifier.refill()]);
        // At its limit, a node ends the large replies that it streams, which only reads have.
        let check = |answered: Option<()>| {
            assert!(
                answered.is_some() || !amplifier.spec.is_write(),
                "{} has lost its connection",
                amplifier.spec.name
            );
        };
        match random.random_range(0..12) {
            0..2 => check(try_pipeline(&mut client, &calls[..calls.len().min(8)])),
            2..4 => run_pipeline(&mut client, &[vec![words("MULTI")], calls, vec![words("EXEC")]].concat()),
            4..6 => run_pipeline(&mut client, &[script_of(calls)]),
            6..8 => calls.iter().take(3).for_each(|words| check(self.post_command(words))),
            8 => {
                run_pipeline(&mut client, &[["EVAL", HOARD, "1", &calls.len().to_string()].map(str::to_owned).to_vec()])
            }
            9 => {
                self.send_memcached(["get", "gat 1000", "gats 0"][random.random_range(0..3)], random.random_range(0..3))
            }
            10 => {
                let scripts = calls.into_iter().map(|call| script_of(vec![call, words("INCR count")]));
                run_pipeline(&mut client, &[vec![words("MULTI")], scripts.collect(), vec![words("EXEC")]].concat());
            }
            _ => self.store_largest_value(random.random_range(0..3), random.random_range(0..3)),
        }
    }

    /// Reads one of the largest values. Under pressure, the node may close the connection instead.
    fn send_memcached(self, command: &str, key: usize) {
        let mut stream = connect_and_send(self.memcached, &format!("{command} v{key}\r\nquit\r\n"));
        drop(std::io::copy(&mut stream, &mut std::io::sink()));
    }

    /// Returns `None` if the answer has not come whole.
    fn post_command(self, words: &Words) -> Option<()> {
        let (body, json) = (serde_json::to_vec(words).expect("strings"), [("Content-Type", "application/json")]);
        TestHttpClient::new(self.http).send("POST", "/v1/command", &json, &body).ok().map(drop)
    }

    /// Returns a port, and what comes before the largest value in a write to it.
    fn begin_write(self, port: usize, key: usize) -> (SocketAddr, String) {
        let bytes = self.value_bytes;
        match port {
            0 => (self.redis, format!("*3\r\n$3\r\nSET\r\n$2\r\nv{key}\r\n${bytes}\r\n")),
            1 => (self.memcached, format!("set v{key} 0 0 {bytes}\r\n")),
            _ => {
                (self.http, format!("PUT /v1/kv/v{key} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {bytes}\r\n\r\n"))
            }
        }
    }

    /// Writes the largest value to one of the three ports. Under pressure, the node may close the connection instead.
    pub(super) fn store_largest_value(self, port: usize, key: usize) {
        let (address, head) = self.begin_write(port, key);
        let mut stream = connect_and_send(address, &head);
        let body = [&vec![b'v'; self.value_bytes][..], b"\r\n"].concat();
        drop(stream.write_all(&body).and_then(|()| stream.read(&mut [0; 200])));
    }

    /// Returns a request for each route that copies a key's value into a JSON response.
    pub(super) fn posts_that_return(self, key: &str) -> [(SocketAddr, String); 3] {
        let post = |path, body: serde_json::Value| {
            let body = body.to_string();
            let headers =
                format!("Host: localhost\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
            (self.http, format!("POST {path}?timeout=30s HTTP/1.1\r\n{headers}\r\n\r\n{body}"))
        };
        [
            post("/v1/mget", json!({"keys": [key]})),
            post("/v1/batch", json!({"ops": [{"get": {"key": key}}]})),
            post("/v1/command", json!(["GET", key])),
        ]
    }

    /// Returns the requests of clients that then send or read nothing more, each with its port.
    pub(super) fn stalling_requests(self, random: &mut StdRng) -> Vec<(SocketAddr, String)> {
        let get = |path| (self.http, format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n"));
        let mut requests = vec![get("/v1/kv/original:string"), get("/v1/export"), get("/v1/backup")];
        requests.push((self.memcached, "get original:string original:string original:string\r\n".repeat(4)));
        requests.push((self.redis, "GET original:string\r\n".repeat(12)));
        requests.extend((0..3).map(|port| self.begin_write(port, 0)));
        requests.extend(self.posts_that_return("original:string"));
        while requests.len() < 15 {
            let amplifier = Amplifier::draw(random);
            if !amplifier.spec.is_write() {
                let calls: Vec<_> = (0..20).filter_map(|_| amplifier.draw_call(random)).collect();
                // The socket must take all of it, even if the node reads none.
                requests.extend(Some((self.redis, encode(&calls))).filter(|it| it.1.len() < 10_000));
            }
        }
        requests
    }
}

pub(super) fn connect_and_send(address: SocketAddr, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).expect("it listens");
    stream.set_read_timeout(Some(REPLY_TIMEOUT)).expect("a time");
    stream.write_all(request.as_bytes()).expect("it reads");
    stream
}
