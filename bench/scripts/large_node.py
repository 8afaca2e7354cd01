#!/usr/bin/env python3
"""What one node with one large shard costs beside Valkey, which syncs every write: its restart, its writes and its disk.

  bench/scripts/large_node.py [BINARY]        PARTS=restart,writes,disk PEER=valkey-server ROUNDS=3

  restart   CPU time and peak memory of a start from a snapshot, with RESTART_KEYS=3,000,000 keys with TTLs
  writes    CPU time of REQUESTS=500,000 pipelined SET on KEYS=10,000,000 such keys, snapshots included
  disk      bytes to disk for each byte set, in values of 2 kB, by a full node with a memory limit of LIMIT_MIB=4096

Needs the peer, redis-cli and redis-benchmark.
"""

import contextlib
import os
import re
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from benchmark import BASE_PORT, RANDOM_KEY, Cluster, launcher, parameter, redis_benchmark, references, resp, workspace

PARTS = os.environ.get("PARTS", "restart,writes,disk").split(",")
PEER = os.environ.get("PEER", "valkey-server")
ROUNDS = parameter("ROUNDS", 3)
RESTART_KEYS = parameter("RESTART_KEYS", 3_000_000)
KEYS = parameter("KEYS", 10_000_000)
REQUESTS = parameter("REQUESTS", 500_000)
LIMIT_MIB = parameter("LIMIT_MIB", 4_096)
LARGE_VALUE_BYTES = 2_000
# The clients, and the depth of their pipelines.
PIPELINES = {"SET in pipelines of 16": (64, 16), "SET in pipelines of 1,000": (32, 1_000)}
IDLE_CPU_S = 0.2


class Measured:
    """A server, and what the kernel has counted of it."""

    def __init__(self, server: launcher.Server, port: int):
        self.server, self.port = server, port

    def read(self, file: str) -> str:
        return Path(f"/proc/{self.server.process.pid}/{file}").read_text()

    def field(self, file: str, name: str) -> int:
        return int(re.findall(rf"(?m)^{name}:\s*(\d+)", self.read(file))[0])

    def cpu_s(self) -> float:
        """Valkey's children, which rewrite its log, count too."""
        return sum(map(int, self.read("stat").split()[13:17])) / os.sysconf("SC_CLK_TCK")

    def await_idle(self) -> None:
        before_s = -IDLE_CPU_S - 1
        while IDLE_CPU_S < (now_s := self.cpu_s()) - before_s or "aof_rewrite_in_progress:1" in resp.ask(self.port, "INFO"):
            before_s = now_s
            time.sleep(1)

    def fill(self, keys: int, value_bytes: int) -> None:
        with subprocess.Popen(["redis-cli", "-p", str(self.port), "--pipe"], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as pipe:
            assert pipe.stdin
            value = b"v" * value_bytes
            pipe.stdin.writelines(b"SET k:%012d %s EX %d\r\n" % (key, value, 100_000 + key * 7_919 % 800_000) for key in range(keys))
        assert resp.ask(self.port, "DBSIZE") == keys

    def restart(self, keys: int) -> tuple[float, float]:
        """Returns the CPU seconds and the peak MiB until it serves all keys."""
        self.server.stop()
        self.server.start()
        while resp.reply_of(self.port, "DBSIZE") != keys:
            time.sleep(0.1)
        return self.cpu_s(), self.field("status", "VmHWM") / 1_024

    def write_cost_us(self, clients: int, depth: int) -> float:
        self.await_idle()
        before_s, command = self.cpu_s(), ["-P", str(depth), "SET", RANDOM_KEY, "v" * 100, "EX", "86400"]
        redis_benchmark(self.port, command, clients=clients, requests=REQUESTS, keys=KEYS)
        self.await_idle()
        return (self.cpu_s() - before_s) / REQUESTS * 1e6


@contextlib.contextmanager
def both_servers(folder: Path, *peer_settings: str) -> Iterator[tuple[Cluster, list[Measured]]]:
    folder.mkdir()
    with Cluster(folder, nodes=1, shards=1) as cluster:
        with references.redis(PEER, folder, BASE_PORT + 30, 'save ""', *peer_settings) as peer:
            yield cluster, [Measured(cluster.servers[1], cluster.redis_port(1)), Measured(peer, peer.port)]


def print_medians(what: str, rounds: list[list[float]]) -> None:
    ours, theirs = (statistics.median(figures) for figures in zip(*rounds))
    print(f"{what}: {ours:.1f}, {PEER} {theirs:.1f}, ratio {ours / theirs if theirs else float('nan'):.2f}", flush=True)


def measure_restart(folder: Path) -> None:
    with both_servers(folder) as (cluster, servers):
        for server in servers:
            server.fill(RESTART_KEYS, 37)
        servers[0].await_idle()
        cluster.cli("shard", "snapshot", 1)
        servers[0].await_idle()
        resp.ask(servers[1].port, "SAVE")
        rounds = [[server.restart(RESTART_KEYS) for server in servers] for _ in range(ROUNDS)]
    for at, what in enumerate(["CPU seconds of a restart", "its peak MiB"]):
        print_medians(what, [[figures[at] for figures in both] for both in rounds])


def measure_writes(folder: Path) -> None:
    with both_servers(folder, "appendonly yes", "appendfsync always") as (_, servers):
        for server in servers:
            server.fill(KEYS, 100)
        for what, shape in PIPELINES.items():
            print_medians(f"CPU µs of {what}", [[server.write_cost_us(*shape) for server in servers] for _ in range(ROUNDS)])


def measure_disk(folder: Path) -> None:
    folder.mkdir()
    cluster = Cluster(folder, nodes=1, shards=1)
    cluster.settings["STEADFAST_MEMORY_LIMIT"] = f"{LIMIT_MIB}MiB"
    with cluster:
        node, keys = Measured(cluster.servers[1], cluster.redis_port(1)), int(cluster.metric(1, "memory_max_bytes")[0] * 0.95) // (LARGE_VALUE_BYTES + 110)
        node.fill(keys, LARGE_VALUE_BYTES)
        node.await_idle()
        before = node.field("io", "write_bytes")
        redis_benchmark(node.port, ["-P", "16", "SET", RANDOM_KEY, "v" * LARGE_VALUE_BYTES], clients=8, requests=ROUNDS * keys, keys=keys)
        node.await_idle()
        print(f"bytes to disk for each byte set: {(node.field('io', 'write_bytes') - before) / (ROUNDS * keys * LARGE_VALUE_BYTES):.1f}")


def main() -> None:
    parts: dict[str, Callable[[Path], None]] = {"restart": measure_restart, "writes": measure_writes, "disk": measure_disk}
    with workspace(PEER, "redis-cli", "redis-benchmark") as folder:
        for name in PARTS:
            parts[name](folder / name)


if __name__ == "__main__":
    main()
