#!/usr/bin/env bash
# How long nobody can write to a shard after `kill -9` of its leader: the longest time between two acknowledged
# writes, ROUNDS times. Needs curl and python3.
#
#   bench/scripts/failover.sh [path of the binary]        ROUNDS=50
set -euo pipefail
. "$(dirname "$0")/lib/nodes.sh"
need python3

start_cluster --shards 1
for _ in $(seq 1 "${ROUNDS:-50}"); do
    await_healthy
    sleep 1
    leader=$("$binary" -o raw shard show 1)
    python3 "$lib/failover.py" "${nodes[leader]}" $((leader % 3 + 1))
    wait "${nodes[leader]}" 2>/dev/null || true
    start_nodes "$leader"
done >"$work/gaps" 2> >(grep -v ' Killed ' >&2)
sort -n "$work/gaps" | awk '{ ms[NR] = $1 } END { printf "longest gap of %d: p50 %d ms, worst %d ms\n", NR, ms[int((NR + 1) / 2)], ms[NR] }'
