#!/usr/bin/env bash
# Write latency at half the peak rate, before and while a large data set is snapshotted. Needs curl and python3.
#
#   docs/benchmarks/snapshots.sh [path of the binary]        KEYS=10,000,000
set -euo pipefail
binary=$(realpath "${1:-target/release/steadfast}")
. "$(dirname "$0")/nodes.sh"
need curl python3 "$binary"

start_cluster
export STEADFAST_ENDPOINTS=http://127.0.0.1:11311,http://127.0.0.1:11312,http://127.0.0.1:11313
"$binary" -q cluster wait --for healthy >/dev/null
load() { "$binary" -q bench --keys "${KEYS:-10,000,000}" --value-size 64 "$@"; }
# Reads make it load the keys first.
load --protocol redis --endpoint 127.0.0.1:11511 --reads 1 --time 1s >/dev/null

measure() { load --reads 0 --route leader -o json "$@"; }
half=$(measure --time 5s | python3 -c 'import json, sys; print(int(json.load(sys.stdin)["all"]["per_second"] / 2))')
latency() {
    measure --rate "$half" --time 20s | python3 -c '
import json, sys
ms = {it["quantile"]: it["us"] / 1_000 for it in json.load(sys.stdin)["all"]["quantiles"]}
print(f"{sys.argv[1]}: p50 {ms[0.5]:.1f} ms, p99 {ms[0.99]:.1f} ms")' "$half writes/s $1"
}
latency "before"
until [[ -e $work/measured ]]; do
    for shard in 1 2 3 4 5 6; do "$binary" -q --timeout 30s shard snapshot $shard >/dev/null; done
done &
snapshots=$!
pids+=("$snapshots")
latency "during snapshots"
touch "$work/measured"
wait "$snapshots"
