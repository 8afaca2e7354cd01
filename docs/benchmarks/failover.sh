#!/usr/bin/env bash
# How long nobody can write to a shard after `kill -9` of its leader: the longest time between two acknowledged
# writes, ROUNDS times. Needs curl and python3.
#
#   docs/benchmarks/failover.sh [path of the binary]        ROUNDS=50
set -euo pipefail
binary=${1:-target/release/steadfast}
. "$(dirname "$0")/nodes.sh"
need curl python3 "$binary"

http() { echo "127.0.0.1:$((25300 + $1))"; }
peer() { echo "127.0.0.1:$((25400 + $1))"; }
for node in 1 2 3; do start_node "$node" "$(http $node)" "$(peer $node)"; done
await_nodes "$(http 1)" "$(http 2)" "$(http 3)"
"$binary" -q cluster init --shards 1 --endpoint "http://$(http 1)" \
    --node "$(peer 1)" --node "$(peer 2)" --node "$(peer 3)" >/dev/null

for _ in $(seq 1 "${ROUNDS:-50}"); do
    "$binary" -q cluster wait --for healthy --endpoint "http://$(http 1)" --endpoint "http://$(http 2)" >/dev/null
    sleep 1
    leader=$("$binary" -o raw shard show 1 --endpoint "http://$(http 1)" --endpoint "http://$(http 2)")
    python3 - "${pids[$((leader - 1))]}" "$(http $((leader % 3 + 1)))" <<'PY'
import http.client, os, signal, sys, time
leader, survivor = int(sys.argv[1]), sys.argv[2]
client = http.client.HTTPConnection(survivor, timeout=5)
began = last = time.monotonic()
killed, longest = False, 0
while last - began < 2.5 or not killed:
    client.request("PUT", "/v1/kv/k?timeout=5s", b"x")
    answer = client.getresponse()
    answer.read()
    if answer.status in (200, 201):
        now = time.monotonic()
        longest, last = max(longest, now - last), now
    if not killed and 0.3 < last - began:
        os.kill(leader, signal.SIGKILL)
        killed = True
print(round(1000 * longest))
PY
    wait "${pids[$((leader - 1))]}" 2>/dev/null || true
    start_node "$leader" "$(http "$leader")" "$(peer "$leader")"
    pids[leader - 1]=${pids[-1]}
    unset 'pids[-1]'
done >"$work/gaps" 2> >(grep -v ' Killed ' >&2)
sort -n "$work/gaps" | awk '{ ms[NR] = $1 } END { printf "longest gap of %d: p50 %d ms, worst %d ms\n", NR, ms[int((NR + 1) / 2)], ms[NR] }'
