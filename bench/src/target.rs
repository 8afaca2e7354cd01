//! The servers under load, and each key's leader among them.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use serde::de::DeserializeOwned;
use steadfast_client::api::routing::Routing;
use steadfast_client::api::slot;
use steadfast_client::tls::Tls;

use crate::error::BenchError;
use crate::keys::{self, SlotLeaders};
use crate::numbers;
use crate::wire::http::{self, WRONG_VALUE_KIND};
use crate::wire::redis::{self, BorrowedRedisReply};
use crate::wire::{
    ExpectedLoadResponseKind, LoadProtocol, LoadRequestCodec, LoadRequestOptions, LoadResponseVerdict,
    MalformedResponse,
};

const SETUP_TIMEOUT: Duration = Duration::from_secs(5);
const READ_BUFFER_BYTES: usize = 64 << 10;

/// Where requests go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LoadRoutingMode {
    /// Each client sends all requests to one server; clients are spread over the servers
    Any,
    /// Each request goes to its key's leader, as with a cluster-aware client
    Leader,
}

#[derive(Clone, Debug)]
pub(crate) struct ServerEndpoint {
    /// `host:port`, as it was typed.
    pub(crate) name: String,
    pub(crate) address: SocketAddr,
    pub(crate) tls: Option<Arc<ClientConfig>>,
}

/// The servers that a load is sent to.
#[derive(Debug)]
pub(crate) struct LoadTarget {
    pub(crate) endpoints: Vec<ServerEndpoint>,
    /// `None` unless requests are routed to leaders.
    pub(crate) leaders: Option<SlotLeaders>,
}

/// Reads the trusted CAs and the client certificate.
pub(crate) fn load_tls_config(ca: Option<&Path>, cert: Option<&Path>) -> Result<Arc<ClientConfig>, BenchError> {
    let tls = Tls::read(ca, cert)
        .map_err(|error| BenchError::usage(error.to_string(), "pass PEM files to --ca and --cert"))?;
    Ok(Arc::new(tls.into_config()))
}

fn strip_scheme(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, rest)| rest)
}

fn send_and_parse<T>(
    mut stream: impl Read + Write,
    request: &[u8],
    mut parse: impl FnMut(&[u8]) -> Result<Option<T>, MalformedResponse>,
) -> Result<T, String> {
    stream.write_all(request).map_err(|error| error.to_string())?;
    let (mut received, mut buffer) = (Vec::new(), vec![0; READ_BUFFER_BYTES]);
    loop {
        match stream.read(&mut buffer).map_err(|error| error.to_string())? {
            0 => return Err("it closed the connection without a response".to_owned()),
            length => received.extend_from_slice(&buffer[..length]),
        }
        if let Some(response) = parse(&received).map_err(|MalformedResponse(what)| what)? {
            return Ok(response);
        }
    }
}

impl ServerEndpoint {
    /// Parses `host:port`, with or without a scheme. `http://` turns TLS off.
    pub(crate) fn parse(text: &str, tls: Option<&Arc<ClientConfig>>) -> Result<Self, BenchError> {
        let name = strip_scheme(text.trim()).trim_end_matches('/');
        let advice = "give a server as HOST:PORT, such as 127.0.0.1:7301";
        let unknown = |why: &str| BenchError::usage(format!("{name:?} is not a server address: {why}"), advice);
        let addresses = name.to_socket_addrs().map_err(|error| unknown(&error.to_string()))?;
        let mut addresses: Vec<_> = addresses.collect();
        // What listens on loopback mostly does so at 127.0.0.1 alone.
        addresses.sort_by_key(SocketAddr::is_ipv6);
        let address = addresses.first().ok_or_else(|| unknown("the host name does not resolve"))?;
        let tls = tls.filter(|_| !text.trim().starts_with("http://")).cloned();
        Ok(Self { name: name.to_owned(), address: *address, tls })
    }

