#!/usr/bin/env python3
"""What writes across shards cost a cluster with more nodes than replicas, and its other writers. Needs redis-benchmark.

  bench/scripts/direct.py [BINARY]        NODES=9 SHARDS=48 REQUESTS=5000 ROUNDS=3
"""

import os
import sys

from benchmark import MSET, SET, Cluster, background, parameter, redis_benchmark, redis_benchmark_command, workspace

NODES = parameter("NODES", 9)
SHARDS = os.environ.get("SHARDS", 48)
REQUESTS = parameter("REQUESTS", 5_000)
ROUNDS = parameter("ROUNDS", 3)
KEYS = 100_000
WRITERS = 8


def total(cluster: Cluster, metric: str) -> float:
    return sum(value for node in cluster.ids for value in cluster.metric(node, metric))


def rate(cluster: Cluster, command: list[str], clients: int, requests: int) -> float:
    return redis_benchmark(cluster.redis_port(1), command, clients=clients, requests=requests, keys=KEYS)["rps"]


def count_entries(cluster: Cluster, clients: int, requests: int) -> None:
    entries_before = total(cluster, "shard_proposals_total")
    direct_before = total(cluster, "cross_shard_direct_commits_total")
    per_second = rate(cluster, MSET, clients, requests)
    entries = total(cluster, "shard_proposals_total") - entries_before
    direct = total(cluster, "cross_shard_direct_commits_total") - direct_before
    print(f"MSET, {clients} clients: {per_second:.0f}/s, {entries / requests:.2f} entries each, "
          f"{100 * direct / requests:.0f} % direct")


def set_rate(cluster: Cluster) -> float:
    return rate(cluster, SET, WRITERS, REQUESTS // 2)


def set_rate_beside(cluster: Cluster, command: list[str]) -> float:
    """Beside as many clients of another node, which repeat the command."""
    with background(redis_benchmark_command(cluster.redis_port(2), WRITERS, KEYS, "-l", *command)) as others:
        per_second = set_rate(cluster)
        # They stop at their first error, which would leave the writers alone.
        if others.poll() is not None:
            sys.exit(f"the clients that repeat {command[0]} exited with {others.returncode}")
    return per_second


def main() -> None:
    with workspace("redis-benchmark") as folder, Cluster(folder, NODES, SHARDS) as cluster:
        for _ in range(ROUNDS):
            count_entries(cluster, 1, REQUESTS // 10)
            count_entries(cluster, 64, REQUESTS)
            alone = set_rate(cluster)
            beside_set = set_rate_beside(cluster, SET)
            beside_mset = set_rate_beside(cluster, MSET)
            print(f"SET, {WRITERS} clients: {alone}/s alone, {beside_set}/s beside SET, {beside_mset}/s beside MSET")


if __name__ == "__main__":
    main()
