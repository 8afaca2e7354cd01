#!/usr/bin/env bash
# The slowest write to another shard beside each of the most expensive commands. Needs curl and python3.
#
#   docs/benchmarks/stalls.sh [path of the binary]
set -euo pipefail
binary=$(realpath "${1:-target/release/steadfast}")
. "$(dirname "$0")/nodes.sh"
need curl python3 "$binary"

start_cluster --shards 6

python3 - <<'PY'
import concurrent.futures, http.client, socket, time

ITEMS = 600_000

def connect():
    server = socket.create_connection(("127.0.0.1", 11511))
    server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return server.makefile("rwb")

def encode(*words):
    words = [str(word).encode() for word in words]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)

def ask(server, request, replies=1):
    """Returns the first line of the last reply."""
    server.write(request)
    server.flush()
    return [server.readline().decode().strip() for _ in range(replies)][-1]

def shard_of(key):
    connection = http.client.HTTPConnection("127.0.0.1", HTTP_PORT)
    connection.request("GET", f"/v1/kv/{key}")
    return connection.getresponse().getheader("Steadfast-Shard")

def load(*start, item):
    for first in range(0, ITEMS, 5_000):
        words = [word for number in range(first, first + 5_000) for word in item(number)]
        assert ask(loader, encode(*start, *words))[0] in ":+"

HTTP_PORT = 11311
loader, writer = connect(), connect()
others = {shard_of(f"k{number}"): f"k{number}" for number in range(50)}
del others[shard_of("t")]
load("ZADD", "{t}z", item=lambda number: (number, f"m{number}"))
load("SADD", "{t}s", item=lambda number: (number,))
load("RPUSH", "{t}l", item=lambda number: (number * 7_919 % 1_000,))
load("MSET", item=lambda number: (f"{{t}}page:{number}", "v"))
ask(loader, encode("COPY", "{t}z", "{t}z2"))
SCRIPT = "local t = {} for i = 1, 1e9 do t[i] = ('x'):rep(1e5) .. i end"
COMMANDS = {
    "nothing": (encode("BLPOP", "{t}none", 2), 1),
    "ZUNIONSTORE": (encode("ZUNIONSTORE", "{t}to", 1, "{t}z"), 1),
    "ZRANGESTORE": (encode("ZRANGESTORE", "{t}to", "{t}z", 0, -1), 1),
    "SUNIONSTORE": (encode("SUNIONSTORE", "{t}to", "{t}s"), 1),
    "SORT STORE": (encode("SORT", "{t}l", "STORE", "{t}to"), 1),
    "LREM": (encode("LREM", "{t}l", 0, 7), 1),
    "ZREMRANGEBYSCORE, half": (encode("ZREMRANGEBYSCORE", "{t}z2", ITEMS // 2, "inf"), 1),
    "ZREMRANGEBYSCORE, all but 10": (encode("ZREMRANGEBYSCORE", "{t}z", 10, "inf"), 1),
    "1,000 SETBIT in 1 MiB": (encode("SETBIT", "{t}bits", 8_000_000, 1) * 1_000, 1_000),
    "a script that takes all memory": (encode("EVAL", SCRIPT, 1, "{t}z"), 1),
    "FLUSHDB": (encode("FLUSHDB"), 1),
}
with concurrent.futures.ThreadPoolExecutor(1) as pool:
    for name, request in COMMANDS.items():
        def timed():
            began = time.monotonic()
            return ask(loader, *request), time.monotonic() - began
        running, slowest, end = pool.submit(timed), 0.0, None
        # Followers finish later, and memory is freed later still.
        while end is None or time.monotonic() < end:
            for key in others.values():
                began = time.monotonic()
                assert ask(writer, encode("SET", key, 1)) == "+OK"
                slowest = max(slowest, time.monotonic() - began)
            end = end or (time.monotonic() + 1 if running.done() else None)
        reply, took = running.result()
        print(f"{name}: {took * 1_000:.0f} ms; slowest other write {slowest * 1_000:.0f} ms; it got {reply}"[:150])
PY
