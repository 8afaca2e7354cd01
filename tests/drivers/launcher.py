"""Throw-away servers and clusters on loopback. Each runs for the length of a `with` block.

`Cluster` starts each node itself, so that a script can kill and restart it. `dev_cluster` runs `steadfast dev`.
"""

import contextlib
import json
import os
import random
import secrets
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from typing import Any, Self

HOST = "127.0.0.1"
MASTER_NAME = "mymaster"
WAIT_S = 60

# Node n of `steadfast dev` listens on the base port, plus one of these, plus n.
DEV_OFFSETS = {"http": 0, "peer": 100, "redis": 200, "redis-cluster": 300, "memcached": 400, "sentinel": 500}
# There is no node 0, so two of its ports can serve to claim a base port, and for a server to compare with.
DEV_CLAIM_OFFSET = 100
DEV_SPARE_OFFSET = 200
# No two share a port. All are below the ephemeral range, where a connection could take a port before its server does.
DEV_BASE_PORTS = [*range(14_000, 14_100, 10), *range(14_600, 14_700, 10)]


def exit_on_sigterm() -> None:
    """Has the signal unwind the stack, so that the servers end with the script."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))


@contextlib.contextmanager
def scratch_folder(name: str) -> Iterator[Path]:
    """A folder for data and logs, which is kept after a failure."""
    folder = Path(tempfile.mkdtemp(prefix=f"steadfast-{name}-"))
    try:
        yield folder
    except BaseException:
        print(f"the logs are in {folder}", file=sys.stderr)
        raise
    shutil.rmtree(folder)


def await_condition(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WAIT_S
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"waited {WAIT_S} s for {what}")
        time.sleep(0.1)


def await_port(port: int, process: subprocess.Popen[bytes], log: Path) -> None:
    while process.poll() is None:
        with socket.socket() as probe:
            if probe.connect_ex((HOST, port)) == 0:
                return
        time.sleep(0.05)
    sys.exit(f"{log.read_text()}\nthe server for port {port} exited")


def require_free(port: int) -> None:
    """The checks delete all keys, so they must never reach a server that was there before."""
    try:
        socket.create_server((HOST, port)).close()
    except OSError as error:
        sys.exit(f"cannot listen on port {port}: {error.strerror}; choose another base port")


class Server:
    """A process that listens on ports, and can be ended and started again. `port` is the first of them."""

    def __init__(self, command: Sequence[str | Path], ports: Sequence[int], log: Path,
                 variables: Mapping[str, str] | None = None):
        self.command = list(command)
        self.ports = ports
        self.port = ports[0]
        self.log = log
        self.environment = {**os.environ, **(variables or {})}

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        for port in self.ports:
            require_free(port)
        with open(self.log, "a") as log:
            self.process = subprocess.Popen(self.command, env=self.environment, stdout=log, stderr=log)
        try:
            for port in self.ports:
                await_port(port, self.process, self.log)
        except BaseException:
            self.kill()
            raise

    def stop(self) -> None:
        """Ends it gracefully, and fails unless it exits with 0."""
        self.process.terminate()
        if status := self.process.wait():
            sys.exit(f"the server for port {self.port} exited with {status}: see {self.log}")

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


class Cluster:
    """Nodes 1 to `nodes`, with default settings but for the variables that are put into `settings` before they start.

    `more_ports` are flags of `steadfast start`. Each takes ten ports after the thirty for HTTP, peers and Redis.
    """

    def __init__(self, binary: str | Path, folder: Path, base_port: int, nodes: int = 3, shards: int | str = 6,
                 more_ports: Sequence[str] = ()):
        self.binary = binary
        self.folder = folder
        self.base_port = base_port
        self.ids = range(1, nodes + 1)
        self.shards = shards
        self.port_names = ["http", "peer", "redis", *more_ports]
        self.settings: dict[str, str] = {}
        self.scheme = "http"
        self.login_flags: list[str] = []
        self.servers: dict[int, Server] = {}
        folder.mkdir(exist_ok=True)

    def require_token(self, token: str | None = None) -> str:
        """Gives the cluster this token or a new one, and returns it. Call it before the nodes start."""
        token = token or secrets.token_hex(32)
        file = self.folder / "token"
        file.write_text(token)
        self.settings["STEADFAST_TOKEN_FILE"] = str(file)
        self.login_flags.append(f"--token-file={file}")
        return token

    def require_tls(self, ca: Path, certificate: Path) -> None:
        """Call it before the nodes start."""
        self.settings["STEADFAST_TLS_CA"] = str(ca)
        self.settings["STEADFAST_TLS_CERT"] = str(certificate)
        self.login_flags.append(f"--ca={ca}")
        self.scheme = "https"

    def __enter__(self) -> Self:
        try:
            self.bootstrap()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for node in self.servers:
            self.kill(node)
        for node in self.servers:
            shutil.rmtree(self.folder / f"node-{node}")

    def bootstrap(self) -> None:
        for node in self.ids:
            self.start(node)
        peers = [f"--node={self.advertised_peer(node)}" for node in self.ids]
        self.cli("--timeout=30s", "cluster", "init", f"--shards={self.shards}", *peers)
        self.await_healthy()

    def ports(self, node: int) -> dict[str, int]:
        return {name: self.base_port + 10 * i + node for i, name in enumerate(self.port_names)}

    def all_ports(self, name: str) -> list[int]:
        return [self.ports(node)[name] for node in self.ids]

    def advertised_peer_port(self, node: int) -> int:
        return self.ports(node)["peer"]

    def advertised_peer(self, node: int) -> str:
        return f"{HOST}:{self.advertised_peer_port(node)}"

    def address(self, node: int, name: str) -> str:
        return f"{HOST}:{self.ports(node)[name]}"

    def url(self, node: int) -> str:
        return f"{self.scheme}://{self.address(node, 'http')}"

    def endpoints(self) -> str:
        return ",".join(map(self.url, self.ids))

    def start(self, node: int) -> None:
        """Starts or restarts a node. One beyond `ids` waits to be added."""
        require_free(self.advertised_peer_port(node))
        command = [str(self.binary), "start", f"--data={self.folder}/node-{node}"]
        command += [f"--{name}={self.address(node, name)}" for name in self.port_names]
        command.append(f"--advertise-peer={self.advertised_peer(node)}")
        server = Server(command, list(self.ports(node).values()), self.folder / f"node-{node}.log", self.settings)
        server.start()
        self.servers[node] = server

    def stop(self, node: int) -> None:
        self.servers[node].stop()

    def kill(self, node: int) -> None:
        self.servers[node].kill()

    def process(self, node: int) -> subprocess.Popen[bytes]:
        return self.servers[node].process

    def command(self, *words: object, endpoint: str | None = None) -> list[str]:
        """The command line that asks this endpoint, or else any node, as the administrator."""
        return [str(self.binary), f"--endpoint={endpoint or self.endpoints()}", *self.login_flags, *map(str, words)]

    def try_cli(self, *words: object, endpoint: str | None = None) -> subprocess.CompletedProcess[str]:
        return subprocess.run(self.command(*words, endpoint=endpoint), capture_output=True, text=True)

    def cli(self, *words: object, endpoint: str | None = None) -> str:
        """Runs a command that must succeed, and returns its output."""
        done = self.try_cli(*words, endpoint=endpoint)
        if done.returncode:
            sys.exit(f"steadfast {' '.join(map(str, words))}: {done.stdout}{done.stderr}the logs are in {self.folder}")
        return done.stdout

    def await_healthy(self) -> None:
        self.cli("cluster", "wait", "--for", "healthy", "--timeout", f"{WAIT_S}s")

    def data_shards(self) -> list[dict[str, Any]]:
        status = json.loads(self.cli("-o", "json", "cluster", "status"))
        return [shard for shard in status["shards"] if shard["slots"]]

    def http(self, node: int, timeout_s: float = WAIT_S) -> contextlib.closing[HTTPConnection]:
        """A connection without TLS."""
        return contextlib.closing(HTTPConnection(self.address(node, "http"), timeout=timeout_s))

    def shards_seen_by(self, node: int) -> list[dict[str, Any]]:
        ca, token = (self.settings.get(f"STEADFAST_{name}") for name in ("TLS_CA", "TOKEN_FILE"))
        secure = ca and HTTPSConnection(self.address(node, "http"), timeout=WAIT_S, context=ssl.create_default_context(cafile=ca))
        with contextlib.closing(secure) if secure else self.http(node) as connection:
            connection.request("GET", "/v1/cluster/status", headers={"Authorization": f"Bearer {Path(token).read_text().split()[0]}"} if token else {})
            shards: list[dict[str, Any]] = json.load(connection.getresponse())["shards"]
        return shards

    def make_leader(self, node: int, shards: list[dict[str, Any]]) -> None:
        for shard in shards:
            if shard["leader"] != node:
                # A node that has only just connected is refused.
                transfer = ["shard", "transfer-leader", str(shard["id"]), "--to", str(node)]
                await_condition(" ".join(transfer), lambda: self.try_cli(*transfer).returncode == 0)


@contextlib.contextmanager
def free_dev_base_port() -> Iterator[int]:
    """A base port for `dev_cluster` whose ports are all free, and which no other script gets meanwhile."""
    offsets = {offset + node for offset in DEV_OFFSETS.values() for node in range(10)} - {DEV_CLAIM_OFFSET}
    for base_port in random.sample(DEV_BASE_PORTS, len(DEV_BASE_PORTS)):
        with contextlib.ExitStack() as claim:
            try:
                claim.enter_context(socket.create_server((HOST, base_port + DEV_CLAIM_OFFSET)))
                for offset in offsets:
                    socket.create_server((HOST, base_port + offset)).close()
            except OSError as error:
                reason = error.strerror
                continue
            yield base_port
            return
    sys.exit(f"no base port is free: {reason}")


@contextlib.contextmanager
def dev_cluster(binary: str | Path, base_port: int, log: Path, *flags: str) -> Iterator[dict[str, int]]:
    """Runs `steadfast dev` with these flags. Yields the ports of node 1 once the cluster is healthy."""
    command = [binary, "dev", f"--base-port={base_port}", *flags]
    with open(log, "w") as output:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    try:
        deadline = time.monotonic() + WAIT_S
        # The checks delete all keys, so wait for this very process rather than for its ports.
        while "In another terminal" not in log.read_text():
            if process.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"{log.read_text()}\nsteadfast dev did not start")
            time.sleep(0.05)
        yield {name: base_port + offset + 1 for name, offset in DEV_OFFSETS.items()}
    finally:
        # Not killed, because it has to end its nodes and delete their data.
        process.terminate()
        process.wait(WAIT_S)
