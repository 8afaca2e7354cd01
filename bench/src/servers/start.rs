//! Starts each kind of server as its documentation recommends, on loopback, with a write durable on
//! two of three nodes before it is acknowledged.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use steadfast_cli::api::routing::Routing;
use steadfast_cli::command::tool;
use steadfast_cli::launch::{free_ports, node_args};

use super::fleet::{Fleet, Listener};
use super::process::{BenchServer, held_command, steadfast_command};
use super::site::Site;
use super::spec::{Kind, Spec};
use crate::error::BenchError;
use crate::target::{Endpoint, Route, read_tls};
use crate::wire::Protocol;
use crate::{machine, units};

pub(crate) fn start_fleet(spec: &Spec, site: &Site<'_>) -> Result<Fleet, BenchError> {
    let (servers, listeners) = match spec.kind {
        Kind::Steadfast => steadfast(spec, site),
        Kind::Etcd => etcd(spec, site),
        Kind::Redis => redis(spec, site, 2),
        Kind::RedisAlone => redis(spec, site, 0),
        Kind::Bare => bare(spec, site),
    }?;
    Ok(Fleet { name: spec.name.clone(), kind: spec.kind, servers, listeners })
}

type Started = Result<(Vec<BenchServer>, Vec<Listener>), BenchError>;

/// Starts steadfast nodes, bootstraps the cluster, and waits until leadership is balanced.
fn steadfast(spec: &Spec, site: &Site<'_>) -> Started {
    let program =
        program(spec, "steadfast", "build it, or set its path with --with steadfast:binary=PATH")?;
    let addresses = free_addresses(4 * spec.nodes)?;
    let nth = |kind: usize| &addresses[kind * usize::from(spec.nodes)..][..spec.nodes.into()];
    let [http, peer, redis, cluster] = [0, 1, 2, 3].map(nth);
    let certs = site.folder(&spec.name).display().to_string();
    let (ca, mut settings) = (format!("{certs}/ca.pem"), spec.settings.clone());
    let mut connect = vec!["--endpoint".to_owned(), format!("http://{}", http[0])];
    if spec.tls {
        run_cli(&program, &[], &["certs", "127.0.0.1", "--dir", &certs])?;
        settings.push(("STEADFAST_TLS_CA".to_owned(), ca.clone()));
        settings.push(("STEADFAST_TLS_CERT".to_owned(), format!("{certs}/127.0.0.1.pem")));
        connect = vec![format!("--endpoint=https://{}", http[0]), format!("--ca={ca}")];
    }
    let tls = spec.tls.then(|| read_tls(Some(Path::new(&ca)), None)).transpose()?;
    let resolve = |addresses: &[SocketAddr]| -> Result<Vec<_>, _> {
        addresses.iter().map(|it| Endpoint::new(&it.to_string(), tls.as_ref())).collect()
    };
    // The nodes share the cores with each other, and with the load.
    let threads = (machine::processors() / (usize::from(spec.nodes) + 1)).clamp(1, 16);
    let mut servers = Vec::new();
    for node in 0..usize::from(spec.nodes) {
        let name = format!("{} n{}", spec.name, node + 1);
        let folder = site.folder(&name);
        let mut command = steadfast_command(&program);
        command.args(node_args(&folder.join("data"), http[node], peer[node], None));
        // As variables, so a wrapper script can drop those that an older release does not know.
        command.env("STEADFAST_REDIS", redis[node].to_string());
        command.env("STEADFAST_REDIS_CLUSTER", cluster[node].to_string());
        command.env("STEADFAST_THREADS", threads.to_string()).envs(settings.clone());
        servers.push(BenchServer::start(name, command, &folder)?);
    }
    let endpoints = resolve(http)?;
    site.until(&mut servers, "the nodes should respond", || {
        endpoints.iter().try_for_each(|node| node.ask("/livez", None, "").map(drop))
    })?;
    let (shards, peers) = (spec.shards.to_string(), peer.iter().map(|it| format!("--node={it}")));
    let peers: Vec<_> = peers.collect();
    let mut init = vec!["cluster", "init", "--shards", &shards];
    init.extend(peers.iter().map(String::as_str));
    init.extend(spec.eviction.iter().flat_map(|policy| ["--eviction", policy]));
    run_cli(&program, &connect, &init)?;
    run_cli(&program, &connect, &["cluster", "wait", "--for", "healthy"])?;
    site.until(&mut servers, "every shard should have its preferred leader", || {
        settled(&endpoints[0], spec.shards)
    })?;
    let listener = |protocol, route, endpoints| Listener { protocol, route, endpoints };
    let listeners = vec![
        listener(Protocol::Http, None, endpoints),
        listener(Protocol::Redis, Some(Route::Any), resolve(redis)?),
        listener(Protocol::Redis, Some(Route::Leader), resolve(cluster)?),
    ];
    Ok((servers, listeners))
}

/// Returns an error until leadership is balanced.
fn settled(node: &Endpoint, shards: u32) -> Result<(), String> {
    let routing = node.ask("/v1/routing", None, "")?;
    let routing: Routing = serde_json::from_slice(&routing).map_err(|error| error.to_string())?;
    let is_settled = |it: &steadfast_cli::api::routing::Shard| {
        it.leader.is_some() && it.leader == it.replicas.first().copied()
    };
    let settled = routing.shards.iter().filter(|shard| is_settled(shard)).count();
    if settled == shards as usize { Ok(()) } else { Err(format!("{settled} of {shards} are")) }
}

