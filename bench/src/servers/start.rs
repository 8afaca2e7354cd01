//! Starts each kind of server as its documentation recommends, on loopback, with a write durable on
//! two of three nodes before it is acknowledged.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use steadfast_cli::api::routing::Routing;
use steadfast_cli::command::tool;

use super::process::{NOT_FOR_SERVERS, Server, Start};
use super::{Fleet, Kind, Listener, Site, Spec, ports};
use crate::clock::{self, Nanos};
use crate::error::BenchError;
use crate::target::{Endpoint, Route, read_tls};
use crate::wire::Protocol;
use crate::{machine, units};

/// Starts steadfast nodes, bootstraps the cluster, and waits until leadership is balanced.
pub(super) fn steadfast(spec: &Spec, site: &Site<'_>) -> Result<Fleet, BenchError> {
    let program =
        program(spec, "steadfast", "build it, or set its path with --with steadfast:binary=PATH")?;
    let base = ports(4 * spec.nodes)?;
    let at = |kind: u16| -> Vec<String> {
        let port = |node| format!("127.0.0.1:{}", base + kind * spec.nodes + node);
        (0..spec.nodes).map(port).collect()
    };
    let (http, peer, redis, cluster) = (at(0), at(1), at(2), at(3));
    let certs = site.folder(&spec.name).display().to_string();
    let (ca, mut settings) = (format!("{certs}/ca.pem"), spec.settings.clone());
    let mut connect = vec!["--endpoint".to_owned(), format!("http://{}", http[0])];
    if spec.tls {
        command(&program, &[], &["certs", "127.0.0.1", "--dir", &certs])?;
        settings.push(("STEADFAST_TLS_CA".to_owned(), ca.clone()));
        settings.push(("STEADFAST_TLS_CERT".to_owned(), format!("{certs}/127.0.0.1.pem")));
        connect = vec![format!("--endpoint=https://{}", http[0]), format!("--ca={ca}")];
    }
    let tls = spec.tls.then(|| read_tls(Some(Path::new(&ca)), None)).transpose()?;
    let resolve = |names: &[String]| -> Result<Vec<_>, _> {
        names.iter().map(|name| Endpoint::new(name, tls.as_ref())).collect()
    };
    // The nodes share the cores with each other, and with the load.
    let threads = (machine::processors() / (usize::from(spec.nodes) + 1)).clamp(1, 16);
    let mut servers = Vec::new();
    for node in 0..usize::from(spec.nodes) {
        let name = format!("{} n{}", spec.name, node + 1);
        let folder = site.folder(&name);
        let mut arguments = words(&["start", "--http", &http[node], "--peer", &peer[node]]);
        arguments.extend([OsString::from("--data"), folder.join("data").into()]);
        let mut environment: Vec<_> =
            // As variables, so a wrapper script can drop those that an older release does not know.
            vec![
                ("STEADFAST_REDIS".to_owned(), redis[node].clone()),
                ("STEADFAST_REDIS_CLUSTER".to_owned(), cluster[node].clone()),
                ("STEADFAST_THREADS".to_owned(), threads.to_string()),
            ];
        environment.extend(settings.clone());
        let program = program.clone();
        servers.push(Server::start(Start { name, program, arguments, environment, folder })?);
    }
    let endpoints = resolve(&http)?;
    site.until(&mut servers, "the nodes should respond", || {
        endpoints.iter().try_for_each(|node| node.ask("/livez", None, "").map(drop))
    })?;
    let shards = spec.shards.to_string();
    let mut init = vec!["cluster", "init", "--shards", &shards];
    peer.iter().for_each(|peer| init.extend(["--node", peer]));
    init.extend(spec.eviction.iter().flat_map(|policy| ["--eviction", policy]));
    command(&program, &connect, &init)?;
    command(&program, &connect, &["cluster", "wait", "--for", "healthy"])?;
    site.until(&mut servers, "every shard should have its preferred leader", || {
        settled(&endpoints[0], spec.shards)
    })?;
    let listener = |protocol, route, endpoints| Listener { protocol, route, endpoints };
    let listeners = vec![
        listener(Protocol::Http, None, endpoints),
        listener(Protocol::Redis, Some(Route::Any), resolve(&redis)?),
        listener(Protocol::Redis, Some(Route::Leader), resolve(&cluster)?),
    ];
    Ok(Fleet { name: spec.name.clone(), kind: spec.kind, servers, listeners })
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
fn command(program: &Path, connect: &[String], words: &[&str]) -> Result<(), BenchError> {
    let mut command = Command::new(program);
    command.args(words).args(connect);
    for name in NOT_FOR_SERVERS {
        command.env_remove(name);
    }
    let failed = |why: &str| {
        let what = format!("`steadfast {}` failed: {}", words.join(" "), units::shown(why));
        BenchError::unexpected(what, "check that `steadfast dev` works, then try again")
    };
    let output = command.output().map_err(|error| failed(&error.to_string()))?;
    if output.status.success() {
        return Ok(());
    }
    Err(failed(&String::from_utf8_lossy(&output.stderr)))
}

/// Starts three members of an etcd cluster.
pub(super) fn etcd(spec: &Spec, site: &Site<'_>) -> Result<Fleet, BenchError> {
    let program = program(spec, "etcd", "install it: apt install etcd-server")?;
    let base = ports(6)?;
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    let members: Vec<_> = (0..3).map(|n| format!("m{n}={}", url(base + 3 + n))).collect();
    let mut servers = Vec::new();
    for n in 0..3 {
        let name = format!("{} m{n}", spec.name);
        let folder = site.folder(&name);
        let (client, peer) = (url(base + n), url(base + 3 + n));
        let mut arguments = words(&["--name", &format!("m{n}")]);
        arguments.extend([OsString::from("--data-dir"), folder.join("data").into()]);
        arguments.extend(words(&["--initial-cluster", &members.join(",")]));
        for (flag, url) in [("client", &client), ("peer", &peer)] {
            arguments.extend(words(&[&format!("--listen-{flag}-urls"), url]));
        }
        arguments.extend(words(&["--advertise-client-urls", &client]));
        arguments.extend(words(&["--initial-advertise-peer-urls", &peer]));
        let (program, environment) = (program.clone(), Vec::new());
        servers.push(Server::start(Start { name, program, arguments, environment, folder })?);
    }
    let names: Vec<_> = (0..3).map(|n| format!("127.0.0.1:{}", base + n)).collect();
    let endpoints = endpoints(&names)?;
    site.until(&mut servers, "all members of etcd should be healthy", || {
        endpoints.iter().try_for_each(|member| member.ask("/health", None, "").map(drop))
    })?;
    let listeners = vec![Listener { protocol: Protocol::Etcd, route: None, endpoints }];
    Ok(Fleet { name: spec.name.clone(), kind: spec.kind, servers, listeners })
}

/// Starts a Redis: with replicas, all of which write each change to their disks before they answer; or alone,
/// keeping nothing.
pub(super) fn redis(spec: &Spec, site: &Site<'_>, replicas: u16) -> Result<Fleet, BenchError> {
    let program = program(spec, "redis-server", "install it: apt install redis-server")?;
    let base = ports(1 + replicas)?;
    let is_kept = if replicas == 0 { "no" } else { "yes" };
    let mut servers = Vec::new();
    for n in 0..=replicas {
        let name = format!("{} r{n}", spec.name);
        let folder = site.folder(&name);
        let port = (base + n).to_string();
        let mut arguments = words(&["--bind", "127.0.0.1", "--port", &port, "--save", ""]);
        arguments.extend(words(&["--appendonly", is_kept, "--appendfsync", "always"]));
        arguments.extend(words(&["--repl-diskless-sync-delay", "0"]));
        arguments.extend([OsString::from("--dir"), folder.clone().into()]);
        if 0 < n {
            arguments.extend(words(&["--replicaof", "127.0.0.1", &base.to_string()]));
        }
        let (program, environment) = (program.clone(), Vec::new());
        servers.push(Server::start(Start { name, program, arguments, environment, folder })?);
    }
    let endpoints = endpoints(&[format!("127.0.0.1:{base}")])?;
    site.until(&mut servers, "all replicas of Redis should be online", || {
        let state = endpoints[0].ask_redis(&[b"INFO", b"replication"])?;
        let online = state.matches("state=online").count();
        if online == usize::from(replicas) { Ok(()) } else { Err(format!("{online} are")) }
    })?;
    let listeners = vec![Listener { protocol: Protocol::Redis, route: None, endpoints }];
    Ok(Fleet { name: spec.name.clone(), kind: spec.kind, servers, listeners })
}

/// Starts the bare server.
pub(super) fn bare(spec: &Spec, site: &Site<'_>) -> Result<Fleet, BenchError> {
    let advice = "cargo build --release --workspace --example bare";
    let program = program(spec, "examples/bare", advice)?;
    let address = format!("127.0.0.1:{}", ports(1)?);
    let folder = site.folder(&spec.name);
    let (arguments, environment) = (words(&[&address]), Vec::new());
    let name = spec.name.clone();
    let start = Start { name: name.clone(), program, arguments, environment, folder };
    let mut servers = vec![Server::start(start)?];
    let endpoints = endpoints(&[address])?;
    site.until(&mut servers, "the bare server should respond", || {
        endpoints[0].ask("/livez", None, "").map(drop)
    })?;
    let listeners = vec![Listener { protocol: Protocol::Http, route: None, endpoints }];
    Ok(Fleet { name, kind: spec.kind, servers, listeners })
}

/// Gracefully restarts the last server of a steadfast fleet.
pub(super) fn again(fleet: &mut Fleet, site: &Site<'_>) -> Result<Nanos, BenchError> {
    let none = || BenchError::usage("only steadfast nodes can be restarted", "see --help");
    let endpoint = fleet.listeners.first().and_then(|listener| listener.endpoints.last()).cloned();
    let (server, endpoint) = fleet.servers.last_mut().zip(endpoint).ok_or_else(none)?;
    if fleet.kind != Kind::Steadfast {
        return Err(none());
    }
    server.stop().map_err(|error| {
        BenchError::unexpected(format!("{} cannot be stopped: {error}", server.name()), "try again")
    })?;
    let began = clock::now();
    server.start_again()?;
    site.until(std::slice::from_mut(server), "the node should be ready", || {
        endpoint.ask("/readyz", None, "").map(drop)
    })?;
    Ok(clock::now() - began)
}

fn words(words: &[&str]) -> Vec<OsString> {
    words.iter().map(OsString::from).collect()
}

fn endpoints(names: &[String]) -> Result<Vec<Endpoint>, BenchError> {
    names.iter().map(|name| Endpoint::new(name, None)).collect()
}

/// Finds a program: the one that was named, one beside this, or one that is installed.
fn program(spec: &Spec, name: &str, advice: &str) -> Result<PathBuf, BenchError> {
    match &spec.binary {
        Some(named) if named.is_file() => Ok(named.clone()),
        Some(named) => Err(BenchError::usage(format!("there is no {}", named.display()), advice)),
        None => tool::find(name).map_err(|missing| BenchError::usage(missing.to_string(), advice)),
    }
}
