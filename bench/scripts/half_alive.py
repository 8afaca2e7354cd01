#!/usr/bin/env python3
"""The longest time without an acknowledged write at the healthy nodes, while one node of three is half alive.

  bench/scripts/half_alive.py [BINARY]        TIME_S=20 AT_ONCE=5 ETCD=etcd FAULTS=all STORES=all

FAULTS and STORES take names from the tables of this file, separated by commas. Without its program, etcd is left out.
Each figure has a new cluster with default timers, whose fault lasts TIME_S. AT_ONCE clusters run side by side.

Each healthy node has a client for each shard, and the figure is that of the worst. A client gives up on a write after 3 s,
or later where all syncs are slow, and sends the next. "No end" says that it still waited when the time was up.

Needs root, /dev/net/tun and iproute2. All servers and clients are in network namespaces of this run.
"""

import base64
import binascii
import contextlib
import functools
import itertools
import json
import math
import os
import random
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

from benchmark import BASE_PORT, BINARY, disks, launcher, parameter, repeating, workspace
from packets import PACKET_BYTES_MAX, Switch, address

TIME_S = parameter("TIME_S", 20)
AT_ONCE = parameter("AT_ONCE", 5)
ETCD = os.environ.get("ETCD", "etcd")
NODES = range(1, 4)
SLOTS = 16_384
TIMEOUT_S = 3
# A write may wait for a sync that has begun, and then for its own, at the leader and at a follower.
SYNCS_PER_WRITE_MAX = 4
WRITE_INTERVAL_S = 0.1
# A heavy load is to fill the memory of a log. On a slow machine, its fault lasts up to so many times longer for that.
HEAVY_BYTES = 400_000_000
HEAVY_TIME_FACTOR_MAX = 3
HEAVY_BYTES_PER_S = 25_000_000
HEAVY_CLIENTS = 12
# How long the cluster gets used to slow disks before its leader is killed.
SLOW_START_S = 5
ATTEMPTS = 3
FAILED = "not measured"


@dataclass
class Packet:
    """One that the faulty node sends or is sent."""

    is_outgoing: bool
    size: int
    fault_age_s: float


@dataclass
class Fault:
    title: str
    # The delay of a packet in seconds, or None to lose it.
    link: Callable[[Packet], float | None] | None = None
    stalls: bool = False
    kills: bool = False
    hits_leader: bool = True
    all_syncs_s: float = 0
    value_bytes: int = 16
    is_heavy: bool = False


def slow_link(round_trip_ms: int) -> Fault:
    return Fault(f"leader's round trips {round_trip_ms} ms", lambda _: round_trip_ms / 2_000)


FAULTS = {
    "stall": Fault("leader's disk stalls", stalls=True),
    "stall-50k": Fault("leader's disk stalls, values of 50 kB", stalls=True, value_bytes=50_000, is_heavy=True),
    "follower-stall": Fault("follower's disk stalls", stalls=True, hits_leader=False),
    "deaf": Fault("leader hears nothing", lambda it: 0 if it.is_outgoing else None),
    "mute": Fault("leader is not heard", lambda it: None if it.is_outgoing else 0),
    "loss": Fault("leader loses 30 % of packets", lambda _: None if random.random() < 0.3 else 0),
    "large-loss": Fault("leader loses large packets", lambda it: None if it.size > 1_000 else 0, value_bytes=2_000),
    "flap": Fault("leader flaps, 2 s down and 2 s up", lambda it: None if it.fault_age_s % 4 < 2 else 0),
    "rtt-250": slow_link(250),
    "rtt-450": slow_link(450),
    "rtt-700": slow_link(700),
    "kill": Fault("leader killed", kills=True),
    "sync-350": Fault("all syncs 350 ms, leader killed", kills=True, all_syncs_s=0.35),
    "sync-1000": Fault("all syncs 1 s, leader killed", kills=True, all_syncs_s=1),
}
# The method, path and body of a request.
Request = tuple[str, str, bytes]
interrupted = threading.Event()


class Machines(Switch):
    """Each has a namespace and a disk."""

    def __init__(self, mtu: int):
        super().__init__(NODES, mtu)
        self.disks = {node: self.enter_context(contextlib.closing(disks.Disk())) for node in NODES}

    def start(self, node: int, start: Callable[[], None]) -> None:
        def start_there() -> None:
            with self.at(node):
                start()

        self.disks[node].run(start_there)


