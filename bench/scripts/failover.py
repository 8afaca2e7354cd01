#!/usr/bin/env python3
"""How long nobody can write to a shard after `kill -9` of its leader: the longest time between two acknowledged writes.

  bench/scripts/failover.py [BINARY]        ROUNDS=50
"""

import time

from benchmark import Cluster, parameter, percentile, workspace

ROUNDS = parameter("ROUNDS", 50)
KILL_AFTER_S = 0.3
ROUND_S = 2.5


def longest_gap_ms(cluster: Cluster, leader: int) -> float:
    """Kills the leader while it writes to another node."""
    began = last_write = time.monotonic()
    is_killed = False
    longest_s = 0.0
    with cluster.http(leader % 3 + 1, timeout_s=5) as connection:
        while last_write - began < ROUND_S:
            connection.request("PUT", "/v1/kv/k?timeout=5s", b"x")
            response = connection.getresponse()
            response.read()
            if response.status in (200, 201):
                now = time.monotonic()
                longest_s = max(longest_s, now - last_write)
                last_write = now
            if not is_killed and last_write - began > KILL_AFTER_S:
                # Waiting for its end here would count as a gap.
                cluster.process(leader).kill()
                is_killed = True
    cluster.process(leader).wait()
    return 1_000 * longest_s


def main() -> None:
    gaps = []
    with workspace() as folder, Cluster(folder, shards=1) as cluster:
        for _ in range(ROUNDS):
            cluster.await_healthy()
            time.sleep(1)
            leader = cluster.leader(1)
            gaps.append(longest_gap_ms(cluster, leader))
            cluster.start(leader)
    print(f"longest gap of {ROUNDS}: p50 {percentile(gaps, 50):.0f} ms, worst {max(gaps):.0f} ms")


if __name__ == "__main__":
    main()
