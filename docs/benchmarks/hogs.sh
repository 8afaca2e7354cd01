#!/usr/bin/env bash
# What an ordinary Redis client feels while others ask for far too much at the same node. Needs curl and python3.
#
#   docs/benchmarks/hogs.sh [path of the binary]
set -euo pipefail
binary=$(realpath "${1:-target/release/steadfast}")
. "$(dirname "$0")/nodes.sh"
need curl python3 "$binary"

start_cluster --shards 1

python3 - <<'PY'
import concurrent.futures, socket, time

def connect():
    return socket.create_connection(("127.0.0.1", 11511)).makefile("rwb")

def send(server, *words):
    words = [str(word).encode() for word in words]
    server.write(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words))
    server.flush()

def ask(server, *words):
    """Returns the first line of the answer."""
    send(server, *words)
    return server.readline().decode().strip()

def once(*words):
    return lambda: ask(connect(), *words)

def await_keys():
    waiting = [connect() for _ in range(48)]
    for client, server in enumerate(waiting):
        send(server, "BLPOP", *(f"q{client}.{key}" for key in range(1_024)), 0)
    # Longer than a node takes to look at all of them once more.
    time.sleep(12)
    began = time.monotonic()
    ask(connect(), "RPUSH", "q47.1023", "job")
    answer = waiting[-1].readline().decode().strip()
    return f"{answer}, {(time.monotonic() - began) * 1_000:.0f} ms after its push"

def never_read():
    subscriber, publisher = connect(), connect()
    ask(subscriber, "SUBSCRIBE", "news")
    return [ask(publisher, "PUBLISH", "news", "x" * 100_000) for _ in range(1_000)][-1]

HOGS = {
    "nobody": lambda: time.sleep(2),
    "SRANDMEMBER -1000000": once("SRANDMEMBER", "set", -1_000_000),
    "SUNION of 500,000 members": once("SUNION", "set", "set"),
    "an endless script": once("EVAL", "while true do end", 1, "other"),
    "a script that takes all memory": once("EVAL", "local t = {} for i = 1, 1e9 do t[i] = ('x'):rep(1e5) .. i end", 1, "other"),
    "a subscriber that never reads": never_read,
    "49,152 awaited keys": await_keys,
}
server = connect()
for first in range(0, 500_000, 1_000):
    assert ask(server, "SADD", "set", *range(first, first + 1_000)) == ":1000"
with concurrent.futures.ThreadPoolExecutor(1) as pool:
    for name, hog in HOGS.items():
        slowest, running = {"INCR": 0, "EXISTS": 0}, pool.submit(hog)
        while not running.done():
            for command in slowest:
                began = time.monotonic()
                answer = ask(server, command, "counter")
                assert answer.startswith(":"), answer
                slowest[command] = max(slowest[command], (time.monotonic() - began) * 1_000)
        print(f"{name}: slowest write {slowest['INCR']:.0f} ms, read {slowest['EXISTS']:.0f} ms; it got {running.result()}"[:170])
PY
