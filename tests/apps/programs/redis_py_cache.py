"""redis-py's client-side cache. The writes come through another node."""

import os

from checks import HOST, PORT, eventually, expect, run
from redis import Redis
from redis.cache import CacheConfig

reader = Redis(HOST, PORT, protocol=3, cache_config=CacheConfig())
writer = Redis(HOST, int(os.environ["OTHER_PORT"]))


def hit():
    writer.set("hit", "one")
    # A read that reaches the server returns a new object.
    eventually(lambda: reader.get("hit") is reader.get("hit"), True)
    expect(reader.get("hit"), b"one")


def writes_invalidate():
    for n in range(20):
        writer.hset("user", "visits", n)
        eventually(lambda: reader.hgetall("user"), {b"visits": b"%d" % n})


def creation_invalidates():
    expect(reader.get("new"), None)
    writer.set("new", "one")
    eventually(lambda: reader.get("new"), b"one")


def expiry_invalidates():
    writer.set("brief", "one", ex=2)
    expect(reader.get("brief"), b"one")
    eventually(lambda: reader.get("brief"), None)


def flush_invalidates():
    writer.set("flushed", "one")
    expect(reader.get("flushed"), b"one")
    writer.flushall()
    eventually(lambda: reader.get("flushed"), None)


run(hit, writes_invalidate, creation_invalidates, expiry_invalidates, flush_invalidates)
