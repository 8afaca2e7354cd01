//! One cluster of running servers.

use super::process::BenchServer;
use super::site::Site;
use super::spec::Kind;
use crate::clock::{self, Nanos};
use crate::error::BenchError;
use crate::machine::Usage;
use crate::target::{Endpoint, Route, Target};
use crate::wire::{Protocol, Shape};

/// Servers that belong together. Dropping it ends them.
#[derive(Debug)]
pub(crate) struct Fleet {
    pub(crate) name: String,
    pub(crate) kind: Kind,
    pub(super) servers: Vec<BenchServer>,
    /// Where clients reach them.
    pub(super) listeners: Vec<Listener>,
}

/// What servers speak at some of their ports.
#[derive(Clone, Debug)]
pub(super) struct Listener {
    pub(super) protocol: Protocol,
    /// The routing that clients of this listener use. `None`: any.
    pub(super) route: Option<Route>,
    pub(super) endpoints: Vec<Endpoint>,
}

impl Fleet {
    /// Returns where it speaks one of these protocols, for clients that take this way.
    pub(crate) fn target(
        &self,
        protocols: &[Protocol],
        route: Route,
        shape: &Shape,
    ) -> Result<(Target, Shape), BenchError> {
        let fits = |listener: &&Listener| {
            protocols.contains(&listener.protocol)
                && listener.route.is_none_or(|only| only == route)
        };
        let listener = self.listeners.iter().find(fits).ok_or_else(|| {
            BenchError::usage(format!("{} does not support {protocols:?}", self.name), "see --help")
        })?;
        // Servers that stand alone, and followers that only copy, have nobody to route to.
        let leads = matches!(self.kind, Kind::Steadfast | Kind::Etcd) && route == Route::Leader;
        let route = if leads { Route::Leader } else { Route::Any };
        let replicas = u32::from(self.kind == Kind::Redis);
        let shape = Shape { protocol: listener.protocol, replicas, ..shape.clone() };
        Ok((Target::routed(listener.endpoints.clone(), route, &shape)?, shape))
    }

    pub(crate) fn size(&self) -> usize {
        self.servers.len()
    }

    pub(crate) fn usage(&self) -> Result<Usage, BenchError> {
        let pids: Vec<_> =
            self.servers.iter().filter_map(|it| it.process.pid()).map(u32::cast_signed).collect();
        Usage::of(&pids)
            .map_err(|error| BenchError::unexpected(error, "check whether a server has exited"))
    }

    /// Returns how often their logs were synced so far, if they say so.
    pub(crate) fn syncs(&self) -> Option<f64> {
        let name = match self.kind {
            Kind::Steadfast => "steadfast_log_syncs_total",
            Kind::Etcd => "etcd_disk_wal_fsync_duration_seconds_count",
            Kind::Redis | Kind::RedisAlone | Kind::Bare => return None,
        };
        let metrics = self.listeners.first()?.endpoints.iter().map(|endpoint| {
            let text = String::from_utf8(endpoint.ask("/metrics", None, "").ok()?).ok()?;
            let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            value?.split(' ').next()?.parse::<f64>().ok()
        });
        metrics.sum()
    }

    /// Restarts the last node gracefully and returns how long it took to be ready.
    pub(crate) fn restart(&mut self, site: &Site<'_>) -> Result<Nanos, BenchError> {
        let endpoint = self.listeners.first().and_then(|listener| listener.endpoints.last());
        let last = self.servers.last_mut().zip(endpoint).filter(|_| self.kind == Kind::Steadfast);
        let (server, endpoint) = last.ok_or_else(|| {
            BenchError::usage("only steadfast nodes can be restarted", "see --help")
        })?;
        server.process.terminate();
        server.process.wait();
        let began = clock::now();
        server.start_again()?;
        site.until(std::slice::from_mut(server), "the node should be ready", || {
            endpoint.ask("/readyz", None, "").map(drop)
        })?;
        Ok(clock::now() - began)
    }
}
