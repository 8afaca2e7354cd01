#!/usr/bin/env bash
# What a change costs in a collection of a million items and in one of a thousand, and how long writes to the large ones
# take while one replica after another writes a snapshot. Needs curl and python3.
#
#   bench/scripts/collections.sh [path of the binary]        ITEMS=1000000 ROUNDS=51
set -euo pipefail
. "$(dirname "$0")/lib/nodes.sh"
need python3

start_cluster --shards 1
python3 "$lib/changes.py" "${ITEMS:-1000000}" "${ROUNDS:-51}"
