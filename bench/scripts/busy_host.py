#!/usr/bin/env python3
"""The elections and errors of a cluster at full load, on a machine whose cores are busy anyway.

  bench/scripts/busy_host.py [BINARY]        TIME_S=600 LOOPS=2 OTHER=

LOOPS busy loops run for each core. With OTHER, a cluster of that binary runs at the same time, under the same load.
Each node has 50 clients of redis-benchmark, which stops at its first error. So the errors are runs that have failed.
"""

import contextlib
import functools
import os
import subprocess
import sys
import time
from pathlib import Path

from benchmark import BINARY, RANDOM_KEY, SET, Cluster, background, parameter, redis_benchmark, repeating, workspace

TIME_S = parameter("TIME_S", 600)
LOOPS = parameter("LOOPS", 2)
REQUESTS_PER_RUN = 10_000


class Load:
    def __init__(self, cluster: Cluster):
        self.cluster = cluster
        self.terms_before = self.terms()
        # Whether each run of redis-benchmark has succeeded.
        self.runs: list[bool] = []

    def terms(self) -> int:
        """Every election of a shard takes a term, also one that a leader has asked for."""
        return int(max(sum(self.cluster.metric(node, "shard_term")) for node in self.cluster.ids))

    def run(self, node: int) -> None:
        for command in [SET, ["GET", RANDOM_KEY]]:
            try:
                redis_benchmark(self.cluster.redis_port(node), command, clients=50, requests=REQUESTS_PER_RUN, keys=100_000)
                self.runs.append(True)
            except subprocess.CalledProcessError:
                self.runs.append(False)

    def __str__(self) -> str:
        elections, requests = self.terms() - self.terms_before, REQUESTS_PER_RUN * sum(self.runs)
        return f"{self.cluster.binary}: {elections} elections, {self.runs.count(False)} errors, {requests:,} requests"


def main() -> None:
    binaries = [BINARY, *([Path(other).resolve()] if (other := os.environ.get("OTHER")) else [])]
    with workspace("redis-benchmark", *map(str, binaries)) as folder, contextlib.ExitStack() as stack:
        clusters = [stack.enter_context(Cluster(folder, index=index, binary=it)) for index, it in enumerate(binaries)]
        loads = [Load(cluster) for cluster in clusters]
        for _ in range(LOOPS * len(os.sched_getaffinity(0))):
            stack.enter_context(background([sys.executable, "-c", "while True: pass"]))
        with repeating(*(functools.partial(load.run, node) for load in loads for node in load.cluster.ids)):
            time.sleep(TIME_S)
        print(*loads, sep="\n")


if __name__ == "__main__":
    main()
