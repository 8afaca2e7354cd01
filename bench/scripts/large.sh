#!/usr/bin/env bash
# What small writes feel beside a large value that is written to their shard ten times a minute, and whether the nodes
# stay within memory_limit. Needs curl and python3.
#
#   bench/scripts/large.sh [path of the binary]        TIME_S=300 VALUE_MIB=32 INTERVAL_S=6 CLIENTS=4 LIMIT_MIB=1024
set -euo pipefail
. "$(dirname "$0")/lib/nodes.sh"
need python3
limit_mib=${LIMIT_MIB:-1024}

export STEADFAST_MEMORY_LIMIT=${limit_mib}MiB
start_cluster --shards 1
python3 "$lib/large.py" "${TIME_S:-300}" "${VALUE_MIB:-32}" "${INTERVAL_S:-6}" "${CLIENTS:-4}"
over=0
for node in 1 2 3; do
    peak_mib=$(awk '/VmHWM/ { print int($2 / 1024) }' "/proc/${nodes[node]}/status")
    echo "node $node: peak $peak_mib of $limit_mib MiB"
    ((peak_mib < limit_mib)) || over=1
done
exit $over