class Steadfast(launcher.Cluster):
    """Only its peer ports face the switch. Commands go to node 1."""

    def __init__(self, machines: Machines, folder: Path, shards: int, hits_shard_0: bool):
        super().__init__(BINARY, folder, BASE_PORT, len(NODES), shards)
        self.machines, self.hits_shard_0 = machines, hits_shard_0
        self.settings["STEADFAST_INSECURE"] = "true"

    def address(self, node: int, name: str) -> str:
        return f"0.0.0.0:{self.ports(node)[name]}" if name == "peer" else super().address(node, name)

    def advertised_peer(self, node: int) -> str:
        return f"{address(node)}:{self.advertised_peer_port(node)}"

    def start(self, node: int) -> None:
        self.machines.start(node, functools.partial(super().start, node))

    def try_cli(self, *words: object, endpoint: str | None = None) -> subprocess.CompletedProcess[str]:
        with self.machines.at(1):
            return super().try_cli(*words, endpoint=self.url(1))

    def shards_seen_by(self, node: int) -> list[dict[str, Any]]:
        with self.machines.at(node):
            return sorted(super().shards_seen_by(node), key=lambda it: it["id"])

    def writes(self, value: bytes) -> list[Request]:
        """One for each shard."""
        def key_in(first: int, last: int) -> str:
            keys = (f"k{number}" for number in itertools.count())
            return next(key for key in keys if first <= binascii.crc_hqx(key.encode(), 0) % SLOTS <= last)

        return [("PUT", f"/v1/kv/{key_in(*it['slots'])}", value) for it in self.shards_seen_by(1) if it["slots"]]

    def choose_victim(self, is_leader: bool) -> int:
        """A leader has shard 1 and whatever else the cluster gave it. A follower leads no data."""
        leader = self.shards_seen_by(1)[1]["leader"]
        victim = leader if is_leader else leader % len(NODES) + 1
        other = victim % len(NODES) + 1
        for shard in self.misled_shards(victim, is_leader):
            self.make_leader(other if shard["leader"] == victim else victim, [shard])
        return victim

    def misled_shards(self, victim: int, is_leader: bool) -> list[dict[str, Any]]:
        """Those that the victim should lead and does not, or the other way round."""
        shards = self.shards_seen_by(victim)
        wanted = {0: self.hits_shard_0} | ({1: True} if is_leader else {it["id"]: False for it in shards[1:]})
        return [it for it in shards if it["id"] in wanted and (it["leader"] == victim) != wanted[it["id"]]]

    def has_role(self, victim: int, is_leader: bool) -> bool:
        return not self.misled_shards(victim, is_leader)


class Etcd(contextlib.ExitStack):
    def __init__(self, machines: Machines, folder: Path):
        super().__init__()
        self.machines, self.folder = machines, folder
        peers = {node: f"http://{address(node)}:{BASE_PORT + 1}" for node in NODES}
        clients = f"http://{launcher.HOST}:{BASE_PORT}"
        self.servers = {node: launcher.Server(
            [ETCD, f"--name=n{node}", f"--data-dir={folder}/data/{node}", "--pre-vote", f"--listen-client-urls={clients}",
             f"--advertise-client-urls={clients}", f"--listen-peer-urls={peers[node]}",
             f"--initial-advertise-peer-urls={peers[node]}",
             "--initial-cluster=" + ",".join(f"n{it}={url}" for it, url in peers.items())],
            [BASE_PORT], folder / f"node-{node}.log") for node in NODES}

    def __enter__(self) -> "Etcd":
        (self.folder / "data").mkdir(parents=True)
        with contextlib.ExitStack() as stack:
            stack.callback(shutil.rmtree, self.folder / "data")
            for node, server in self.servers.items():
                self.machines.start(node, server.start)
                stack.callback(server.kill)
            launcher.await_condition("a leader of etcd", lambda: any(map(self.leads, NODES)))
            self.enter_context(stack.pop_all())
        return self

    def http(self, node: int, timeout_s: float = launcher.WAIT_S) -> contextlib.closing[HTTPConnection]:
        return contextlib.closing(HTTPConnection(launcher.HOST, BASE_PORT, timeout=timeout_s))

    def writes(self, value: bytes) -> list[Request]:
        fields = {"key": base64.b64encode(b"k").decode(), "value": base64.b64encode(value).decode()}
        return [("POST", "/v3/kv/put", json.dumps(fields).encode())]

    def choose_victim(self, is_leader: bool) -> int:
        return next(node for node in NODES if self.has_role(node, is_leader))

    def has_role(self, victim: int, is_leader: bool) -> bool:
        return self.leads(victim) == is_leader

    def leads(self, node: int) -> bool:
        with self.machines.at(node), self.http(node) as connection:
            connection.request("GET", "/metrics")
            return b"\netcd_server_is_leader 1\n" in connection.getresponse().read()

    def kill(self, node: int) -> None:
        self.servers[node].kill()


