#!/usr/bin/env bash
# The slowest write to another shard beside each of the most expensive commands. Needs curl and python3.
#
#   bench/scripts/stalls.sh [path of the binary]        ITEMS=600000 CLIENTS=48 TIME_S=2
set -euo pipefail
. "$(dirname "$0")/lib/nodes.sh"
need python3

start_cluster --shards 6
python3 "$lib/stalls.py" "${ITEMS:-600000}" "${CLIENTS:-48}" "${TIME_S:-2}"
