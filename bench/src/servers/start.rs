//! Starts each kind of server as its documentation recommends, on loopback, with a write durable on
//! two of three nodes before it is acknowledged.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};

use steadfast_cli::command::tool;
use steadfast_cli::launch::{find_free_port_range, node_start_args};
use steadfast_client::api::routing::Routing;

use super::fleet::{BenchServerFleet, FleetProtocolEndpoints};
use super::process::{BenchServerProcess, die_with_parent_command, steadfast_command};
use super::site::BenchScratchSpace;
use super::spec::{BenchServerSpec, BenchedSystemKind};
use crate::error::BenchError;
use crate::numbers;
use crate::target::{LoadRoutingMode, ServerEndpoint, load_tls_config};
use crate::wire::LoadProtocol;

pub(crate) fn start_server_group(
    spec: &BenchServerSpec,
    site: &BenchScratchSpace<'_>,
) -> Result<BenchServerFleet, BenchError> {
    let (servers, listeners) = match spec.kind {
        BenchedSystemKind::Steadfast => start_steadfast(spec, site),
        BenchedSystemKind::Etcd => start_etcd(spec, site),
        BenchedSystemKind::Redis => start_redis(spec, site, 2),
        BenchedSystemKind::RedisStandalone => start_redis(spec, site, 0),
        BenchedSystemKind::Memcached => start_memcached(spec, site),
        BenchedSystemKind::Bare => start_bare_server(spec, site),
    }?;
    Ok(BenchServerFleet {
        name: spec.name.clone(),
        kind: spec.kind,
        has_one_address: spec.has_one_address,
        leaders_follow: spec.has_one_address.into(),
        servers,
        listeners,
    })
}

type StartServersResult = Result<(Vec<BenchServerProcess>, Vec<FleetProtocolEndpoints>), BenchError>;

/// Starts steadfast nodes, bootstraps the cluster, and waits until leadership is balanced.
fn start_steadfast(spec: &BenchServerSpec, site: &BenchScratchSpace<'_>) -> StartServersResult {
    let program = find_server_program(spec)?;
    let addresses = free_addresses(5 * spec.nodes)?;
    let nth = |kind: usize| &addresses[kind * usize::from(spec.nodes)..][..spec.nodes.into()];
    let [http, peer, redis, cluster, memcached] = [0, 1, 2, 3, 4].map(nth);
    let advertised = site.relays_to(peer)?;
    let certs = site.server_dir(&spec.name).display().to_string();
    let (ca, mut settings) = (format!("{certs}/ca.pem"), settings_variables(spec, Path::new(&certs))?);
    let mut connect = vec!["--endpoint".to_owned(), format!("http://{}", http[0])];
    if spec.tls {
        run_cli(&program, &[], &["certs", "127.0.0.1", "--dir", &certs])?;
        settings.push(("STEADFAST_TLS_CA", ca.clone()));
        settings.push(("STEADFAST_TLS_CERT", format!("{certs}/127.0.0.1.pem")));
        connect = vec![format!("--endpoint=https://{}", http[0]), format!("--ca={ca}")];
    }
    let tls = spec.tls.then(|| load_tls_config(Some(Path::new(&ca)), None)).transpose()?;
    let resolve = |addresses: &[SocketAddr]| -> Result<Vec<_>, _> {
        addresses.iter().map(|it| ServerEndpoint::parse(&it.to_string(), tls.as_ref())).collect()
    };
    let mut servers = Vec::new();
    for node in 0..usize::from(spec.nodes) {
        let name = format!("{} n{}", spec.name, node + 1);
        let folder = site.server_dir(&name);
        let mut command = steadfast_command(&program);
        command.args(node_start_args(&folder.join("data"), http[node], peer[node], None));
        // As variables, so a wrapper script can drop those that an older release does not know.
        command.env("STEADFAST_ADVERTISE_PEER", advertised[node].to_string());
        command.env("STEADFAST_REDIS", redis[node].to_string());
        command.env("STEADFAST_REDIS_CLUSTER", cluster[node].to_string());
        command.envs(spec.has_memcached_port.then(|| ("STEADFAST_MEMCACHED", memcached[node].to_string())));
        // An inherited variable would override the file.
        for (key, _) in spec.settings.iter().filter_map(|line| line.split_once(" = ")) {
            command.env_remove(format!("STEADFAST_{}", key.to_ascii_uppercase()));
        }
        command.envs(settings.clone());
        servers.push(site.start(name, command, &folder)?);
    }
    let endpoints = resolve(http)?;
    site.wait_until(&mut servers, "the nodes should respond", || {
        endpoints.iter().try_for_each(|node| node.http_request("/livez", None, "").map(drop))
    })?;
    let (shards, peers) = (
        spec.shards.map_or("auto".to_owned(), |count| count.to_string()),
        advertised.iter().map(|it| format!("--node={it}")),
    );
    let peers: Vec<_> = peers.collect();
    let mut init = vec!["cluster", "init", "--shards", &shards];
    init.extend(peers.iter().map(String::as_str));
    init.extend(spec.eviction.iter().flat_map(|policy| ["--eviction", policy]));
    run_cli(&program, &connect, &init)?;
    run_cli(&program, &connect, &["cluster", "wait", "--for", "healthy"])?;
    site.wait_until(&mut servers, "every shard should have its preferred leader", || {
        check_preferred_leaders_lead(&endpoints[0], spec.shards.unwrap_or(1))
    })?;
    let listener = |protocol, route, endpoints| FleetProtocolEndpoints { protocol, route, endpoints };
    let listeners = vec![
        listener(LoadProtocol::Http, None, endpoints),
        listener(LoadProtocol::Redis, Some(LoadRoutingMode::Any), resolve(redis)?),
        listener(LoadProtocol::Redis, Some(LoadRoutingMode::Leader), resolve(cluster)?),
        listener(LoadProtocol::Memcached, None, resolve(memcached)?),
    ];
    Ok((servers, listeners))
}

