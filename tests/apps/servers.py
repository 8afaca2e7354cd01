"""A throw-away cluster on loopback, which runs for the length of a `with` block."""

import contextlib
import http.client
import json
import os
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, BinaryIO, Self

HOST = "127.0.0.1"
MASTER_NAME = "mymaster"
WAIT_S = 60


def call(port: int, command: str) -> None:
    """Sends a command that must succeed."""
    with socket.create_connection((HOST, port), timeout=30) as connection:
        connection.sendall(f"{command}\r\n".encode())
        reply = connection.makefile().readline()
    if not reply.startswith(("+", "OK")):
        raise ConnectionError(f"{command} on port {port}: {reply!r}")


def ask(port: int, command: str) -> Any:
    """The reply to a Redis command, which must be a string or an array."""
    def read(replies: BinaryIO) -> Any:
        header = replies.readline().decode()
        if header.startswith("*"):
            return [read(replies) for _ in range(int(header[1:]))]
        if header.startswith("$"):
            return replies.read(int(header[1:]) + 2).decode()[:-2]
        raise ConnectionError(f"{command} on port {port}: {header!r}")

    with socket.create_connection((HOST, port), timeout=30) as connection:
        connection.sendall(f"{command}\r\n".encode())
        return read(connection.makefile("rb"))


def await_condition(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WAIT_S
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"waited {WAIT_S} s for {what}")
        time.sleep(0.1)


def spaced(ports: Sequence[int]) -> str:
    return " ".join(map(str, ports))


def require_free(port: int) -> None:
    """The checks delete all keys, so they must never reach a server that was there before."""
    try:
        socket.create_server((HOST, port)).close()
    except OSError as error:
        sys.exit(f"cannot listen on port {port}: {error.strerror}; choose others with --base-port")


def await_port(port: int, process: subprocess.Popen, log: Path) -> None:
    while process.poll() is None:
        with socket.socket() as probe:
            if probe.connect_ex((HOST, port)) == 0:
                return
        time.sleep(0.05)
    sys.exit(f"{log.read_text()}\nthe server for port {port} exited")


class Cluster:
    """Nodes 1 to `nodes`, with default settings. For clients of memcached they have its limit on values.

    `more_ports` are flags of `steadfast start`. Each takes ten ports after the thirty for HTTP, peers and Redis.
    """

    def __init__(self, binary: Path, folder: Path, base_port: int, nodes: int, shards: int | str,
                 more_ports: Sequence[str] = ()):
        self.settings = {"STEADFAST_VALUE_BYTES_MAX": "1MiB"} if "memcached" in more_ports else {}
        self.port_names = ["http", "peer", "redis", *more_ports]
        self.binary, self.folder, self.base_port, self.shards = binary, folder, base_port, shards
        self.ids = range(1, nodes + 1)
        self.processes: dict[int, subprocess.Popen] = {}

    def ports(self, node: int) -> dict[str, int]:
        return {name: self.base_port + 10 * i + node for i, name in enumerate(self.port_names)}

    def all_ports(self, name: str) -> list[int]:
        return [self.ports(node)[name] for node in self.ids]

    def advertised_peer_port(self, node: int) -> int:
        return self.ports(node)["peer"]

    def __enter__(self) -> Self:
        try:
            for node in self.ids:
                self.start(node)
            peers = [f"--node={HOST}:{self.advertised_peer_port(node)}" for node in self.ids]
            self.cli("cluster", "init", f"--shards={self.shards}", *peers)
            self.await_healthy()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for node in self.processes:
            self.kill(node)
            shutil.rmtree(self.folder / f"node-{node}", ignore_errors=True)

    def start(self, node: int) -> None:
        ports, log = self.ports(node), self.folder / f"node-{node}.log"
        for port in {*ports.values(), self.advertised_peer_port(node)}:
            require_free(port)
        addresses = [f"--{name}={HOST}:{port}" for name, port in ports.items()]
        addresses.append(f"--advertise-peer={HOST}:{self.advertised_peer_port(node)}")
        with open(log, "a") as output:
            self.processes[node] = subprocess.Popen(
                [self.binary, "start", "--data", self.folder / f"node-{node}", *addresses], stdout=output, stderr=output,
                env=os.environ | self.settings)
        for port in ports.values():
            await_port(port, self.processes[node], log)

    def kill(self, node: int) -> None:
        self.processes[node].kill()
        self.processes[node].wait()

    def try_cli(self, *words: str) -> subprocess.CompletedProcess[str]:
        endpoints = [f"--endpoint=http://{HOST}:{self.ports(node)['http']}" for node in self.ids]
        return subprocess.run([self.binary, *endpoints, "-o", "json", *words], capture_output=True, text=True)

    def cli(self, *words: str) -> str:
        done = self.try_cli(*words)
        if done.returncode:
            sys.exit(f"steadfast {' '.join(words)}: {done.stdout}{done.stderr}the logs are in {self.folder}")
        return done.stdout

    def await_healthy(self) -> None:
        self.cli("cluster", "wait", "--for", "healthy", "--timeout", "60s")

    def shards_seen_by(self, node: int) -> list[dict[str, Any]]:
        with contextlib.closing(http.client.HTTPConnection(HOST, self.ports(node)["http"], timeout=30)) as connection:
            connection.request("GET", "/v1/cluster/status")
            return json.load(connection.getresponse())["shards"]

    def make_leader(self, node: int, shards: list[dict[str, Any]]) -> None:
        for shard in shards:
            if shard["leader"] != node:
                # A node that has only just connected is refused.
                transfer = ["shard", "transfer-leader", str(shard["id"]), "--to", str(node)]
                await_condition(" ".join(transfer), lambda: self.try_cli(*transfer).returncode == 0)