Store = Steadfast | Etcd
# The title of each column, and how to make its cluster. Shard 0 holds the cluster's own state.
STORES: dict[str, tuple[str, Callable[[Machines, Path], Store]]] = {
    "one": ("1 shard", functools.partial(Steadfast, shards=1, hits_shard_0=False)),
    "one+0": ("1 shard, node leads shard 0", functools.partial(Steadfast, shards=1, hits_shard_0=True)),
    "six": ("6 shards", functools.partial(Steadfast, shards=6, hits_shard_0=False)),
    "six+0": ("6 shards, node leads shard 0", functools.partial(Steadfast, shards=6, hits_shard_0=True)),
    "etcd": ("etcd", Etcd),
}


@dataclass
class Client:
    machines: Machines
    node: int
    connection: HTTPConnection
    request: Request
    interval_s: float
    acknowledged_at: list[float] = field(default_factory=list)

    def write(self) -> None:
        began = time.monotonic()
        try:
            if not self.connection.sock:
                with self.machines.at(self.node):
                    self.connection.connect()
            self.connection.request(*self.request)
            response = self.connection.getresponse()
            response.read()
            if response.status in (200, 201):
                self.acknowledged_at.append(time.monotonic())
        except (OSError, HTTPException):
            self.connection.close()
        time.sleep(max(0, began + self.interval_s - time.monotonic()))

    def longest_gap(self, began: float, ended: float) -> tuple[float, bool]:
        """Returns its length, and whether it lasted to the end."""
        times = [began, *(at for at in self.acknowledged_at if began < at < ended), ended]
        return max((after - before, after == ended) for before, after in itertools.pairwise(times))


def make_clients(machines: Machines, store: Store, fault: Fault, victim: int, timeout_s: float) -> list[Client]:
    places = list(itertools.product(set(NODES) - {victim}, store.writes(b"x" * fault.value_bytes)))
    interval_s = WRITE_INTERVAL_S
    if fault.is_heavy:
        places *= math.ceil(HEAVY_CLIENTS / len(places))
        interval_s = len(places) * fault.value_bytes / HEAVY_BYTES_PER_S
    return [Client(machines, node, machines.enter_context(store.http(node, timeout_s)), request, interval_s)
            for node, request in places]


def inject(machines: Machines, store: Store, fault: Fault, victim: int) -> None:
    began = time.monotonic()
    if link := fault.link:
        machines.rule = lambda sender, receiver, size: (
            link(Packet(sender == victim, size, time.monotonic() - began)) if victim in (sender, receiver) else 0)
    if fault.stalls:
        machines.disks[victim].delay_s = math.inf
    if fault.kills:
        store.kill(victim)


def pause(time_s: float) -> None:
    if interrupted.wait(time_s):
        sys.exit(1)


def watch(fault: Fault, clients: list[Client]) -> None:
    """Returns when the fault has lasted long enough."""
    deadline = time.monotonic() + HEAVY_TIME_FACTOR_MAX * TIME_S
    pause(TIME_S)
    while fault.is_heavy and time.monotonic() < deadline:
        written_bytes = fault.value_bytes * sum(len(it.acknowledged_at) for it in clients)
        wait_s = time.monotonic() - min(it.acknowledged_at[-1] for it in clients)
        # A short wait may be the start of a long one.
        if wait_s > TIME_S / 2 or (written_bytes >= HEAVY_BYTES and wait_s < 1):
            return
        pause(0.5)


