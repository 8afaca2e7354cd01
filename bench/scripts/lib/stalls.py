"""stalls.py ITEMS CLIENTS SECONDS: expensive commands in one shard, and single writes to all others meanwhile."""

import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from node import ALL_MEMORY, Redis, http

ITEMS, CLIENTS, SECONDS = int(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3])
# Followers finish after the reply, and memory is freed later still.
AFTERMATH_S = SECONDS / 2


def load(server: Redis, *start: object, item: Callable[[int], tuple[object, ...]]) -> None:
    for first in range(0, ITEMS, 5_000):
        reply = server.ask(*start, *(word for n in range(first, min(first + 5_000, ITEMS)) for word in item(n)))
        assert reply[0] in ":+", reply


def shard_of(key: str) -> str | None:
    connection = http(1)
    connection.request("GET", f"/v1/kv/{key}")
    return connection.getresponse().getheader("Steadfast-Shard")


def await_keys() -> str:
    clients = [Redis() for _ in range(CLIENTS)]
    for number, client in enumerate(clients):
        client.send("BLPOP", *(f"{{t}}{number}.{key}" for key in range(1_024)), SECONDS)
    return [client.reply() for client in clients][-1]


def timed(command: Callable[[], str]) -> tuple[str, float]:
    began = time.monotonic()
    return command(), time.monotonic() - began


def main() -> None:
    slow, writer = Redis(), Redis()
    others = {shard_of(f"k{n}"): f"k{n}" for n in range(50)}
    del others[shard_of("t")]
    load(slow, "ZADD", "{t}z", item=lambda n: (n, f"m{n}"))
    load(slow, "SADD", "{t}s", item=lambda n: (n,))
    load(slow, "RPUSH", "{t}l", item=lambda n: (n * 7_919 % 1_000,))
    load(slow, "MSET", item=lambda n: (f"{{t}}page:{n}", "v"))
    slow.ask("COPY", "{t}z", "{t}z2")
    commands: dict[str, Callable[[], str]] = {
        "nothing": lambda: slow.ask("BLPOP", "{t}none", SECONDS),
        "ZUNIONSTORE": lambda: slow.ask("ZUNIONSTORE", "{t}to", 1, "{t}z"),
        "ZRANGESTORE": lambda: slow.ask("ZRANGESTORE", "{t}to", "{t}z", 0, -1),
        "SUNIONSTORE": lambda: slow.ask("SUNIONSTORE", "{t}to", "{t}s"),
        "SORT STORE": lambda: slow.ask("SORT", "{t}l", "STORE", "{t}to"),
        "LREM": lambda: slow.ask("LREM", "{t}l", 0, 7),
        "ZREMRANGEBYSCORE, half": lambda: slow.ask("ZREMRANGEBYSCORE", "{t}z2", ITEMS // 2, "inf"),
        "ZREMRANGEBYSCORE, all but 10": lambda: slow.ask("ZREMRANGEBYSCORE", "{t}z", 10, "inf"),
        f"{ITEMS // 600:,} SETBIT in 1 MiB": lambda: slow.ask("SETBIT", "{t}bits", 8_000_000, 1, times=ITEMS // 600),
        "a script that takes all memory": lambda: slow.ask("EVAL", ALL_MEMORY, 1, "{t}z"),
        f"{CLIENTS * 1_024:,} awaited keys": await_keys,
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
