//! What the tests of other crates need of the server: its settings, and its client ports without a real network.

use std::io::{self};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use steadfast_config::memory::HostMemory;
use steadfast_config::{ServerFlags, ValidatedConfig};
use steadfast_raft::node::{Formation, NodeTuning};
use steadfast_service::Node;
use steadfast_sys::net::{PeerAddress, PeerNetwork};

use crate::access::Authenticator;
use crate::access::audit::AuditLog;
pub use crate::http::in_memory::HttpTestConnection;
use crate::listener::{ClientListener, ClientProtocolServer};
use crate::ports::{PortResources, PortStates};
use crate::{process, resp};

pub const HTTP_PORT: u16 = 7301;
pub const REDIS_PORT: u16 = 7501;
pub const REDIS_CLUSTER_PORT: u16 = 7601;
pub const MEMCACHED_PORT: u16 = 7701;

/// The settings of one simulated node.
#[derive(Clone, Debug)]
pub struct SimulatedSettings {
    host: String,
    config: ValidatedConfig,
}

/// The four client ports of one simulated node.
#[derive(Debug)]
pub struct SimulatedPorts(Vec<ClientListener>);

/// Returns the name and the synopsis of each Redis command that is not a data operation.
pub fn connection_commands() -> Vec<(&'static str, &'static str)> {
    resp::connection_command_synopses()
}

impl SimulatedSettings {
    /// Validates settings, which are given by name, as `steadfast start` does.
    pub fn new<'a>(host: &str, settings: impl Iterator<Item = (&'a str, &'a str)>) -> anyhow::Result<Self> {
        let variable = |name: &str, value: &str| (format!("STEADFAST_{}", name.to_uppercase()).into(), value.into());
        let own = [
            variable("data", "/data"),
            variable("redis", &format!("127.0.0.1:{REDIS_PORT}")),
            variable("advertise_redis", &format!("{host}:{REDIS_PORT}")),
        ];
        let variables = own.into_iter().chain(settings.map(|(name, value)| variable(name, value)));
        Ok(Self {
            host: host.to_owned(),
            config: ValidatedConfig::load(ServerFlags::default(), variables, HostMemory::default())?,
        })
    }

    /// Returns the names of all settings that there are.
    pub fn names(&self) -> Vec<String> {
        self.config.effective_settings().into_keys().collect()
    }

    pub fn tuning(&self) -> NodeTuning {
        self.config.tuning()
    }

    pub fn seeds(&self) -> Vec<PeerAddress> {
        self.config.seeds.clone()
    }

    pub fn formation(&self) -> Option<Formation> {
        self.config.formation()
    }

    pub fn zone(&self) -> Option<String> {
        self.config.zone.clone()
    }

    async fn listen<P: ClientProtocolServer>(
        &self,
        network: &dyn PeerNetwork,
        (state, port): (Arc<P>, u16),
    ) -> io::Result<ClientListener> {
        let socket = network.listen(&PeerAddress(format!("{}:{port}", self.host))).await?;
        Ok(ClientListener::start_simulated(socket, SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port), state))
    }
}

impl SimulatedPorts {
    pub async fn start(node: &Node, settings: &SimulatedSettings, network: &dyn PeerNetwork) -> anyhow::Result<Self> {
        let authenticator = Arc::new(Authenticator::new(AuditLog::default()));
        let numbers = [REDIS_PORT, REDIS_CLUSTER_PORT, MEMCACHED_PORT].map(Some);
        let resources = PortResources {
            authenticator,
            tls: None,
            files: None,
            numbers,
            sentinel_port: None,
            dev_console_port: None,
        };
        let ports = PortStates::start(node, &settings.config, resources)?;
        let mut listeners = vec![settings.listen(network, (ports.http, HTTP_PORT)).await?];
        for port in ports.redis.into_iter().zip([REDIS_PORT]).chain(ports.redis_cluster.zip(Some(REDIS_CLUSTER_PORT))) {
            listeners.push(settings.listen(network, port).await?);
        }
        if let Some(state) = ports.memcached {
            listeners.push(settings.listen(network, (state, MEMCACHED_PORT)).await?);
        }
        Ok(Self(listeners))
    }

    /// Stops the ports and their node, as SIGTERM does.
    pub async fn shutdown(self, node: &Node) {
        process::shutdown(self.0, node).await;
    }
}
