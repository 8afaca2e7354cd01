//! The checked settings, and their validation: individually and in combination.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use steadfast_codec::limits::{self, RequestLimits};
use steadfast_raft::node::NodeTuning;
use steadfast_raft::sys::net::PeerAddress;
use steadfast_raft::transport::token::ClusterToken;

use super::error::ConfigError;
use super::layer::ConfigLayer;
use super::units::{ByteSizeSetting, IntegerSetting};

const HTTP_DEFAULT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7301);
const PEER_DEFAULT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7401);
/// The conventional address for Redis clients.
const REDIS_CONVENTIONAL: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7501);
/// The conventional address for Redis Cluster clients.
const REDIS_CLUSTER_CONVENTIONAL: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7601);
const MEMCACHED_CONVENTIONAL: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7701);
/// The name in the examples of Sentinel and of its clients.
const SENTINEL_NAME_DEFAULT: &str = "mymaster";
const HEARTBEAT_MS_MIN: u64 = 10;
/// Maximum election timeout: any longer looks like an outage to clients.
const ELECTION_MS_MAX: u64 = 60_000;
/// Fewest segments: the one being written, the one before it, and the reserved one.
const SEGMENTS_MIN: u64 = 3;
const SEGMENTS_MAX: u64 = 4_096;
/// By default log entries take at most 1/N of the memory limit.
const LOG_MEMORY_DIVISOR: u64 = 8;
/// By default a request has at most 1/N of the memory limit: a node holds a few copies of it.
const REQUEST_DIVISOR: u64 = 16;
/// Lowest `request_bytes_max`: what release 0.2 took for a command on many keys.
const REQUEST_BYTES_MIN: u64 = 8 << 20;
const REQUEST_BYTES_PER_ARG: u64 = 64;
/// Lowest memory limit that can be set.
const LIMIT_BYTES_MIN: u64 = 256 << 20;
/// Minimum memory for keys and values.
const MEMORY_BYTES_MIN: u64 = 1 << 20;
/// Maximum threads. Each uses a few of the node's reserved file descriptors.
const THREADS_MAX: usize = 64;
/// Maximum default thread count: all threads share one log and one connection per peer for Raft.
const THREADS_DEFAULT_MAX: NonZeroUsize = NonZeroUsize::new(16).expect("it is not 0");

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ValidatedConfig {
    pub(crate) data: PathBuf,
    pub(crate) http: SocketAddr,
    pub(crate) peer: SocketAddr,
    /// Where to listen for Redis clients, if anywhere.
    pub(crate) redis: Option<SocketAddr>,
    /// Where to listen for Redis Cluster clients, if anywhere.
    pub(crate) redis_cluster: Option<SocketAddr>,
    pub(crate) memcached: Option<SocketAddr>,
    pub(crate) redis_timeout: RedisTimeout,
    pub(crate) redis_split_multi_key: bool,
    pub(crate) redis_lease_reads: bool,
    pub(crate) pipeline_order: PipelineOrder,
    pub(crate) correctness_probe: bool,
    /// Where clients reach this node.
    pub(crate) http_advertise: PeerAddress,
    /// Where peers reach this node.
    pub(crate) peer_advertise: PeerAddress,
    /// Where clients reach `redis`, if that is set.
    pub(crate) redis_advertise: Option<PeerAddress>,
    /// The master name that Sentinel clients ask for.
    pub(crate) sentinel_name: String,
    /// Seed addresses, for finding nodes that have moved.
    pub(crate) seeds: Vec<PeerAddress>,
    /// The node's failure domain, or empty for none. `None`: unchanged.
    pub(crate) zone: Option<String>,
    /// In lower case.
    pub(crate) allowed_hosts: Vec<String>,
    /// The cluster token, required of clients and peers.
    pub(crate) token: ClusterToken,
    pub(crate) token_file: Option<PathBuf>,
    /// Where the audit log goes, if not to standard error.
    pub(crate) audit_log: Option<PathBuf>,
    /// How to speak TLS, if at all.
    pub(crate) tls: Option<TlsSettings>,
    /// The memory that the whole process may take.
    pub(crate) memory_limit_bytes: Option<u64>,
    /// How many threads serve shards and connections.
    pub(crate) threads: NonZeroUsize,
    pub(crate) settings: NodeTuning,
}