/// Returns the environment that gives nodes their settings. Writes the file that it names into `dir`.
fn settings_variables(spec: &BenchServerSpec, dir: &Path) -> Result<Vec<(&'static str, String)>, BenchError> {
    let mut variables = Vec::new();
    if !spec.settings.is_empty() {
        let file = dir.join("settings.toml");
        std::fs::create_dir_all(dir).and_then(|()| std::fs::write(&file, spec.settings.concat())).map_err(|error| {
            BenchError::unexpected(format!("cannot write {}: {error}", file.display()), "choose another --dir")
        })?;
        variables.push(("STEADFAST_CONFIG", file.display().to_string()));
    }
    Ok(variables)
}

fn check_preferred_leaders_lead(node: &ServerEndpoint, shards: u32) -> Result<(), String> {
    let routing = node.http_request("/v1/routing", None, "")?;
    let routing: Routing = serde_json::from_slice(&routing).map_err(|error| error.to_string())?;
    let is_settled =
        |it: &steadfast_client::api::routing::Shard| it.leader.is_some() && it.leader == it.replicas.first().copied();
    let settled = routing.shards.iter().filter(|shard| is_settled(shard)).count();
    if settled == shards as usize { Ok(()) } else { Err(format!("{settled} of {shards} are")) }
}

/// Runs a CLI command. `connect`: the flags that select the cluster.
fn run_cli(program: &Path, connect: &[String], words: &[&str]) -> Result<(), BenchError> {
    let failed = |why: &str| {
        let what = format!("`steadfast {}` failed: {}", words.join(" "), numbers::sanitize_for_terminal(why));
        BenchError::unexpected(what, "check that `steadfast dev` works, then try again")
    };
    let output = steadfast_command(program).args(words).args(connect).output();
    let output = output.map_err(|error| failed(&error.to_string()))?;
    if output.status.success() {
        return Ok(());
    }
    Err(failed(&String::from_utf8_lossy(&output.stderr)))
}

fn start_etcd(spec: &BenchServerSpec, site: &BenchScratchSpace<'_>) -> StartServersResult {
    let program = find_server_program(spec)?;
    let addresses = free_addresses(6)?;
    let url = |n: usize| format!("http://{}", addresses[n]);
    let advertised: Vec<_> = site.relays_to(&addresses[3..])?.iter().map(|it| format!("http://{it}")).collect();
    let members: Vec<_> = advertised.iter().enumerate().map(|(n, url)| format!("m{n}={url}")).collect();
    let mut servers = Vec::new();
    for (n, advertised) in advertised.iter().enumerate() {
        let name = format!("{} m{n}", spec.name);
        let (folder, client, peer) = (site.server_dir(&name), url(n), url(3 + n));
        let mut command = die_with_parent_command(&program);
        command.args(["--name", &format!("m{n}"), "--data-dir"]).arg(folder.join("data"));
        command.args(["--initial-cluster", &members.join(",")]);
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", advertised]);
        servers.push(site.start(name, command, &folder)?);
    }
    let endpoints = parse_endpoints(&addresses[..3])?;
    site.wait_until(&mut servers, "all members of etcd should be healthy", || {
        endpoints.iter().try_for_each(|member| member.http_request("/health", None, "").map(drop))
    })?;
    Ok((servers, vec![FleetProtocolEndpoints { protocol: LoadProtocol::EtcdGrpc, route: None, endpoints }]))
}

