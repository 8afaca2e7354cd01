#!/usr/bin/env bash
# What writers feel when a node comes back that has missed minutes of full load. Needs curl and python3.
#
#   docs/benchmarks/away.sh [path of the binary]        TIME_S=600
set -euo pipefail
binary=$(realpath "${1:-target/release/steadfast}")
. "$(dirname "$0")/nodes.sh"
need curl python3 "$binary"
time_s=${TIME_S:-600}

start_cluster
export STEADFAST_ENDPOINTS=http://127.0.0.1:11311,http://127.0.0.1:11312
"$binary" -q cluster wait --for healthy >/dev/null
kill "${pids[2]}"
wait "${pids[2]}"

"$binary" -q bench --reads 0 --keys 1,000,000 --time $((time_s + 70))s >"$work/load" &
load=$!
pids+=("$load")

# Writes one key after the other, for so many seconds, and says when node 3 had all that node 1 had at the start.
probe() {
    python3 - "$@" <<'PY'
import http.client, statistics, sys, time, urllib.request
what, seconds = sys.argv[1], int(sys.argv[2])

def applied(node):
    try:
        lines = urllib.request.urlopen(f"http://127.0.0.1:1131{node}/metrics").read().decode().splitlines()
    except OSError:
        return {}
    return {name: int(index) for name, index in (it.split() for it in lines if it.startswith("steadfast_shard_applied_index"))}

client, goal = http.client.HTTPConnection("127.0.0.1:11311"), applied(1)
began, took, failed, caught_up = time.monotonic(), [], 0, ""
while (now := time.monotonic()) < began + seconds:
    client.request("PUT", f"/v1/kv/probe{len(took)}", b"x")
    answer = client.getresponse()
    answer.read()
    failed += answer.status not in (200, 201)
    took.append((time.monotonic() - now) * 1_000)
    if not caught_up and len(took) % 50 == 0 and (has := applied(3)) and all(at <= has.get(it, 0) for it, at in goal.items()):
        caught_up = f"; caught up after {now - began:.0f} s"
cuts = statistics.quantiles(took, n=100)
print(f"{what}: p50 {cuts[49]:.1f} ms, p99 {cuts[98]:.1f} ms, slowest {max(took):.0f} ms, {failed} of {len(took)} failed{caught_up}")
PY
}
sleep $((time_s - 20))
probe "while node 3 is away" 20
start_member 3
probe "in the minute after its start" 60
wait "$load" || true
cat "$work/load"
