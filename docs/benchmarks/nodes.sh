# Sourced by the scripts beside it: a folder for the run, and what it starts, both gone when the run ends.

work=$(mktemp -d)
pids=()
stop() {
    kill "${pids[@]}" 2>/dev/null || true
    wait 2>/dev/null || true
    rm -rf "$work"
}
trap stop EXIT

# Ends the script unless all of these tools are there.
need() {
    for tool in "$@"; do
        command -v "$tool" >/dev/null || { echo "$tool is missing: see the head of $0" >&2; exit 2; }
    done
}

# Starts a node on a folder of its own: name, HTTP address, peer address.
start_node() {
    "$binary" start --data "$work/$1" --http "$2" --peer "$3" 2>"$work/$1.log" &
    pids+=($!)
}

# Waits until a node answers at each of these HTTP addresses.
await_nodes() {
    for address in "$@"; do
        until curl -sf -o /dev/null "http://$address/livez"; do sleep 0.1; done
    done
}

# Starts three nodes, at HTTP ports from 11311 and Redis ports from 11511, and founds their cluster with these flags.
start_cluster() {
    for node in 1 2 3; do
        start_member $node
        await_nodes 127.0.0.1:1131$node
    done
    "$binary" -q cluster init --endpoint 127.0.0.1:11311 --node={127.0.0.1:11411,127.0.0.1:11412,127.0.0.1:11413} "$@" >/dev/null
}

# Starts one of these three.
start_member() {
    STEADFAST_REDIS=127.0.0.1:1151$1 start_node "$1" "127.0.0.1:1131$1" "127.0.0.1:1141$1"
}
