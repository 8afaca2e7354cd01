//! One source of settings: flags, environment or file.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::error::ConfigError;
use super::keys::{CONFIG_ENV, setting_for_variable, unknown_key_hint};
use super::units::{ByteSizeSetting, IntegerSetting};

pub(crate) const HELP: &str = "\
Runs a node. The same command starts and restarts it.

Examples:
  steadfast start --data ./n1
  steadfast start --data ./n2 --http 127.0.0.1:7302 --peer 127.0.0.1:7402
  steadfast start --data /var/lib/steadfast --config /etc/steadfast.toml
  steadfast start --data /data --http 0.0.0.0:7301 --peer 0.0.0.0:7401 \\
      --advertise-http db1.example:7301 --advertise-peer db1.example:7401 \\
      --token-file /etc/steadfast.token

A new node waits for `steadfast cluster init`. Membership is then stored on disk, so the command
never changes.

Every flag is also an environment variable and a settings file key: --memory-max 512MiB is
STEADFAST_MEMORY_MAX=512MiB and memory_max = \"512MiB\". Flags override the environment, which
overrides the file. These settings have no flag: heartbeat_ms (100), election_ms_min (400),
election_ms_max (600), segment_bytes (64MiB), segments_max (32), log_memory_bytes_max (192MiB),
redis_timeout_ms (4000), redis_close_on_timeout (false), redis_split_multi_key (false),
redis_lease_reads (false), order_per_shard (false), idempotency_ttl_ms (600000),
scrub_interval_ms (3600000), hold_upgrade (false), correctness_probe (true),
key_bytes_max (64KiB), value_bytes_max (32MiB),
request_bytes_max (64MiB), command_args_max (1048576), transaction_commands_max (100000).
STEADFAST_LOG sets the log filter, such as info,openraft=debug.

SIGTERM transfers leadership and stops the node within 8 seconds; a second one stops it at once.";

/// The flags of `steadfast start`.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ServerFlags {
    /// Read settings from this TOML file
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Exit when this parent process exits
    #[arg(long, value_name = "PID", hide = true)]
    pub(crate) parent: Option<i32>,
    /// Standard input is a socket to `steadfast dev`, which serves the console at this port
    #[arg(long, value_name = "PORT", hide = true)]
    pub(crate) dev_link: Option<u16>,
    #[command(flatten)]
    pub(crate) layer: ConfigLayer,
}

