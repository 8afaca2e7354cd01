#!/usr/bin/env bash
# What three idle nodes take of one core, together.
#
#   bench/scripts/idle.sh [path of the binary]        SHARDS=48 TIME_S=10
set -euo pipefail
. "$(dirname "$0")/lib/nodes.sh"
time_s=${TIME_S:-10}

start_cluster --shards "${SHARDS:-48}"
# Until leaders are where they belong.
sleep $((3 * time_s / 2))
ticks() { for pid in "${nodes[@]}"; do cat "/proc/$pid/stat"; done | awk '{ sum += $14 + $15 } END { print sum }'; }
before=$(ticks)
sleep "$time_s"
awk -v ticks=$(($(ticks) - before)) -v core=$(($(getconf CLK_TCK) * time_s)) 'BEGIN { printf "%.1f %% of a core\n", 100 * ticks / core }'
