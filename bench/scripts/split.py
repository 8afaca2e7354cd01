#!/usr/bin/env python3
"""The longest wait of saturating writes while a large shard is snapshotted, split and merged.

  bench/scripts/split.py [BINARY]        KEYS=10,000,000
"""

import contextlib
import json
import signal
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

from benchmark import Cluster, background, parameter, quantiles_ms, workspace

KEYS = parameter("KEYS", 10_000_000)
LOAD = ["-q", "bench", "--protocol=redis", f"--keys={KEYS}", "--value-size=64"]
SHARD = ["--timeout=30s", "shard"]


@contextlib.contextmanager
def under_load(cluster: Cluster, what: str) -> Iterator[None]:
    command = cluster.command(*LOAD, "--reads=0", "--time=10m", "-o", "json", endpoint=cluster.address(1, "redis"))
    with background(command) as writers:
        time.sleep(1)
        began = time.monotonic()
        yield
        took_s = time.monotonic() - began
        time.sleep(1)
        writers.send_signal(signal.SIGINT)
        output, _ = writers.communicate()
    report = json.loads(output)
    ms = quantiles_ms(report)
    print(f"{what} ({took_s:.0f} s): {report['all']['per_second']:.0f} writes/s, p99 {ms[0.99]:.0f} ms, "
          f"longest {max(ms.values()):.0f} ms", *report["failures"])


def snapshots_taken(cluster: Cluster, node: int) -> float:
    [count] = cluster.metric(node, 'shard_snapshots_taken_total{shard="1"}')
    return count


def take_snapshots(cluster: Cluster, nodes: Sequence[int]) -> None:
    """At all these nodes at once."""
    before = {node: snapshots_taken(cluster, node) for node in nodes}
    with ThreadPoolExecutor(len(nodes)) as pool:
        requests = pool.map(lambda node: cluster.try_cli(*SHARD, "snapshot", 1, endpoint=cluster.url(node)), nodes)
    for node, request in zip(nodes, requests):
        # Under load a snapshot takes longer than a request may wait.
        if request.returncode:
            print(f"still waiting for node {node}, after: {request.stderr.strip()}", file=sys.stderr)
            while snapshots_taken(cluster, node) == before[node]:
                time.sleep(0.5)


def main() -> None:
    with workspace() as folder, Cluster(folder, shards=1) as cluster:
        # Reads make it load the keys first.
        cluster.cli(*LOAD, "--reads=1", "--time=1s", endpoint=cluster.address(1, "redis"))
        # Loading the keys may have begun some.
        take_snapshots(cluster, cluster.ids)
        with under_load(cluster, "a snapshot of one replica"):
            take_snapshots(cluster, [1])
        # A split keeps all replicas busy at once, and here they share the cores.
        with under_load(cluster, "a snapshot of all replicas"):
            take_snapshots(cluster, cluster.ids)
        with under_load(cluster, "a split"):
            cluster.cli(*SHARD, "split", 1, "--yes", "--wait")
        with under_load(cluster, "a merge"):
            cluster.cli(*SHARD, "merge", 2, 3, "--yes", "--wait")


if __name__ == "__main__":
    main()
