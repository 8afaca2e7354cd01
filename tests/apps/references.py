"""Throw-away Redis and memcached servers on loopback. Each runs for the length of a `with` block."""

import contextlib
import re
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from servers import HOST, await_port, call, require_free

MASTER_NAME = "mymaster"
SLOTS = 16384
WAIT_S = 60


def name(program: str) -> str:
    return re.sub(r"(?s) server v=(\S+).*", r" \1", subprocess.check_output([program, "--version"], text=True)).strip()


def ask(port: int, command: str) -> str:
    """The reply as it was sent."""
    with socket.create_connection((HOST, port), timeout=30) as connection:
        connection.sendall(f"{command}\r\nECHO end-of-reply\r\n".encode())
        reply = b""
        while b"end-of-reply" not in reply and (more := connection.recv(65536)):
            reply += more
    return reply.decode()


def await_condition(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WAIT_S
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"waited {WAIT_S} s for {what}")
        time.sleep(0.1)


class Server:
    """A process that listens on a port, and can be killed and started again."""

    def __init__(self, command: list[str | Path], port: int, log: Path):
        self.command, self.port, self.log = command, port, log

    def __enter__(self) -> "Server":
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        require_free(self.port)
        with open(self.log, "a") as log:
            self.process = subprocess.Popen(self.command, cwd=self.log.parent, stdout=log, stderr=log)
        await_port(self.port, self.process, self.log)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


def memcached(folder: Path, port: int) -> Server:
    # Only root needs to name a user.
    return Server(["memcached", "--listen", HOST, "--port", str(port), "--udp-port", "0", "--user", "root"], port,
                  folder / "memcached.log")


def redis(program: str, folder: Path, port: int, *settings: str) -> Server:
    """Its settings are in a file, because Sentinel records there what the server has become."""
    home = folder / f"redis-{port}"
    home.mkdir()
    (home / "redis.conf").write_text("\n".join([f"bind {HOST}", f"port {port}", *settings, ""]))
    return Server([program, home / "redis.conf"], port, home / "redis.log")


def sentinel(program: str, folder: Path, port: int, master_port: int, quorum: int, *settings: str) -> Server:
    server = redis(program, folder, port, f"sentinel monitor {MASTER_NAME} {HOST} {master_port} {quorum}", *settings)
    server.command.append("--sentinel")
    return server


@contextlib.contextmanager
def redis_cluster(program: str, folder: Path, first_port: int) -> Iterator[list[int]]:
    """Three masters, whose ports it yields. They talk to each other on the three ports after these."""
    ports = [first_port + i for i in range(3)]
    with contextlib.ExitStack() as stack:
        for i, port in enumerate(ports):
            stack.enter_context(redis(program, folder, port, 'save ""', "cluster-enabled yes", f"cluster-port {port + 3}"))
            call(port, f"CLUSTER ADDSLOTSRANGE {SLOTS * i // 3} {SLOTS * (i + 1) // 3 - 1}")
            for earlier in ports[:i]:
                call(port, f"CLUSTER MEET {HOST} {earlier} {earlier + 3}")
        await_condition("Redis Cluster to form", lambda: all("cluster_state:ok" in ask(it, "CLUSTER INFO") for it in ports))
        yield ports
