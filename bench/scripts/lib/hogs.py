"""hogs.py ITEMS CLIENTS SECONDS: the load of hogs.sh."""

import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from node import ALL_MEMORY, Redis

ITEMS, CLIENTS, SECONDS = map(int, sys.argv[1:])


def await_keys() -> str:
    waiting = [Redis() for _ in range(CLIENTS)]
    for number, client in enumerate(waiting):
        client.send("BLPOP", *(f"q{number}.{key}" for key in range(1_024)), 0)
    time.sleep(SECONDS)
    began = time.monotonic()
    Redis().ask("RPUSH", f"q{CLIENTS - 1}.1023", "job")
    return f"{waiting[-1].reply()}, {(time.monotonic() - began) * 1_000:.0f} ms after its push"


def never_read() -> str:
    subscriber, publisher = Redis(), Redis()
    subscriber.ask("SUBSCRIBE", "news")
    return [publisher.ask("PUBLISH", "news", "x" * 100_000) for _ in range(ITEMS // 500)][-1]


HOGS: dict[str, Callable[[], object]] = {
    "nobody": lambda: time.sleep(SECONDS / 6),
    f"SRANDMEMBER {-2 * ITEMS}": lambda: Redis().ask("SRANDMEMBER", "set", -2 * ITEMS),
    f"SUNION of {ITEMS:,} members": lambda: Redis().ask("SUNION", "set", "set"),
    "an endless script": lambda: Redis().ask("EVAL", "while true do end", 1, "other"),
    "a script that takes all memory": lambda: Redis().ask("EVAL", ALL_MEMORY, 1, "other"),
    "a subscriber that never reads": never_read,
    f"{CLIENTS * 1_024:,} awaited keys": await_keys,
}
server = Redis()
for first in range(0, ITEMS, 1_000):
    assert server.ask("SADD", "set", *range(first, first + 1_000)) == ":1000"
with ThreadPoolExecutor(1) as pool:
    for name, hog in HOGS.items():
        slowest, running = {"INCR": 0.0, "EXISTS": 0.0}, pool.submit(hog)
        while not running.done():
            for command in slowest:
                began = time.monotonic()
                reply = server.ask(command, "counter")
                assert reply.startswith(":"), reply
                slowest[command] = max(slowest[command], (time.monotonic() - began) * 1_000)
        print(f"{name}: slowest write {slowest['INCR']:.0f} ms, read {slowest['EXISTS']:.0f} ms; it got {running.result()}"[:170])
