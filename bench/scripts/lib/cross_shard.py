"""Measures three clusters in turns, and prints medians. Its arguments are those of cross-shard.sh."""

import os
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from statistics import median

BASE_PORT = int(os.environ["BASE_PORT"])
# The first of the three nodes of each cluster.
SIX, ONE, OTHER = 1, 4, 7
KEY = "k:__rand_int__"
TXN_LUA = """
local function incr() return '{"incr": {"key": "n' .. math.random(10000) .. '"}}' end
local headers = {["Content-Type"] = "application/json"}
request = function() return wrk.format("POST", "/v1/txn", headers, '{"then": [' .. incr() .. "," .. incr() .. "]}") end
"""

# Measures the node with this number.
Load = Callable[[int], float]


def redis(clients: int, requests: int, column: str, *command: str) -> Load:
    def measure(node: int) -> float:
        flags = ["-p", BASE_PORT + 20 + node, "-c", clients, "-n", requests, "-r", 10_000, "--csv"]
        # It stops at the first error reply.
        output = subprocess.check_output(["redis-benchmark", *map(str, flags), *command], stderr=subprocess.DEVNULL)
        names, values = (line.replace('"', "").split(",") for line in output.decode().splitlines()[-2:])
        return float(values[names.index(column)])

    return measure


def http_transactions(script: Path, time_s: int) -> Load:
    def measure(node: int) -> float:
        url = f"http://127.0.0.1:{BASE_PORT + node}"
        output = subprocess.check_output(["wrk", "-t1", "-c64", f"-d{time_s}s", "-s", str(script), url]).decode()
        assert "Non-2xx" not in output, output
        return float(re.findall(r"Requests/sec: *(\S+)", output)[0])

    return measure


def main() -> None:
    rounds, requests, time_s = map(int, sys.argv[1:4])
    script = Path(sys.argv[4]) / "txn.lua"
    script.write_text(TXN_LUA)
    mset = ("MSET", KEY, "value", KEY, "value")
    loads = [
        ("MSET of 2 keys, 64 clients, per second", ONE, redis(64, requests, "rps", *mset)),
        ("/v1/txn of 2 keys, 64 clients, per second", ONE, http_transactions(script, time_s)),
        ("MSET of 2 keys, 1 client, p50 in ms", ONE, redis(1, max(1, requests // 40), "p50_latency_ms", *mset)),
        ("SET, 64 clients, per second", OTHER, redis(64, requests, "rps", "SET", KEY, "value")),
        ("GET, 64 clients, per second", OTHER, redis(64, 3 * requests, "rps", "GET", KEY)),
        ("MGET of 10 keys, 64 clients, per second", OTHER, redis(64, requests, "rps", "MGET", *[KEY] * 10)),
    ]
    print("| Load | Six shards | Compared with | | Ratio |\n|---|--:|---|--:|--:|")
    for name, against, measure in loads:
        # Each round takes another node, so no cluster gains from being asked at its leader.
        pairs = [(measure(SIX + turn % 3), measure(against + turn % 3)) for turn in range(rounds)]
        six, other = (median(column) for column in zip(*pairs, strict=True))
        what, ratio = "one shard" if against == ONE else "the other build", median(a / b for a, b in pairs)
        print(f"| {name} | {six:,.5g} | {what} | {other:,.5g} | {ratio:.2f} |", flush=True)


if __name__ == "__main__":
    main()