/// In which order a connection's commands take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PipelineOrder {
    /// As they were sent.
    Connection,
    /// As they were sent within each shard, and in any order across shards.
    Shard,
}

/// How long a Redis command waits for its shard, and what its client sees then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RedisTimeout {
    pub(crate) duration: Duration,
    /// Job queues reconnect after a lost connection, but exit on an error that they do not know.
    pub(crate) closes_connection: bool,
}

impl Default for RedisTimeout {
    fn default() -> Self {
        Self { duration: limits::REDIS_TIMEOUT_DEFAULT, closes_connection: false }
    }
}

/// How a node speaks TLS. All files are in PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TlsSettings {
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
    pub(crate) ca: PathBuf,
    /// Whether clients must present a certificate.
    pub(crate) requires_client_certs: bool,
    /// Whether plaintext connections are also accepted.
    pub(crate) optional: bool,
}

impl ConfigLayer {
    pub(super) fn into_config(self, container_bytes: Option<u64>) -> Result<ValidatedConfig, ConfigError> {
        let token = self.token_file.as_deref().map(read_token_file).transpose()?.unwrap_or_default();
        let tls = self.tls_settings()?;
        let is_strict = tls.as_ref().is_some_and(|tls| !tls.optional);
        let open = token.is_set() || self.insecure.unwrap_or(false);
        let peer = parse_listen_address("peer", self.peer.as_deref(), PEER_DEFAULT, open || is_strict)?;
        let open = open || is_strict && tls.as_ref().is_some_and(|tls| tls.requires_client_certs);
        let http = parse_listen_address("http", self.http.as_deref(), HTTP_DEFAULT, open)?;
        if http == peer {
            let allowed = "it must differ from http: each needs its own port".to_owned();
            return Err(ConfigError::InvalidValue { key: "peer", value: peer.to_string(), allowed });
        }
        let mut taken = vec![http, peer];
        let mut optional = |key, asked: Option<&str>, usual| {
            let Some(asked) = asked else { return Ok(None) };
            let address = parse_listen_address(key, Some(asked), usual, open)?;
            if taken.contains(&address) {
                let allowed = "this node already uses that address: each listener needs its own port".to_owned();
                return Err(ConfigError::InvalidValue { key, value: address.to_string(), allowed });
            }
            taken.push(address);
            Ok(Some(address))
        };
        let plain = optional("redis", self.redis.as_deref(), REDIS_CONVENTIONAL)?;
        let redis_cluster = optional("redis_cluster", self.redis_cluster.as_deref(), REDIS_CLUSTER_CONVENTIONAL)?;
        let memcached = optional("memcached", self.memcached.as_deref(), MEMCACHED_CONVENTIONAL)?;
        let http_advertise = parse_advertise_address("advertise_http", self.advertise_http.as_deref(), http)?;
        let peer_advertise = parse_advertise_address("advertise_peer", self.advertise_peer.as_deref(), peer)?;
        let redis_advertise = plain.map(|redis| self.redis_advertise(redis, http, &http_advertise)).transpose()?;
        let memory_limit_bytes = self.memory_limit_bytes()?.into_iter().chain(container_bytes).min();
        let settings = self.validated_node_tuning(memory_limit_bytes)?;
        let redis_timeout = self.redis_timeout()?;
        let seeds = parse_seeds(&self.seeds.unwrap_or_default())?;
        let zone = self.zone.map(validate_zone).transpose()?;
        let data = self.data.filter(|path| !path.as_os_str().is_empty());
        let data = data.ok_or(ConfigError::Missing { key: "data" })?;
        Ok(ValidatedConfig {
            data,
            http,
            peer,
            redis: plain,
            redis_cluster,
            memcached,
            redis_timeout,
            redis_split_multi_key: self.redis_split_multi_key.unwrap_or(false),
            redis_lease_reads: self.redis_lease_reads.unwrap_or(false),
            pipeline_order: if self.order_per_shard == Some(true) {
                PipelineOrder::Shard
            } else {
                PipelineOrder::Connection
            },
            correctness_probe: self.correctness_probe.unwrap_or(true),
            http_advertise,
            peer_advertise,
            redis_advertise,
            sentinel_name: self
                .sentinel_name
                .map_or_else(|| Ok(SENTINEL_NAME_DEFAULT.to_owned()), validate_sentinel_name)?,
            seeds,
            zone,
            allowed_hosts: parse_allowed_hosts(&self.allowed_hosts.unwrap_or_default())?,
            token,
            token_file: self.token_file.clone(),
            audit_log: self.audit_log,
            tls,
            memory_limit_bytes,
            threads: thread_count(self.threads)?,
            settings,
        })
    }

