#!/usr/bin/env bash
# Writes per second of three nodes over links as they are, before, during and after:
#
#   bench/scripts/links.sh slow [path of the binary]     one follower takes RATE bytes a second, 700000
#   bench/scripts/links.sh far [path of the binary]      ROUND_TRIP milliseconds between all nodes, 100
#
# Each phase takes TIME_S seconds, 10.
# Each node has a network namespace, whose link passes through a program that delays and throttles it. Needs root,
# vde_switch and wirefilter (Debian: vde-switch, vde-wirefilter), wrk, curl and python3.
set -euo pipefail
scenario=${1:?slow or far}
shift
rate=${RATE:-700000}
round_trip=${ROUND_TRIP:-100}
seconds=${TIME_S:-10}
binary=$(realpath "${1:-target/release/steadfast}")
for tool in "$binary" curl ip vde_switch wirefilter wrk python3; do
    command -v "$tool" >/dev/null || { echo "$tool is missing: see the head of $0" >&2; exit 2; }
done
work=$(mktemp -d)
pids=()

hub=steadfast-hub
space() { echo "steadfast-$1"; }
clean() {
    # After a failure, some processes have ended, and some namespaces were never made.
    kill "${pids[@]}" 2>/dev/null || true
    wait
    rm -rf "$work"
    for name in $hub $(space 1) $(space 2) $(space 3); do ip netns delete "$name" 2>/dev/null || true; done
}
trap clean EXIT

# --- node -- link -- bridge of its own -- wire -- bridge of all --------------------------------
in_hub() { ip netns exec $hub "$@"; }
ip netns add $hub
in_hub ip link add bridge up type bridge
for node in 1 2 3; do
    ip netns add "$(space $node)"
    ip -n "$(space $node)" link set lo up
    ip -n $hub link add "link$node" up type veth peer name eth0 netns "$(space $node)"
    ip -n "$(space $node)" address add "10.77.0.$node/24" dev eth0
    ip -n "$(space $node)" link set eth0 up
    in_hub ip link add "own$node" up type bridge
    for tap in near far; do in_hub ip tuntap add "$tap$node" mode tap; in_hub ip link set "$tap$node" up; done
    in_hub ip link set "link$node" master "own$node"
    in_hub ip link set "near$node" master "own$node"
    in_hub ip link set "far$node" master bridge
    in_hub vde_switch --daemon --hub --tap "near$node" --sock "$work/switch$node" --pidfile "$work/switch$node.pid" \
        </dev/null >"$work/switch$node.log" 2>&1
    until [ -s "$work/switch$node.pid" ]; do sleep 0.1; done
    pids+=("$(cat "$work/switch$node.pid")")
    mkfifo "$work/idle$node"
    sleep infinity >"$work/idle$node" & # wirefilter ends with its standard input
    pids+=($!)
    in_hub wirefilter --vde-plug "$work/switch$node:tap://far$node" --mgmt "$work/wire$node" \
        <"$work/idle$node" >"$work/wire$node.log" 2>&1 &
    pids+=($!)
done
wire() { # node, what to set: "delay 50" takes milliseconds a way
    python3 - "$work/wire$1" "$2" <<'PY'
import socket, sys
wire = socket.socket(socket.AF_UNIX)
wire.connect(sys.argv[1])
wire.settimeout(2)
wire.recv(4096)
wire.sendall(sys.argv[2].encode() + b"\n")
answer = wire.recv(4096).decode()
assert "1000" in answer, answer
PY
}

# --- the nodes ---------------------------------------------------------------------------------
# The launcher of tests/drivers reaches only nodes on its own loopback.
http() { echo "10.77.0.$1:7301"; }
peer() { echo "10.77.0.$1:7401"; }
at() { local node=$1; shift; ip netns exec "$(space "$node")" "$@"; }
STEADFAST_ENDPOINTS=http://$(http 1)
export STEADFAST_ENDPOINTS STEADFAST_LOG_MEMORY_BYTES_MAX=8MiB
for node in 1 2 3; do
    ip netns exec "$(space $node)" "$binary" start --insecure --data "$work/$node" --http "$(http $node)" --peer "$(peer $node)" \
        2>"$work/$node.log" &
    pids+=($!)
done
for node in 1 2 3; do until at 1 curl -sf -o /dev/null "http://$(http $node)/livez"; do sleep 0.1; done; done
at 1 "$binary" -q cluster init --shards 1 --node "$(peer 1)" --node "$(peer 2)" --node "$(peer 3)" >/dev/null
at 1 "$binary" -q cluster wait --for healthy >/dev/null
at 1 "$binary" -q placement pause >/dev/null
# A node that has only just connected is not given a shard to lead.
until [ "$(at 1 "$binary" -o raw shard show 1)" = 1 ]; do
    at 1 "$binary" -q shard transfer-leader 1 --to 1 >/dev/null 2>&1 || sleep 1
done

cat >"$work/put.lua" <<'LUA'
local value = string.rep("x", 16384)
request = function() return wrk.format("PUT", "/v1/kv/k" .. math.random(2000), nil, value) end
LUA
run() { # what goes on
    at 1 wrk -t1 -c16 -d"${seconds}s" --latency -s "$work/put.lua" "http://$(http 1)" | awk -v what="$1" '
        $1 == "50%" { p50 = $2 } $1 == "99%" { p99 = $2 }
        /requests in/ { all = $1; time = $4 + 0 } /Non-2xx/ { refused = $NF }
        END { printf "%-7s %6.0f writes/s, p50 %s, p99 %s, %d refused\n", what, (all - refused) / time, p50, p99, refused }'
}

run before
case $scenario in
slow)
    wire 3 "chanbufsize 65536"
    wire 3 "bandwidth $rate"
    run during
    run during
    wire 3 "bandwidth 0"
    ;;
far)
    for node in 1 2 3; do wire $node "delay $((round_trip / 4))"; done
    at 1 curl -s -o /dev/null -w 'there and back: %{time_connect} s\n' "http://$(http 2)/livez"
    run during
    run during
    for node in 1 2 3; do wire $node "delay 0"; done
    ;;
esac
run after
grep -h WARN "$work"/[123].log | tail -5 || true
