//! One cluster of running servers.

use std::cell::Cell;
use std::time::Duration;

use steadfast_client::api::routing::Routing;

use super::process::BenchServerProcess;
use super::site::BenchScratchSpace;
use super::spec::BenchedSystemKind;
use crate::clock::{self, Nanos};
use crate::error::BenchError;
use crate::machine::{self, ProcessUsage};
use crate::target::{LoadRoutingMode, LoadTarget, ServerEndpoint};
use crate::wire::{LoadProtocol, LoadRequestOptions};

/// How long leaders may take to follow their clients.
const FOLLOWING_TIME_MAX: Nanos = 15 * clock::SECOND;
const MEMORY_SAMPLES: usize = 5;

/// The processes of one system under test. Dropping it kills them.
#[derive(Debug)]
pub(crate) struct BenchServerFleet {
    pub(crate) name: String,
    pub(crate) kind: BenchedSystemKind,
    pub(super) has_one_address: bool,
    /// Whether the leaders can be expected to follow the load's clients.
    pub(super) leaders_follow: Cell<bool>,
    pub(super) servers: Vec<BenchServerProcess>,
    pub(super) listeners: Vec<FleetProtocolEndpoints>,
}

#[derive(Clone, Debug)]
pub(super) struct FleetProtocolEndpoints {
    pub(super) protocol: LoadProtocol,
    /// The routing that clients of this listener use. `None`: any.
    pub(super) route: Option<LoadRoutingMode>,
    pub(super) endpoints: Vec<ServerEndpoint>,
}

impl BenchServerFleet {
    /// Returns the endpoints that speak one of `protocols` with this routing.
    pub(crate) fn target_for(
        &self,
        protocols: &[LoadProtocol],
        route: LoadRoutingMode,
        shape: &LoadRequestOptions,
    ) -> Result<(LoadTarget, LoadRequestOptions), BenchError> {
        if self.has_one_address && route == LoadRoutingMode::Leader {
            return self.first_address(protocols, shape);
        }
        self.target_among(usize::MAX, protocols, route, shape)
    }

    /// Returns the first endpoint that speaks one of `protocols`, for clients that know no other.
    pub(crate) fn first_address(
        &self,
        protocols: &[LoadProtocol],
        shape: &LoadRequestOptions,
    ) -> Result<(LoadTarget, LoadRequestOptions), BenchError> {
        self.target_among(1, protocols, LoadRoutingMode::Any, shape)
    }

    fn target_among(
        &self,
        known_max: usize,
        protocols: &[LoadProtocol],
        route: LoadRoutingMode,
        shape: &LoadRequestOptions,
    ) -> Result<(LoadTarget, LoadRequestOptions), BenchError> {
        let fits = |listener: &&FleetProtocolEndpoints| {
            protocols.contains(&listener.protocol) && listener.route.is_none_or(|only| only == route)
        };
        let listener =
            self.listeners.iter().find(fits).ok_or_else(|| {
                BenchError::usage(format!("{} does not support {protocols:?}", self.name), "see --help")
            })?;
        // Servers that stand alone, and followers that only copy, have nobody to route to.
        let leads = matches!(self.kind, BenchedSystemKind::Steadfast | BenchedSystemKind::Etcd)
            && route == LoadRoutingMode::Leader;
        let route = if leads { LoadRoutingMode::Leader } else { LoadRoutingMode::Any };
        let replicas = u32::from(self.kind == BenchedSystemKind::Redis);
        let shape = LoadRequestOptions { protocol: listener.protocol, replicas, ..shape.clone() };
        let known = listener.endpoints.iter().take(known_max).cloned().collect();
        Ok((LoadTarget::with_routing(known, route, &shape)?, shape))
    }

    /// Calls `load` until the leaders have followed its clients to the first node, as they have in a cluster that has run
    /// for a minute. If they do not, as in earlier releases, later calls do nothing.
    pub(crate) fn draw_leaders(&self, mut load: impl FnMut() -> Result<(), BenchError>) -> Result<(), BenchError> {
        let began = clock::now();
        while self.leaders_follow.get() && !self.leads_at_first_node() {
            load()?;
            self.leaders_follow.set(clock::now() - began < FOLLOWING_TIME_MAX);
        }
        Ok(())
    }

    fn leads_at_first_node(&self) -> bool {
        let routing = self.listeners[0].endpoints[0].http_request("/v1/routing", None, "").ok();
        let Some(routing) = routing.and_then(|json| serde_json::from_slice::<Routing>(&json).ok()) else {
            return false;
        };
        let first = routing.nodes.first().map(|node| node.id);
        let mut on_first = routing.shards.iter().filter(|shard| shard.replicas.iter().any(|node| Some(*node) == first));
        on_first.all(|shard| shard.leader == first)
    }

