//! The settings in effect, as text for diagnostics. Files are named, never read, so no secret is among them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use super::check::ValidatedConfig;

impl ValidatedConfig {
    /// Returns each setting by its name. Empty text means unset.
    pub(crate) fn effective_settings(&self) -> BTreeMap<String, String> {
        let (tuning, requests, tls) = (&self.settings, &self.settings.request_limits, self.tls.as_ref());
        let path = |path: Option<&PathBuf>| or_empty(path.map(|it| it.display()));
        let settings = [
            ("data", path(Some(&self.data))),
            ("http", self.http.to_string()),
            ("peer", self.peer.to_string()),
            ("redis", or_empty(self.redis)),
            ("redis_cluster", or_empty(self.redis_cluster)),
            ("memcached", or_empty(self.memcached)),
            ("advertise_http", self.http_advertise.to_string()),
            ("advertise_peer", self.peer_advertise.to_string()),
            ("advertise_redis", or_empty(self.redis_advertise.as_ref())),
            ("sentinel_name", self.sentinel_name.clone()),
            ("seeds", self.seeds.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")),
            ("zone", or_empty(self.zone.as_ref())),
            ("allowed_hosts", self.allowed_hosts.join(",")),
            ("token_file", path(self.token_file.as_ref())),
            ("audit_log", path(self.audit_log.as_ref())),
            ("tls_cert", path(tls.map(|it| &it.cert))),
            ("tls_key", path(tls.map(|it| &it.key))),
            ("tls_ca", path(tls.map(|it| &it.ca))),
            ("tls_client_certs", tls.is_some_and(|it| it.requires_client_certs).to_string()),
            ("tls_optional", tls.is_some_and(|it| it.optional).to_string()),
            ("memory_limit", or_empty(self.memory_limit_bytes)),
            ("memory_max", or_empty(tuning.memory_bytes_max)),
            ("threads", self.threads.to_string()),
            ("redis_timeout_ms", self.redis_timeout.duration.as_millis().to_string()),
            ("redis_close_on_timeout", self.redis_timeout.closes_connection.to_string()),
            ("redis_split_multi_key", self.redis_split_multi_key.to_string()),
            ("redis_lease_reads", self.redis_lease_reads.to_string()),
            ("order_per_shard", (self.pipeline_order == super::check::PipelineOrder::Shard).to_string()),
            ("heartbeat_ms", tuning.heartbeat.as_millis().to_string()),
            ("election_ms_min", tuning.election_min.as_millis().to_string()),
            ("election_ms_max", tuning.election_max.as_millis().to_string()),
            ("idempotency_ttl_ms", tuning.idempotency_ttl.as_millis().to_string()),
            ("scrub_interval_ms", tuning.scrub_interval.as_millis().to_string()),
            ("correctness_probe", self.correctness_probe.to_string()),
            ("hold_upgrade", tuning.holds_upgrade.to_string()),
            ("key_bytes_max", tuning.key_bytes_max.to_string()),
            ("segment_bytes", tuning.segment_bytes.to_string()),
            ("segments_max", tuning.segments_max.to_string()),
            ("log_memory_bytes_max", tuning.log_memory_bytes_max.to_string()),
            ("value_bytes_max", requests.value_bytes_max.to_string()),
            ("request_bytes_max", requests.request_bytes_max.to_string()),
            ("command_args_max", requests.command_args_max.to_string()),
            ("transaction_commands_max", requests.transaction_commands_max.to_string()),
        ];
        settings.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }

    /// Whether other machines get full access without a credential, which only `insecure` allows.
    pub(crate) fn is_unauthenticated(&self) -> bool {
        let is_exposed = |address: SocketAddr| !address.ip().to_canonical().is_loopback();
        let strict_tls = self.tls.as_ref().filter(|tls| !tls.optional);
        let mut client_ports = [Some(self.http), self.redis, self.redis_cluster, self.memcached].into_iter().flatten();
        let clients = client_ports.any(is_exposed) && !strict_tls.is_some_and(|tls| tls.requires_client_certs);
        let peers = is_exposed(self.peer) && strict_tls.is_none();
        !self.token.is_set() && (clients || peers)
    }
}

fn or_empty(value: Option<impl ToString>) -> String {
    value.map(|it| it.to_string()).unwrap_or_default()
}
