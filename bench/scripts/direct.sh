#!/usr/bin/env bash
# What writes across shards cost a cluster with more nodes than replicas, and its other writers. Needs redis-benchmark
# and curl.
#
#   bench/scripts/direct.sh [path of the binary]        NODES=9 SHARDS=48 REQUESTS=5000 ROUNDS=3
set -euo pipefail
. "$(dirname "$0")/lib/nodes.sh"
need redis-benchmark
mapfile -t numbers < <(seq "${NODES:-9}")
requests=${REQUESTS:-5000} key=k:__rand_int__

start_nodes "${numbers[@]}"
export STEADFAST_ENDPOINTS=http://$(http 1)
members=()
for node in "${numbers[@]}"; do members+=("--node=$(peer "$node")"); done
"$binary" -q --timeout 30s cluster init "${members[@]}" --shards "${SHARDS:-48}" >/dev/null
await_healthy

# Prints the sum of a metric over all nodes and shards.
total() {
    for node in "${numbers[@]}"; do curl -sf "http://$(http "$node")/metrics"; done |
        awk -v name="^steadfast_$1[{ ]" '$0 ~ name { sum += $NF } END { print sum + 0 }'
}
# Takes a node, the numbers of clients and of requests, and a command. Prints its rate.
rate() { redis-benchmark -p $((BASE_PORT + 20 + $1)) -c "$2" -n "$3" -r 100000 --csv "${@:4}" 2>/dev/null | tail -n 1 | cut -d '"' -f 4; }

count_entries() {
    local entries direct per_second
    entries=$(total shard_proposals_total) direct=$(total cross_shard_direct_commits_total)
    per_second=$(rate 1 "$1" "$2" MSET $key value $key value)
    entries=$(($(total shard_proposals_total) - entries)) direct=$(($(total cross_shard_direct_commits_total) - direct))
    awk -v c="$1" -v n="$2" -v r="$per_second" -v e=$entries -v d=$direct \
        'BEGIN { printf "MSET, %d clients: %.0f/s, %.2f entries each, %.0f %% direct\n", c, r, e / n, 100 * d / n }'
}
# Prints the rate of 8 single-key writers, beside 8 clients of another node that repeat a command.
beside() {
    redis-benchmark -p $((BASE_PORT + 22)) -c 8 -l -r 100000 -q "$@" >/dev/null 2>&1 &
    pids=($!)
    rate 1 8 $((requests / 2)) SET $key value
    kill "${pids[@]}"
}

for _ in $(seq "${ROUNDS:-3}"); do
    count_entries 1 $((requests / 10))
    count_entries 64 "$requests"
    echo "SET, 8 clients: $(rate 1 8 $((requests / 2)) SET $key value)/s alone, $(beside SET $key value)/s beside SET," \
        "$(beside MSET $key value $key value)/s beside MSET"
done
