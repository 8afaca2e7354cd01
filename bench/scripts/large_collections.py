#!/usr/bin/env python3
"""What a change costs in a collection of a million items and in one of a thousand, and how long writes to the large ones
take while one replica after another writes a snapshot.

  bench/scripts/large_collections.py [BINARY]        ITEMS=1000000 ROUNDS=51
"""

import itertools
import random
import statistics
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from benchmark import Cluster, parameter, percentile, resp, workspace

LARGE = parameter("ITEMS", 1_000_000)
SMALL = min(1_000, LARGE // 10)
ROUNDS = parameter("ROUNDS", 51)
# How to add, an item, and how to remove one.
KINDS = {
    "hash": ("HSET", "{0} value", "HDEL {} {}"),
    "list": ("RPUSH", "{0}", "LTRIM {} 1 -1"),
    "set": ("SADD", "{0}", "SREM {} {}"),
    "zset": ("ZADD", "{0} {0}", "ZREM {} {}"),
}


def timed(client: resp.Client, commands: list[str]) -> float:
    """Sends a pipeline in which each command must change something. Encoding and checking it do not count."""
    request = resp.encode([command.split() for command in commands])
    began = time.monotonic()
    client.socket.sendall(request)
    replies = [client.read_frame() for _ in commands]
    took_s = time.monotonic() - began
    for command, reply in zip(commands, replies):
        assert reply.kind in ":+" and reply.content != "0", (command[:40], reply)
    return took_s


def fill(client: resp.Client, kind: str, size: int) -> None:
    add, item, _ = KINDS[kind]
    for first in range(0, size, SMALL):
        items = " ".join(map(item.format, range(first, first + SMALL)))
        timed(client, [f"{add} {kind}{size} {items}"])


def changes(kind: str, size: int, count: int) -> list[str]:
    add, item, remove = KINDS[kind]
    commands = []
    for number in random.choices(range(size), k=count // 2):
        commands.append(remove.format(f"{kind}{size}", number))
        commands.append(f"{add} {kind}{size} {item.format(number)}")
    return commands


def compare_sizes(client: resp.Client, kind: str) -> None:
    def change_us(size: int) -> float:
        # Many at a time, so that the changes count and not the round trip.
        return timed(client, changes(kind, size, SMALL)) * 1e6 / SMALL

    rounds = [(change_us(SMALL), change_us(LARGE)) for _ in range(ROUNDS)]
    small, large = map(statistics.median, zip(*rounds))
    print(f"{kind}: {small:.1f} and {large:.1f} us a change, {large / small:.2f} times")


def take_snapshots(cluster: Cluster) -> None:
    for node in 2 * list(cluster.ids):
        with cluster.http(node) as connection:
            connection.request("POST", "/v1/shards/1/snapshot?timeout=30s")
            response = connection.getresponse()
            assert response.status == 200, response.read()


def latencies(client: resp.Client, when: str, go_on: Callable[[int], bool]) -> None:
    """A write is due each 5 ms, and its time counts from then."""
    due = time.monotonic()
    kinds = itertools.cycle(KINDS)
    took: list[float] = []
    while go_on(len(took)) or len(took) < 2:
        due += 0.005
        time.sleep(max(0, due - time.monotonic()))
        timed(client, changes(next(kinds), LARGE, 2))
        took.append((time.monotonic() - due) * 1_000)
    print(f"{len(took)} writes {when}: p50 {percentile(took, 50):.1f} ms, p99 {percentile(took, 99):.1f} ms, "
          f"slowest {max(took):.1f} ms")


def main() -> None:
    with workspace() as folder, Cluster(folder, shards=1) as cluster, resp.Client(cluster.redis_port(1)) as client:
        for kind in KINDS:
            fill(client, kind, SMALL)
            fill(client, kind, LARGE)
        for kind in KINDS:
            compare_sizes(client, kind)
        latencies(client, "without snapshots", lambda count: count < 20 * ROUNDS)
        with ThreadPoolExecutor(1) as pool:
            snapshots = pool.submit(take_snapshots, cluster)
            latencies(client, "during snapshots", lambda _: not snapshots.done())
            snapshots.result()


if __name__ == "__main__":
    main()
