"""Increments new keys until its input ends: singly, in pipelines and in transactions. Appends each key and its result to `calls`."""

import itertools
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import redis
from checks import HOST, PORT, append

# The library resends after a closed connection. It would also do so after its own timeout, which no server can prevent.
client = redis.Redis(HOST, PORT, socket_timeout=None)
has_ended = threading.Event()


def increment(way, keys):
    if way == "single":
        client.incr(*keys)
        return
    pipeline = client.pipeline(transaction=way == "transaction")
    for key in keys:
        pipeline.incr(key)
    pipeline.execute()


def count(way):
    for call in itertools.takewhile(lambda _: not has_ended.is_set(), itertools.count()):
        keys = [f"count:{way}:{call}:{i}" for i in range(1 if way == "single" else 3)]
        try:
            increment(way, keys)
            result = "ok"
        except redis.RedisError as error:
            print(f"{keys[0]}: {error}", flush=True)
            result = type(error).__name__
            time.sleep(0.1)
        for key in keys:
            append("calls", f"{key} {result}")


with ThreadPoolExecutor() as pool:
    counters = pool.map(count, ["single", "pipeline", "transaction"])
    sys.stdin.read()
    has_ended.set()
    # This raises what has ended a thread.
    list(counters)
