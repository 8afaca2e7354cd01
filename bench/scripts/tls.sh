#!/usr/bin/env bash
# What TLS and a user's login cost: two clusters, one open and one with both, are asked by turns over 64 kept
# connections. Then, under load, the second one's CA is replaced and each of its nodes restarted. Needs wrk, curl,
# openssl and python3.
#
#   bench/scripts/tls.sh [path of the binary]        ROUNDS=5 TIME_S=12 RELOAD_S=11
set -euo pipefail
. "$(dirname "$0")/lib/nodes.sh"
need wrk openssl python3
# Longer than nodes take to notice a new file.
reload_s=${RELOAD_S:-11}
cd "$work"

# Nodes 1 to 3 are open, 4 to 6 are not.
start_locked() {
    STEADFAST_TOKEN_FILE=token STEADFAST_TLS_CERT=node.pem STEADFAST_TLS_CA=ca.pem spawn_node "$1"
    await "${nodes[$1]}" --cacert ca.pem "https://$(http "$1")/livez"
}
admin() { "$binary" -q --ca ca.pem --token-file token --endpoint "$(http 4),$(http 5),$(http 6)" "$@"; }
# Nobody reads half a file.
put_in_place() { install -m 600 "$1" new && mv new "$2"; }

"$binary" certs 127.0.0.1 &>/dev/null
put_in_place certs/ca.pem ca.pem
put_in_place certs/127.0.0.1.pem node.pem
head -c 32 /dev/urandom | base64 >token
start_cluster
for node in 4 5 6; do start_locked "$node"; done
admin cluster init --node "$(peer 4)" --node "$(peer 5)" --node "$(peer 6)" >/dev/null
admin role set app --write app/ >/dev/null
admin user set app --role app >/dev/null
token=$(admin token create app bench)
seq -f "{\"key\": \"app/%g\", \"value\": \"$(printf %0256d 0)\"}" 500 >keys.ndjson
"$binary" -q import keys.ndjson >/dev/null
admin import keys.ndjson >/dev/null

cat >load.lua <<'LUA'
local requests = {}
function init(arguments)
    local body = arguments[1] == "PUT" and string.rep("x", 256) or nil
    for key = 1, 500 do requests[key] = wrk.format(arguments[1], "/v1/kv/app/" .. key, nil, body) end
end
function request() return requests[math.random(#requests)] end
LUA
# Long enough that the 64 handshakes at its start count little.
rate() {
    wrk -t1 -c64 -d"${TIME_S:-12}s" --timeout 10s -s load.lua -H "Authorization: Bearer $token" "$2" -- "$1" |
        awk '/Non-2xx|Socket errors/ { print >"/dev/stderr"; exit 1 } /Requests\/sec/ { print $2 }'
}
for method in PUT GET; do
    for _ in $(seq 1 "${ROUNDS:-5}"); do
        open=$(rate $method "http://$(http 1)")
        locked=$(rate $method "https://$(http 4)")
        awk "BEGIN { print $locked / $open, $open, $locked }"
    done | sort -n | awk -v method=$method '{ line[NR] = $0 } END { split(line[int((NR + 1) / 2)], it)
        printf "%s: %.2f times open (%.2f to %.2f); %d and %d requests/s\n", method, it[1], line[1], line[NR], it[3], it[2] }'
done
kill "${nodes[@]:1:3}"

python3 "$lib/tls.py" "$token" "$(http 4)" "$(http 5)" "$(http 6)" &
load=$!
pids+=("$load")
"$binary" certs 127.0.0.1 --new-ca &>/dev/null
put_in_place certs/ca.pem ca.pem && sleep "$reload_s"
put_in_place certs/127.0.0.1.pem node.pem && sleep "$reload_s"
openssl x509 -in certs/ca.pem >first && put_in_place first ca.pem && sleep "$reload_s"
for node in 4 5 6; do
    stop_node "$node"
    start_locked "$node"
    admin cluster wait --for healthy >/dev/null
done
touch done
wait "$load"