    fn memory_limit_bytes(&self) -> Result<Option<u64>, ConfigError> {
        let Some(ByteSizeSetting(bytes)) = self.memory_limit else { return Ok(None) };
        check_at_least("memory_limit", bytes, LIMIT_BYTES_MIN, "256MiB; memory_max limits only the data")?;
        Ok(Some(bytes))
    }

    fn redis_timeout(&self) -> Result<RedisTimeout, ConfigError> {
        let mut duration = limits::REDIS_TIMEOUT_DEFAULT;
        if let Some(IntegerSetting(ms)) = self.redis_timeout_ms {
            check_at_least("redis_timeout_ms", ms, 100, "100 ms")?;
            check_at_most("redis_timeout_ms", ms, limits::TIMEOUT_MAX.as_secs() * 1000, "30 s")?;
            duration = Duration::from_millis(ms);
        }
        Ok(RedisTimeout { duration, closes_connection: self.redis_close_on_timeout.unwrap_or(false) })
    }

    /// Returns where clients reach the Redis port: by default at the same host as HTTP, if it listens there too.
    fn redis_advertise(
        &self,
        redis: SocketAddr,
        http: SocketAddr,
        http_advertise: &PeerAddress,
    ) -> Result<PeerAddress, ConfigError> {
        let shares_host = redis.ip() == http.ip() || redis.ip().to_canonical().is_unspecified();
        let beside_http = http_advertise.0.rsplit_once(':').filter(|_| shares_host);
        let beside_http = beside_http.map(|(host, _)| format!("{host}:{}", redis.port()));
        parse_advertise_address("advertise_redis", self.advertise_redis.as_deref().or(beside_http.as_deref()), redis)
    }

    fn tls_settings(&self) -> Result<Option<TlsSettings>, ConfigError> {
        let set = |path: &Option<PathBuf>| path.clone().filter(|path| !path.as_os_str().is_empty());
        let (cert, key, ca) = (set(&self.tls_cert), set(&self.tls_key), set(&self.tls_ca));
        let requires_client_certs = self.tls_client_certs.unwrap_or(false);
        let optional = self.tls_optional.unwrap_or(false);
        let (Some(cert), Some(ca)) = (&cert, &ca) else {
            let named = [
                ("tls_cert", cert.is_some()),
                ("tls_key", key.is_some()),
                ("tls_ca", ca.is_some()),
                ("tls_client_certs", requires_client_certs),
                ("tls_optional", optional),
            ];
            let Some((key, _)) = named.into_iter().find(|(_, is_set)| *is_set) else {
                return Ok(None);
            };
            let missing = if cert.is_none() { "tls_cert" } else { "tls_ca" };
            let allowed = format!("it also needs {missing}; `steadfast certs --help` shows how to create both");
            return Err(ConfigError::InvalidValue { key, value: "set".to_owned(), allowed });
        };
        let key = key.unwrap_or_else(|| cert.clone());
        let (cert, ca) = (cert.clone(), ca.clone());
        Ok(Some(TlsSettings { cert, key, ca, requires_client_certs, optional }))
    }

