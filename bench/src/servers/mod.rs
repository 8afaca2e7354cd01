//! Starts the servers under test on this machine: steadfast, etcd and Redis.
//!
//! ```text
//!   mod        a fleet (one cluster of servers) and its specification
//!   start      how each kind is started, with equal durability
//!   process    child processes and their temporary directory
//! ```
//!
//! A [`Spec`] names them on the command line: `etcd`, `steadfast:shards=1,nodes=1`.

use std::fs::File;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rand::RngExt;

use self::process::{Scratch, Server};
use crate::clock::{self, Nanos, SECOND};
use crate::error::BenchError;
use crate::machine::Usage;
use crate::tally::latencies;
use crate::target::{Endpoint, Route, Target};
use crate::wire::{Protocol, Shape};

pub(crate) mod process;
mod start;

/// How long servers may take until they are ready.
const STARTUP_TIMEOUT: Nanos = 60 * SECOND;
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The port range, below the ephemeral ports.
const PORTS: std::ops::Range<u16> = 12_000..32_000;
/// Kinds of file systems that keep nothing on a disk: tmpfs and ramfs.
const IN_MEMORY: [i64; 2] = [0x0102_1994, 0x8584_58f6];

/// Where fleets are started.
#[derive(Debug)]
pub(crate) struct Site<'a> {
    scratch: Scratch,
    /// Set to interrupt everything.
    pub(crate) stop: &'a AtomicBool,
}

/// Servers that belong together. Dropping it ends them.
#[derive(Debug)]
pub(crate) struct Fleet {
    pub(crate) name: String,
    pub(crate) kind: Kind,
    servers: Vec<Server>,
    /// Where clients reach them.
    listeners: Vec<Listener>,
}

/// What servers speak at some of their ports.
#[derive(Clone, Debug)]
struct Listener {
    protocol: Protocol,
    /// The routing that clients of this listener use. `None`: any.
    route: Option<Route>,
    endpoints: Vec<Endpoint>,
}

/// How long the disk takes.
#[derive(Clone, Copy, Debug, serde::Serialize)]
pub(crate) struct Disk {
    pub(crate) sync_p50_us: f64,
    pub(crate) sync_p99_us: f64,
}

impl<'a> Site<'a> {
    /// Makes a directory in `parent`, which must be on a disk.
    pub(crate) fn new(parent: &Path, stop: &'a AtomicBool) -> Result<Self, BenchError> {
        let scratch = Scratch::new(parent)?;
        let kind = rustix::fs::statfs(&scratch.path).map(|it| it.f_type);
        if kind.is_ok_and(|kind| IN_MEMORY.contains(&kind)) {
            let what =
                format!("{} is in memory, so no write would wait for a disk", parent.display());
            return Err(BenchError::usage(what, "choose a directory on a disk with --dir DIR"));
        }
        Ok(Self { scratch, stop })
    }

    /// Measures how long the disk takes for a sync of 4 KiB in a file that is there already, as a log does it.
    pub(crate) fn probe(&self) -> Result<Disk, BenchError> {
        const BLOCK: usize = 4096;
        const BLOCKS: u64 = 1_000;
        let path = self.scratch.path.join("probe");
        let probe = || {
            let file = File::create(&path)?;
            for block in 0..BLOCKS {
                file.write_all_at(&[0; BLOCK], block * BLOCK as u64)?;
            }
            file.sync_all()?;
            let mut times = latencies();
            for block in 0..BLOCKS {
                file.write_all_at(&[1; BLOCK], block * BLOCK as u64)?;
                let before = clock::now();
                file.sync_data()?;
                times.saturating_record(clock::now() - before);
            }
            std::fs::remove_file(&path)?;
            Ok(times)
        };
        let times = probe().map_err(|error: std::io::Error| {
            let what = format!("I/O error under {}: {error}", self.scratch.path.display());
            BenchError::unexpected(what, "choose a directory on another disk with --dir DIR")
        })?;
        let us = |quantile| times.value_at_quantile(quantile) as f64 / 1e3;
        Ok(Disk { sync_p50_us: us(0.5), sync_p99_us: us(0.99) })
    }

    /// Returns the folder of a server.
    fn folder(&self, name: &str) -> PathBuf {
        self.scratch.path.join(name.replace([' ', '/', ':', ','], "-"))
    }

    /// Polls until `look` returns something. Fails if a server exits, or on timeout.
    fn until<T>(
        &self,
        servers: &mut [Server],
        what: &str,
        mut poll: impl FnMut() -> Result<T, String>,
    ) -> Result<T, BenchError> {
        let deadline = clock::now() + STARTUP_TIMEOUT;
        loop {
            let missing = match poll() {
                Ok(found) => return Ok(found),
                Err(missing) => missing,
            };
            if let Some(died) = servers.iter_mut().find_map(Server::died) {
                return Err(died);
            }
            self.check_interrupted()?;
            if deadline <= clock::now() {
                let what =
                    format!("{what}, but not within {} s: {missing}", STARTUP_TIMEOUT / SECOND);
                return Err(BenchError::unavailable(
                    what,
                    "check whether the machine is busy, then try again",
                ));
            }
            clock::pause(POLL_INTERVAL);
        }
    }

    /// Fails if interrupted.
    pub(crate) fn check_interrupted(&self) -> Result<(), BenchError> {
        if self.stop.load(Ordering::Relaxed) {
            let next = "run it again; all servers that it started were stopped";
            return Err(BenchError::unexpected("interrupted", next));
        }
        Ok(())
    }
}

