"""The stores whose nodes faults.py kills, freezes, cuts off and stalls: a cluster, and Redis with Sentinel."""

import contextlib
import functools
import re
import subprocess
from pathlib import Path

import references
from disks import Disk
from launcher import HOST, MASTER_NAME, Cluster, await_condition
from network import Network
from resp import ask

# Sentinel's default of 30 s would sit out every freeze and partition. A cluster replaces a silent master in about 3 s.
DOWN_AFTER_MS = 3000
# After a split vote Sentinel waits twice this long, which by default is six minutes.
FAILOVER_TIMEOUT_MS = 5000


def master_port(sentinel_port: int) -> int:
    return int(ask(sentinel_port, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", MASTER_NAME)[1])


class ClusterWithSentinel(Cluster):
    def __init__(self, binary: Path, folder: Path, base_port: int, nodes: int, shards: int | str):
        super().__init__(binary, folder, base_port, nodes, shards, ["sentinel"])
        self.sentinel_ports = self.all_ports("sentinel")

    def master(self) -> int:
        return self.all_ports("redis").index(master_port(self.sentinel_ports[0])) + 1

    def expose(self, node: int) -> None:
        """Makes the node lead every shard, so that its fault hits every key."""
        self.make_leader(node, self.shards_seen_by(node))


class Steadfast(ClusterWithSentinel):
    """Its nodes reach each other through relays."""

    def __init__(self, binary: Path, folder: Path, base_port: int, nodes: int, shards: int | str):
        super().__init__(binary, folder, base_port, nodes, shards)
        self.network = Network()

    def advertised_peer_port(self, node: int) -> int:
        return self.base_port + 10 * len(self.port_names) + node

    def start(self, node: int) -> None:
        super().start(node)
        self.network.pids[node] = self.process(node).pid
        self.network.open(node, self.advertised_peer_port(node), self.ports(node)["peer"])

    def kill(self, node: int) -> None:
        super().kill(node)
        self.network.close(node)

    def is_replaced(self, node: int) -> bool:
        witness = next(it for it in self.ids if it != node)
        return all(shard["leader"] not in (node, None) for shard in self.shards_seen_by(witness))


class SteadfastWithDisks(ClusterWithSentinel):
    """The syncs of each node can be stalled."""

    def __init__(self, binary: Path, folder: Path, base_port: int, nodes: int, shards: int | str):
        super().__init__(binary, folder, base_port, nodes, shards)
        self.disks = {node: Disk() for node in self.ids}

    def start(self, node: int) -> None:
        self.disks[node].run(functools.partial(super().start, node))

    def is_ready(self, node: int) -> bool:
        with self.http(node) as connection:
            connection.request("GET", "/readyz")
            return connection.getresponse().status == 200

    def is_named_by_others(self, node: int) -> bool:
        """Whether the Sentinel of any other node sends clients to this one."""
        return any(master_port(self.ports(it)["sentinel"]) == self.ports(node)["redis"] for it in self.ids if it != node)


class RedisWithSentinel(contextlib.ExitStack):
    """A master and two replicas with default persistence and replication, and three Sentinels that no fault hits.

    Sentinel gives servers and clients the same address, so here the clients go through the relays too.
    """

    ids = range(1, 4)

    def __init__(self, program: str, folder: Path, base_port: int):
        super().__init__()
        self.network = Network()
        self.relay_ports = {node: base_port + 10 + node for node in self.ids}
        self.sentinel_ports = [base_port + 20 + node for node in self.ids]
        self.servers = {
            node: references.redis(program, folder, base_port + node, f"replica-announce-port {self.relay_ports[node]}",
                                   f"replicaof {HOST} {self.relay_ports[1]}" if node > 1 else "")
            for node in self.ids}
        self.sentinels = references.sentinels(program, folder, self.sentinel_ports, self.relay_ports[1],
                                              f"sentinel down-after-milliseconds {MASTER_NAME} {DOWN_AFTER_MS}",
                                              f"sentinel failover-timeout {MASTER_NAME} {FAILOVER_TIMEOUT_MS}")

    def __enter__(self) -> "RedisWithSentinel":
        with contextlib.ExitStack() as stack:
            for node in self.ids:
                self.start(node)
                stack.callback(self.kill, node)
            for node, sentinel in enumerate(stack.enter_context(self.sentinels), self.ids.stop):
                self.network.pids[node] = sentinel.process.pid
            self.await_healthy()
            self.enter_context(stack.pop_all())
        return self

    def start(self, node: int) -> None:
        self.servers[node].start()
        self.network.pids[node] = self.process(node).pid
        self.network.open(node, self.relay_ports[node], self.servers[node].port)

    def kill(self, node: int) -> None:
        self.servers[node].kill()
        self.network.close(node)

    def process(self, node: int) -> subprocess.Popen:
        return self.servers[node].process

    def master(self) -> int:
        return list(self.relay_ports.values()).index(master_port(self.sentinel_ports[0])) + 1

    def expose(self, node: int) -> None:
        """Nothing to do: the master has every key."""

    def is_replaced(self, node: int) -> bool:
        return all(master_port(port) != self.relay_ports[node] for port in self.sentinel_ports)

    def await_healthy(self) -> None:
        await_condition("a master with two replicas that all Sentinels know", self.is_healthy)

    def is_healthy(self) -> bool:
        def members(port: int, kind: str) -> list[dict[str, str]]:
            return [dict(zip(it[::2], it[1::2])) for it in ask(port, "SENTINEL", kind, MASTER_NAME)]

        master = self.master()
        return len(re.findall("state=online", ask(self.servers[master].port, "INFO", "replication"))) == 2 and all(
            master_port(port) == self.relay_ports[master]
            and [it["flags"] for it in members(port, "SENTINELS")] == ["sentinel"] * 2
            and [(it["flags"], it["master-link-status"]) for it in members(port, "REPLICAS")] == [("slave", "ok")] * 2
            for port in self.sentinel_ports)


Store = Steadfast | RedisWithSentinel
