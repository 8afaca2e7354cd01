#!/usr/bin/env python3
"""The rate of pipelined writes while a change stream runs, as a share of the rate without one.

  bench/scripts/stream_cost.py [BINARY]        KEYS=1,000,000 ROUNDS=3

Needs redis-benchmark.
"""

import os
import statistics

from benchmark import Cluster, parameter, pipelined_set_rate, resp, testbed, workspace

KEYS = parameter("KEYS", 1_000_000)
ROUNDS = parameter("ROUNDS", 3)
WARM_UP_REQUESTS = KEYS * 3 // 10


def fill(port: int) -> None:
    """Stores every key that `pipelined_set_rate` writes."""
    with resp.Client(port) as client:
        for first in range(0, KEYS, 1_000):
            numbers = range(first, min(first + 1_000, KEYS))
            client.ask("MSET", *(word for number in numbers for word in (f"key:{number:012}", os.urandom(50).hex())))


def measure() -> tuple[float, float]:
    """Returns the rates without and with a stream. The cluster is new, since nodes go on noting keys for a killed stream."""
    with workspace("redis-benchmark") as folder, Cluster(folder, shards="auto") as cluster:
        port, archive = cluster.redis_port(1), folder / "archive"
        fill(port)
        pipelined_set_rate(port, WARM_UP_REQUESTS, KEYS)
        alone = pipelined_set_rate(port, 2 * KEYS, KEYS)
        with testbed.Tool(cluster.command("stream", "--to", archive), {}, folder / "stream.log") as stream:
            # The first file is a whole backup.
            for _ in range(2):
                testbed.await_mark(archive, stream)
            return alone, pipelined_set_rate(port, 2 * KEYS, KEYS)


def main() -> None:
    rates = [measure() for _ in range(ROUNDS)]
    ratios = [streamed / alone for alone, streamed in rates]
    print(f"pipelines of 16: {statistics.median(alone for alone, _ in rates):.0f}/s alone; "
          f"with a stream {statistics.median(ratios):.2f} times that ({min(ratios):.2f} to {max(ratios):.2f})")


if __name__ == "__main__":
    main()
