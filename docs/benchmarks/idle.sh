#!/usr/bin/env bash
# What three idle nodes take of one core, together.
#
#   docs/benchmarks/idle.sh [path of the binary]        SHARDS=48
set -euo pipefail
binary=$(realpath "${1:-target/release/steadfast}")
. "$(dirname "$0")/nodes.sh"
need curl "$binary"

for node in 1 2 3; do
    start_node $node 127.0.0.1:1131$node 127.0.0.1:1141$node
    await_nodes 127.0.0.1:1131$node
done
export STEADFAST_ENDPOINTS=http://127.0.0.1:11311
"$binary" -q cluster init --shards "${SHARDS:-48}" --node={127.0.0.1:11411,127.0.0.1:11412,127.0.0.1:11413} >/dev/null
# Until leaders are where they belong.
sleep 15
ticks() { for pid in "${pids[@]}"; do cat "/proc/$pid/stat"; done | awk '{ sum += $14 + $15 } END { print sum }'; }
before=$(ticks)
sleep 10
awk -v ticks=$(($(ticks) - before)) -v hz="$(getconf CLK_TCK)" 'BEGIN { printf "%.1f %% of a core\n", 10 * ticks / hz }'
