#!/usr/bin/env bash
# What writers feel when a node comes back that has missed minutes of full load. Needs curl and python3.
#
#   bench/scripts/away.sh [path of the binary]        TIME_S=600 PROBE_S=20
set -euo pipefail
. "$(dirname "$0")/lib/nodes.sh"
need python3
time_s=${TIME_S:-600} probe_s=${PROBE_S:-20}

start_cluster
stop_node 3
STEADFAST_ENDPOINTS=http://$(http 1),http://$(http 2) \
    "$binary" -q bench --reads 0 --keys 1,000,000 --time $((time_s + 7 * probe_s / 2))s >"$work/load" &
pids+=($!)

sleep $((time_s - probe_s))
python3 "$lib/away.py" "while node 3 is away" "$probe_s"
spawn_node 3
python3 "$lib/away.py" "in the $((3 * probe_s)) s after its start" $((3 * probe_s))
# The load says how many of its requests failed.
wait "${pids[0]}" || [[ -s $work/load ]]
cat "$work/load"