    /// `None` without TLS.
    pub(crate) fn new_tls_session(&self) -> io::Result<Option<ClientConnection>> {
        let Some(config) = &self.tls else { return Ok(None) };
        let (host, _port) = self.name.rsplit_once(':').unwrap_or_default();
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)?;
        let mut tls = ClientConnection::new(Arc::clone(config), name).map_err(io::Error::other)?;
        // It holds one batch of requests at most.
        tls.set_buffer_limit(None);
        Ok(Some(tls))
    }

    /// Sends `request` on a new connection, and parses the response.
    fn round_trip<T>(
        &self,
        request: &[u8],
        parse: impl FnMut(&[u8]) -> Result<Option<T>, MalformedResponse>,
    ) -> Result<T, String> {
        let stream = TcpStream::connect_timeout(&self.address, SETUP_TIMEOUT)
            .and_then(|stream| stream.set_read_timeout(Some(SETUP_TIMEOUT)).map(|()| stream))
            .map_err(|error| error.to_string())?;
        match self.new_tls_session().map_err(|error| error.to_string())? {
            Some(tls) => send_and_parse(StreamOwned::new(tls, stream), request, parse),
            None => send_and_parse(stream, request, parse),
        }
    }

    /// Returns the body of the response, which must be a 200.
    pub(crate) fn http_request(&self, target: &str, token: Option<&str>, body: &str) -> Result<Vec<u8>, String> {
        let method = if body.is_empty() { "GET" } else { "POST" };
        let request = http::format_request_head(method, target, &self.name, token, body.len()) + body;
        let (status, body) = self.round_trip(request.as_bytes(), |bytes| {
            Ok(http::parse_response(bytes)?.map(|it| (it.status, it.body.into_owned())))
        })?;
        if status == 200 {
            return Ok(body);
        }
        let start = String::from_utf8_lossy(&body[..body.len().min(200)]).into_owned();
        Err(format!("{target} returned {status}: {start}"))
    }

    fn http_request_json<T: DeserializeOwned>(
        &self,
        target: &str,
        token: Option<&str>,
        body: &str,
    ) -> Result<T, String> {
        let response = self.http_request(target, token, body)?;
        serde_json::from_slice(&response).map_err(|error| format!("{target}: {error}"))
    }

    /// Returns the text of the reply.
    pub(crate) fn redis_command(&self, words: &[&[u8]]) -> Result<String, String> {
        self.round_trip(&redis::encode_command(words), |bytes| {
            let Some((reply, _)) = redis::parse_reply(bytes, 0)? else { return Ok(None) };
            match reply {
                BorrowedRedisReply::Bulk(Some(text)) | BorrowedRedisReply::Simple(text) => {
                    Ok(Some(String::from_utf8_lossy(text).into_owned()))
                }
                BorrowedRedisReply::Error(text) => Err(MalformedResponse(String::from_utf8_lossy(text).into_owned())),
                BorrowedRedisReply::Bulk(None) | BorrowedRedisReply::Integer(_) | BorrowedRedisReply::Array(_) => {
                    Err(MalformedResponse("the response is not text".to_owned()))
                }
            }
        })
    }

    /// Returns how many keys the server has, over the protocol of memcached or else that of Redis.
    pub(crate) fn count_keys(&self, protocol: LoadProtocol) -> Result<u64, String> {
        let is_memcached = protocol == LoadProtocol::Memcached;
        let (request, end, prefix) = if is_memcached {
            (b"stats\r\n".to_vec(), "END\r\n", "STAT curr_items ")
        } else {
            (redis::encode_command(&[b"DBSIZE"]), "\r\n", ":")
        };
        let text = self.round_trip(&request, |bytes| {
            Ok(bytes.ends_with(end.as_bytes()).then(|| String::from_utf8_lossy(bytes).into_owned()))
        })?;
        let count = text.lines().find_map(|line| line.strip_prefix(prefix)?.parse().ok());
        count.ok_or_else(|| text.trim_end().to_owned())
    }

    /// Reads a key, to check that the server speaks the protocol and accepts this client.
    fn probe(&self, shape: &LoadRequestOptions, route: LoadRoutingMode) -> Result<(), String> {
        let wire = LoadRequestCodec::new(shape, &self.name);
        let mut request = wire.greeting.clone();
        let key = keys::key_digits(0);
        wire.encode_request(&mut request, &key, false);
        let mut expected = vec![ExpectedLoadResponseKind::Read(key)];
        if !wire.greeting.is_empty() {
            expected.push(ExpectedLoadResponseKind::Greeting);
        }
        let verdict = self.round_trip(&request, |mut bytes| {
            for (left, asked) in expected.iter().enumerate().rev() {
                let Some(response) = wire.check_response(bytes, *asked)? else { return Ok(None) };
                let is_refused = matches!(&response.verdict, LoadResponseVerdict::Failed(_));
                if left == 0 || is_refused {
                    return Ok(Some(response.verdict));
                }
                bytes = &bytes[response.total_bytes..];
            }
            Ok(None)
        })?;
        match verdict {
            LoadResponseVerdict::Correct | LoadResponseVerdict::Miss => Ok(()),
            // What an earlier load has left there may be of another size.
            LoadResponseVerdict::Failed(wrong) if wrong.kind == WRONG_VALUE_KIND => Ok(()),
            // Another one leads the key, and will be asked for it.
            LoadResponseVerdict::Failed(wrong) if wrong.kind == "MOVED" && route == LoadRoutingMode::Leader => Ok(()),
            LoadResponseVerdict::Failed(wrong) => Err(format!("{}: {}", wrong.kind, wrong.example)),
        }
    }
}