/// What one source says. `None`: nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ConfigLayer {
    /// Data directory; created if its parent exists
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,

    /// Listen address for HTTP clients [default: 127.0.0.1:7301]
    #[arg(long, value_name = "ADDR")]
    pub(crate) http: Option<String>,

    /// Listen address for peers [default: 127.0.0.1:7401]
    #[arg(long, value_name = "ADDR")]
    pub(crate) peer: Option<String>,

    /// Listen address for Redis clients, usually 127.0.0.1:7501 [default: disabled]
    #[arg(long, value_name = "ADDR")]
    pub(crate) redis: Option<String>,

    /// Listen address for Redis Cluster clients, usually 127.0.0.1:7601 [default: disabled]
    #[arg(long, value_name = "ADDR")]
    pub(crate) redis_cluster: Option<String>,

    /// Listen address for memcached clients, usually 127.0.0.1:7701 [default: disabled]
    #[arg(long, value_name = "ADDR")]
    pub(crate) memcached: Option<String>,

    /// HOST:PORT to advertise to clients [default: same as --http]
    #[arg(long, value_name = "ADDR")]
    pub(crate) advertise_http: Option<String>,

    /// HOST:PORT to advertise to peers [default: same as --peer]
    #[arg(long, value_name = "ADDR")]
    pub(crate) advertise_peer: Option<String>,

    /// HOST:PORT to advertise to Redis Sentinel clients [default: the host of --advertise-http,
    /// with the port of --redis]
    #[arg(long, value_name = "ADDR")]
    pub(crate) advertise_redis: Option<String>,

    /// The master name that Redis Sentinel clients ask for [default: mymaster]
    #[arg(long, value_name = "NAME")]
    pub(crate) sentinel_name: Option<String>,

    /// Peer addresses for finding nodes that have moved: any nodes, or a name that resolves to all
    #[arg(long, value_name = "ADDR,...", value_delimiter = ',')]
    #[serde(default, deserialize_with = "deserialize_list")]
    pub(crate) seeds: Option<Vec<String>>,

    /// Failure domain, such as a rack or availability zone [default: unchanged]
    #[arg(long, value_name = "ZONE")]
    pub(crate) zone: Option<String>,

    /// Allow listening on non-loopback addresses without a token
    #[arg(long, num_args = 0, default_missing_value = "true")]
    #[serde(default, deserialize_with = "deserialize_bool")]
    pub(crate) insecure: Option<bool>,

    /// Further host names under which web pages may use a node that has no token
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    #[serde(default, deserialize_with = "deserialize_list")]
    pub(crate) allowed_hosts: Option<Vec<String>>,

    /// The cluster token file. Its flag is global.
    #[arg(skip)]
    pub(crate) token_file: Option<PathBuf>,

    /// Append cluster changes and denied requests to this file [default: standard error]
    #[arg(long, value_name = "FILE")]
    pub(crate) audit_log: Option<PathBuf>,

    /// Enable TLS on all ports with this PEM certificate, followed by any intermediates
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_cert: Option<PathBuf>,

    /// The certificate's private key, in PEM [default: the certificate file]
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_key: Option<PathBuf>,

    /// Trusted CAs for node and client certificates, in PEM
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_ca: Option<PathBuf>,

    /// Require client certificates signed by a trusted CA
    #[arg(long, num_args = 0, default_missing_value = "true")]
    #[serde(default, deserialize_with = "deserialize_bool")]
    pub(crate) tls_client_certs: Option<bool>,

    /// Also accept plaintext clients and peers, while migrating to TLS
    #[arg(long, num_args = 0, default_missing_value = "true")]
    #[serde(default, deserialize_with = "deserialize_bool")]
    pub(crate) tls_optional: Option<bool>,

    /// Process memory limit, such as 4GiB, shared by data, log and clients [default: the
    /// container's limit]
    #[arg(long, value_name = "SIZE")]
    pub(crate) memory_limit: Option<ByteSizeSetting>,

    /// Data size limit, such as 512MiB, at which writes are refused or keys evicted [default:
    /// derived from --memory-limit, or none]
    #[arg(long, value_name = "SIZE")]
    pub(crate) memory_max: Option<ByteSizeSetting>,

    /// Threads for shards and connections [default: one per core, at most 16]
    #[arg(long, value_name = "COUNT")]
    pub(crate) threads: Option<IntegerSetting>,

    /// Timeout of a Redis command, in milliseconds.
    #[arg(skip)]
    pub(crate) redis_timeout_ms: Option<IntegerSetting>,
    /// Whether a Redis connection closes when its shard is unavailable.
    #[arg(skip)]
    #[serde(default, deserialize_with = "deserialize_bool")]
    pub(crate) redis_close_on_timeout: Option<bool>,
    /// Whether `MSET` and the like run slot by slot.
    #[arg(skip)]
    #[serde(default, deserialize_with = "deserialize_bool")]
    pub(crate) redis_split_multi_key: Option<bool>,
    /// Whether Redis connections read by lease, unless they choose otherwise.
    #[arg(skip)]
    #[serde(default, deserialize_with = "deserialize_bool")]
    pub(crate) redis_lease_reads: Option<bool>,
    /// Whether pipelined commands keep their order only within a shard.
    #[arg(skip)]
    #[serde(default, deserialize_with = "deserialize_bool")]
    pub(crate) order_per_shard: Option<bool>,
    /// Whether this node runs the correctness probe.
    #[arg(skip)]
    #[serde(default, deserialize_with = "deserialize_bool")]
    pub(crate) correctness_probe: Option<bool>,
    /// Milliseconds between a leader's heartbeats.
    #[arg(skip)]
    pub(crate) heartbeat_ms: Option<IntegerSetting>,
    /// Minimum election timeout, in milliseconds.
    #[arg(skip)]
    pub(crate) election_ms_min: Option<IntegerSetting>,
    /// Maximum election timeout, in milliseconds.
    #[arg(skip)]
    pub(crate) election_ms_max: Option<IntegerSetting>,
    /// Log segment size, in bytes.
    #[arg(skip)]
    pub(crate) segment_bytes: Option<ByteSizeSetting>,
    /// Bytes of the longest key.
    #[arg(skip)]
    pub(crate) key_bytes_max: Option<ByteSizeSetting>,
    /// How long the reply to a write with an idempotency key is kept, in milliseconds.
    #[arg(skip)]
    pub(crate) idempotency_ttl_ms: Option<IntegerSetting>,
    /// How often each replica is checked, in milliseconds.
    #[arg(skip)]
    pub(crate) scrub_interval_ms: Option<IntegerSetting>,
    /// Whether an upgrade waits for `cluster finish-upgrade`.
    #[arg(skip)]
    #[serde(default, deserialize_with = "deserialize_bool")]
    pub(crate) hold_upgrade: Option<bool>,
    /// Number of segments that forces shards to snapshot.
    #[arg(skip)]
    pub(crate) segments_max: Option<IntegerSetting>,
    /// Bytes of log entries kept in memory.
    #[arg(skip)]
    pub(crate) log_memory_bytes_max: Option<ByteSizeSetting>,
    /// Bytes of the longest value.
    #[arg(skip)]
    pub(crate) value_bytes_max: Option<ByteSizeSetting>,
    /// Bytes of the largest command or transaction.
    #[arg(skip)]
    pub(crate) request_bytes_max: Option<ByteSizeSetting>,
    /// Most arguments of a command.
    #[arg(skip)]
    pub(crate) command_args_max: Option<IntegerSetting>,
    /// Most commands of a transaction.
    #[arg(skip)]
    pub(crate) transaction_commands_max: Option<IntegerSetting>,
}

