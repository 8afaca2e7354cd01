#!/usr/bin/env bash
# The longest wait of saturating writes while a large shard is snapshotted, split and merged. Needs curl and python3.
#
#   bench/scripts/split.sh [path of the binary]        KEYS=10,000,000
set -euo pipefail
. "$(dirname "$0")/lib/nodes.sh"
need python3

start_cluster --shards 1
load=("$binary" -q bench --protocol redis --endpoint "$(redis 1)" --keys "${KEYS:-10,000,000}" --value-size 64)
# Reads make it load the keys first.
"${load[@]}" --reads 1 --time 1s >/dev/null

# Runs a function under the load.
measure() {
    "${load[@]}" --reads 0 --time 10m -o json >"$work/report" &
    local writers=$! began=$SECONDS
    pids+=("$writers")
    sleep 1
    "$@" >/dev/null
    local took_s=$((SECONDS - began - 1))
    sleep 1
    kill -INT "$writers"
    wait "$writers" || true
    python3 -c '
import json, sys
report = json.load(sys.stdin)
rate, ms = report["all"]["per_second"], {it["quantile"]: it["us"] / 1_000 for it in report["all"]["quantiles"]}
print(f"{sys.argv[1]}: {rate:.0f} writes/s, p99 {ms[0.99]:.0f} ms, longest {max(ms.values()):.0f} ms", *report["failures"])
' "$* ($took_s s)" <"$work/report"
}
shard() { "$binary" -q --timeout 30s shard "$@"; }
snapshots_taken() { curl -sf "http://$(http "$1")/metrics" | awk '$1 == "steadfast_shard_snapshots_taken_total{shard=\"1\"}" { print $2 }'; }
# Takes a snapshot at a node. Under load that takes longer than a request may wait.
snapshot() {
    local before
    before=$(snapshots_taken "$1")
    [[ $before ]]
    shard snapshot 1 --endpoint "http://$(http "$1")" 2>/dev/null && return
    until ((before < $(snapshots_taken "$1"))); do sleep 0.5; done
}
# A split keeps all replicas busy at once, and here they share the cores.
snapshot_all_replicas() {
    local node snapshots=()
    for node in 1 2 3; do
        snapshot "$node" &
        snapshots+=("$!")
    done
    for node in "${snapshots[@]}"; do wait "$node"; done
}
# Loading the keys may have begun some.
snapshot_all_replicas >/dev/null
measure snapshot 1
measure snapshot_all_replicas
measure shard split 1 --yes --wait
measure shard merge 2 3 --yes --wait