/// Has the command line do something. `connect`: the flags that lead to the cluster.
fn run_cli(program: &Path, connect: &[String], words: &[&str]) -> Result<(), BenchError> {
    let failed = |why: &str| {
        let what = format!("`steadfast {}` failed: {}", words.join(" "), units::shown(why));
        BenchError::unexpected(what, "check that `steadfast dev` works, then try again")
    };
    let output = steadfast_command(program).args(words).args(connect).output();
    let output = output.map_err(|error| failed(&error.to_string()))?;
    if output.status.success() {
        return Ok(());
    }
    Err(failed(&String::from_utf8_lossy(&output.stderr)))
}

fn etcd(spec: &Spec, site: &Site<'_>) -> Started {
    let program = program(spec, "etcd", "install it: apt install etcd-server")?;
    let addresses = free_addresses(6)?;
    let url = |n: usize| format!("http://{}", addresses[n]);
    let members: Vec<_> = (0..3).map(|n| format!("m{n}={}", url(3 + n))).collect();
    let mut servers = Vec::new();
    for n in 0..3 {
        let name = format!("{} m{n}", spec.name);
        let (folder, client, peer) = (site.folder(&name), url(n), url(3 + n));
        let mut command = held_command(&program);
        command.args(["--name", &format!("m{n}"), "--data-dir"]).arg(folder.join("data"));
        command.args(["--initial-cluster", &members.join(",")]);
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        servers.push(BenchServer::start(name, command, &folder)?);
    }
    let endpoints = endpoints(&addresses[..3])?;
    site.until(&mut servers, "all members of etcd should be healthy", || {
        endpoints.iter().try_for_each(|member| member.ask("/health", None, "").map(drop))
    })?;
    Ok((servers, vec![Listener { protocol: Protocol::Etcd, route: None, endpoints }]))
}

/// Starts a Redis: with replicas, all of which write each change to their disks before they answer; or alone,
/// keeping nothing.
fn redis(spec: &Spec, site: &Site<'_>, replicas: u16) -> Started {
    let program = program(spec, "redis-server", "install it: apt install redis-server")?;
    let addresses = free_addresses(1 + replicas)?;
    let is_kept = if replicas == 0 { "no" } else { "yes" };
    let mut servers = Vec::new();
    for (n, address) in addresses.iter().enumerate() {
        let name = format!("{} r{n}", spec.name);
        let folder = site.folder(&name);
        let mut command = held_command(&program);
        command.args(["--bind", "127.0.0.1", "--port", &address.port().to_string(), "--save", ""]);
        command.args(["--appendonly", is_kept, "--appendfsync", "always"]);
        command.args(["--repl-diskless-sync-delay", "0", "--dir"]).arg(&folder);
        if 0 < n {
            command.args(["--replicaof", "127.0.0.1", &addresses[0].port().to_string()]);
        }
        servers.push(BenchServer::start(name, command, &folder)?);
    }
    let endpoints = endpoints(&addresses[..1])?;
    site.until(&mut servers, "all replicas of Redis should be online", || {
        let state = endpoints[0].ask_redis(&[b"INFO", b"replication"])?;
        let online = state.matches("state=online").count();
        if online == usize::from(replicas) { Ok(()) } else { Err(format!("{online} are")) }
    })?;
    Ok((servers, vec![Listener { protocol: Protocol::Redis, route: None, endpoints }]))
}

fn bare(spec: &Spec, site: &Site<'_>) -> Started {
    let advice = "cargo build --release --workspace --example bare";
    let program = program(spec, "examples/bare", advice)?;
    let (addresses, mut command) = (free_addresses(1)?, held_command(&program));
    command.arg(addresses[0].to_string());
    let mut servers =
        vec![BenchServer::start(spec.name.clone(), command, &site.folder(&spec.name))?];
    let endpoints = endpoints(&addresses)?;
    site.until(&mut servers, "the bare server should respond", || {
        endpoints[0].ask("/livez", None, "").map(drop)
    })?;
    Ok((servers, vec![Listener { protocol: Protocol::Http, route: None, endpoints }]))
}

/// Returns addresses with consecutive ports, so that the ports of all nodes are equally far apart.
fn free_addresses(count: u16) -> Result<Vec<SocketAddr>, BenchError> {
    let ip = Ipv4Addr::LOCALHOST.into();
    let first = free_ports(ip, count).map_err(|error| {
        BenchError::unexpected(error.to_string(), "free some ports; list them with ss -ltnp")
    })?;
    Ok((first..first + count).map(|port| SocketAddr::new(ip, port)).collect())
}

fn endpoints(addresses: &[SocketAddr]) -> Result<Vec<Endpoint>, BenchError> {
    addresses.iter().map(|address| Endpoint::new(&address.to_string(), None)).collect()
}

/// Finds a program: the one that was named, one beside this, or one that is installed.
fn program(spec: &Spec, name: &str, advice: &str) -> Result<PathBuf, BenchError> {
    match &spec.binary {
        Some(named) if named.is_file() => Ok(named.clone()),
        Some(named) => Err(BenchError::usage(format!("there is no {}", named.display()), advice)),
        None => tool::find(name).map_err(|missing| BenchError::usage(missing.to_string(), advice)),
    }
}
