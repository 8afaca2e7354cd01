#!/usr/bin/env bash
# What many sessions with a TTL of 10 s take of a core, and how many are lost while their leader is killed again and again
# and then the quorum is gone for a while. Fails if any is. Needs curl and python3.
#
#   bench/scripts/sessions.sh [path of the binary]        SESSIONS=10000 TIME_S=10 KILLS=10 OUTAGE_S=30
set -euo pipefail
. "$(dirname "$0")/lib/nodes.sh"
need python3
sessions=${SESSIONS:-10000} time_s=${TIME_S:-10}

start_cluster
coproc client { exec python3 "$lib/sessions.py" "$sessions"; }
pids+=("$client_PID")
read -r shard <&"${client[0]}"

ticks() { for pid in "${nodes[@]}"; do cat "/proc/$pid/stat"; done | awk '{ sum += $14 + $15 } END { print sum }'; }
before=$(ticks)
sleep "$time_s"
awk -v ticks=$(($(ticks) - before)) -v core=$(($(getconf CLK_TCK) * time_s)) -v sessions="$sessions" \
    'BEGIN { printf "%d sessions, each kept alive every 2 s: %.1f %% of a core on three nodes together\n", sessions, 100 * ticks / core }'

kill_nodes() {
    for node in "$@"; do
        kill -9 "${nodes[node]}"
        wait "${nodes[node]}" 2>/dev/null || true
    done
}
for _ in $(seq 1 "${KILLS:-10}"); do
    leader=$("$binary" -o raw shard show "$shard")
    kill_nodes "$leader"
    sleep 1
    start_nodes "$leader"
    await_healthy
done
# The leader stays, alone.
leader=$("$binary" -o raw shard show "$shard")
others=($((leader % 3 + 1)) $(((leader + 1) % 3 + 1)))
kill_nodes "${others[@]}"
sleep "${OUTAGE_S:-30}"
start_nodes "${others[@]}"
await_healthy
sleep $((3 * time_s / 2))
alive=$("$binary" -o raw session list | wc -l)
echo "$alive of $sessions are alive after ${KILLS:-10} kills of their leader and ${OUTAGE_S:-30} s without a quorum"
((alive == sessions))