impl LoadTarget {
    /// Uses the endpoints in `typed`, which must all respond, or else those of `defaults` that do.
    pub(crate) fn from_probed_endpoints(
        typed: &[String],
        defaults: &[&str],
        tls: Option<&Arc<ClientConfig>>,
        route: LoadRoutingMode,
        shape: &LoadRequestOptions,
    ) -> Result<Self, BenchError> {
        let mut endpoints = Vec::new();
        let mut why = String::new();
        let names = typed.iter().map(String::as_str);
        let names: Vec<_> =
            if typed.is_empty() { defaults.iter().map(|it| strip_scheme(it)).collect() } else { names.collect() };
        for name in names {
            let endpoint = ServerEndpoint::parse(name, tls)?;
            match endpoint.probe(shape, route) {
                Ok(()) => endpoints.push(endpoint),
                Err(error) if typed.is_empty() => why = format!("{name}: {error}"),
                Err(error) => return Err(unresponsive_error(name, &error)),
            }
        }
        if endpoints.is_empty() {
            return Err(unresponsive_error("the cluster", &why));
        }
        Self::with_routing(endpoints, route, shape)
    }

    /// Fetches the leaders if `route` needs them.
    pub(crate) fn with_routing(
        endpoints: Vec<ServerEndpoint>,
        route: LoadRoutingMode,
        shape: &LoadRequestOptions,
    ) -> Result<Self, BenchError> {
        if route == LoadRoutingMode::Any {
            return Ok(Self { endpoints, leaders: None });
        }
        let led = fetch_leaders(&endpoints, shape).map_err(|why| {
            let names: Vec<_> = endpoints.iter().map(|it| it.name.as_str()).collect();
            let what =
                format!("{} did not report the leaders: {}", names.join(", "), numbers::sanitize_for_terminal(&why));
            BenchError::unavailable(what, "check that the cluster is healthy, or omit --route leader")
        })?;
        let names: BTreeSet<_> = led.iter().map(|(_, name)| name).collect();
        let leading: Result<_, _> =
            names.into_iter().map(|name| ServerEndpoint::parse(name, endpoints[0].tls.as_ref())).collect();
        let target = Self { endpoints: leading?, leaders: Some(SlotLeaders::new()) };
        target.update_leaders(led);
        Ok(target)
    }

    /// Refreshes the leaders, if routing. Unknown ones are kept until the next refresh.
    pub(crate) fn refresh_leaders(&self, shape: &LoadRequestOptions) {
        if self.leaders.is_some() {
            self.update_leaders(fetch_leaders(&self.endpoints, shape).unwrap_or_default());
        }
    }

