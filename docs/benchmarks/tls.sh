#!/usr/bin/env bash
# What TLS and a user's login cost: two clusters, one open and one with both, are asked by turns over 64 kept
# connections. Then, under load, the second one's CA is replaced and each of its nodes restarted. Needs wrk, curl,
# openssl and python3.
#
#   docs/benchmarks/tls.sh [path of the binary]        ROUNDS=5
set -euo pipefail
binary=$(realpath "${1:-target/release/steadfast}")
. "$(dirname "$0")/nodes.sh"
need wrk curl openssl python3 "$binary"
cd "$work"

# Nodes 1 to 3 are open, 4 to 6 are not.
http() { echo "127.0.0.1:$((25300 + $1))"; }
peer() { echo "127.0.0.1:$((25400 + $1))"; }
start_locked() {
    STEADFAST_TOKEN_FILE=token STEADFAST_TLS_CERT=node.pem STEADFAST_TLS_CA=ca.pem start_node "$1" "$(http "$1")" "$(peer "$1")"
    until curl -sf -o /dev/null --cacert ca.pem "https://$(http "$1")/livez"; do sleep 0.1; done
}
admin() { "$binary" -q --ca ca.pem --token-file token --endpoint "$(http 4),$(http 5),$(http 6)" "$@"; }
# Nobody reads half a file.
put_in_place() { install -m 600 "$1" new && mv new "$2"; }

"$binary" certs 127.0.0.1 &>/dev/null
put_in_place certs/ca.pem ca.pem
put_in_place certs/127.0.0.1.pem node.pem
head -c 32 /dev/urandom | base64 >token
for node in 1 2 3; do start_node "$node" "$(http $node)" "$(peer $node)"; done
for node in 4 5 6; do start_locked "$node"; done
await_nodes "$(http 1)" "$(http 2)" "$(http 3)"
"$binary" -q cluster init --endpoint "$(http 1)" --node "$(peer 1)" --node "$(peer 2)" --node "$(peer 3)" >/dev/null
admin cluster init --node "$(peer 4)" --node "$(peer 5)" --node "$(peer 6)" >/dev/null
admin role set app --write app/ >/dev/null
admin user set app --role app >/dev/null
token=$(admin token create app bench)
seq -f "{\"key\": \"app/%g\", \"value\": \"$(printf %0256d 0)\"}" 500 >keys.ndjson
"$binary" -q import keys.ndjson --endpoint "$(http 1)" >/dev/null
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
    wrk -t1 -c64 -d12s --timeout 10s -s load.lua -H "Authorization: Bearer $token" "$2" -- "$1" |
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
kill "${pids[@]:0:3}"

# Clients write and read back, on a new connection now and then. They go to the next node only where none comes about.
python3 - "$token" "$(http 4)" "$(http 5)" "$(http 6)" <<'PY' &
import collections, http.client, itertools, os, ssl, sys, threading
login, outcomes = {"Authorization": "Bearer " + sys.argv[1]}, []

def client(number):
    nodes, values = itertools.cycle(sys.argv[2:]), itertools.count()
    while not os.path.exists("done"):
        connection = http.client.HTTPSConnection(next(nodes), context=ssl.create_default_context(cafile="ca.pem"))
        try:
            for _ in range(20):
                value = b"%d" % next(values)
                for method, body in ("PUT", value), ("GET", None):
                    connection.request(method, f"/v1/kv/app/{number}", body, login)
                    answer = connection.getresponse()
                    is_right = answer.read() == value or body
                    outcomes.append("right" if answer.status < 300 and is_right else f"{method} {answer.status}")
        except ConnectionRefusedError:
            pass
        except OSError as error:
            outcomes.append(type(error).__name__)

clients = [threading.Thread(target=client, args=[number]) for number in range(4)]
for it in clients: it.start()
for it in clients: it.join()
print("while the CA was replaced and each node restarted:", dict(collections.Counter(outcomes)))
PY
load=$!
pids+=("$load")
"$binary" certs 127.0.0.1 --new-ca &>/dev/null
put_in_place certs/ca.pem ca.pem && sleep 11
put_in_place certs/127.0.0.1.pem node.pem && sleep 11
openssl x509 -in certs/ca.pem >first && put_in_place first ca.pem && sleep 11
for node in 4 5 6; do
    kill "${pids[node - 1]}"
    wait "${pids[node - 1]}"
    start_locked "$node"
    admin cluster wait --for healthy >/dev/null
done
touch done
wait "$load"
