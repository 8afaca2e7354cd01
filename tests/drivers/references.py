"""Throw-away Redis and memcached servers on loopback. Each runs for the length of a `with` block."""

import contextlib
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

from launcher import HOST, MASTER_NAME, Server, await_condition
from resp import LOGINS, Login, ask, reply_of

SLOTS = 16384


def name(program: str) -> str:
    return re.sub(r"(?s) server v=(\S+).*", r" \1", subprocess.check_output([program, "--version"], text=True)).strip()


def memcached(folder: Path, port: int) -> Server:
    # Only root needs to name a user.
    return Server(["memcached", "--listen", HOST, "--port", str(port), "--udp-port", "0", "--user", "root"], [port],
                  folder / "memcached.log")


def redis(program: str, folder: Path, port: int, *settings: str) -> Server:
    """Its settings are in a file, because Sentinel records there what the server has become."""
    home = folder / f"redis-{port}"
    home.mkdir()
    login, listening = LOGINS.get(port, Login()), [f"port {port}"]
    if login.certificates:
        own = f"{login.certificates}/{HOST}.pem"
        listening = ["port 0", f"tls-port {port}", f"tls-cert-file {own}", f"tls-key-file {own}", f"tls-ca-cert-file {login.certificates}/ca.pem",
                     "tls-auth-clients no", "tls-replication yes", "tls-cluster yes"]
    passwords = [f"{name} {login.password}" for name in ("requirepass", "masterauth") if login.password]
    (home / "redis.conf").write_text("\n".join([f"bind {HOST}", *listening, *passwords, f'dir "{home}"', *settings, ""]))
    return Server([program, home / "redis.conf"], [port], home / "redis.log")


@contextlib.contextmanager
def sentinels(program: str, folder: Path, ports: list[int], master_port: int, *settings: str) -> Iterator[list[Server]]:
    """Three, with a quorum of two. Redisson refuses a single one."""
    monitor = f"sentinel monitor {MASTER_NAME} {HOST} {master_port} 2"
    if password := LOGINS.get(master_port, Login()).password:
        settings = (f"sentinel auth-pass {MASTER_NAME} {password}", *settings)
    servers = [redis(program, folder, port, monitor, *settings) for port in ports]
    with contextlib.ExitStack() as stack:
        for server in servers:
            server.command.append("--sentinel")
            stack.enter_context(server)
        await_condition("the Sentinels to meet", lambda: all(len(ask(it, "SENTINEL", "SENTINELS", MASTER_NAME)) == 2 for it in ports))
        yield servers


def cluster_node(program: str, folder: Path, port: int, *settings: str) -> Server:
    return redis(program, folder, port, 'save ""', "cluster-enabled yes", f"cluster-port {port + 3}", *settings)


@contextlib.contextmanager
def redis_masters(program: str, folder: Path, first_port: int, *settings: str) -> Iterator[list[Server]]:
    """A Redis Cluster of three masters. They talk to each other on the three ports after their own."""
    ports = [first_port + i for i in range(3)]
    servers = [cluster_node(program, folder, port, *settings) for port in ports]
    with contextlib.ExitStack() as stack:
        for i, port in enumerate(ports):
            stack.enter_context(servers[i])
            ask(port, "CLUSTER", "ADDSLOTSRANGE", SLOTS * i // 3, SLOTS * (i + 1) // 3 - 1)
            for earlier in ports[:i]:
                ask(port, "CLUSTER", "MEET", HOST, earlier, earlier + 3)
        await_condition("Redis Cluster to form", lambda: all("cluster_state:ok" in ask(it, "CLUSTER", "INFO") for it in ports))
        yield servers


@contextlib.contextmanager
def redis_cluster(program: str, folder: Path, first_port: int, *settings: str) -> Iterator[list[Server]]:
    """Three masters with a replica each. They take twelve ports."""
    settings = (*settings, "repl-diskless-sync-delay 0")
    with redis_masters(program, folder, first_port, *settings) as masters, contextlib.ExitStack() as stack:
        replicas = []
        for master in masters:
            port, master_id = master.port + 6, ask(master.port, "CLUSTER", "MYID")
            replicas.append(stack.enter_context(cluster_node(program, folder, port, *settings)))
            ask(port, "CLUSTER", "MEET", HOST, master.port, master.port + 3)
            await_condition("a replica to meet its master", lambda: reply_of(port, "CLUSTER", "REPLICATE", master_id) == "OK")
            await_condition("a replica to sync", lambda: "state=online" in ask(master.port, "INFO", "replication"))
            # Clients are shown a replica only once it has received a write.
            ask(master.port, "FLUSHALL")
        servers = masters + replicas
        await_condition("all nodes to know the replicas", lambda: all(
            [len(it) for it in ask(server.port, "CLUSTER", "SLOTS")] == [4] * 3 for server in servers))
        yield servers
