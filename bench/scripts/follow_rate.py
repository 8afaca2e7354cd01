#!/usr/bin/env python3
"""How many writes a second `steadfast follow` copies from a Redis, beside the rate of clients that write directly.

  bench/scripts/follow_rate.py [BINARY]        REQUESTS=300,000 ROUNDS=3 REDIS=redis-server

Needs redis-benchmark. Everything runs on this machine, so read the rates as a ratio of one run.
"""

import os
import re
import statistics
import time
from pathlib import Path

from benchmark import BASE_PORT, Cluster, launcher, parameter, pipelined_set_rate, references, resp, testbed, workspace

REQUESTS = parameter("REQUESTS", 300_000)
ROUNDS = parameter("ROUNDS", 3)
REDIS = os.environ.get("REDIS", "redis-server")
REDIS_PORT = BASE_PORT + 30
REDIS_SETTINGS = ['save ""', "repl-diskless-sync-delay 0", "repl-backlog-size 64mb"]
KEYS = 1_000_000


def followed_rate(cluster: Cluster) -> float:
    """From the first write at Redis until the cluster has the last."""
    began = time.monotonic()
    pipelined_set_rate(REDIS_PORT, REQUESTS, KEYS)
    resp.ask(REDIS_PORT, "SET", "last", began)
    launcher.await_condition("the last change", lambda: resp.reply_of(cluster.redis_port(1), "GET", "last") == str(began))
    return REQUESTS / (time.monotonic() - began)


def measure(shards: int | str) -> None:
    with (
        workspace(REDIS, "redis-benchmark") as folder,
        Cluster(folder, shards=shards) as cluster,
        references.redis(REDIS, folder, REDIS_PORT, *REDIS_SETTINGS),
    ):
        direct = statistics.median(pipelined_set_rate(cluster.redis_port(1), REQUESTS, KEYS) for _ in range(ROUNDS))
        resp.ask(cluster.redis_port(1), "FLUSHALL")
        follow = cluster.command("follow", f"redis://{launcher.HOST}:{REDIS_PORT}")
        with testbed.Tool(follow, {}, folder / "follow.log") as replicator:
            replicator.await_words("following:")
            followed = statistics.median(followed_rate(cluster) for _ in range(ROUNDS))
            [peak_kib] = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{replicator.process.pid}/status").read_text())
    print(f"shards {shards}: clients {direct:.0f}/s, replicator {followed:.0f}/s in {int(peak_kib) >> 10} MiB: "
          f"{followed / direct:.2f}", flush=True)


def main() -> None:
    measure("auto")
    measure(6)


if __name__ == "__main__":
    main()
