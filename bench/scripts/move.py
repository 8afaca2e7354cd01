#!/usr/bin/env python3
"""What clients feel while a node joins a cluster that is full of keys, and then leaves it again. Prints how long
each took and how many bytes moved, and the p50 and p99 of writes and reads before, meanwhile and after.

  bench/scripts/move.py [BINARY]        KEYS=1000000 CONNECTIONS=16 TIME_S=15

Needs wrk. Everything runs on this machine, the load generator too, so read the numbers as ratios of one run.
"""

import contextlib
import json
import re
import time
from collections.abc import Iterator
from dataclasses import dataclass

from benchmark import Cluster, parameter, repeating, workspace, wrk

KEYS = parameter("KEYS", 1_000_000)
CONNECTIONS = parameter("CONNECTIONS", 16)
TIME_S = parameter("TIME_S", 15)
LOAD_LUA = f"""
local value = string.rep("x", 256)
request = function()
  local key = "/v1/kv/k" .. math.random(0, {KEYS - 1})
  if math.random() < 0.5 then return wrk.format("GET", key) end
  return wrk.format("PUT", key, nil, value)
end
"""


@dataclass
class Second:
    p50_ms: float
    p99_ms: float
    refused: int


def latency_ms(output: str, percent: int) -> float:
    [(number, unit)] = re.findall(rf"^ +{percent}% +([\d.]+)(\w+)", output, re.MULTILINE)
    return float(number) * {"us": 0.001, "ms": 1, "s": 1_000}[unit]


class Load:
    def __init__(self, cluster: Cluster):
        self.url = cluster.url(1)
        self.script = cluster.folder / "load.lua"
        self.script.write_text(LOAD_LUA)
        self.seconds: list[Second] = []

    def run_one_second(self) -> None:
        output = wrk(self.url, self.script, CONNECTIONS, 1, "--latency")
        refused = sum(map(int, re.findall(r"Non-2xx.*: (\d+)", output)))
        self.seconds.append(Second(latency_ms(output, 50), latency_ms(output, 99), refused))

    @contextlib.contextmanager
    def phase(self, what: str) -> Iterator[None]:
        """Prints the block's median second and its worst, by their p99."""
        first = len(self.seconds)
        yield
        seconds = sorted(self.seconds[first:], key=lambda it: it.p99_ms)
        if not seconds:
            print(f"{what:28} too short to measure")
            return
        median = seconds[(len(seconds) - 1) // 2]
        refused = sum(it.refused for it in seconds)
        print(f"{what:28} {len(seconds):3} s  p50 {median.p50_ms:6.1f} ms  p99 {median.p99_ms:6.1f} ms, "
              f"at most {seconds[-1].p99_ms:6.1f} ms  {refused} not answered with 2xx")


def fill(cluster: Cluster) -> None:
    path = cluster.folder / "keys.ndjson"
    with open(path, "w") as file:
        print(json.dumps({"export": {"format": 1, "cluster": "", "version": "", "at_ms": 0}}), file=file)
        for number in range(KEYS):
            print(json.dumps({"key": f"k{number}", "value": "x" * 256}), file=file)
        print(json.dumps({"end": {"keys": KEYS}}), file=file)
    began = time.monotonic()
    cluster.cli("import", path)
    print(f"{KEYS} keys of 256 bytes, loaded in {time.monotonic() - began:.0f} s")


def change_nodes(cluster: Cluster, load: Load, what: str, *words: object) -> None:
    with load.phase(what):
        moved = cluster.cli("node", *words, "--yes", "--wait")
    print(f"    {moved.strip()}")
    print(cluster.cli("node", "list"), end="")
    with load.phase("after"):
        time.sleep(TIME_S)


def main() -> None:
    with workspace("wrk") as folder, Cluster(folder) as cluster:
        cluster.start(4)
        fill(cluster)
        load = Load(cluster)
        with repeating(load.run_one_second):
            warm_up_s = TIME_S // 5
            time.sleep(warm_up_s)
            with load.phase("before"):
                time.sleep(TIME_S - warm_up_s)
            change_nodes(cluster, load, "while n4 joins", "add", cluster.address(4, "peer"))
            change_nodes(cluster, load, "while n4 leaves", "remove", 4)


if __name__ == "__main__":
    main()
