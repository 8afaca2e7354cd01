# Sourced by the scripts: a folder for the run, and the nodes that it starts, all gone when the run ends.
# The first argument names the binary. A run listens on the 40 loopback ports from BASE_PORT.

binary=$(realpath "${1:-target/release/steadfast}")
lib=$(realpath "$(dirname "${BASH_SOURCE[0]}")")
export BASE_PORT=${BASE_PORT:-11300} PYTHONDONTWRITEBYTECODE=1
work=$(mktemp -d)
# The processes of the nodes, by number, and all others.
nodes=() pids=()
stop() {
    kill "${nodes[@]}" "${pids[@]}" 2>/dev/null || true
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
need curl "$binary"

# The addresses of a node. node.py has the same.
http() { echo "127.0.0.1:$((BASE_PORT + $1))"; }
peer() { echo "127.0.0.1:$((BASE_PORT + 10 + $1))"; }
redis() { echo "127.0.0.1:$((BASE_PORT + 20 + $1))"; }

# Waits until curl succeeds with the remaining arguments. Fails if the process with this id ends first.
await() {
    until curl -sf -o /dev/null "${@:2}"; do
        kill -0 "$1" 2>/dev/null || { tail -n 5 "$work"/*.log >&2; exit 1; }
        sleep 0.1
    done
}

# Starts a node, without waiting for it.
spawn_node() {
    "$binary" start --data "$work/$1" --http "$(http "$1")" --peer "$(peer "$1")" --redis "$(redis "$1")" 2>>"$work/$1.log" &
    nodes[$1]=$!
}

# Starts these nodes, and waits until they answer.
start_nodes() {
    local node
    for node in "$@"; do spawn_node "$node"; done
    for node in "$@"; do await "${nodes[node]}" "http://$(http "$node")/livez"; done
}

# Stops a node gracefully, and fails unless it exits with 0.
stop_node() {
    kill "${nodes[$1]}"
    wait "${nodes[$1]}" || { echo "node $1 ended with $?" >&2; exit 1; }
    unset "nodes[$1]"
}

# Starts nodes 1 to 3, bootstraps their cluster with these flags, and points the command line at it.
start_cluster() {
    start_nodes 1 2 3
    export STEADFAST_ENDPOINTS=http://$(http 1),http://$(http 2),http://$(http 3)
    "$binary" -q cluster init --node={"$(peer 1)","$(peer 2)","$(peer 3)"} "$@" >/dev/null
    await_healthy
}
await_healthy() { "$binary" -q cluster wait --for healthy >/dev/null; }
