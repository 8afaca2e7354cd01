#!/usr/bin/env python3
"""Write latency at half the peak rate, before and while a large data set is snapshotted.

  bench/scripts/snapshots.py [BINARY]        KEYS=10,000,000 TIME_S=20
"""

import json

from benchmark import Cluster, parameter, quantiles_ms, repeating, workspace

KEYS = parameter("KEYS", 10_000_000)
TIME_S = parameter("TIME_S", 20)
SHARDS = 6
LOAD = ["bench", f"--keys={KEYS}", "--value-size=64"]
WRITES = [*LOAD, "--reads=0", "--route=leader", "-o", "json"]


def measure(cluster: Cluster, rate: int, when: str) -> None:
    report = json.loads(cluster.cli(*WRITES, f"--rate={rate}", f"--time={TIME_S}s"))
    ms = quantiles_ms(report)
    print(f"{rate} writes/s {when}: p50 {ms[0.5]:.1f} ms, p99 {ms[0.99]:.1f} ms", *report["failures"])


def take_snapshots(cluster: Cluster) -> None:
    for shard in range(1, SHARDS + 1):
        cluster.cli("--timeout=30s", "shard", "snapshot", shard)


def main() -> None:
    with workspace() as folder, Cluster(folder, shards=SHARDS) as cluster:
        # Reads make it load the keys first.
        cluster.cli(*LOAD, "--protocol=redis", "--reads=1", "--time=1s", endpoint=cluster.address(1, "redis"))
        peak = json.loads(cluster.cli(*WRITES, f"--time={250 * TIME_S}ms"))
        rate = max(1, int(peak["all"]["per_second"] / 2))
        measure(cluster, rate, "before")
        with repeating(lambda: take_snapshots(cluster)):
            measure(cluster, rate, "during snapshots")


if __name__ == "__main__":
    main()
