//! The table of settings. Each is declared once, and its flag, variable, file key, check, effective value and row in
//! the manual follow from that declaration.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;
use steadfast_client::api::units::duration_to_ms;
use steadfast_codec::limits::{self, RequestLimits, ScriptLimits};
use steadfast_raft::node::directory::memory_max::may_have_outgrown;
use steadfast_sys::net::PeerAddress;

use super::check::{Given, ThreadCount, TokenFile, read_token_file};
use super::effective::EffectiveValue;
use super::error::ConfigError;
use super::values::{ByteSizeSetting, IntegerSetting, Switch, deserialize_list};
use crate::logging::LogFormat;
use crate::memory::{HostMemory, default_memory_max, lendable_bytes};

const MIB: u64 = 1 << 20;
/// Lowest `request_bytes_max`: what release 0.2 took for a command on many keys.
const REQUEST_BYTES_MIN: u64 = 8 * MIB;

/// What the manual says of a setting.
#[cfg_attr(not(test), expect(dead_code, reason = "tests hold the documents to it, and try the examples"))]
#[derive(Clone, Copy, Debug)]
pub(super) struct SettingSpec {
    /// The name in the settings file; in capitals behind `STEADFAST_` in the environment.
    pub(super) name: &'static str,
    pub(super) unit: &'static str,
    /// The default value; or a description, where the check derives the default.
    pub(super) default: &'static str,
    /// A value other than the default, which suits the examples of the other settings.
    pub(super) example: &'static str,
    pub(super) meaning: &'static str,
}

/// The merged flags, environment and file. The method named after a setting checks it, and returns its effective value.
#[derive(Debug)]
pub(super) struct Sources {
    pub(super) layer: ConfigLayer,
    pub(super) host: HostMemory,
}

impl Sources {
    /// Takes no limit from the machine if the node has run without one, and its data may exceed it. The node would
    /// evict keys, or refuse writes, that it has room for.
    pub(super) fn new(layer: ConfigLayer, host: HostMemory) -> Self {
        let mut sources = Self { layer, host };
        if let (Ok(data), Ok(Some(bytes_max))) = (sources.data(), sources.memory_max())
            && sources.layer.memory_max.is_none()
            && may_have_outgrown(&data, bytes_max)
        {
            sources.host.machine_bytes = None;
        }
        sources
    }

    /// A `memory_max` that the operator has chosen is never exceeded.
    fn lendable_bytes(&self) -> Result<u64, ConfigError> {
        let log_bytes = self.log_memory_bytes_max()?;
        let limit = self.memory_limit()?.filter(|_| self.layer.memory_max.is_none());
        Ok(limit.map_or(0, |limit| lendable_bytes(limit, log_bytes)))
    }
}

