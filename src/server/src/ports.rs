//! The states of a node's client ports, as its settings make them. Who calls this listens for their clients.

use std::sync::Arc;

use steadfast_client::api::activity::ClientProtocol;
use steadfast_config::{PipelineOrder, ValidatedConfig};
use steadfast_io::transport::exchange::ClientPorts;
use steadfast_raft::node::api::ReadConsistency;
use steadfast_service::Node;

use crate::access::Authenticator;
use crate::diagnostics::DiagnosticsSource;
use crate::http::{AllowedHosts, HttpSharedState, OTHER_FILES};
use crate::memcached::MemcachedPort;
use crate::memory::{CONNECTIONS_DEFAULT, ClientMemoryPools};
use crate::resp::{
    MajorityWatch, RedisPortSettings, RedisPortState, RedisPorts, describe_commands, describe_node_to_scripts,
};
use crate::tls::TlsContext;

/// What the process has for its ports, besides its settings.
#[derive(Debug)]
pub(crate) struct PortResources {
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) tls: Option<TlsContext>,
    /// The open-file limit, if finite.
    pub(crate) files: Option<u64>,
    /// The numbers of the Redis, Redis Cluster and memcached ports that are open.
    pub(crate) numbers: [Option<u16>; 3],
    /// The number of the Sentinel port, which shares the state of the Redis port.
    pub(crate) sentinel_port: Option<u16>,
    /// Only under `steadfast dev`.
    pub(crate) dev_console_port: Option<u16>,
}

#[derive(Debug)]
pub(crate) struct PortStates {
    pub(crate) memory: ClientMemoryPools,
    pub(crate) http: Arc<HttpSharedState>,
    pub(crate) redis: Option<Arc<RedisPortState>>,
    pub(crate) redis_cluster: Option<Arc<RedisPortState>>,
    pub(crate) memcached: Option<Arc<MemcachedPort>>,
}

impl PortStates {
    /// Makes the states, and starts the tasks that watch the node for its clients.
    pub(crate) fn start(node: &Node, config: &ValidatedConfig, resources: PortResources) -> anyhow::Result<Self> {
        let PortResources { authenticator, tls, files, numbers, sentinel_port, dev_console_port } = resources;
        let ([redis, redis_cluster, memcached], mut memory) = (numbers, ClientMemoryPools::new(config.memory_limit));
        let wanted = config.connections_max.and_then(|count| u32::try_from(count).ok());
        memory.connections_max = wanted.unwrap_or(memory.connections_max);
        node.events().set_channel_budget(memory.pubsub_memory_budget());
        node.commands().script_host().describe_commands.get_or_init(|| describe_commands);
        node.status().set_advertised_client_ports(ClientPorts { http: config.http.port(), redis_cluster });
        let count = numbers.into_iter().flatten().count() as u64;
        let files_wanted = recommended_file_limit(count, wanted.unwrap_or(CONNECTIONS_DEFAULT));
        let (files, redis_files) = files.map(|files| split_fds_for_http_and_redis(files, count, files_wanted)).unzip();
        let majority = redis.or(redis_cluster).map(|_| MajorityWatch::start(node));
        let start = |protocol, number, is_for_cluster_clients| {
            let (files, timeout) = (redis_files, config.redis_timeout());
            let settings = RedisPortSettings { is_for_cluster_clients, files, memory: &memory, timeout };
            let mut port = RedisPortState::for_protocol(protocol, node, Arc::clone(&authenticator), number, settings);
            let is_redis = protocol == ClientProtocol::Redis;
            majority.iter().filter(|_| is_redis).for_each(|watch| port.watch_majority(watch));
            configure_redis_port(port, config, sentinel_port, is_redis && !is_for_cluster_clients)
        };
        let redis = redis.map(|number| start(ClientProtocol::Redis, number, false));
        let redis_cluster = redis_cluster.map(|number| start(ClientProtocol::Redis, number, true));
        redis.iter().chain(&redis_cluster).for_each(describe_node_to_scripts);
        let memcached = memcached.map(|number| start(ClientProtocol::Memcached, number, false));
        let all = RedisPorts([&redis, &redis_cluster, &memcached].into_iter().flatten().cloned().collect());
        let mut http = HttpSharedState::new(node.clone(), authenticator, tls, (files, memory.clone()), all);
        http.hosts = Arc::new(AllowedHosts { names: config.host_names(), console_port: dev_console_port });
        http.diagnostics = Arc::new(DiagnosticsSource::new(config, files_wanted));
        let http = Arc::new(if dev_console_port.is_some() { http.linked_to_dev()? } else { http });
        drop(http.start_monitoring());
        if config.correctness_probe {
            node.status().start_probe();
        }
        Ok(Self {
            memory,
            http,
            redis,
            redis_cluster,
            memcached: memcached.map(|port| Arc::new(MemcachedPort::new(port))),
        })
    }
}

fn configure_redis_port(
    mut port: RedisPortState,
    config: &ValidatedConfig,
    sentinel_port: Option<u16>,
    is_plain: bool,
) -> Arc<RedisPortState> {
    port.idle_timeout = Some(config.idle_timeout_ms).filter(|it| !it.is_zero());
    port.splits_multi_key = config.redis_split_multi_key;
    if config.order_per_shard {
        port.order = PipelineOrder::Shard;
    }
    port.consistency = if config.redis_lease_reads { ReadConsistency::Lease } else { ReadConsistency::Linearizable };
    if let Some(address) = config.advertise_redis.as_ref().filter(|_| is_plain) {
        port.start_sentinel(&config.sentinel_name, &address.0, sentinel_port);
    }
    let port = Arc::new(port);
    if is_plain {
        port.answer_peers();
    }
    port
}

/// Returns the descriptors for HTTP and the node itself, and for each Redis or memcached port: those ports share half.
fn split_fds_for_http_and_redis(files: u64, redis_ports: u64, wanted: u64) -> (u64, u64) {
    if files < wanted {
        tracing::warn!(
            "the open file limit of {files} lowers the limit on client connections; raise it to \
             {wanted} with `ulimit -n` or LimitNOFILE="
        );
    }
    (files / 2).checked_div(redis_ports).map_or((files, 0), |redis| (files / 2, redis))
}

/// Returns the lowest file limit that lets every port serve its most connections.
fn recommended_file_limit(redis_ports: u64, connections_max: u32) -> u64 {
    let (http, redis) = (u64::from(connections_max) + OTHER_FILES, redis_ports * u64::from(connections_max));
    if redis_ports == 0 { http } else { 2 * http.max(redis) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advised_file_limit_is_the_least_that_serves_all_connections() {
        let advised = |ports| recommended_file_limit(ports, CONNECTIONS_DEFAULT);
        assert_eq!([0, 1, 2].map(advised), [10_576, 21_152, 40_000]);
        let shares = [0, 1, 2].map(|ports| split_fds_for_http_and_redis(advised(ports), ports, advised(ports)));
        assert_eq!(shares, [(10_576, 0), (10_576, 10_576), (20_000, 10_000)]);
    }
}
