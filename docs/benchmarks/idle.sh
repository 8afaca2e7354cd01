#!/usr/bin/env bash
# What three idle nodes take of one core, together.
#
#   docs/benchmarks/idle.sh [path of the binary]        SHARDS=48
set -euo pipefail
binary=$(realpath "${1:-target/release/steadfast}")
. "$(dirname "$0")/nodes.sh"
need curl "$binary"

start_cluster --shards "${SHARDS:-48}"
# Until leaders are where they belong.
sleep 15
ticks() { for pid in "${pids[@]}"; do cat "/proc/$pid/stat"; done | awk '{ sum += $14 + $15 } END { print sum }'; }
before=$(ticks)
sleep 10
awk -v ticks=$(($(ticks) - before)) -v hz="$(getconf CLK_TCK)" 'BEGIN { printf "%.1f %% of a core\n", 10 * ticks / hz }'
