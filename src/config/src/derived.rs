//! The settings in the forms in which the parts of a node take them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use steadfast_codec::CollectMap;
use steadfast_codec::limits::{self, RequestLimits, ScriptLimits};
use steadfast_raft::node::{Formation, NodeTuning};

use super::settings::ValidatedConfig;

/// In which order a connection's commands take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PipelineOrder {
    /// Commands take effect in the order in which they were sent.
    Connection,
    /// Commands take effect as they were sent within each shard, and in any order across shards.
    Shard,
}

/// How long a Redis command waits for its shard, and what its client sees then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RedisTimeout {
    pub duration: Duration,
    /// Job queues reconnect after a lost connection, but exit on an error that they do not know.
    pub closes_connection: bool,
}

impl Default for RedisTimeout {
    fn default() -> Self {
        Self { duration: limits::REDIS_TIMEOUT_DEFAULT, closes_connection: true }
    }
}

/// How a node speaks TLS. All files are in PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    pub cert: PathBuf,
    pub key: PathBuf,
    pub ca: PathBuf,
    /// Whether clients must present a certificate.
    pub requires_client_certs: bool,
    /// Whether plaintext connections are also accepted.
    pub optional: bool,
}

impl ValidatedConfig {
    pub fn tuning(&self) -> NodeTuning {
        let Self { value_bytes_max, request_bytes_max, command_args_max, transaction_commands_max, .. } = *self;
        NodeTuning {
            heartbeat: self.heartbeat_ms,
            election_min: self.election_ms_min,
            election_max: self.election_ms_max,
            key_bytes_max: self.key_bytes_max,
            segment_bytes: self.segment_bytes,
            segments_max: self.segments_max,
            log_memory_bytes_max: self.log_memory_bytes_max,
            memory_bytes_max: self.memory_max,
            lendable_bytes: self.lendable_bytes,
            request_limits: RequestLimits {
                value_bytes_max,
                request_bytes_max,
                command_args_max,
                transaction_commands_max,
            },
            script_limits: ScriptLimits {
                time_max: self.script_timeout_ms,
                bytes_max: self.script_bytes_max,
                writes_max: self.script_writes_max,
                ..ScriptLimits::DEFAULT
            },
            idempotency_ttl: self.idempotency_ttl_ms,
            scrub_interval: self.scrub_interval_ms,
            holds_upgrade: self.hold_upgrade,
            busy_requests_min: limits::BUSY_REQUESTS_MIN,
        }
    }

    pub fn formation(&self) -> Option<Formation> {
        let replace_after = Some(self.replace_after_ms).filter(|it| !it.is_zero());
        self.cluster_size.map(|size| Formation { size, shards: self.cluster_shards, replace_after })
    }

    pub fn redis_timeout(&self) -> RedisTimeout {
        RedisTimeout { duration: self.redis_timeout_ms, closes_connection: self.redis_close_on_timeout }
    }

    pub fn tls(&self) -> Option<TlsSettings> {
        Some(TlsSettings {
            cert: self.tls_cert.clone()?,
            key: self.tls_key.clone()?,
            ca: self.tls_ca.clone()?,
            requires_client_certs: self.tls_client_certs,
            optional: self.tls_optional,
        })
    }

    /// Returns the settings by name, for diagnostics. `insecure` is left out: diagnostics give only its effect.
    pub fn effective_settings(&self) -> BTreeMap<String, String> {
        let values = self.values().into_iter().filter(|(name, _)| *name != "insecure");
        values.map(|(name, value)| (name.to_owned(), value)).collect_map()
    }

    /// Returns the names under which web pages may use this node: those that it advertises, and `allowed_hosts`.
    pub fn host_names(&self) -> Vec<String> {
        let advertised = [&self.advertise_http, &self.advertise_peer].into_iter().chain(&self.advertise_redis);
        let advertised = advertised.filter_map(|address| address.0.rsplit_once(':'));
        let advertised = advertised.map(|(host, _)| host.trim_end_matches('.').to_ascii_lowercase());
        advertised.chain(self.allowed_hosts.iter().cloned()).collect()
    }

    /// Returns the URL scheme advertised to clients. While TLS is optional, some may not trust the CA yet.
    pub fn scheme(&self) -> &'static str {
        if self.tls().is_some_and(|tls| !tls.optional) { "https" } else { "http" }
    }

    /// Whether other machines get full access without a credential, which only `insecure` allows.
    pub fn is_unauthenticated(&self) -> bool {
        let is_exposed = |address: SocketAddr| !address.ip().to_canonical().is_loopback();
        let strict_tls = self.tls().filter(|tls| !tls.optional);
        let mut client_ports =
            [Some(self.http), self.redis, self.redis_cluster, self.memcached, self.sentinel].into_iter().flatten();
        let clients = client_ports.any(is_exposed) && !strict_tls.as_ref().is_some_and(|tls| tls.requires_client_certs);
        let peers = is_exposed(self.peer) && strict_tls.is_none();
        self.token_file.is_none() && (clients || peers)
    }
}
