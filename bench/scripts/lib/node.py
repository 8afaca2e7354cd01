"""Clients of the nodes that nodes.sh starts."""

import math
import os
import socket
from http.client import HTTPConnection

BASE_PORT = int(os.environ["BASE_PORT"])


def http(node: int, timeout: float | None = None) -> HTTPConnection:
    return HTTPConnection("127.0.0.1", BASE_PORT + node, timeout=timeout)


def put(connection: HTTPConnection, target: str) -> bool:
    """Returns whether the write was acknowledged."""
    connection.request("PUT", target, b"x")
    response = connection.getresponse()
    response.read()
    return response.status in (200, 201)


def percentiles(latencies_ms: list[float]) -> str:
    """By nearest rank, so that a short run with a single request has them too."""
    if not latencies_ms:
        return "no requests"
    ranked = sorted(latencies_ms)
    p50, p99 = (ranked[math.ceil(len(ranked) * percent / 100) - 1] for percent in (50, 99))
    return f"p50 {p50:.1f} ms, p99 {p99:.1f} ms, slowest {ranked[-1]:.1f} ms"


class Redis:
    """A connection to node 1, which reads one line of each reply."""

    def __init__(self) -> None:
        server = socket.create_connection(("127.0.0.1", BASE_PORT + 21))
        server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.stream = server.makefile("rwb")

    def send(self, *words: object, times: int = 1) -> None:
        encoded = [str(word).encode() for word in words]
        parts = [b"$%d\r\n%s\r\n" % (len(word), word) for word in encoded]
        self.write((b"*%d\r\n" % len(parts) + b"".join(parts)) * times)

    def write(self, commands: bytes) -> None:
        self.stream.write(commands)
        self.stream.flush()

    def reply(self) -> str:
        return self.stream.readline().decode().strip()

    def ask(self, *words: object, times: int = 1) -> str:
        """Returns the last reply."""
        self.send(*words, times=times)
        return [self.reply() for _ in range(times)][-1]