/// With replicas, every server syncs each write before replying; without, nothing is persisted.
fn start_redis(spec: &BenchServerSpec, site: &BenchScratchSpace<'_>, replicas: u16) -> StartServersResult {
    let program = find_server_program(spec)?;
    let addresses = free_addresses(1 + replicas)?;
    let primary = site.relays_to(&addresses[..1])?[0];
    let is_kept = if replicas == 0 { "no" } else { "yes" };
    let mut servers = Vec::new();
    for (n, address) in addresses.iter().enumerate() {
        let name = format!("{} r{n}", spec.name);
        let folder = site.server_dir(&name);
        let mut command = die_with_parent_command(&program);
        command.args(["--bind", "127.0.0.1", "--port", &address.port().to_string(), "--save", ""]);
        command.args(["--appendonly", is_kept, "--appendfsync", "always"]);
        command.args(["--repl-diskless-sync-delay", "0", "--dir"]).arg(&folder);
        if let Some((bytes, policy)) = spec.data_bytes_max.zip(spec.eviction.as_ref()) {
            command.args(["--maxmemory", &bytes.to_string(), "--maxmemory-policy", &format!("allkeys-{policy}")]);
        }
        if 0 < n {
            command.args(["--replicaof", "127.0.0.1", &primary.port().to_string()]);
        }
        servers.push(site.start(name, command, &folder)?);
    }
    let endpoints = parse_endpoints(&addresses[..1])?;
    site.wait_until(&mut servers, "all replicas of Redis should be online", || {
        let state = endpoints[0].redis_command(&[b"INFO", b"replication"])?;
        let online = state.matches("state=online").count();
        if online == usize::from(replicas) { Ok(()) } else { Err(format!("{online} are")) }
    })?;
    Ok((servers, vec![FleetProtocolEndpoints { protocol: LoadProtocol::Redis, route: None, endpoints }]))
}

fn start_memcached(spec: &BenchServerSpec, site: &BenchScratchSpace<'_>) -> StartServersResult {
    let program = find_server_program(spec)?;
    let (addresses, mut command) = (free_addresses(1)?, die_with_parent_command(&program));
    command.args(["--listen", "127.0.0.1", "--udp-port", "0", "--port", &addresses[0].port().to_string()]);
    // Only root needs to name a user. Memory is taken as it is used, so a load that needs all its keys gets plenty.
    let limit_mib = spec.data_bytes_max.map_or(65_536, |bytes| bytes >> 20);
    command.args(["--user", "root", "--memory-limit", &limit_mib.to_string()]);
    let mut servers = vec![site.start(spec.name.clone(), command, &site.server_dir(&spec.name))?];
    site.wait_until(&mut servers, "memcached should listen", || {
        TcpStream::connect(addresses[0]).map(drop).map_err(|error| error.to_string())
    })?;
    let endpoints = parse_endpoints(&addresses)?;
    Ok((servers, vec![FleetProtocolEndpoints { protocol: LoadProtocol::Memcached, route: None, endpoints }]))
}

fn start_bare_server(spec: &BenchServerSpec, site: &BenchScratchSpace<'_>) -> StartServersResult {
    let program = find_server_program(spec)?;
    let (addresses, mut command) = (free_addresses(1)?, die_with_parent_command(&program));
    command.arg(addresses[0].to_string());
    let mut servers = vec![site.start(spec.name.clone(), command, &site.server_dir(&spec.name))?];
    let endpoints = parse_endpoints(&addresses)?;
    site.wait_until(&mut servers, "the bare server should respond", || {
        endpoints[0].http_request("/livez", None, "").map(drop)
    })?;
    Ok((servers, vec![FleetProtocolEndpoints { protocol: LoadProtocol::Http, route: None, endpoints }]))
}

/// Returns addresses with consecutive ports, so that the ports of all nodes are equally far apart.
fn free_addresses(count: u16) -> Result<Vec<SocketAddr>, BenchError> {
    let ip = Ipv4Addr::LOCALHOST.into();
    let first = find_free_port_range(ip, count)
        .map_err(|error| BenchError::unexpected(error.to_string(), "free some ports; list them with ss -ltnp"))?;
    Ok((first..first + count).map(|port| SocketAddr::new(ip, port)).collect())
}

fn parse_endpoints(addresses: &[SocketAddr]) -> Result<Vec<ServerEndpoint>, BenchError> {
    addresses.iter().map(|address| ServerEndpoint::parse(&address.to_string(), None)).collect()
}

/// Finds a server's program: the one that `spec` names, or else the usual one beside this executable or in `PATH`.
pub(crate) fn find_server_program(spec: &BenchServerSpec) -> Result<PathBuf, BenchError> {
    let (name, advice) = match spec.kind {
        BenchedSystemKind::Steadfast => ("steadfast", "build it, or set its path with --with steadfast:binary=PATH"),
        BenchedSystemKind::Etcd => ("etcd", "install it: apt install etcd-server"),
        BenchedSystemKind::Redis | BenchedSystemKind::RedisStandalone if spec.name.starts_with("valkey") => {
            ("valkey-server", "install it: micromamba install -c conda-forge valkey-server")
        }
        BenchedSystemKind::Redis | BenchedSystemKind::RedisStandalone => {
            ("redis-server", "install it: apt install redis-server")
        }
        BenchedSystemKind::Memcached => ("memcached", "install it: apt install memcached"),
        BenchedSystemKind::Bare => ("examples/bare", "cargo build --release --workspace --example bare"),
    };
    match &spec.binary {
        Some(named) if named.is_file() => Ok(named.clone()),
        Some(named) => Err(BenchError::usage(format!("there is no {}", named.display()), advice)),
        None => tool::find_tool_executable(name).map_err(|missing| BenchError::usage(missing.to_string(), advice)),
    }
}
