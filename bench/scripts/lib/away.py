"""away.py LABEL SECONDS: writes key after key, and says when node 3 had all that node 1 had at the start."""

import sys
import time

from node import http, percentiles, put


def applied(node: int) -> dict[str, int]:
    connection = http(node)
    try:
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().decode().splitlines()
    except OSError:
        return {}
    pairs = (line.split() for line in lines if line.startswith("steadfast_shard_applied_index"))
    return {name: int(index) for name, index in pairs}


client, goal = http(1), applied(1)
began, failed, caught_up = time.monotonic(), 0, ""
took: list[float] = []
while (now := time.monotonic()) < began + int(sys.argv[2]) or len(took) < 2:
    failed += not put(client, f"/v1/kv/probe{len(took)}")
    took.append((time.monotonic() - now) * 1_000)
    if not caught_up and len(took) % 50 == 0 and (has := applied(3)) and all(at <= has.get(it, 0) for it, at in goal.items()):
        caught_up = f"; caught up after {now - began:.0f} s"
print(f"{sys.argv[1]}: {percentiles(took)}, {failed} of {len(took)} failed{caught_up}")