    /// Records the leaders of slots, except leaders that are not among the endpoints.
    fn update_leaders(&self, led: SlotRangeLeaders) {
        let Some(leaders) = &self.leaders else { return };
        for (slots, name) in led {
            if let Some(server) = self.endpoints.iter().position(|it| it.name == name) {
                leaders.set_leader(slots, server);
            }
        }
    }
}

fn unresponsive_error(who: &str, why: &str) -> BenchError {
    let wants_token = ["401", "NOAUTH", "WRONGPASS", "authenticat"].iter().any(|word| why.contains(word));
    let next = if wants_token {
        "pass the cluster token with --token-file FILE"
    } else if ["tls-required", "TLS", "certificate"].iter().any(|word| why.contains(word)) {
        "pass the cluster's CA with --ca FILE, and use the host names in the certificates, without \
         http://"
    } else if why.contains("MOVED") {
        "send each key to its leader with --route leader"
    } else {
        "start a cluster with `steadfast dev`, or set --endpoint HOST:PORT"
    };
    BenchError::unavailable(format!("{who} does not respond: {}", numbers::sanitize_for_terminal(why)), next)
}

/// Slots, and the name of the server that leads them.
type SlotRangeLeaders = Vec<(RangeInclusive<u16>, String)>;

fn fetch_leaders(endpoints: &[ServerEndpoint], shape: &LoadRequestOptions) -> Result<SlotRangeLeaders, String> {
    let token = shape.token.as_deref();
    match shape.protocol {
        LoadProtocol::Http => fetch_steadfast_leaders(endpoints, token),
        LoadProtocol::Etcd | LoadProtocol::EtcdGrpc => {
            Ok(vec![(0..=slot::COUNT - 1, fetch_etcd_leader(endpoints, token)?)])
        }
        LoadProtocol::Redis => fetch_redis_leaders(endpoints, token),
        LoadProtocol::Memcached => Err("the memcached protocol has no redirects".to_owned()),
    }
}

/// Asks nodes for the leaders of all slots. A node without a replica of a shard does not know its leader, so others are
/// asked, too.
fn fetch_steadfast_leaders(endpoints: &[ServerEndpoint], token: Option<&str>) -> Result<SlotRangeLeaders, String> {
    let mut routings: Vec<Routing> = Vec::new();
    let mut why = "no server was contacted".to_owned();
    for endpoint in endpoints {
        match endpoint.http_request_json("/v1/routing", token, "") {
            Ok(routing) => routings.push(routing),
            Err(error) => why = error,
        }
        let knows = |id| routings.iter().any(|it| it.shards.iter().any(|s| s.id == id && s.leader.is_some()));
        if routings.last().is_some_and(|last| last.shards.iter().all(|shard| knows(shard.id))) {
            break;
        }
    }
    let last = routings.last().ok_or(why)?;
    let mut led = Vec::new();
    for shard in &last.shards {
        let told = routings.iter().flat_map(|it| &it.shards).filter(|it| it.id == shard.id);
        let leader = told.filter_map(|it| it.leader).next();
        let leader = leader.ok_or_else(|| format!("shard s{} has no leader", shard.id))?;
        let node = last.nodes.iter().find(|node| node.id == leader);
        let node = node.ok_or_else(|| format!("node {leader} has no address"))?;
        let name = strip_scheme(&node.http);
        led.extend(shard.slots.iter().map(|(first, last)| (*first..=*last, name.to_owned())));
    }
    if led.is_empty() { Err("the cluster has no shards yet".to_owned()) } else { Ok(led) }
}

fn fetch_etcd_leader(endpoints: &[ServerEndpoint], token: Option<&str>) -> Result<String, String> {
    let mut why = "none of them is the leader; list all members".to_owned();
    for endpoint in endpoints {
        match endpoint.http_request_json::<serde_json::Value>("/v3/maintenance/status", token, "{}") {
            Ok(status) if status["leader"] == status["header"]["member_id"] => {
                return Ok(endpoint.name.clone());
            }
            Ok(_) => {}
            Err(error) => why = error,
        }
    }
    Err(why)
}