    /// Checks the timers, sizes and bounds.
    fn validated_node_tuning(&self, limit_bytes: Option<u64>) -> Result<NodeTuning, ConfigError> {
        let default = NodeTuning::default();
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let number = |set: Option<IntegerSetting>, default: u64| set.map_or(default, |IntegerSetting(number)| number);
        let bytes = |set: Option<ByteSizeSetting>, default: u64| set.map_or(default, |ByteSizeSetting(bytes)| bytes);

        let heartbeat = number(self.heartbeat_ms, ms(default.heartbeat));
        let election_min = number(self.election_ms_min, ms(default.election_min));
        let election_max = number(self.election_ms_max, ms(default.election_max));
        let idempotency_ttl = number(self.idempotency_ttl_ms, ms(default.idempotency_ttl));
        let scrub_interval = number(self.scrub_interval_ms, ms(default.scrub_interval));
        let key = bytes(self.key_bytes_max, default.key_bytes_max as u64);
        let segment = bytes(self.segment_bytes, default.segment_bytes);
        let segments = number(self.segments_max, default.segments_max as u64);
        let log_memory_min = 4 * limits::ENTRY_BYTES_MAX as u64;
        let log_memory = limit_bytes.map_or(default.log_memory_bytes_max, |limit| {
            default.log_memory_bytes_max.min(limit / LOG_MEMORY_DIVISOR).max(log_memory_min)
        });
        let log_memory = bytes(self.log_memory_bytes_max, log_memory);
        let memory =
            limit_bytes.map(|limit| crate::memory::default_memory_max(limit, log_memory).max(MEMORY_BYTES_MIN));

        check_at_least("heartbeat_ms", heartbeat, HEARTBEAT_MS_MIN, "10 ms")?;
        check_at_least("election_ms_min", election_min, heartbeat.saturating_mul(3), "3 heartbeats")?;
        check_at_least("election_ms_max", election_max, election_min.saturating_add(1), "election_ms_min + 1")?;
        check_at_most("election_ms_max", election_max, ELECTION_MS_MAX, "a minute")?;
        check_at_least("idempotency_ttl_ms", idempotency_ttl, 1_000, "a second")?;
        check_at_most("idempotency_ttl_ms", idempotency_ttl, 7 * 24 * 3_600_000, "a week")?;
        check_at_least("scrub_interval_ms", scrub_interval, 100, "100 ms")?;
        check_at_least("key_bytes_max", key, limits::KEY_BYTES_MAX as u64, "1KiB")?;
        check_at_most("key_bytes_max", key, limits::LONG_KEY_BYTES_MAX as u64, "256KiB")?;
        check_at_least("segment_bytes", segment, limits::SEGMENT_BYTES_MIN, "16MiB")?;
        check_at_most("segment_bytes", segment, 1 << 30, "1GiB")?;
        check_at_least("segments_max", segments, SEGMENTS_MIN, "the current segment, the previous one and a spare")?;
        check_at_most("segments_max", segments, SEGMENTS_MAX, "4096")?;
        check_at_least("log_memory_bytes_max", log_memory, log_memory_min, "4 of the largest entries")?;
        if let Some(ByteSizeSetting(memory)) = self.memory_max {
            check_at_least("memory_max", memory, MEMORY_BYTES_MIN, "1MiB, one value")?;
        }
        Ok(NodeTuning {
            heartbeat: Duration::from_millis(heartbeat),
            election_min: Duration::from_millis(election_min),
            election_max: Duration::from_millis(election_max),
            key_bytes_max: usize::try_from(key).expect("checked against a small bound"),
            segment_bytes: segment,
            segments_max: usize::try_from(segments).expect("checked against a small bound"),
            log_memory_bytes_max: log_memory,
            memory_bytes_max: self.memory_max.map(|ByteSizeSetting(bytes)| bytes).or(memory),
            request_limits: self.validated_request_limits(limit_bytes)?,
            idempotency_ttl: Duration::from_millis(idempotency_ttl),
            scrub_interval: Duration::from_millis(scrub_interval),
            holds_upgrade: self.hold_upgrade.unwrap_or(false),
            busy_requests_min: limits::BUSY_REQUESTS_MIN,
        })
    }

