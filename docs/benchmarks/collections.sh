#!/usr/bin/env bash
# What a change costs in a collection of a million items and in one of a thousand, and how long writes to the large ones
# take while one replica after another writes a snapshot. Needs curl and python3.
#
#   docs/benchmarks/collections.sh [path of the binary]
set -euo pipefail
binary=$(realpath "${1:-target/release/steadfast}")
. "$(dirname "$0")/nodes.sh"
need curl python3 "$binary"

start_cluster --shards 1

python3 - <<'PY'
import concurrent.futures, itertools, random, socket, statistics, time, urllib.request
server = socket.create_connection(("127.0.0.1", 11511)).makefile("rwb")
# How to add, an item, and how to remove one.
KINDS = {"hash": ("HSET", "{0} value", "HDEL {} {}"), "list": ("RPUSH", "{0}", "LTRIM {} 1 -1"),
         "set": ("SADD", "{0}", "SREM {} {}"), "zset": ("ZADD", "{0} {0}", "ZREM {} {}")}
SMALL, LARGE = 1_000, 1_000_000

def ask(commands):
    began = time.monotonic()
    server.write("".join(it + "\r\n" for it in commands).encode())
    server.flush()
    for command in commands:
        answer = server.readline()
        assert answer[:1] in b":+" and answer not in (b"", b":0\r\n"), (command[:40], answer)
    return time.monotonic() - began

def changes(kind, size, count):
    add, item, remove = KINDS[kind]
    for number in random.choices(range(size), k=count // 2):
        yield remove.format(f"{kind}{size}", number)
        yield f"{add} {kind}{size} {item.format(number)}"

def snapshot(node):
    urllib.request.urlopen(f"http://127.0.0.1:1131{node}/v1/shards/1/snapshot?timeout=30s", b"").read()

for kind, (add, item, _) in KINDS.items():
    for size in SMALL, LARGE:
        for first in range(0, size, SMALL):
            ask([f"{add} {kind}{size} " + " ".join(map(item.format, range(first, first + SMALL)))])
for kind in KINDS:
    # A thousand at a time, so that the changes count and not the round trip.
    rounds = [[ask(list(changes(kind, size, 1_000))) * 1_000 for size in (SMALL, LARGE)] for _ in range(51)]
    small, large = map(statistics.median, zip(*rounds))
    print(f"{kind}: {small:.1f} and {large:.1f} us a change, {large / small:.2f} times")

def latencies(when, go_on):
    """A write is due each 5 ms, and its time counts from then."""
    due, took, kinds = time.monotonic(), [], itertools.cycle(KINDS)
    while go_on(len(took)):
        due += 0.005
        time.sleep(max(0, due - time.monotonic()))
        ask(list(changes(next(kinds), LARGE, 2)))
        took.append((time.monotonic() - due) * 1_000)
    cuts = statistics.quantiles(took, n=100, method="inclusive")
    print(f"{len(took)} writes {when}: p50 {cuts[49]:.1f} ms, p99 {cuts[98]:.1f} ms, slowest {max(took):.1f} ms")

latencies("without snapshots", lambda count: count < 1_000)
with concurrent.futures.ThreadPoolExecutor(1) as pool:
    snapshots = [pool.submit(snapshot, node) for node in (1, 2, 3) * 2]
    latencies("during snapshots", lambda _: not snapshots[-1].done())
    for it in snapshots: it.result()
PY
