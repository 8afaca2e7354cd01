#!/usr/bin/env python3
"""What crossing shards costs: six shards against one, and against another build, measured in turns.

  bench/scripts/cross_shard.py [BINARY]        OTHER=path ROUNDS=5 REQUESTS=20000 TIME_S=2

OTHER is the build to compare single keys and MGET with; by default the same one, which shows the noise. Needs
redis-benchmark and wrk.
"""

import os
from collections.abc import Callable
from pathlib import Path
from statistics import median

from benchmark import BINARY, MSET, RANDOM_KEY, SET, Cluster, parameter, redis_benchmark, workspace, wrk, wrk_rate

OTHER = Path(os.environ.get("OTHER", BINARY)).resolve()
ROUNDS = parameter("ROUNDS", 5)
REQUESTS = parameter("REQUESTS", 20_000)
TIME_S = parameter("TIME_S", 2)
TXN_LUA = """
local function incr() return '{"incr": {"key": "n' .. math.random(10000) .. '"}}' end
local headers = {["Content-Type"] = "application/json"}
request = function() return wrk.format("POST", "/v1/txn", headers, '{"then": [' .. incr() .. "," .. incr() .. "]}") end
"""

# Measures one node of a cluster.
Load = Callable[[Cluster, int], float]


def redis(clients: int, requests: int, figure: str, command: list[str]) -> Load:
    def measure(cluster: Cluster, node: int) -> float:
        return redis_benchmark(cluster.redis_port(node), command, clients=clients, requests=requests, keys=10_000)[figure]

    return measure


def http_transactions(cluster: Cluster, node: int) -> float:
    script = cluster.folder / "txn.lua"
    script.write_text(TXN_LUA)
    return wrk_rate(wrk(cluster.url(node), script, 64, TIME_S))


def compare(six: Cluster, one: Cluster, other: Cluster) -> None:
    loads = [
        ("MSET of 2 keys, 64 clients, per second", one, redis(64, REQUESTS, "rps", MSET)),
        ("/v1/txn of 2 keys, 64 clients, per second", one, http_transactions),
        ("MSET of 2 keys, 1 client, p50 in ms", one, redis(1, max(1, REQUESTS // 40), "p50_latency_ms", MSET)),
        ("SET, 64 clients, per second", other, redis(64, REQUESTS, "rps", SET)),
        ("GET, 64 clients, per second", other, redis(64, 3 * REQUESTS, "rps", ["GET", RANDOM_KEY])),
        ("MGET of 10 keys, 64 clients, per second", other, redis(64, REQUESTS, "rps", ["MGET"] + 10 * [RANDOM_KEY])),
    ]
    # Each round takes another node, so no cluster gains from being asked at its leader.
    nodes = [turn % 3 + 1 for turn in range(ROUNDS)]
    print("| Load | Six shards | Compared with | | Ratio |\n|---|--:|---|--:|--:|")
    for name, against, measure in loads:
        pairs = [(measure(six, node), measure(against, node)) for node in nodes]
        ours, theirs = zip(*pairs)
        ratio = median(a / b for a, b in pairs)
        what = "one shard" if against is one else "the other build"
        print(f"| {name} | {median(ours):,.5g} | {what} | {median(theirs):,.5g} | {ratio:.2f} |", flush=True)


def main() -> None:
    with (
        workspace("redis-benchmark", "wrk") as folder,
        Cluster(folder, shards=6) as six,
        Cluster(folder, shards=1, index=1) as one,
        Cluster(folder, shards=6, index=2, binary=OTHER) as other,
    ):
        compare(six, one, other)


if __name__ == "__main__":
    main()