    /// Checks the limits of requests. Each of the two sizes defaults to what suits the other.
    fn validated_request_limits(&self, limit_bytes: Option<u64>) -> Result<RequestLimits, ConfigError> {
        let (default, lowest) = (RequestLimits::DEFAULT, RequestLimits::V0_2);
        let [value, request] = [self.value_bytes_max, self.request_bytes_max].map(|set| set.map(|it| it.0));
        let affordable = limit_bytes.map_or(u64::MAX, |limit| (limit / REQUEST_DIVISOR).max(REQUEST_BYTES_MIN));
        let for_value = value.map_or(0, |value| value.saturating_mul(2));
        let request = request.unwrap_or(affordable.min(default.request_bytes_max as u64).max(for_value));
        let value = value.unwrap_or((request / 2).clamp(lowest.value_bytes_max as u64, default.value_bytes_max as u64));
        // Short arguments take far more memory than their bytes, so their number shrinks with a small request too.
        let args = (request / REQUEST_BYTES_PER_ARG).min(default.command_args_max as u64);
        let args = self.command_args_max.map_or(args, |it| it.0);
        let commands = self.transaction_commands_max.map_or(default.transaction_commands_max as u64, |it| it.0);

        check_at_least("value_bytes_max", value, lowest.value_bytes_max as u64, "1MiB")?;
        check_at_most("value_bytes_max", value, limits::LARGE_VALUE_BYTES_MAX as u64, "256MiB")?;
        check_at_least("request_bytes_max", request, REQUEST_BYTES_MIN, "8MiB")?;
        check_at_least("request_bytes_max", request, value + (1 << 20), "value_bytes_max + 1MiB")?;
        check_at_most("request_bytes_max", request, limits::LARGE_REQUEST_BYTES_MAX as u64, "512MiB")?;
        check_at_least("command_args_max", args, lowest.command_args_max as u64, "16384")?;
        check_at_least("transaction_commands_max", commands, lowest.transaction_commands_max as u64, "1024")?;
        let [value_bytes_max, request_bytes_max, command_args_max, transaction_commands_max] =
            [value, request, args, commands].map(|number| usize::try_from(number).unwrap_or(usize::MAX));
        Ok(RequestLimits { value_bytes_max, request_bytes_max, command_args_max, transaction_commands_max })
    }
}

/// Returns the thread count. The default respects a container's CPU quota.
fn thread_count(set: Option<IntegerSetting>) -> Result<NonZeroUsize, ConfigError> {
    let Some(IntegerSetting(count)) = set else {
        let cores = std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
        return Ok(cores.min(THREADS_DEFAULT_MAX));
    };
    let allowed = usize::try_from(count).ok().filter(|count| *count <= THREADS_MAX);
    allowed.and_then(NonZeroUsize::new).ok_or_else(|| ConfigError::InvalidValue {
        key: "threads",
        value: count.to_string(),
        allowed: format!("it must be 1 to {THREADS_MAX}; omit it for one per core"),
    })
}

fn check_at_least(key: &'static str, value: u64, min: u64, why: &str) -> Result<(), ConfigError> {
    if min <= value {
        return Ok(());
    }
    let allowed = format!("it must be at least {min} ({why})");
    Err(ConfigError::InvalidValue { key, value: value.to_string(), allowed })
}

fn check_at_most(key: &'static str, value: u64, max: u64, why: &str) -> Result<(), ConfigError> {
    if value <= max {
        return Ok(());
    }
    let allowed = format!("it must be at most {max} ({why})");
    Err(ConfigError::InvalidValue { key, value: value.to_string(), allowed })
}

/// Reads an address to listen at.
///
/// Without a token anyone who reaches a port has full access, so a non-loopback address requires a
/// token or the operator's explicit consent (`open`).
fn parse_listen_address(
    key: &'static str,
    set: Option<&str>,
    default: SocketAddr,
    open: bool,
) -> Result<SocketAddr, ConfigError> {
    let Some(text) = set else { return Ok(default) };
    let refuse = |allowed: &str| ConfigError::InvalidValue { key, value: text.to_owned(), allowed: allowed.to_owned() };
    let named = text.strip_prefix("localhost:").and_then(|port| port.parse().ok());
    let parsed = match named {
        Some(port) => Some(SocketAddr::from((Ipv4Addr::LOCALHOST, port))),
        None => text.parse().ok(),
    };
    let address =
        parsed.ok_or_else(|| refuse("it must be an IP address and a port, such as 127.0.0.1:7301 or [::1]:7301"))?;
    if address.port() == 0 {
        return Err(refuse("it must have a fixed port, not 0, so that others can find this node"));
    }
    if !address.ip().to_canonical().is_loopback() && !open {
        return Err(refuse(
            "other machines can reach this address and would have full access. Require a token \
             with --token-file FILE, use a loopback address such as 127.0.0.1, or allow it with \
             --insecure",
        ));
    }
    Ok(address)
}

pub(crate) fn read_token_file(path: &Path) -> Result<ClusterToken, ConfigError> {
    let refuse = |why: String| ConfigError::InvalidValue {
        key: "token_file",
        value: path.display().to_string(),
        allowed: format!(
            "{why}. Create one with `head -c 32 /dev/urandom | base64 > FILE`, use it on all nodes \
             and clients, and keep it private"
        ),
    };
    let text = std::fs::read(path).map_err(|error| refuse(format!("it cannot be read: {error}")))?;
    ClusterToken::new(&text).map_err(|error| refuse(error.to_string()))
}