    /// Returns the resident memory of all servers, once a snapshot that is under way has had time to end.
    #[expect(clippy::disallowed_methods, reason = "no runtime runs between loads")]
    pub(crate) fn settled_memory_bytes(&self) -> Result<u64, BenchError> {
        let sample = |_| {
            std::thread::sleep(Duration::from_secs(1));
            Ok(self.resource_usage()?.memory_bytes)
        };
        (0..MEMORY_SAMPLES).map(sample).try_fold(u64::MAX, |least, bytes: Result<_, _>| Ok(least.min(bytes?)))
    }

    pub(crate) fn server_count(&self) -> usize {
        self.servers.len()
    }

    pub(crate) fn resource_usage(&self) -> Result<ProcessUsage, BenchError> {
        let pids: Vec<_> = self.servers.iter().filter_map(|it| it.process.pid()).map(u32::cast_signed).collect();
        ProcessUsage::for_pids(&pids)
            .map_err(|error| BenchError::unexpected(error, "check whether a server has exited"))
    }

    /// Returns the most resident memory that any one server has had.
    pub(crate) fn peak_memory_bytes(&self) -> Result<u64, BenchError> {
        let mut pids = self.servers.iter().filter_map(|it| it.process.pid()).map(u32::cast_signed);
        pids.try_fold(0, |most, pid| machine::peak_memory_bytes(pid).map(|bytes| bytes.max(most)))
            .map_err(|error| BenchError::unexpected(error, "check whether a server has exited"))
    }

    /// Returns how often all servers have synced their logs, or `None` if they do not report that.
    pub(crate) fn log_sync_count(&self) -> Option<f64> {
        let name = match self.kind {
            BenchedSystemKind::Steadfast => "steadfast_log_syncs_total",
            BenchedSystemKind::Etcd => "etcd_disk_wal_fsync_duration_seconds_count",
            BenchedSystemKind::Redis
            | BenchedSystemKind::RedisStandalone
            | BenchedSystemKind::Memcached
            | BenchedSystemKind::Bare => return None,
        };
        let metrics = self.listeners.first()?.endpoints.iter().map(|endpoint| {
            let text = String::from_utf8(endpoint.http_request("/metrics", None, "").ok()?).ok()?;
            let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            value?.split(' ').next()?.parse::<f64>().ok()
        });
        metrics.sum()
    }

    /// Lets steadfast nodes exit by themselves, since an instrumented build writes its profile only then.
    pub(crate) fn stop_nodes(&mut self) {
        if self.kind == BenchedSystemKind::Steadfast {
            self.servers.iter_mut().for_each(|server| server.process.terminate());
            for server in &mut self.servers {
                server.process.wait();
            }
        }
    }

    /// Restarts the last node gracefully and returns how long it took to be ready.
    pub(crate) fn measure_server_restart_time(&mut self, site: &BenchScratchSpace<'_>) -> Result<Nanos, BenchError> {
        let endpoint = self.listeners.first().and_then(|listener| listener.endpoints.last());
        let last = self.servers.last_mut().zip(endpoint).filter(|_| self.kind == BenchedSystemKind::Steadfast);
        let (server, endpoint) =
            last.ok_or_else(|| BenchError::usage("only steadfast nodes can be restarted", "see --help"))?;
        server.process.terminate();
        server.process.wait();
        let began = clock::now();
        server.spawn()?;
        site.wait_until(std::slice::from_mut(server), "the node should be ready", || {
            endpoint.http_request("/readyz", None, "").map(drop)
        })?;
        Ok(clock::now() - began)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::request_options;

    #[test]
    fn clients_with_one_address_use_the_first_nodes_plain_port() {
        let listener = |route, ports: [u16; 2]| FleetProtocolEndpoints {
            protocol: LoadProtocol::Redis,
            route: Some(route),
            endpoints: ports
                .map(|port| ServerEndpoint::parse(&format!("127.0.0.1:{port}"), None).expect("valid"))
                .into(),
        };
        let fleet = BenchServerFleet {
            name: String::new(),
            kind: BenchedSystemKind::Steadfast,
            has_one_address: true,
            leaders_follow: false.into(),
            servers: Vec::new(),
            listeners: vec![listener(LoadRoutingMode::Leader, [3, 4]), listener(LoadRoutingMode::Any, [1, 2])],
        };
        let target = fleet.target_for(&[LoadProtocol::Redis], LoadRoutingMode::Leader, &request_options(1));
        let (target, _) = target.expect("no server is asked");
        assert_eq!(target.endpoints.iter().map(|server| server.address.port()).collect::<Vec<_>>(), [1]);
    }
}
