#!/usr/bin/env bash
# The slowest write to another shard beside each of the most expensive commands. Needs curl and python3.
#
#   docs/benchmarks/stalls.sh [path of the binary]
set -euo pipefail
binary=$(realpath "${1:-target/release/steadfast}")
. "$(dirname "$0")/nodes.sh"
need curl python3 "$binary"

start_cluster --shards 6

python3 "$(dirname "$0")/stalls.py"