/// Declares settings as `name: TypeAsGiven => TypeInEffect { .. }`. The doc comment is the help of the flag, and
/// `#[arg(skip)]` means that there is no flag. `check` gets what was given, and may ask [`Sources`] for other settings.
macro_rules! settings {
    ($($(#[$attribute:meta])* $name:ident: $given:ty => $effective:ty {
        unit: $unit:literal, default: $default:literal, example: $example:literal,
        meaning: $meaning:literal,
        check: $check:expr,
    })*) => {
        /// What one source says. `None`: nothing.
        #[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args, Deserialize)]
        #[serde(deny_unknown_fields)]
        pub(crate) struct ConfigLayer {
            $($(#[$attribute])* pub(crate) $name: Option<$given>,)*
        }

        /// The settings in effect.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct ValidatedConfig {
            $(pub $name: $effective,)*
            /// What a cache may borrow beyond `memory_max`.
            pub lendable_bytes: u64,
        }

        /// All settings, in the order in which they are documented and checked.
        pub(super) const SETTINGS: &[SettingSpec] = &[$(SettingSpec {
            name: stringify!($name), unit: $unit, default: $default, example: $example, meaning: $meaning,
        },)*];

        impl ConfigLayer {
            /// Merges two sources, preferring this one over `below`.
            pub(super) fn merge_over(self, below: Self) -> Self {
                Self { $($name: self.$name.or(below.$name),)* }
            }
        }

        impl Sources {
            pub(super) fn validate(&self) -> Result<ValidatedConfig, ConfigError> {
                Ok(ValidatedConfig { $($name: self.$name()?,)* lendable_bytes: self.lendable_bytes()? })
            }

            $(pub(super) fn $name(&self) -> Result<$effective, ConfigError> {
                let check: fn(Given<$given>, &Self) -> Result<$effective, ConfigError> = $check;
                check(Given { key: stringify!($name), default: $default, value: self.layer.$name.clone() }, self)
            })*
        }

        impl ValidatedConfig {
            /// Returns each setting's name and its value as text, which is empty if the setting is unset.
            pub(super) fn values(&self) -> Vec<(&'static str, String)> {
                vec![$((stringify!($name), self.$name.to_text()),)*]
            }
        }
    };
}

settings! {
    /// Data directory; created if its parent exists
    #[arg(long, value_name = "DIR")]
    data: PathBuf => PathBuf {
        unit: "path", default: "none; required", example: "elsewhere",
        meaning: "the data directory",
        check: |set, _| set.path().ok_or(ConfigError::Missing { key: set.key }),
    }

    /// Listen address for HTTP clients [default: 127.0.0.1:7301]
    #[arg(long, value_name = "ADDR")]
    http: String => SocketAddr {
        unit: "address", default: "127.0.0.1:7301", example: "127.0.0.1:1",
        meaning: "listen address for HTTP clients",
        check: |set, all| set.listen_address(all.is_open_to_clients()?),
    }

    /// Listen address for peers [default: 127.0.0.1:7401]
    #[arg(long, value_name = "ADDR")]
    peer: String => SocketAddr {
        unit: "address", default: "127.0.0.1:7401", example: "127.0.0.1:2",
        meaning: "listen address for peers",
        check: |set, all| {
            let address = set.listen_address(all.is_open_to_peers()?)?;
            if address == all.http()? {
                return Err(set.refuse(address, "it must differ from http: each needs its own port"));
            }
            Ok(address)
        },
    }

    /// Listen address for Redis clients, usually 127.0.0.1:7501 [default: disabled]
    #[arg(long, value_name = "ADDR")]
    redis: String => Option<SocketAddr> {
        unit: "address", default: "none", example: "127.0.0.1:3",
        meaning: "listen address for [Redis clients](use/redis.md), usually 127.0.0.1:7501",
        check: |set, all| all.optional_port(&set, &[]),
    }

    /// Also serve Redis clients at this Unix socket; needs --redis [default: disabled]
    #[arg(long, value_name = "PATH")]
    redis_socket: PathBuf => Option<PathBuf> {
        unit: "path", default: "none", example: "redis.sock",
        meaning: "a [Unix socket](use/redis.md#ports) for Redis clients, open to the node's user and group",
        check: |set, all| match (set.path(), all.redis()?) {
            (Some(path), None) => Err(set.refuse(path.display(), "it is another way to the Redis port: set redis too")),
            (path, _) => Ok(path),
        },
    }

    /// Listen address for Redis Cluster clients, usually 127.0.0.1:7601 [default: disabled]
    #[arg(long, value_name = "ADDR")]
    redis_cluster: String => Option<SocketAddr> {
        unit: "address", default: "none", example: "127.0.0.1:4",
        meaning: "listen address for [Redis Cluster clients](use/redis.md#ports), usually 127.0.0.1:7601",
        check: |set, all| all.optional_port(&set, &[all.redis()?]),
    }

    /// Listen address for memcached clients, usually 127.0.0.1:7701 [default: disabled]
    #[arg(long, value_name = "ADDR")]
    memcached: String => Option<SocketAddr> {
        unit: "address", default: "none", example: "127.0.0.1:5",
        meaning: "listen address for [memcached clients](use/memcached.md), usually 127.0.0.1:7701",
        check: |set, all| all.optional_port(&set, &[all.redis()?, all.redis_cluster()?]),
    }

    /// Listen address for Redis Sentinel clients, usually 127.0.0.1:7801; needs --redis [default: disabled]
    #[arg(long, value_name = "ADDR")]
    sentinel: String => Option<SocketAddr> {
        unit: "address", default: "none", example: "127.0.0.1:6",
        meaning: "listen address that is [nothing but a Sentinel](use/sentinel.md#the-sentinel-port), usually \
                  127.0.0.1:7801",
        check: |set, all| {
            let address = all.optional_port(&set, &[all.redis()?, all.redis_cluster()?, all.memcached()?])?;
            match (address, all.redis()?) {
                (Some(address), None) => Err(set.refuse(address, "a Sentinel names a Redis port: set redis too")),
                (Some(address), Some(redis)) if address.port() == redis.port() => {
                    Err(set.refuse(address, "its port number must differ from that of redis"))
                }
                _ => Ok(address),
            }
        },
    }

    /// HOST:PORT to advertise to clients [default: same as --http]
    #[arg(long, value_name = "ADDR")]
    advertise_http: String => PeerAddress {
        unit: "host:port", default: "as `http`", example: "a:1",
        meaning: "address advertised to clients",
        check: |set, all| set.advertised_address(all.http()?.to_string()),
    }

    /// HOST:PORT to advertise to peers [default: same as --peer]
    #[arg(long, value_name = "ADDR")]
    advertise_peer: String => PeerAddress {
        unit: "host:port", default: "as `peer`", example: "a:2",
        meaning: "address advertised to peers",
        check: |set, all| set.advertised_address(all.peer()?.to_string()),
    }

    /// HOST:PORT to advertise to Redis Sentinel clients [default: the host of --advertise-http,
    /// with the port of --redis]
    #[arg(long, value_name = "ADDR")]
    advertise_redis: String => Option<PeerAddress> {
        unit: "host:port",
        default: "the host of `advertise_http` with the port of `redis`; `redis` if it has an IP address of its own",
        example: "b:3",
        meaning: "address advertised to [Sentinel clients](use/sentinel.md)",
        check: |set, all| {
            let Some(redis) = all.redis()? else { return Ok(None) };
            let shares_host = redis.ip() == all.http()?.ip() || redis.ip().to_canonical().is_unspecified();
            let default = match all.advertise_http()?.0.rsplit_once(':') {
                Some((host, _)) if shares_host => format!("{host}:{}", redis.port()),
                _ => redis.to_string(),
            };
            set.advertised_address(default).map(Some)
        },
    }

    /// The master name that Redis Sentinel clients ask for [default: mymaster]
    #[arg(long, value_name = "NAME")]
    sentinel_name: String => String {
        unit: "text", default: "mymaster", example: "shop",
        meaning: "the master name that Sentinel clients ask for; the same on all nodes",
        check: |set, _| set.sentinel_name(),
    }

    /// Peer addresses for finding the cluster, and nodes that have moved; a name may resolve to several
    #[arg(long, value_name = "ADDR,...", value_delimiter = ',')]
    #[serde(default, deserialize_with = "deserialize_list")]
    seeds: Vec<String> => Vec<PeerAddress> {
        unit: "host:port, ...", default: "none", example: "a:3, b:4",
        meaning: "peer addresses for finding the cluster, and nodes that have moved; a name may resolve to several",
        check: |set, _| set.seeds(),
    }

    /// Form a cluster once the seeds lead to this many new nodes, or join theirs [default: wait for an operator]
    #[arg(long, value_name = "COUNT")]
    cluster_size: IntegerSetting => Option<usize> {
        unit: "count", default: "none", example: "3",
        meaning: "[form a cluster](operate/membership.md#let-nodes-form-the-cluster) once `seeds` lead to this many \
                  new nodes, or join theirs; 1, or at least 3",
        check: |set, all| set.cluster_size(&all.seeds()?),
    }

    #[arg(skip)]
    cluster_shards: IntegerSetting => Option<u32> {
        unit: "count", default: "automatic", example: "6",
        meaning: "a fixed number of [shards](operate/membership.md#split-and-merge-shards) for the cluster that \
                  `cluster_size` forms",
        check: |set, _| {
            let count = set.if_set().map(|it| it.at_least(1, "one shard").at_most(limits::SHARDS_MAX.into(), "shards").get());
            Ok(count.transpose()?.and_then(|count| count.try_into().ok()))
        },
    }

    #[arg(skip)]
    replace_after_ms: IntegerSetting => Duration {
        unit: "ms", default: "300000", example: "9000",
        meaning: "with `cluster_size`, how long a member must be dead until a successor at another address takes over; 0 is never",
        check: |set, _| set.or_default().millis(),
    }

    /// Failure domain, such as a rack or availability zone [default: unchanged]
    #[arg(long, value_name = "ZONE")]
    zone: String => Option<String> {
        unit: "text", default: "unchanged; initially none", example: "eu-west-1a",
        meaning: "failure domain, such as a rack or availability zone: up to 63 letters, digits, `.`, `-` and `_`; \
                  empty for none",
        check: |set, _| set.zone(),
    }

    /// Allow listening on non-loopback addresses without a token
    #[arg(long, num_args = 0, default_missing_value = "true")]
    insecure: Switch => bool {
        unit: "true or false", default: "false", example: "true",
        meaning: "allow listening on non-loopback addresses without a token",
        check: |set, _| Ok(set.is_on()),
    }

    /// Further host names under which web pages may use a node that has no token
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    #[serde(default, deserialize_with = "deserialize_list")]
    allowed_hosts: Vec<String> => Vec<String> {
        unit: "name, ...", default: "none", example: "*.example.com",
        meaning: "further host names under which [web pages](operate/security.md#web-pages) may use a node without a token; \
                  `*.example.com` and `*` match many",
        check: |set, _| set.host_patterns(),
    }

    // Its flag is global.
    #[arg(skip)]
    token_file: PathBuf => Option<TokenFile> {
        unit: "path", default: "none", example: "token",
        meaning: "the [cluster token](operate/security.md#cluster-token), required from clients and peers",
        check: |set, _| set.value.map(|path| Ok(TokenFile { token: read_token_file(&path)?, path })).transpose(),
    }

    /// Write the log as `text` or as `json`, one object per line [default: text]
    #[arg(long, value_name = "FORMAT")]
    log_format: String => LogFormat {
        unit: "`text` or `json`", default: "text", example: "json",
        meaning: "the format of the [log](operate/monitoring.md#logs) on standard error",
        check: |set, _| set.log_format(),
    }

    /// Append cluster changes and denied requests to this file [default: standard error]
    #[arg(long, value_name = "FILE")]
    audit_log: PathBuf => Option<PathBuf> {
        unit: "path", default: "standard error", example: "audit.jsonl",
        meaning: "the [audit log](operate/security.md#audit-log) file",
        check: |set, _| Ok(set.value),
    }

    /// Enable TLS on all ports with this PEM certificate, followed by any intermediates
    #[arg(long, value_name = "FILE")]
    tls_cert: PathBuf => Option<PathBuf> {
        unit: "path", default: "none", example: "c.pem",
        meaning: "this node's PEM certificate; enables [TLS](operate/security.md#tls) on all ports",
        check: |set, all| all.require_tls(set.key, set.path().is_some()).map(|()| set.path()),
    }

    /// The certificate's private key, in PEM [default: the certificate file]
    #[arg(long, value_name = "FILE")]
    tls_key: PathBuf => Option<PathBuf> {
        unit: "path", default: "as `tls_cert`", example: "k.pem",
        meaning: "the certificate's private key",
        check: |set, all| {
            all.require_tls(set.key, set.path().is_some())?;
            Ok(set.path().or(all.tls_cert()?))
        },
    }

    /// Trusted CAs for node and client certificates, in PEM
    #[arg(long, value_name = "FILE")]
    tls_ca: PathBuf => Option<PathBuf> {
        unit: "path", default: "none", example: "ca.pem",
        meaning: "trusted CAs for node and client certificates",
        check: |set, all| all.require_tls(set.key, set.path().is_some()).map(|()| set.path()),
    }

    /// Require client certificates signed by a trusted CA
    #[arg(long, num_args = 0, default_missing_value = "true")]
    tls_client_certs: Switch => bool {
        unit: "true or false", default: "false", example: "true",
        meaning: "require client certificates signed by a trusted CA",
        check: |set, all| all.require_tls(set.key, set.is_on()).map(|()| set.is_on()),
    }

    /// Also accept plaintext clients and peers, while migrating to TLS
    #[arg(long, num_args = 0, default_missing_value = "true")]
    tls_optional: Switch => bool {
        unit: "true or false", default: "false", example: "true",
        meaning: "also accept plaintext clients and peers, [while migrating to \
                  TLS](operate/security.md#enable-tls-on-a-running-cluster)",
        check: |set, all| all.require_tls(set.key, set.is_on()).map(|()| set.is_on()),
    }

    /// Process memory limit, such as 4GiB, shared by data, log and clients [default: the
    /// container's limit, or 3/4 of the machine's memory]
    #[arg(long, value_name = "SIZE")]
    memory_limit: ByteSizeSetting => Option<u64> {
        unit: "bytes", default: "the container or service limit, which also caps it; else 3/4 of the machine's memory",
        example: "4GiB",
        meaning: "process memory limit, [shared](operate/memory.md) by data, log and clients; at least 256MiB",
        check: |set, all| {
            let own = set.if_set().map(|it| it.at_least(256 * MIB, "256MiB; memory_max limits only the data").get());
            // Whoever sets only `memory_max` has planned with the whole machine.
            let machine_bytes = all.host.machine_bytes.filter(|_| all.layer.memory_max.is_some());
            let chosen = own.transpose()?.or(all.host.container_bytes).or(machine_bytes);
            Ok(chosen.or(all.host.default_limit_bytes()).into_iter().chain(all.host.container_bytes).min())
        },
    }

    /// Data size limit, such as 512MiB, at which writes are refused or keys evicted [default:
    /// derived from --memory-limit]
    #[arg(long, value_name = "SIZE")]
    memory_max: ByteSizeSetting => Option<u64> {
        unit: "bytes", default: "derived from `memory_limit`", example: "1GiB",
        meaning: "data size limit for all shards on this node; at the limit, writes that grow the data are refused or \
                  [keys are evicted](operate/memory.md#eviction); a cache borrows more only if it is unset; at least 1MiB",
        check: |set, all| {
            let log_bytes = all.log_memory_bytes_max()?;
            let derived = all.memory_limit()?.map(|limit| default_memory_max(limit, log_bytes).max(MIB));
            Ok(set.if_set().map(|it| it.at_least(MIB, "1MiB, one value").get()).transpose()?.or(derived))
        },
    }

    /// Threads for shards and connections [default: as the load needs, up to one per core and 16]
    #[arg(long, value_name = "COUNT")]
    threads: IntegerSetting => ThreadCount {
        unit: "count", default: "as the load needs, up to one per core and 16", example: "17",
        meaning: "[threads](operate/linux.md#tuning) for shards and connections; 1 to 64",
        check: |set, _| set.thread_count(),
    }

    #[arg(skip)]
    connections_max: IntegerSetting => Option<usize> {
        unit: "count", default: "10000, or fewer under a `memory_limit` below 1GiB", example: "20000",
        meaning: "most client connections of each port, as far as the open file limit allows; Redis calls it \
                  `maxclients`",
        check: |set, _| set.if_set().map(|it| it.at_least(1, "one client").at_most(1_000_000, "a million").size()).transpose(),
    }

    #[arg(skip)]
    idle_timeout_ms: IntegerSetting => Duration {
        unit: "milliseconds", default: "0", example: "300000",
        meaning: "closes a Redis or memcached connection that has been idle for this long, unless it is subscribed or \
                  blocked; 0 for never; Redis calls it `timeout`",
        check: |set, _| set.or_default().at_most(365 * 86_400_000, "a year").millis(),
    }

    #[arg(skip)]
    redis_timeout_ms: IntegerSetting => Duration {
        unit: "milliseconds", default: "4000", example: "500",
        meaning: "how long a Redis command waits for its shard's quorum; keep it below the clients' own timeout; 100 \
                  to 30000",
        check: |set, _| {
            set.or_default().at_least(100, "100 ms").at_most(limits::TIMEOUT_MAX.as_secs() * 1_000, "30 s").millis()
        },
    }

    #[arg(skip)]
    redis_close_on_timeout: Switch => bool {
        unit: "true or false", default: "true", example: "false",
        meaning: "close a Redis connection [instead of replying](use/redis.md#failover) that a shard is unavailable, if \
                  nothing of its pipeline was applied",
        check: |set, _| Ok(set.is_on()),
    }

    #[arg(skip)]
    redis_split_multi_key: Switch => bool {
        unit: "true or false", default: "false", example: "true",
        meaning: "run `MSET`, `MGET`, `DEL`, `UNLINK`, `EXISTS` and `TOUCH` slot by slot: faster across shards, but \
                  not atomic",
        check: |set, _| Ok(set.is_on()),
    }

    #[arg(skip)]
    redis_lease_reads: Switch => bool {
        unit: "true or false", default: "false", example: "true",
        meaning: "Redis connections [read by lease](use/redis.md#consistency): faster, but it relies on clocks",
        check: |set, _| Ok(set.is_on()),
    }

    #[arg(skip)]
    order_per_shard: Switch => bool {
        unit: "true or false", default: "false", example: "true",
        meaning: "[pipelined](use/redis.md#pipelines) Redis and memcached commands keep their order only within a shard: \
                  faster, but a later one may take effect first",
        check: |set, _| Ok(set.is_on()),
    }

    #[arg(skip)]
    heartbeat_ms: IntegerSetting => Duration {
        unit: "milliseconds", default: "100", example: "50",
        meaning: "leader heartbeat interval; at least 10",
        check: |set, _| set.or_default().at_least(10, "10 ms").millis(),
    }

    #[arg(skip)]
    election_ms_min: IntegerSetting => Duration {
        unit: "milliseconds", default: "400", example: "200",
        meaning: "minimum election timeout; at least 3 heartbeats",
        check: |set, all| {
            set.or_default().at_least(duration_to_ms(all.heartbeat_ms()?).saturating_mul(3), "3 heartbeats").millis()
        },
    }

    #[arg(skip)]
    election_ms_max: IntegerSetting => Duration {
        unit: "milliseconds", default: "600", example: "300",
        meaning: "maximum election timeout, at most a minute; also the lease: a node stays out of elections this long \
                  after it starts",
        check: |set, all| {
            let min_ms = duration_to_ms(all.election_ms_min()?).saturating_add(1);
            // Any longer looks like an outage to clients.
            set.or_default().at_least(min_ms, "election_ms_min + 1").at_most(60_000, "a minute").millis()
        },
    }

    #[arg(skip)]
    idempotency_ttl_ms: IntegerSetting => Duration {
        unit: "ms", default: "600000", example: "5000",
        meaning: "how long the reply to a write with an [idempotency key](use/idempotency.md) is kept; a second \
                  to a week",
        check: |set, _| set.or_default().at_least(1_000, "a second").at_most(7 * 24 * 3_600_000, "a week").millis(),
    }

    #[arg(skip)]
    correctness_probe: Switch => bool {
        unit: "true or false", default: "true", example: "false",
        meaning: "this node runs the [correctness probe](operate/monitoring.md#correctness-probe)",
        check: |set, _| Ok(set.is_on()),
    }

    #[arg(skip)]
    scrub_interval_ms: IntegerSetting => Duration {
        unit: "ms", default: "3600000", example: "7000",
        meaning: "how often each replica is [checked and repaired](operate/monitoring.md#scrubbing); at least 100",
        check: |set, _| set.or_default().at_least(100, "100 ms").millis(),
    }

    #[arg(skip)]
    hold_upgrade: Switch => bool {
        unit: "boolean", default: "false", example: "true",
        meaning: "keep a [rollback](operate/upgrade.md#hold-an-upgrade-open) possible until `cluster finish-upgrade`",
        check: |set, _| Ok(set.is_on()),
    }

    #[arg(skip)]
    key_bytes_max: ByteSizeSetting => usize {
        unit: "bytes", default: "64KiB", example: "2KiB",
        meaning: "longest key of a Redis command or an import; 1KiB to 256KiB",
        check: |set, _| {
            let min = limits::KEY_BYTES_MAX as u64;
            let max = limits::LONG_KEY_BYTES_MAX as u64;
            set.or_default().at_least(min, "1KiB").at_most(max, "256KiB").size()
        },
    }

    #[arg(skip)]
    segment_bytes: ByteSizeSetting => u64 {
        unit: "bytes", default: "64MiB", example: "32MiB",
        meaning: "log segment size; 16MiB to 1GiB",
        check: |set, _| set.or_default().at_least(limits::SEGMENT_BYTES_MIN, "16MiB").at_most(1 << 30, "1GiB").get(),
    }

    #[arg(skip)]
    segments_max: IntegerSetting => Option<usize> {
        unit: "count", default: "32, or room for a quarter of the data if that is more", example: "9",
        meaning: "segment count that forces shards pinning the oldest to snapshot (8 with little data or disk space); \
                  at twice this, writes are refused",
        check: |set, _| {
            let why = "the current segment, the previous one and a spare";
            set.if_set().map(|it| it.at_least(3, why).at_most(limits::SEGMENTS_MAX_HIGHEST as u64, "4096").size()).transpose()
        },
    }

    #[arg(skip)]
    log_memory_bytes_max: ByteSizeSetting => u64 {
        unit: "bytes", default: "192MiB, at most an eighth of `memory_limit`", example: "64MiB",
        meaning: "memory limit for log entries; at least 8MiB",
        check: |set, all| {
            let min = 4 * limits::ENTRY_BYTES_MAX as u64;
            let affordable = all.memory_limit()?.map_or(u64::MAX, |limit| (limit / 8).max(min));
            set.or(affordable.min(limits::LOG_MEMORY_BYTES_DEFAULT)).at_least(min, "4 of the largest entries").get()
        },
    }

    #[arg(skip)]
    value_bytes_max: ByteSizeSetting => usize {
        unit: "bytes", default: "32MiB, at most half of `request_bytes_max`", example: "2MiB",
        meaning: "[longest](reference/limits.md#large-requests) string, collection item, stream entry or message; \
                  1MiB to 256MiB",
        check: |set, all| {
            let min = RequestLimits::LOWEST.value_bytes_max;
            let usual = RequestLimits::DEFAULT.value_bytes_max;
            let value = set.or((all.unchecked_request_bytes()? / 2).clamp(min as u64, usual as u64));
            value.at_least(min as u64, "1MiB").at_most(limits::LARGE_VALUE_BYTES_MAX as u64, "256MiB").size()
        },
    }

    #[arg(skip)]
    request_bytes_max: ByteSizeSetting => usize {
        unit: "bytes",
        default: "64MiB, at most a sixteenth of `memory_limit`; at least twice `value_bytes_max`",
        example: "9MiB",
        meaning: "largest command or transaction; above `value_bytes_max`, and 8MiB to 512MiB",
        check: |set, all| {
            set.or(all.unchecked_request_bytes()?)
                .at_least(REQUEST_BYTES_MIN, "8MiB")
                .at_least(all.value_bytes_max()? as u64 + MIB, "value_bytes_max + 1MiB")
                .at_most(limits::LARGE_REQUEST_BYTES_MAX as u64, "512MiB")
                .size()
        },
    }

    #[arg(skip)]
    command_args_max: IntegerSetting => usize {
        unit: "count", default: "1048576, at most 1/64 of `request_bytes_max`", example: "20000",
        meaning: "most arguments of a command; at least 16384",
        check: |set, all| {
            // Short arguments take far more memory than their bytes, so their number shrinks with a small request too.
            let default = (all.request_bytes_max()? / 64).min(RequestLimits::DEFAULT.command_args_max);
            set.or(default as u64).at_least(RequestLimits::LOWEST.command_args_max as u64, "16384").size()
        },
    }

    #[arg(skip)]
    transaction_commands_max: IntegerSetting => usize {
        unit: "count", default: "100000", example: "2000",
        meaning: "most commands of a Redis transaction; at least 1024",
        check: |set, _| set.or_default().at_least(RequestLimits::LOWEST.transaction_commands_max as u64, "1024").size(),
    }

    #[arg(skip)]
    script_timeout_ms: IntegerSetting => Duration {
        unit: "milliseconds", default: "5000", example: "700",
        meaning: "CPU time after which a [script](reference/limits.md#scripts) is ended; 100 to 10000",
        check: |set, _| {
            set.or_default().at_least(100, "100 ms").at_most(duration_to_ms(limits::SCRIPT_TIMEOUT_MAX), "10 s").millis()
        },
    }

    #[arg(skip)]
    script_bytes_max: ByteSizeSetting => usize {
        unit: "bytes", default: "256MiB, at most an eighth of `memory_limit`, but at least 64MiB", example: "20MiB",
        meaning: "most memory of a script's values, and most bytes that it reads at once or writes; 8MiB to 512MiB",
        check: |set, all| {
            let least = ScriptLimits::LOWEST.bytes_max as u64;
            let usual = ScriptLimits::DEFAULT.bytes_max as u64;
            let bytes = set.or(all.memory_limit()?.map_or(usual, |limit| (limit / 8).clamp(least, usual)));
            bytes.at_least(8 * MIB, "8MiB").at_most(limits::LARGE_REQUEST_BYTES_MAX as u64, "512MiB").size()
        },
    }

    #[arg(skip)]
    script_writes_max: IntegerSetting => usize {
        unit: "count", default: "4000000, at most one per KiB of `memory_limit`", example: "3000",
        meaning: "most writes of a script; at least 1024",
        check: |set, all| {
            // A write that waits to be logged takes some hundred bytes, however short it is.
            let affordable = all.memory_limit()?.map_or(u64::MAX, |limit| limit >> 10);
            set.or(affordable.min(ScriptLimits::DEFAULT.writes_max as u64)).at_least(1_024, "1024").size()
        },
    }
}

/// What the checks of several settings share.
impl Sources {
    /// Whether other machines may reach the peer port: they must prove who they are, or the operator has consented.
    fn is_open_to_peers(&self) -> Result<bool, ConfigError> {
        Ok(self.is_tls_required()? || self.has_token_or_consent()?)
    }

    fn is_open_to_clients(&self) -> Result<bool, ConfigError> {
        Ok(self.is_tls_required()? && self.tls_client_certs()? || self.has_token_or_consent()?)
    }

    fn has_token_or_consent(&self) -> Result<bool, ConfigError> {
        // The token's file may be a pipe, so only its own check reads the file.
        Ok(self.layer.token_file.is_some() || self.insecure()?)
    }

    fn is_tls_required(&self) -> Result<bool, ConfigError> {
        Ok(self.tls_cert()?.is_some() && !self.tls_optional()?)
    }

    /// Refuses a setting of TLS that is set without both a certificate and a CA.
    fn require_tls(&self, key: &'static str, is_set: bool) -> Result<(), ConfigError> {
        let needed = [("tls_cert", &self.layer.tls_cert), ("tls_ca", &self.layer.tls_ca)];
        let missing = needed.into_iter().find(|(_, path)| path.as_ref().is_none_or(|it| it.as_os_str().is_empty()));
        let Some((missing, _)) = missing.filter(|_| is_set) else { return Ok(()) };
        let allowed = format!("it also needs {missing}; `steadfast certs --help` shows how to create both");
        Err(ConfigError::InvalidValue { key, value: "set".to_owned(), allowed })
    }

    /// Checks a port that is closed by default. Its address must differ from `http`, `peer` and the `earlier` ports.
    fn optional_port(
        &self,
        set: &Given<String>,
        earlier: &[Option<SocketAddr>],
    ) -> Result<Option<SocketAddr>, ConfigError> {
        if set.value.is_none() {
            return Ok(None);
        }
        let address = set.listen_address(self.is_open_to_clients()?)?;
        if [self.http()?, self.peer()?].contains(&address) || earlier.contains(&Some(address)) {
            return Err(set.refuse(address, "this node already uses that address: each listener needs its own port"));
        }
        Ok(Some(address))
    }

    /// Returns `request_bytes_max` before its check: its default and that of `value_bytes_max` depend on each other.
    fn unchecked_request_bytes(&self) -> Result<u64, ConfigError> {
        // A node holds a few copies of a request.
        let affordable = self.memory_limit()?.map_or(u64::MAX, |limit| (limit / 16).max(REQUEST_BYTES_MIN));
        let for_value = self.layer.value_bytes_max.map_or(0, |value| value.0.saturating_mul(2));
        let default = affordable.min(RequestLimits::DEFAULT.request_bytes_max as u64).max(for_value);
        Ok(self.layer.request_bytes_max.map_or(default, u64::from))
    }
}