def measure(folder: Path, fault_name: str, store_name: str) -> str | None:
    """Returns a cell of the table, or None if a leader moved before the fault."""
    fault, what = FAULTS[fault_name], f"{fault_name} on {store_name}"
    timeout_s = TIMEOUT_S + SYNCS_PER_WRITE_MAX * fault.all_syncs_s
    # Large packets cost the switch less.
    mtu = 1_500 if fault.link else PACKET_BYTES_MAX
    with Machines(mtu) as machines, STORES[store_name][1](machines, folder / f"{fault_name}-{store_name}") as store:
        # Slow disks may keep a leader from handing over, so this comes first.
        victim = store.choose_victim(fault.hits_leader)
        if fault.all_syncs_s:
            for disk in machines.disks.values():
                disk.delay_s = fault.all_syncs_s
            pause(SLOW_START_S)
        clients = make_clients(machines, store, fault, victim, timeout_s)
        with repeating(*(client.write for client in clients)):
            launcher.await_condition(f"writes before {what}", lambda: all(it.acknowledged_at for it in clients))
            if not store.has_role(victim, fault.hits_leader):
                return None
            began = time.monotonic()
            inject(machines, store, fault, victim)
            watch(fault, clients)
            ended = time.monotonic()
        delayed_syncs = sum(disk.delayed_syncs for disk in machines.disks.values())
        if (fault.link and not machines.affected_packets) or ((fault.stalls or fault.all_syncs_s) and not delayed_syncs):
            sys.exit(f"{what} did nothing")
    gap_s, is_open = max(client.longest_gap(began, ended) for client in clients)
    cell = f"no end ({gap_s:.0f} s)" if is_open and gap_s > timeout_s else f"{gap_s:.1f} s"
    writes = sum(began < at < ended for client in clients for at in client.acknowledged_at)
    print(f"{what}: {cell}; {writes} writes, {machines.affected_packets} packets lost or delayed, {delayed_syncs} syncs delayed",
          file=sys.stderr)
    return cell


def fill_cell(folder: Path, fault_name: str, store_name: str) -> str:
    """A cluster that fails costs only its own cell."""
    try:
        for _ in range(ATTEMPTS):
            if cell := measure(folder, fault_name, store_name):
                return cell
        sys.exit(f"the leaders moved before the fault, {ATTEMPTS} times")
    except SystemExit as failure:
        if interrupted.is_set():
            raise
        print(f"{fault_name} on {store_name} failed: {failure}", file=sys.stderr)
        return FAILED


def chosen(variable: str, known: list[str], default: list[str]) -> list[str]:
    text = os.environ.get(variable, "all")
    names = default if text == "all" else text.split(",")
    if unknown := set(names) - set(known):
        sys.exit(f"{variable} has no {', '.join(unknown)}; choose from {','.join(known)}")
    return names


def main() -> None:
    faults = chosen("FAULTS", list(FAULTS), list(FAULTS))
    has_etcd = "ETCD" in os.environ or shutil.which(ETCD)
    stores = chosen("STORES", list(STORES), [name for name in STORES if name != "etcd" or has_etcd])
    if os.geteuid() != 0:
        sys.exit("network namespaces need root")
    cells: dict[tuple[str, str], str] = {}
    with workspace("ip", *([ETCD] if "etcd" in stores else [])) as folder:
        # A heavy load would add to the figures of its neighbours.
        for is_heavy, at_once in [(False, AT_ONCE), (True, 1)]:
            runs = [(fault, store) for fault in faults for store in stores if FAULTS[fault].is_heavy == is_heavy]
            with ThreadPoolExecutor(at_once) as pool:
                try:
                    cells.update(zip(runs, pool.map(lambda run: fill_cell(folder, *run), runs)))
                except BaseException:
                    interrupted.set()
                    raise
        print(f"| Fault | {' | '.join(STORES[store][0] for store in stores)} |\n|---|{'--:|' * len(stores)}")
        for fault in faults:
            print(f"| {FAULTS[fault].title} | {' | '.join(cells[fault, store] for store in stores)} |")
        if FAILED in cells.values():
            sys.exit(1)


if __name__ == "__main__":
    main()
