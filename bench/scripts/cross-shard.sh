#!/usr/bin/env bash
# What crossing shards costs: six shards against one, and against another build, measured in turns. Needs
# redis-benchmark, wrk, curl and python3.
#
#   bench/scripts/cross-shard.sh [path of the binary]        OTHER=path ROUNDS=5 REQUESTS=20000 TIME_S=2
#
# OTHER is the build to compare single keys and MGET with; by default the same one, which shows the noise.
set -euo pipefail
. "$(dirname "$0")/lib/nodes.sh"
need python3 redis-benchmark wrk

# Starts three nodes from this number on, as a cluster with so many shards.
start_at() {
    start_nodes "$1" $(($1 + 1)) $(($1 + 2))
    export STEADFAST_ENDPOINTS=http://$(http "$1")
    "$binary" -q cluster init --node={"$(peer "$1")","$(peer $(($1 + 1)))","$(peer $(($1 + 2)))"} --shards "$2" >/dev/null
    await_healthy
}
start_at 1 6
start_at 4 1
binary=$(realpath "${OTHER:-$binary}")
start_at 7 6
python3 "$lib/cross_shard.py" "${ROUNDS:-5}" "${REQUESTS:-20000}" "${TIME_S:-2}" "$work"
