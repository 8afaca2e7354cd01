//! The checks that settings are declared with.

use std::fmt::{Debug, Display};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use steadfast_codec::limits;
use steadfast_io::transport::token::ClusterToken;
use steadfast_sys::net::PeerAddress;

use super::error::ConfigError;
use super::values::{IntegerSetting, Switch};
use crate::logging::LogFormat;

/// Maximum threads. Each uses a few of the node's reserved file descriptors.
const THREADS_MAX: usize = 64;
/// Maximum default thread count: all threads share one log and one connection per peer for Raft.
const THREADS_DEFAULT_MAX: NonZeroUsize = NonZeroUsize::new(16).expect("it is not 0");

/// What the flags, the environment and the settings file say of one setting.
#[derive(Debug)]
pub(super) struct Given<T> {
    pub(super) key: &'static str,
    /// The default as the manual gives it.
    pub(super) default: &'static str,
    pub(super) value: Option<T>,
}

/// A setting's number, or the first bound that the number has broken.
#[derive(Debug)]
pub(super) struct Bounded {
    key: &'static str,
    number: u64,
    broken: Option<String>,
}

/// The cluster token, required of clients and peers, and the file that it was read from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenFile {
    pub path: PathBuf,
    pub token: ClusterToken,
}

impl<T> Given<T> {
    pub(super) fn refuse(&self, value: impl Display, allowed: impl Into<String>) -> ConfigError {
        ConfigError::InvalidValue { key: self.key, value: value.to_string(), allowed: allowed.into() }
    }
}

impl<T: Clone + FromStr<Err: Debug>> Given<T> {
    fn value_or_default(&self) -> T {
        self.value.clone().unwrap_or_else(|| self.default.parse().expect("the declared default is a value"))
    }
}

impl<T: Copy + FromStr<Err: Debug> + Into<u64>> Given<T> {
    pub(super) fn or_default(&self) -> Bounded {
        self.or(self.value_or_default().into())
    }

    pub(super) fn or(&self, derived: u64) -> Bounded {
        Bounded { key: self.key, number: self.value.map_or(derived, T::into), broken: None }
    }

    pub(super) fn if_set(&self) -> Option<Bounded> {
        self.value.map(|value| self.or(value.into()))
    }
}

impl Bounded {
    pub(super) fn at_least(self, min: u64, why: &str) -> Self {
        let broken = (self.number < min).then(|| format!("it must be at least {min} ({why})"));
        Self { broken: self.broken.or(broken), ..self }
    }

    pub(super) fn at_most(self, max: u64, why: &str) -> Self {
        let broken = (max < self.number).then(|| format!("it must be at most {max} ({why})"));
        Self { broken: self.broken.or(broken), ..self }
    }

    pub(super) fn get(self) -> Result<u64, ConfigError> {
        let Some(allowed) = self.broken else { return Ok(self.number) };
        Err(ConfigError::InvalidValue { key: self.key, value: self.number.to_string(), allowed })
    }

    pub(super) fn size(self) -> Result<usize, ConfigError> {
        Ok(usize::try_from(self.get()?).unwrap_or(usize::MAX))
    }

    pub(super) fn millis(self) -> Result<Duration, ConfigError> {
        self.get().map(Duration::from_millis)
    }
}

impl Given<Switch> {
    pub(super) fn is_on(&self) -> bool {
        self.value_or_default().0
    }
}

impl Given<PathBuf> {
    /// An empty path counts as unset.
    pub(super) fn path(&self) -> Option<PathBuf> {
        self.value.clone().filter(|path| !path.as_os_str().is_empty())
    }
}

/// The threads for shards and connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ThreadCount {
    pub max: NonZeroUsize,
    /// Whether only as many get work as the load needs. Otherwise all do.
    pub follows_load: bool,
}

impl Given<IntegerSetting> {
    pub(super) fn cluster_size(&self, seeds: &[PeerAddress]) -> Result<Option<usize>, ConfigError> {
        let Some(size) = self.if_set().map(Bounded::size).transpose()? else { return Ok(None) };
        if size != 1 && !(limits::REPLICAS_MIN as usize..=limits::NODES_MAX).contains(&size) {
            return Err(self.refuse(size, format!("a new cluster has 1 node, or 3 to {}", limits::NODES_MAX)));
        }
        if seeds.is_empty() {
            return Err(self.refuse(size, "it also needs seeds: the peer addresses of all nodes, this one's too"));
        }
        Ok(Some(size))
    }

    /// Returns the number of threads. The default respects a container's CPU quota.
    pub(super) fn thread_count(&self) -> Result<ThreadCount, ConfigError> {
        let Some(IntegerSetting(count)) = self.value else {
            let cores = std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
            return Ok(ThreadCount { max: cores.min(THREADS_DEFAULT_MAX), follows_load: true });
        };
        let allowed = usize::try_from(count).ok().filter(|count| *count <= THREADS_MAX).and_then(NonZeroUsize::new);
        let allowed = allowed.map(|max| ThreadCount { max, follows_load: false });
        allowed.ok_or_else(|| self.refuse(count, format!("it must be 1 to {THREADS_MAX}; omit it to follow the load")))
    }
}

