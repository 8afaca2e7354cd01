"""changes.py ITEMS ROUNDS: the load of collections.sh."""

import itertools
import random
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

from node import Redis, http, percentiles

# How to add, an item, and how to remove one.
KINDS = {
    "hash": ("HSET", "{0} value", "HDEL {} {}"),
    "list": ("RPUSH", "{0}", "LTRIM {} 1 -1"),
    "set": ("SADD", "{0}", "SREM {} {}"),
    "zset": ("ZADD", "{0} {0}", "ZREM {} {}"),
}
LARGE, ROUNDS = int(sys.argv[1]), int(sys.argv[2])
SMALL = min(1_000, LARGE // 10)
server = Redis()


def timed(commands: list[str]) -> float:
    began = time.monotonic()
    server.write("".join(it + "\r\n" for it in commands).encode())
    for command in commands:
        reply = server.reply()
        assert reply.startswith((":", "+")) and reply != ":0", (command[:40], reply)
    return time.monotonic() - began


def changes(kind: str, size: int, count: int) -> Iterator[str]:
    add, item, remove = KINDS[kind]
    for number in random.choices(range(size), k=count // 2):
        yield remove.format(f"{kind}{size}", number)
        yield f"{add} {kind}{size} {item.format(number)}"


def snapshot(node: int) -> None:
    connection = http(node)
    connection.request("POST", "/v1/shards/1/snapshot?timeout=30s")
    response = connection.getresponse()
    assert response.status == 200, response.read()


def latencies(when: str, go_on: Callable[[int], bool]) -> None:
    """A write is due each 5 ms, and its time counts from then."""
    due, kinds = time.monotonic(), itertools.cycle(KINDS)
    took: list[float] = []
    while go_on(len(took)) or len(took) < 2:
        due += 0.005
        time.sleep(max(0, due - time.monotonic()))
        timed(list(changes(next(kinds), LARGE, 2)))
        took.append((time.monotonic() - due) * 1_000)
    print(f"{len(took)} writes {when}: {percentiles(took)}")


for kind, (add, item, _) in KINDS.items():
    for size in SMALL, LARGE:
        for first in range(0, size, SMALL):
            timed([f"{add} {kind}{size} " + " ".join(map(item.format, range(first, first + SMALL)))])
for kind in KINDS:
    # Many at a time, so that the changes count and not the round trip.
    rounds = [[timed(list(changes(kind, size, SMALL))) * 1e6 / SMALL for size in (SMALL, LARGE)] for _ in range(ROUNDS)]
    small, large = map(statistics.median, zip(*rounds))
    print(f"{kind}: {small:.1f} and {large:.1f} us a change, {large / small:.2f} times")

latencies("without snapshots", lambda count: count < 20 * ROUNDS)
with ThreadPoolExecutor(1) as pool:
    snapshots = [pool.submit(snapshot, node) for node in (1, 2, 3) * 2]
    latencies("during snapshots", lambda _: not snapshots[-1].done())
    for taken in snapshots:
        taken.result()
