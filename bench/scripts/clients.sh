#!/usr/bin/env bash
# Ordinary clients of three nodes, directly and behind nginx and HAProxy, while a node is restarted in each round:
# which requests fail, and why, and whether a read ever misses an acknowledged write.
#
#   bench/scripts/clients.sh [path of the binary]        ROUNDS=10 ROUND_S=60 PYTHON=python3
#
# Python's requests, httpx and aiohttp, fetch in Node.js and in a page, and Java's client. Needs nginx, haproxy,
# chromium, node, java, curl, and a Python with these three libraries. The balancers have the settings of
# docs/operate/load-balancers.md, without TLS. WAYS and CLIENTS choose among the ways and the clients.
set -euo pipefail
. "$(dirname "$0")/lib/nodes.sh"
cd "$(dirname "$0")"
rounds=${ROUNDS:-10} round_s=${ROUND_S:-60} python=${PYTHON:-python3}
ways=${WAYS:-direct nginx haproxy} libraries=${CLIENTS:-requests httpx aiohttp node java page}
need nginx haproxy node java "$python"
[[ $libraries != *page* ]] || need chromium
"$python" -c 'import requests, httpx, aiohttp'

nginx=$(http 30) haproxy=$(http 31)
direct=("http://$(http 1)" "http://$(http 2)" "http://$(http 3)")
start_cluster

# --- the balancers, each of which serves the page, too ----------------------------------------
settings() { # of the manual, from this line to the end of its block, without TLS
    sed -n "/^$1/,/^\`\`\`/{ /^\`\`\`/!p }" ../../docs/operate/load-balancers.md |
        sed -E '/^ *(proxy_)?ssl_/d; s/ (ssl|verifyhost) .*//; s/ ssl;/;/; s/https:/http:/' |
        sed "s/db1.example:7301/$(http 1)/; s/db2.example:7301/$(http 2)/; s/db3.example:7301/$(http 3)/"
}
{ echo '<!doctype html><title>load</title><script>'; cat clients/load.js; echo '</script>'; } >"$work/page.html"
cat >"$work/nginx.conf" <<END
daemon off; master_process off; pid $work/nginx.pid; error_log stderr; events {}
http {
    access_log off;
    $(for part in client_body proxy fastcgi uwsgi scgi; do echo "${part}_temp_path $work/nginx-$part;"; done)
    $(settings "upstream steadfast" | sed "s|listen 7301;|listen $nginx; location = /page.html { root $work; }|")
}
END
cat >"$work/haproxy.cfg" <<END
$(settings defaults | sed "s|bind :7301|bind $haproxy|")
    http-request return status 200 content-type text/html file $work/page.html if { path /page.html }
END
nginx -e stderr -c "$work/nginx.conf" 2>"$work/nginx.log" &
pids+=($!)
await $! "http://$nginx/readyz"
haproxy -db -f "$work/haproxy.cfg" >"$work/haproxy.log" 2>&1 &
pids+=($!)
await $! "http://$haproxy/readyz"

# --- the clients ------------------------------------------------------------------------------
until=$(($(date +%s) + rounds * round_s))
mkdir "$work/clients"
clients=()
run() { # name, command
    timeout $((until + 60 - $(date +%s))) "${@:2}" >"$work/clients/$1" 2>"$work/$1.log" &
    clients+=($!)
    pids+=($!)
}
browser=(chromium --headless --disable-gpu --disable-quic --no-first-run --disable-background-networking
    --disable-component-update --disable-sync --enable-logging=stderr)
((EUID != 0)) || browser+=(--no-sandbox)
# Tells what a page writes to its console, and ends the browser with it.
listen='"$@" 2>&1 | { sed -nu "s/.*CONSOLE[^\"]*\"\(.*\)\", source: .*/\1/p; /\"sent\t/q"; kill 0; }'
for way in $ways; do
    case $way in
    direct) asked=("${direct[@]}") ;;
    nginx) asked=("http://$nginx") ;;
    haproxy) asked=("http://$haproxy") ;;
    esac
    for library in $libraries; do
        name=$library-$way
        case $library in
        node) run "$name" node clients/load.js "$name" $until "${asked[@]}" ;;
        java) run "$name" java clients/Load.java "$name" $until "${asked[@]}" ;;
        # A page reaches the node or balancer that it came from.
        page) [ "$way" = direct ] || run "$name" bash -c "$listen" page "${browser[@]}" \
            --user-data-dir="$work/$name" "${asked[0]}/page.html?$name,$until" ;;
        *) run "$name" "$python" clients/load.py "$library" "$name" $until "${asked[@]}" ;;
        esac
    done
done

# --- one node after the other is restarted ----------------------------------------------------
say() { echo "$(date +%s%3N) $*" >>"$work/nodes"; }
began=$(date +%s)
for ((round = 0; round < rounds; round++)); do
    until ((began + round_s * round + round_s / 3 <= $(date +%s))); do sleep 0.1; done
    node=$((round % 3 + 1))
    say $node stopping
    stop_node $node
    say $node down
    start_nodes $node
    say $node starting
    await "${nodes[node]}" "http://$(http $node)/readyz"
    say $node ready
    await_healthy
done
wait "${clients[@]}" || true
"$python" clients/report.py "$work" "${direct[@]}"
