#!/usr/bin/env bash
# What clients feel while a node joins a cluster that is full of keys, and then leaves it again. Prints how long
# each took and how many bytes moved, and the p50 and p99 of writes and reads before, meanwhile and after.
#
#   bench/scripts/move.sh [path of the binary]        KEYS=1000000 CONNECTIONS=16 TIME_S=15
#
# Needs wrk, curl and python3. Everything runs on this machine, the load generator too, so read the
# numbers as ratios of one run.
set -euo pipefail
keys=${KEYS:-1000000}
connections=${CONNECTIONS:-16}
time_s=${TIME_S:-15}
. "$(dirname "$0")/lib/nodes.sh"
need wrk python3

start_cluster
start_nodes 4

python3 - "$keys" >"$work/keys.ndjson" <<'PY'
import json, sys
count, value = int(sys.argv[1]), "x" * 256
print(json.dumps({"export": {"format": 1, "cluster": "", "version": "", "at_ms": 0}}))
for number in range(count):
    print(json.dumps({"key": f"k{number}", "value": value}))
print(json.dumps({"end": {"keys": count}}))
PY
started=$SECONDS
"$binary" -q import "$work/keys.ndjson" >/dev/null
echo "$keys keys of 256 bytes, loaded in $((SECONDS - started)) s"

cat >"$work/load.lua" <<LUA
local value = string.rep("x", 256)
local last = $keys - 1
request = function()
  local key = "/v1/kv/k" .. math.random(0, last)
  if math.random() < 0.5 then return wrk.format("GET", key) end
  return wrk.format("PUT", key, nil, value)
end
LUA
# One line a second: "requests/s p50 p99" in milliseconds.
load() {
    while true; do
        wrk -t1 -c"$connections" -d1s --latency -s "$work/load.lua" "http://$(http 1)" | awk '
            function ms(text) {
                if (text ~ /us$/) return text / 1000
                if (text ~ /ms$/) return text + 0
                return text * 1000
            }
            $1 == "50%" { p50 = ms($2) } $1 == "99%" { p99 = ms($2) } $1 == "Requests/sec:" { rate = $2 }
            /Non-2xx/ { bad = $NF }
            END { print rate, p50, p99, bad + 0 }'
    done >"$work/seconds"
}
load &
pids+=($!)

# Prints the medians of what the load saw since the line that is given, and how many requests were refused.
since() {
    tail -n "+$(($1 + 1))" "$work/seconds" | sort -n -k3 | awk -v what="$2" '
        { rate[NR] = $1; p50[NR] = $2; p99[NR] = $3; bad += $4 }
        END { printf "%-28s %3d s  p50 %6.1f ms  p99 %6.1f ms, at most %6.1f ms  %d not answered with 2xx\n", \
              what, NR, p50[int((NR + 1) / 2)], p99[int((NR + 1) / 2)], p99[NR], bad }'
}
lines() { wc -l <"$work/seconds"; }
sleep "$time_s"
since $((time_s / 5)) "before"
step() { # what, command ...
    local what=$1 at moved
    shift
    at=$(lines)
    moved=$("$binary" "$@" --yes --wait 2>/dev/null)
    since "$at" "$what"
    echo "    $moved"
}
step "while n4 joins" node add "$(peer 4)"
"$binary" node list
at=$(lines)
sleep "$time_s"
since "$at" "after"
step "while n4 leaves" node remove 4
at=$(lines)
sleep "$time_s"
since "$at" "after"
