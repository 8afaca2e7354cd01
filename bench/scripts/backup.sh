#!/usr/bin/env bash
# Time and size of a backup and a restore, beside Redis's BGSAVE and start, and the slowest write during the backup.
# Needs curl, redis-server, redis-cli and redis-benchmark.
#
#   bench/scripts/backup.sh [path of the binary]        KEYS=5000000 WRITES=5000
set -euo pipefail
. "$(dirname "$0")/lib/nodes.sh"
need redis-server redis-cli redis-benchmark
keys=${KEYS:-5000000} redis_port=$((BASE_PORT + 30)) our_port=$((BASE_PORT + 21))

# Values are 64 random hexadecimal digits.
awk -v keys="$keys" 'BEGIN {
    for (key = 0; key < keys; key++) {
        printf "SET key:%d ", key
        for (part = 0; part < 8; part++) printf "%08x", int(rand() * 2 ^ 31)
        printf "\r\n"
    }
}' | split --number=r/4 - "$work/commands."
fill() {
    local pipes=()
    for part in "$work"/commands.*; do
        redis-cli -p "$1" --pipe <"$part" >/dev/null &
        pipes+=($!)
    done
    for pipe in "${pipes[@]}"; do wait "$pipe"; done
}
timed() {
    local began=$EPOCHREALTIME
    "${@:2}"
    awk -v what="$1" -v began="$began" -v ended="$EPOCHREALTIME" 'BEGIN { printf "%s: %.1f s\n", what, ended - began }'
}
await_redis() { until [[ $(redis-cli -p $redis_port INFO persistence 2>/dev/null) == *"$1"* ]]; do sleep 0.02; done; }
start_redis() {
    redis-server --bind 127.0.0.1 --port $redis_port --save "" --dir "$work" >/dev/null &
    pids=($!)
    await_redis $'\nloading:0'
}
save_redis() { redis-cli -p $redis_port BGSAVE >/dev/null && await_redis rdb_bgsave_in_progress:0; }
peak() { for pid in "${nodes[@]}"; do cat "/proc/$pid/status"; done | awk '/VmHWM/ && $2 > most { most = $2 } END { print int(most / 1024) }'; }

start_redis
fill $redis_port
timed "Redis BGSAVE" save_redis
kill "${pids[@]}" && wait "${pids[@]}"
timed "Redis start" start_redis
kill "${pids[@]}" && wait "${pids[@]}"

start_cluster
fill $our_port
await_healthy
back_up() { "$binary" backup -f "$work/backup" >/dev/null; }
timed "backup" back_up
du --block-size=MiB "$work/dump.rdb" "$work/backup" | sed "s|$work/||"
redis-benchmark -p $our_port -c 1 -n "${WRITES:-5000}" -r 1000 --csv SET probe:__rand_int__ x >"$work/writes" 2>/dev/null &
pids=($!)
"$binary" backup >/dev/null 2>&1
wait "${pids[@]}"
echo "slowest write during a backup: $(tail -n 1 "$work/writes" | cut -d '"' -f 16) ms; peak memory of a node: $(peak) MiB"

for node in 1 2 3; do stop_node $node; done
rm -r "${work:?}"/{1,2,3}
start_cluster
restore() { [[ $("$binary" -o raw restore "$work/backup") == "$keys" ]]; }
timed "restore" restore
echo "peak memory of a node: $(peak) MiB"
