#!/usr/bin/env bash
# Whether nodes stay within memory_limit: 500 clients write values of 10 bytes to 1 MiB as fast as they can, by HTTP and
# the Redis protocol. After a third of the time one node is killed, and an empty one takes its place. Needs curl.
#
#   bench/scripts/memory.sh [path of the binary]        TIME_S=1800 LIMIT_MIB=1024 CONNECTIONS=50
set -euo pipefail
. "$(dirname "$0")/lib/nodes.sh"
time_s=${TIME_S:-1800} limit_mib=${LIMIT_MIB:-1024}

cli() { "$binary" -q --endpoint "$(http 1)" "$@"; }
over=0
report() {
    local peak_mib parts
    peak_mib=$(awk '/VmHWM/ { print int($2 / 1024) }' "/proc/${nodes[$1]}/status")
    parts=$(curl -sf "http://$(http "$1")/metrics" | awk -F'[" ]' '/^steadfast_memory_bytes/ { printf " %s %d", $2, $4 / 2^20 }')
    echo "node $1: peak $peak_mib of $limit_mib MiB; now$parts"
    ((peak_mib < limit_mib)) || over=1
}

export STEADFAST_MEMORY_LIMIT=${limit_mib}MiB
start_cluster --eviction s3-fifo
start_nodes 4

loads=()
for protocol in http redis; do
    for size in 10 1KiB 16KiB 128KiB 1MiB; do
        # Loads with as many keys would draw the same ones.
        "$binary" bench --protocol $protocol --endpoint "$($protocol 1)" --endpoint "$($protocol 2)" --reads 0 --connections "${CONNECTIONS:-50}" \
            --keys $((900000000 + 1000003 * ${#loads[@]})) --value-size $size --time "${time_s}s" &>"$work/$protocol-$size.load" &
        loads+=($!)
    done
done
pids+=("${loads[@]}")

sleep $((time_s / 3))
for load in "${loads[@]}"; do kill -0 "$load" || { cat "$work"/*.load; exit 1; }; done
report 3
disown "${nodes[3]}" && kill -9 "${nodes[3]}"
unset 'nodes[3]'
sleep $((time_s < 60 ? time_s / 6 : 10))
began=$SECONDS
# It is refused while the log waits for a snapshot.
until cli node replace 3 --with "$(peer 4)" --yes --wait >/dev/null; do ((SECONDS < time_s + 30)); sleep 1; done
echo "node 4 has replaced node 3 after $((SECONDS - began)) s"
# Requests fail when a node is killed: each load says how many.
wait "${loads[@]}" || true
for node in 1 2 4; do report $node; done
(cd "$work" && tail -n 30 ./*.load)
cli cache status
exit $over