impl ConfigLayer {
    pub(super) fn from_file(path: &Path) -> Result<Self, ConfigError> {
        let text =
            std::fs::read_to_string(path).map_err(|why| ConfigError::Unreadable { path: path.to_owned(), why })?;
        toml::from_str(&text).map_err(|error| ConfigError::Malformed {
            origin: format!("the settings file {}", path.display()),
            why: format!("{error}{}", unknown_key_hint(error.message())),
        })
    }

    /// Reads our variables one by one, so that an error names its variable. Empty ones count as
    /// unset. Also returns the settings file, if one is named.
    pub(super) fn from_environment(
        environment: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<(Self, Option<PathBuf>), ConfigError> {
        let mut layer = Self::default();
        let mut config = None;
        for (name, value) in environment.filter(|(_, value)| !value.is_empty()) {
            let Some(name) = name.to_str() else { continue };
            if name == CONFIG_ENV {
                config = Some(PathBuf::from(value));
                continue;
            }
            let Some(key) = setting_for_variable(name) else { continue };
            let refuse = |why: String| ConfigError::Malformed { origin: name.to_owned(), why };
            let value = value.into_string();
            let value = value.map_err(|raw| refuse(format!("{} is not valid UTF-8", raw.display())))?;
            let mut table = toml::Table::new();
            table.insert(key.name.to_owned(), value.into());
            let one = table.try_into::<Self>();
            let one = one.map_err(|error| refuse(error.message().to_owned()))?;
            layer = layer.merge_over(one);
        }
        Ok((layer, config))
    }

    /// Merges two sources, preferring this one over `below`.
    pub(super) fn merge_over(self, below: Self) -> Self {
        Self {
            data: self.data.or(below.data),
            http: self.http.or(below.http),
            peer: self.peer.or(below.peer),
            redis: self.redis.or(below.redis),
            redis_cluster: self.redis_cluster.or(below.redis_cluster),
            memcached: self.memcached.or(below.memcached),
            advertise_http: self.advertise_http.or(below.advertise_http),
            advertise_peer: self.advertise_peer.or(below.advertise_peer),
            advertise_redis: self.advertise_redis.or(below.advertise_redis),
            sentinel_name: self.sentinel_name.or(below.sentinel_name),
            seeds: self.seeds.or(below.seeds),
            zone: self.zone.or(below.zone),
            insecure: self.insecure.or(below.insecure),
            allowed_hosts: self.allowed_hosts.or(below.allowed_hosts),
            token_file: self.token_file.or(below.token_file),
            audit_log: self.audit_log.or(below.audit_log),
            tls_cert: self.tls_cert.or(below.tls_cert),
            tls_key: self.tls_key.or(below.tls_key),
            tls_ca: self.tls_ca.or(below.tls_ca),
            tls_client_certs: self.tls_client_certs.or(below.tls_client_certs),
            tls_optional: self.tls_optional.or(below.tls_optional),
            memory_limit: self.memory_limit.or(below.memory_limit),
            memory_max: self.memory_max.or(below.memory_max),
            threads: self.threads.or(below.threads),
            redis_timeout_ms: self.redis_timeout_ms.or(below.redis_timeout_ms),
            redis_close_on_timeout: self.redis_close_on_timeout.or(below.redis_close_on_timeout),
            redis_split_multi_key: self.redis_split_multi_key.or(below.redis_split_multi_key),
            redis_lease_reads: self.redis_lease_reads.or(below.redis_lease_reads),
            order_per_shard: self.order_per_shard.or(below.order_per_shard),
            correctness_probe: self.correctness_probe.or(below.correctness_probe),
            heartbeat_ms: self.heartbeat_ms.or(below.heartbeat_ms),
            election_ms_min: self.election_ms_min.or(below.election_ms_min),
            election_ms_max: self.election_ms_max.or(below.election_ms_max),
            key_bytes_max: self.key_bytes_max.or(below.key_bytes_max),
            scrub_interval_ms: self.scrub_interval_ms.or(below.scrub_interval_ms),
            hold_upgrade: self.hold_upgrade.or(below.hold_upgrade),
            idempotency_ttl_ms: self.idempotency_ttl_ms.or(below.idempotency_ttl_ms),
            segment_bytes: self.segment_bytes.or(below.segment_bytes),
            segments_max: self.segments_max.or(below.segments_max),
            log_memory_bytes_max: self.log_memory_bytes_max.or(below.log_memory_bytes_max),
            value_bytes_max: self.value_bytes_max.or(below.value_bytes_max),
            request_bytes_max: self.request_bytes_max.or(below.request_bytes_max),
            command_args_max: self.command_args_max.or(below.command_args_max),
            transaction_commands_max: self.transaction_commands_max.or(below.transaction_commands_max),
        }
    }
}

/// Parses a list: an array in the file, comma-separated in a variable.
fn deserialize_list<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<Vec<String>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "it must be a list of strings, or one comma-separated string")]
    enum ListOrText {
        List(Vec<String>),
        Text(String),
    }
    Ok(Some(match ListOrText::deserialize(from)? {
        ListOrText::List(list) => list,
        ListOrText::Text(text) => text.split(',').map(str::to_owned).collect(),
    }))
}

/// Parses a boolean: native in the file, any usual spelling in a variable.
fn deserialize_bool<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<bool>, D::Error> {
    let value = toml::Value::deserialize(from)?;
    let word = value.as_str().map_or_else(|| value.to_string(), str::to_lowercase);
    match word.as_str() {
        "true" | "yes" | "on" | "1" => Ok(Some(true)),
        "false" | "no" | "off" | "0" => Ok(Some(false)),
        _ => Err(serde::de::Error::custom(format!("{word} is neither true nor false"))),
    }
}