fn validate_zone(name: String) -> Result<String, ConfigError> {
    let short = name.len() <= limits::ZONE_BYTES_MAX;
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    if short && name.bytes().all(plain) {
        return Ok(name);
    }
    let most = limits::ZONE_BYTES_MAX;
    let allowed = format!("it must be at most {most} letters, digits, '.', '-' and '_', such as eu-west-1a");
    Err(ConfigError::InvalidValue { key: "zone", value: name, allowed })
}

fn validate_sentinel_name(name: String) -> Result<String, ConfigError> {
    // Clients split events at spaces.
    if !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(name);
    }
    let allowed = format!("it must be one word of printable ASCII, such as {SENTINEL_NAME_DEFAULT}");
    Err(ConfigError::InvalidValue { key: "sentinel_name", value: name, allowed })
}

fn parse_allowed_hosts(texts: &[String]) -> Result<Vec<String>, ConfigError> {
    let parse = |text: &str| {
        let name = if text == "*" { "" } else { text.strip_prefix("*.").unwrap_or(text) };
        if text != "*." && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte)) {
            return Ok(text.trim_end_matches('.').to_ascii_lowercase());
        }
        let allowed = "it must be a host name without scheme or port, a pattern such as *.example.com, or *".to_owned();
        Err(ConfigError::InvalidValue { key: "allowed_hosts", value: text.to_owned(), allowed })
    };
    texts.iter().map(|text| text.trim()).filter(|text| !text.is_empty()).map(parse).collect()
}

fn parse_seeds(texts: &[String]) -> Result<Vec<PeerAddress>, ConfigError> {
    let texts: Vec<&str> = texts.iter().map(|text| text.trim()).filter(|text| !text.is_empty()).collect();
    let refuse =
        |value: &str, allowed: String| ConfigError::InvalidValue { key: "seeds", value: value.to_owned(), allowed };
    if limits::NODES_MAX < texts.len() {
        let allowed = format!("at most {} are allowed; one is enough", limits::NODES_MAX);
        return Err(refuse(&format!("{} addresses", texts.len()), allowed));
    }
    let address = |text: &str| match validate_host_port_and_get_ip(text) {
        Ok(_) => Ok(PeerAddress(text.to_owned())),
        Err(why) => Err(refuse(text, format!("{why} (a node's peer address)"))),
    };
    texts.into_iter().map(address).collect()
}

/// Parses the advertised address, by default the listen address.
fn parse_advertise_address(
    key: &'static str,
    set: Option<&str>,
    listen: SocketAddr,
) -> Result<PeerAddress, ConfigError> {
    let text = set.map_or_else(|| listen.to_string(), str::to_owned);
    let refuse = |allowed: String| ConfigError::InvalidValue { key, value: text.clone(), allowed };
    let ip = validate_host_port_and_get_ip(&text).map_err(|why| refuse(format!("{why}, as others reach this node")))?;
    if ip.is_some_and(|ip| ip.to_canonical().is_unspecified()) {
        let flag = key.replace('_', "-");
        return Err(refuse(format!(
            "others cannot reach that address; set --{flag} HOST:PORT to a reachable IP address or \
             DNS name"
        )));
    }
    Ok(PeerAddress(text))
}

/// Validates `host:port`. Returns the IP address unless the host is a name.
fn validate_host_port_and_get_ip(text: &str) -> Result<Option<IpAddr>, &'static str> {
    let shape = "it must be HOST:PORT, such as db1.example:7401";
    let (host, port) = text.rsplit_once(':').ok_or(shape)?;
    if !matches!(port.parse::<u16>(), Ok(1..)) || port.starts_with('+') {
        return Err("it must end with a port from 1 to 65535");
    }
    let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let ip = bare.unwrap_or(host).parse::<IpAddr>().ok();
    let name = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    let well =
        if bare.is_some() { ip.is_some_and(|ip| ip.is_ipv6()) } else { !host.is_empty() && host.bytes().all(name) };
    if well { Ok(ip) } else { Err(shape) }
}
