"""redis-py's cluster client. ../cluster_clients.py says what it must do."""

import os
import sys
from collections.abc import Callable
from typing import Any

from checks import HOST
from redis.cluster import ClusterNode, RedisCluster

seeds = [ClusterNode(HOST, int(port)) for port in os.environ["CLUSTER_PORTS"].split()]
redis = RedisCluster(startup_nodes=seeds, decode_responses=True)


def say(kind: str, *words: object) -> None:
    """Writes the line at once, because subscribers have threads of their own."""
    os.write(sys.stdout.fileno(), f"{kind}: {' '.join(map(str, words))}\n".encode())


def hear(message: dict[str, str]) -> None:
    say("message", message["data"])


def pipeline(*keys: str) -> list[int]:
    pipe = redis.pipeline()
    for key in keys:
        pipe.incr(key)
    return pipe.execute()


def subscribe(channel: str) -> None:
    subscriber = redis.pubsub()
    subscriber.ssubscribe(**{channel: hear})
    subscriber.run_in_thread(sleep_time=1, daemon=True, sharded_pubsub=True)


def watch(channel: str) -> None:
    for master in redis.get_primaries():
        subscriber = redis.get_redis_connection(master).pubsub()
        subscriber.subscribe(**{channel: hear})
        subscriber.run_in_thread(sleep_time=1, daemon=True)


REQUESTS: dict[str, Callable[..., Any]] = {
    "set": redis.set,
    "get": redis.get,
    "pipeline": pipeline,
    "count": lambda: redis.dbsize(target_nodes=RedisCluster.PRIMARIES),
    "keys": lambda: redis.keys(target_nodes=RedisCluster.PRIMARIES),
    "scan": lambda: list(redis.scan_iter()),
    "flush": redis.flushall,
    "subscribe": subscribe,
    "publish": redis.spublish,
    "watch": watch,
}

for verb, *words in map(str.split, sys.stdin):
    try:
        reply = REQUESTS[verb](*words)
        say("reply", *(reply if isinstance(reply, list) else [reply]))
    except Exception as error:
        say("error", repr(error))
