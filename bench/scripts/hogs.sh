#!/usr/bin/env bash
# What an ordinary Redis client feels while others ask for far too much at the same node. Needs curl and python3.
#
#   bench/scripts/hogs.sh [path of the binary]        ITEMS=500000 CLIENTS=48 TIME_S=12
set -euo pipefail
. "$(dirname "$0")/lib/nodes.sh"
need python3

start_cluster --shards 1
# Keys are awaited for longer than a node takes to look at all of them once more.
python3 "$lib/hogs.py" "${ITEMS:-500000}" "${CLIENTS:-48}" "${TIME_S:-12}"