impl Given<String> {
    /// Without a token anyone who reaches a port has full access, so a non-loopback address requires a
    /// token or the operator's explicit consent (`is_open`).
    pub(super) fn listen_address(&self, is_open: bool) -> Result<SocketAddr, ConfigError> {
        let text = self.value_or_default();
        let refuse = |allowed: &str| self.refuse(&text, allowed);
        let parsed = match text.strip_prefix("localhost:").and_then(|port| port.parse().ok()) {
            Some(port) => Some(SocketAddr::from((Ipv4Addr::LOCALHOST, port))),
            None => text.parse().ok(),
        };
        let address = parsed
            .ok_or_else(|| refuse("it must be an IP address and a port, such as 127.0.0.1:7301 or [::1]:7301"))?;
        if address.port() == 0 {
            return Err(refuse("it must have a fixed port, not 0, so that others can find this node"));
        }
        if !address.ip().to_canonical().is_loopback() && !is_open {
            return Err(refuse(
                "other machines can reach this address and would have full access. Require a token \
                 with --token-file FILE, use a loopback address such as 127.0.0.1, or allow it with \
                 --insecure",
            ));
        }
        Ok(address)
    }

    pub(super) fn advertised_address(&self, derived: String) -> Result<PeerAddress, ConfigError> {
        let text = self.value.clone().unwrap_or(derived);
        let ip = parse_host(&text).map_err(|why| self.refuse(&text, format!("{why}, as others reach this node")))?;
        if ip.is_some_and(|ip| ip.to_canonical().is_unspecified()) {
            let flag = self.key.replace('_', "-");
            let advice = format!("set --{flag} HOST:PORT to a reachable IP address or DNS name");
            return Err(self.refuse(text, format!("others cannot reach that address; {advice}")));
        }
        Ok(PeerAddress(text))
    }

    /// An empty name removes the node's zone, and `None` keeps it.
    pub(super) fn zone(&self) -> Result<Option<String>, ConfigError> {
        let most = limits::ZONE_BYTES_MAX;
        match &self.value {
            Some(name) if most < name.len() || !name.bytes().all(is_name_byte) => Err(self.refuse(
                name,
                format!("it must be at most {most} letters, digits, '.', '-' and '_', such as eu-west-1a"),
            )),
            zone => Ok(zone.clone()),
        }
    }

    pub(super) fn log_format(&self) -> Result<LogFormat, ConfigError> {
        match self.value_or_default().to_ascii_lowercase().as_str() {
            "text" => Ok(LogFormat::Text),
            "json" => Ok(LogFormat::Json),
            other => Err(self.refuse(other, "it must be text or json")),
        }
    }

    pub(super) fn sentinel_name(&self) -> Result<String, ConfigError> {
        let name = self.value_or_default();
        // Clients split events at spaces.
        if !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Ok(name);
        }
        Err(self.refuse(name, format!("it must be one word of printable ASCII, such as {}", self.default)))
    }
}

impl Given<Vec<String>> {
    fn items(&self) -> impl Iterator<Item = &str> {
        self.value.iter().flatten().map(|text| text.trim()).filter(|text| !text.is_empty())
    }

    /// Returns the names and patterns in lower case.
    pub(super) fn host_patterns(&self) -> Result<Vec<String>, ConfigError> {
        let parse = |text: &str| {
            let name = if text == "*" { "" } else { text.strip_prefix("*.").unwrap_or(text) };
            if text != "*." && name.bytes().all(is_name_byte) {
                return Ok(text.trim_end_matches('.').to_ascii_lowercase());
            }
            Err(self
                .refuse(text, "it must be a host name without scheme or port, a pattern such as *.example.com, or *"))
        };
        self.items().map(parse).collect()
    }

    pub(super) fn seeds(&self) -> Result<Vec<PeerAddress>, ConfigError> {
        let count = self.items().count();
        if limits::NODES_MAX < count {
            let allowed = format!("at most {} are allowed; one is enough", limits::NODES_MAX);
            return Err(self.refuse(format!("{count} addresses"), allowed));
        }
        let address = |text: &str| match parse_host(text) {
            Ok(_) => Ok(PeerAddress(text.to_owned())),
            Err(why) => Err(self.refuse(text, format!("{why} (a node's peer address)"))),
        };
        self.items().map(address).collect()
    }
}

pub fn read_token_file(path: &Path) -> Result<ClusterToken, ConfigError> {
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

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_')
}

/// Validates `host:port`. Returns the IP address unless the host is a name.
fn parse_host(text: &str) -> Result<Option<IpAddr>, &'static str> {
    let shape = "it must be HOST:PORT, such as db1.example:7401";
    let (host, port) = text.rsplit_once(':').ok_or(shape)?;
    if !matches!(port.parse::<u16>(), Ok(1..)) || port.starts_with('+') {
        return Err("it must end with a port from 1 to 65535");
    }
    let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let ip = bare.unwrap_or(host).parse::<IpAddr>().ok();
    let well = if bare.is_some() {
        ip.is_some_and(|ip| ip.is_ipv6())
    } else {
        !host.is_empty() && host.bytes().all(is_name_byte)
    };
    if well { Ok(ip) } else { Err(shape) }
}
