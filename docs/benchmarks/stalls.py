"""The load of stalls.sh: expensive commands in one shard, and single writes to all others meanwhile."""

import http.client
import socket
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

HTTP_PORT, REDIS_PORT = 11311, 11511
ITEMS = 600_000
# Followers finish after the reply, and memory is freed later still.
AFTERMATH_S = 1
ALL_MEMORY = "local t = {} for i = 1, 1e9 do t[i] = ('x'):rep(1e5) .. i end"


class Redis:
    """A connection, for commands whose replies have one line."""

    def __init__(self) -> None:
        server = socket.create_connection(("127.0.0.1", REDIS_PORT))
        server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.stream = server.makefile("rwb")

    def send(self, *words: object, times: int = 1) -> None:
        encoded = [str(word).encode() for word in words]
        parts = [b"$%d\r\n%s\r\n" % (len(word), word) for word in encoded]
        self.stream.write((b"*%d\r\n" % len(parts) + b"".join(parts)) * times)
        self.stream.flush()

    def reply(self) -> str:
        return self.stream.readline().decode().strip()

    def ask(self, *words: object, times: int = 1) -> str:
        """Returns the last reply."""
        self.send(*words, times=times)
        return [self.reply() for _ in range(times)][-1]

    def load(self, *start: object, item: Callable[[int], tuple[object, ...]]) -> None:
        for first in range(0, ITEMS, 5_000):
            reply = self.ask(*start, *(word for n in range(first, first + 5_000) for word in item(n)))
            assert reply[0] in ":+", reply


def shard_of(key: str) -> str | None:
    connection = http.client.HTTPConnection("127.0.0.1", HTTP_PORT)
    connection.request("GET", f"/v1/kv/{key}")
    return connection.getresponse().getheader("Steadfast-Shard")


def await_keys() -> str:
    clients = [Redis() for _ in range(48)]
    for number, client in enumerate(clients):
        client.send("BLPOP", *(f"{{t}}{number}.{key}" for key in range(1_024)), 2)
    return [client.reply() for client in clients][-1]


def timed(command: Callable[[], str]) -> tuple[str, float]:
    began = time.monotonic()
    return command(), time.monotonic() - began


def main() -> None:
    slow, writer = Redis(), Redis()
    others = {shard_of(f"k{n}"): f"k{n}" for n in range(50)}
    del others[shard_of("t")]
    slow.load("ZADD", "{t}z", item=lambda n: (n, f"m{n}"))
    slow.load("SADD", "{t}s", item=lambda n: (n,))
    slow.load("RPUSH", "{t}l", item=lambda n: (n * 7_919 % 1_000,))
    slow.load("MSET", item=lambda n: (f"{{t}}page:{n}", "v"))
    slow.ask("COPY", "{t}z", "{t}z2")
    commands: dict[str, Callable[[], str]] = {
        "nothing": lambda: slow.ask("BLPOP", "{t}none", 2),
        "ZUNIONSTORE": lambda: slow.ask("ZUNIONSTORE", "{t}to", 1, "{t}z"),
        "ZRANGESTORE": lambda: slow.ask("ZRANGESTORE", "{t}to", "{t}z", 0, -1),
        "SUNIONSTORE": lambda: slow.ask("SUNIONSTORE", "{t}to", "{t}s"),
        "SORT STORE": lambda: slow.ask("SORT", "{t}l", "STORE", "{t}to"),
        "LREM": lambda: slow.ask("LREM", "{t}l", 0, 7),
        "ZREMRANGEBYSCORE, half": lambda: slow.ask("ZREMRANGEBYSCORE", "{t}z2", ITEMS // 2, "inf"),
        "ZREMRANGEBYSCORE, all but 10": lambda: slow.ask("ZREMRANGEBYSCORE", "{t}z", 10, "inf"),
        "1,000 SETBIT in 1 MiB": lambda: slow.ask("SETBIT", "{t}bits", 8_000_000, 1, times=1_000),
        "a script that takes all memory": lambda: slow.ask("EVAL", ALL_MEMORY, 1, "{t}z"),
        "49,152 awaited keys": await_keys,
        "FLUSHDB": lambda: slow.ask("FLUSHDB"),
    }
    with ThreadPoolExecutor(1) as pool:
        for name, command in commands.items():
            running, slowest, end = pool.submit(timed, command), 0.0, float("inf")
            while time.monotonic() < end:
                for key in others.values():
                    began = time.monotonic()
                    reply = writer.ask("SET", key, 1)
                    assert reply == "+OK", reply
                    slowest = max(slowest, time.monotonic() - began)
                if running.done():
                    end = min(end, time.monotonic() + AFTERMATH_S)
            reply, took = running.result()
            print(f"{name}: {took * 1_000:.0f} ms; slowest other write {slowest * 1_000:.0f} ms; it got {reply[:40]}")


if __name__ == "__main__":
    main()