impl Fleet {
    /// Starts servers, and waits until they can be used.
    pub(crate) fn start(spec: &Spec, site: &Site<'_>) -> Result<Self, BenchError> {
        match spec.kind {
            Kind::Steadfast => start::steadfast(spec, site),
            Kind::Etcd => start::etcd(spec, site),
            Kind::Redis => start::redis(spec, site, 2),
            Kind::RedisAlone => start::redis(spec, site, 0),
            Kind::Bare => start::bare(spec, site),
        }
    }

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

    /// Returns how many servers it has.
    pub(crate) fn size(&self) -> usize {
        self.servers.len()
    }

    /// Returns what its servers took so far.
    pub(crate) fn usage(&self) -> Result<Usage, BenchError> {
        let pids: Vec<_> = self.servers.iter().map(Server::pid).collect();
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

    /// Restarts a server gracefully and returns how long it took to be ready.
    pub(crate) fn restart(&mut self, site: &Site<'_>) -> Result<Nanos, BenchError> {
        start::again(self, site)
    }
}

/// Returns the first of this many ports in a row that nobody has.
fn ports(count: u16) -> Result<u16, BenchError> {
    let is_free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    let mut random = rand::rng();
    let mut bases = (0..1_000).map(|_| random.random_range(PORTS.start..PORTS.end - count));
    let free = bases.find(|base| (*base..base + count).all(is_free));
    free.ok_or_else(|| {
        BenchError::unexpected("no ports are free", "free some ports; list them with ss -ltnp")
    })
}

/// What servers are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Steadfast,
    Etcd,
    /// A primary with two replicas that write all to their disks before they answer.
    Redis,
    /// One that keeps nothing.
    RedisAlone,
    /// `examples/bare.rs`: HTTP and a map, and nothing else.
    Bare,
}

/// Servers to start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Spec {
    /// As it was typed.
    pub(crate) name: String,
    pub(crate) kind: Kind,
    /// The program, if it is not the one that is found by itself.
    pub(crate) binary: Option<PathBuf>,
    pub(crate) shards: u32,
    pub(crate) nodes: u16,
    /// Whether clients and nodes speak TLS.
    pub(crate) tls: bool,
    /// The cluster's eviction policy.
    pub(crate) eviction: Option<String>,
    /// What else nodes are told, as variables of their environment.
    pub(crate) settings: Vec<(String, String)>,
}

impl FromStr for Spec {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, settings) = text.split_once(':').unwrap_or((text, ""));
        let kind = match name {
            "steadfast" => Kind::Steadfast,
            "etcd" => Kind::Etcd,
            "redis" => Kind::Redis,
            "bare" => Kind::Bare,
            _ => return Err("it must be steadfast, etcd, redis or bare".to_owned()),
        };
        let mut spec = Self {
            name: text.to_owned(),
            kind,
            binary: None,
            shards: 6,
            nodes: 3,
            tls: false,
            eviction: None,
            settings: Vec::new(),
        };
        for setting in settings.split(',').filter(|it| !it.is_empty()) {
            let (key, value) =
                setting.split_once('=').ok_or("write settings as shards=6,nodes=3")?;
            let no_number = |_| format!("{key} is a number");
            match key {
                "binary" => spec.binary = Some(value.into()),
                _ if kind != Kind::Steadfast => {
                    return Err(format!("{} takes only binary=PATH", kind.name()));
                }
                "shards" => spec.shards = value.parse().map_err(no_number)?,
                "tls" => spec.tls = value.parse().or(Err("tls must be true or false"))?,
                "eviction" => spec.eviction = Some(value.to_owned()),
                "nodes" => spec.nodes = value.parse().map_err(no_number)?,
                _ => {
                    let variable = format!("STEADFAST_{}", key.to_ascii_uppercase());
                    spec.settings.push((variable, value.to_owned()));
                }
            }
        }
        if spec.shards == 0 || !matches!(spec.nodes, 1 | 3..=9) {
            return Err("nodes must be 1, or 3 to 9, and shards at least 1".to_owned());
        }
        Ok(spec)
    }
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Steadfast => "steadfast",
            Self::Etcd => "etcd",
            Self::Redis | Self::RedisAlone => "redis",
            Self::Bare => "bare",
        }
    }
}

impl Spec {
    /// Returns what has to be started for this: Redis is measured in two forms, by what is asked of it.
    pub(crate) fn each(self) -> Vec<Self> {
        if self.kind != Kind::Redis {
            return vec![self];
        }
        let alone =
            Self { name: format!("{} alone", self.name), kind: Kind::RedisAlone, ..self.clone() };
        vec![self, alone]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_named_with_their_settings() {
        let spec: Spec = "steadfast:shards=48,nodes=1,segment_bytes=16MiB".parse().expect("good");
        assert_eq!((spec.shards, spec.nodes), (48, 1));
        assert_eq!(spec.settings, [("STEADFAST_SEGMENT_BYTES".to_owned(), "16MiB".to_owned())]);
        let redis: Spec = "redis:binary=/opt/redis".parse().expect("good");
        assert_eq!(redis.each().len(), 2);
        for bad in
            ["", "mysql", "etcd:shards=1", "steadfast:shards=0", "steadfast:nodes=2", "steadfast:x"]
        {
            assert!(bad.parse::<Spec>().is_err(), "{bad}");
        }
    }
}