fn fetch_redis_leaders(endpoints: &[ServerEndpoint], token: Option<&str>) -> Result<SlotRangeLeaders, String> {
    let mut request = token.map(|it| redis::encode_command(&[b"AUTH", it.as_bytes()])).unwrap_or_default();
    request.extend_from_slice(&redis::encode_command(&[b"CLUSTER", b"SLOTS"]));
    let mut why = "no server was contacted".to_owned();
    for endpoint in endpoints {
        let led = endpoint.round_trip(&request, |mut bytes| {
            if token.is_some() {
                let Some((_, length)) = redis::parse_reply(bytes, 0)? else { return Ok(None) };
                bytes = &bytes[length..];
            }
            let Some((reply, _)) = redis::parse_reply(bytes, 0)? else { return Ok(None) };
            parse_cluster_slots(&reply, endpoint).map(Some).map_err(MalformedResponse)
        });
        match led {
            Ok(led) => return Ok(led),
            Err(error) => why = error,
        }
    }
    Err(why)
}

fn parse_cluster_slots(reply: &BorrowedRedisReply<'_>, asked: &ServerEndpoint) -> Result<SlotRangeLeaders, String> {
    let BorrowedRedisReply::Array(ranges) = reply else {
        let BorrowedRedisReply::Error(text) = reply else { return Err("no list of slots".to_owned()) };
        return Err(String::from_utf8_lossy(text).into_owned());
    };
    let read = |range: &BorrowedRedisReply<'_>| {
        let BorrowedRedisReply::Array(range) = range else { return None };
        let [
            BorrowedRedisReply::Integer(first),
            BorrowedRedisReply::Integer(last),
            BorrowedRedisReply::Array(leader),
            ..,
        ] = &range[..]
        else {
            return None;
        };
        let [BorrowedRedisReply::Bulk(host), BorrowedRedisReply::Integer(port), ..] = &leader[..] else { return None };
        let slots = u16::try_from(*first).ok()?..=u16::try_from(*last).ok()?;
        // Without a name it is the one that was asked.
        let host = host.filter(|host| !host.is_empty()).map(String::from_utf8_lossy);
        let host = host.map_or_else(|| asked.address.ip().to_string(), |host| host.into_owned());
        Some((slots, format!("{host}:{port}")))
    };
    let led: Option<SlotRangeLeaders> = ranges.iter().map(read).collect();
    led.filter(|led| !led.is_empty()).ok_or_else(|| "no slot has a leader".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_parse_with_or_without_scheme() {
        let endpoint = ServerEndpoint::parse(" http://127.0.0.1:7301/ ", None).expect("good");
        assert_eq!(endpoint.name, "127.0.0.1:7301");
        for bad in ["", "127.0.0.1", "127.0.0.1:99999", "a b:1"] {
            let error = ServerEndpoint::parse(bad, None).expect_err(bad).to_text();
            assert!(error.contains("HOST:PORT"), "{error}");
        }
    }

    #[test]
    fn bench_parses_slot_leaders_from_a_cluster_slots_reply() {
        let asked = ServerEndpoint::parse("127.0.0.1:7601", None).expect("good");
        let answer =
            b"*2\r\n*4\r\n:0\r\n:99\r\n*3\r\n$9\r\n127.0.0.2\r\n:7602\r\n$1\r\na\r\n*3\r\n$1\r\nb\r\n:1\r\n$1\r\nb\r\n\
            *3\r\n:100\r\n:16383\r\n*2\r\n$0\r\n\r\n:7601\r\n";
        let (reply, length) = redis::parse_reply(answer, 0).expect("replies").expect("whole");
        assert_eq!(length, answer.len());
        let led = parse_cluster_slots(&reply, &asked).expect("slots");
        let expected = [(0..=99, "127.0.0.2:7602".to_owned()), (100..=16_383, "127.0.0.1:7601".to_owned())];
        assert_eq!(led, expected);
        assert!(parse_cluster_slots(&BorrowedRedisReply::Error(b"ERR no cluster"), &asked).is_err());
        assert!(parse_cluster_slots(&BorrowedRedisReply::Array(vec![BorrowedRedisReply::Integer(1)]), &asked).is_err());
    }
}
