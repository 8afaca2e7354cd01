#!/usr/bin/env bash
# Write latency at half the peak rate, before and while a large data set is snapshotted. Needs curl and python3.
#
#   bench/scripts/snapshots.sh [path of the binary]        KEYS=10,000,000 TIME_S=20
set -euo pipefail
. "$(dirname "$0")/lib/nodes.sh"
need python3
time_s=${TIME_S:-20}

start_cluster
load() { "$binary" -q bench --keys "${KEYS:-10,000,000}" --value-size 64 "$@"; }
# Reads make it load the keys first.
load --protocol redis --endpoint "$(redis 1)" --reads 1 --time 1s >/dev/null

measure() { load --reads 0 --route leader -o json "$@"; }
half=$(measure --time $((time_s * 250))ms | python3 -c 'import json, sys; print(int(json.load(sys.stdin)["all"]["per_second"] / 2) or 1)')
latency() {
    measure --rate "$half" --time "${time_s}s" | python3 -c '
import json, sys
report = json.load(sys.stdin)
ms = {it["quantile"]: it["us"] / 1_000 for it in report["all"]["quantiles"]}
print(f"{sys.argv[1]}: p50 {ms[0.5]:.1f} ms, p99 {ms[0.99]:.1f} ms", *report["failures"])' "$half writes/s $1"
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
