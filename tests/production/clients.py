"""The applications, on real libraries. They have the timeouts and retries of "Connect an application", and otherwise the defaults.

  clients.py SETTINGS            runs all applications until SIGTERM
  clients.py SETTINGS ADDRESS    runs one client that stays with the node at this address
  clients.py SETTINGS open       opens the bank and the counters
  clients.py SETTINGS read       reads them a last time

Each appends lines of JSON to a file of its own in the folder `records`, with times in ns of the monotonic clock:
the events of a history as `steadfast jepsen check` reads them, `wait` for a long time without success, `held` for a
lock, and `wrong` for a value that nobody has written or that has vanished.
"""

import contextlib
import itertools
import json
import os
import random
import signal
import ssl
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any, Protocol

import pymemcache
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

SETTINGS = json.loads(Path(sys.argv[1]).read_text())
HOST, USER, TOKEN = "127.0.0.1", "web", SETTINGS["token"]
TIMEOUT_S, LOCK_TTL_S, NOTED_WAIT_S = 5, 3, 1
OPTIONS: dict[str, Any] = {"username": USER, "password": TOKEN, "ssl": True, "ssl_ca_certs": SETTINGS["ca"], "socket_connect_timeout": 1,
                           "socket_timeout": TIMEOUT_S, "retry": Retry(NoBackoff(), 0), "decode_responses": True}
COUNTERS = [f"shop:count:{number}" for number in range(8)]
ACCOUNTS = [f"shop:account:{number}" for number in range(6)]
# Nobody reads these during the year, so only their namespace keeps them from being evicted.
RECEIPTS = {f"shop:receipt:{number}": str(number) for number in range(10_000)}
REFUSALS = ("NOTAPPLIED", "LOADING", "CLUSTERDOWN")
ERRORS = (OSError, HTTPException, redis.RedisError, redis.exceptions.RedisClusterException, pymemcache.MemcacheError)

stopped = threading.Event()
records = open(Path(SETTINGS["records"], f"{os.getpid()}.jsonl"), "ab", buffering=0)
numbers = itertools.count(os.getpid() << 32)


def record(**fields: object) -> None:
    records.write(json.dumps({"time": time.monotonic_ns(), **fields}).encode() + b"\n")


class RefusedError(OSError):
    """An HTTP status by which the write was certainly not applied."""


def was_refused(error: Exception) -> bool:
    """By the table of "Retries" in the manual. In doubt, the outcome is unknown."""
    if isinstance(error, redis.WatchError):
        return "Watched variable changed" in str(error)
    is_refusal = isinstance(error, RefusedError | redis.ReadOnlyError | redis.exceptions.TryAgainError | redis.OutOfMemoryError)
    return is_refusal or str(error).startswith(REFUSALS) or " connecting to " in str(error)


@contextlib.contextmanager
def operation(function: str, key: str, **arguments: object) -> Iterator[dict[str, object]]:
    """Records an operation of the history. The block fills in its answer."""
    event: dict[str, object] = {"process": next(numbers), "f": function, "key": key}
    answer: dict[str, object] = {}
    record(type="invoke", **event, **arguments)
    try:
        yield answer
    except ERRORS as error:
        record(type="fail" if was_refused(error) else "info", error=repr(error)[:200], **event)
        raise
    record(type="ok", **event, **answer)


def repeat(name: str, pause_s: float, step: Callable[[str], None], keys: list[str]) -> None:
    """Takes steps until the process is stopped. It stays with a key until it succeeds, so no other shard hides an outage."""
    while not stopped.wait(pause_s):
        key, since, last_error = random.choice(keys), time.monotonic_ns(), None
        while not stopped.is_set():
            try:
                step(key)
                break
            except ERRORS as error:
                last_error = repr(error)[:200]
                stopped.wait(0.1)
        if time.monotonic_ns() - since > NOTED_WAIT_S * 1e9:
            record(wait=name, since=since, error=last_error)


class Counters(Protocol):
    def incr(self, key: str, /) -> Any: ...
    def get(self, key: str, /) -> Any: ...


def count(name: str, connect: Callable[[], Counters]) -> None:
    client: Counters | None = None

    def step(key: str) -> None:
        nonlocal client
        client = client or connect()
        with operation("increment", key) as answer:
            answer["value"] = int(client.incr(key) or 0)
        other = random.choice(COUNTERS)
        with operation("count", other) as answer:
            answer["value"] = int(client.get(other) or 0)

    repeat(name, 0.1, step, COUNTERS)


class Http:
    def __init__(self) -> None:
        self.connection = HTTPSConnection(HOST, SETTINGS["http"], timeout=TIMEOUT_S + 1, context=ssl.create_default_context(cafile=SETTINGS["ca"]))

    def send(self, method: str, path: str, body: str | None = None) -> bytes:
        try:
            self.connection.request(method, path, body, {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"})
            response = self.connection.getresponse()
            content = response.read()
        except ERRORS:
            self.connection.close()
            raise
        if response.status != 200:
            raise (OSError if response.status in (500, 502, 504) else RefusedError)(f"{response.status} {content!r}")
        return content

    def incr(self, key: str) -> Any:
        return json.loads(self.send("POST", f"/v1/incr/{key}", "{}"))["value"]

    def get(self, key: str) -> bytes:
        return self.send("GET", f"/v1/kv/{key}")


class Memcached:
    def __init__(self) -> None:
        context = ssl.create_default_context(cafile=SETTINGS["ca"])
        self.client = pymemcache.Client((HOST, SETTINGS["memcached"]), connect_timeout=1, timeout=TIMEOUT_S, tls_context=context)

    def logged_in(self) -> Any:
        # The library reconnects by itself, and knows no logins.
        if self.client.sock is None:
            self.client.set("login", f"{USER} {TOKEN}", noreply=False)
        return self.client

    def incr(self, key: str) -> Any:
        return self.logged_in().incr(key, 1)

    def get(self, key: str) -> Any:
        return self.logged_in().get(key)


def plain() -> Any:
    return redis.Redis(HOST, SETTINGS["redis"], **OPTIONS)


def by_sentinel() -> Any:
    return redis.Sentinel([(name, 7801) for name in SETTINGS["names"]], sentinel_kwargs=OPTIONS, **OPTIONS).master_for("mymaster")


def by_cluster() -> Any:
    return redis.RedisCluster(startup_nodes=[redis.cluster.ClusterNode(name, 7601) for name in SETTINGS["names"]], **OPTIONS)


def account(number: int, value: str, **more: int) -> dict[str, int]:
    """An account's value is its balance, and the transfer that has left it."""
    balance, by = map(int, value.split())
    return {"account": number, "balance": balance, "by": by, "revision": 0, **more}


def read_bank(client: Any) -> list[dict[str, int]]:
    with operation("balances", "bank") as answer:
        answer["accounts"] = accounts = [account(number, it) for number, it in enumerate(client.mget(ACCOUNTS)) if it]
    return accounts


def transfer(name: str, client: Any) -> None:
    def step(_: str) -> None:
        with client.pipeline() as transaction:
            pair = random.sample(range(len(ACCOUNTS)), 2)
            transaction.watch(*(ACCOUNTS[it] for it in pair))
            before = read_bank(transaction)
            by, amount = next(numbers), random.randint(0, before[pair[0]]["balance"])
            values = {it: f"{before[it]['balance'] + change} {by}" for it, change in zip(pair, (-amount, amount))}
            transaction.multi()
            for number, value in values.items():
                transaction.set(ACCOUNTS[number], value)
            with operation("transfer", "bank", value=by, accounts=[account(it, values[it], replaces=before[it]["by"]) for it in pair]):
                transaction.execute()

    repeat(name, 0.2, step, ["bank"])


def hold_locks(name: str, client: Any) -> None:
    def step(key: str) -> None:
        lock, asked = client.lock(key, timeout=LOCK_TTL_S), time.monotonic_ns()
        if lock.acquire(blocking=False):
            since = time.monotonic_ns()
            stopped.wait(0.1)
            record(held=key, since=since, until=min(time.monotonic_ns(), asked + LOCK_TTL_S * 10**9))
            try:
                lock.release()
            except redis.exceptions.LockNotOwnedError:
                if time.monotonic_ns() - asked < (LOCK_TTL_S - 1) * 1e9:
                    record(wrong=f"{key} has vanished before its time")

    repeat(name, 0.1, step, ["shop:lock"])


def use_cache(name: str, client: Any) -> None:
    """Reads pages, and stores those that it misses. Each page begins with its key."""
    def step(_: str) -> None:
        keys = [f"page:{int(10 ** random.uniform(0, 7))}" for _ in range(50)]
        with client.pipeline(transaction=False) as pipeline:
            for key, page in zip(keys, client.mget(keys)):
                if page is None:
                    pipeline.set(key, f"{key} ".ljust(200, "x"))
                elif not page.startswith(f"{key} "):
                    record(wrong=f"{key} has the value {page:.40}")
            pipeline.execute()

    repeat(name, 0.1, step, ["pages"])


def open_shop() -> None:
    client, by = plain(), next(numbers)
    client.mset(dict.fromkeys(COUNTERS, 0) | RECEIPTS)
    with operation("transfer", "bank", value=by, accounts=[account(it, f"100 {by}", replaces=0) for it in range(len(ACCOUNTS))]):
        client.mset(dict.fromkeys(ACCOUNTS, f"100 {by}"))


def read_shop() -> None:
    client = plain()
    read_bank(client)
    if client.mget(RECEIPTS) != list(RECEIPTS.values()):
        record(wrong="receipts are missing or have changed")
    if not client.lock("shop:lock", timeout=1).acquire(blocking_timeout=2 * LOCK_TTL_S):
        record(wrong="the lock is stuck")
    for key in COUNTERS:
        with operation("count", key) as answer:
            answer["value"] = int(client.get(key) or 0)


def exit_with_error(failure: threading.ExceptHookArgs) -> None:
    traceback.print_exception(failure.exc_value)
    os._exit(1)


def run(*applications: tuple[Any, ...]) -> None:
    signal.signal(signal.SIGTERM, lambda *_: stopped.set())
    threading.excepthook = exit_with_error
    threads = [threading.Thread(target=function, args=arguments) for function, *arguments in applications]
    for thread in threads:
        thread.start()
    print("running", flush=True)
    for thread in threads:
        thread.join()


match sys.argv[2:]:
    case ["open"]:
        open_shop()
    case ["read"]:
        read_shop()
    case [address]:
        run((count, address, lambda: redis.Redis(address, 7501, **OPTIONS)))
    case _:
        run((count, "redis-py through the balancer", plain), (count, "redis-py through Sentinel", by_sentinel),
            (count, "redis-py for clusters", by_cluster), (count, "pymemcache through the balancer", Memcached),
            (count, "HTTP through the balancer", Http), (use_cache, "the cache through the balancer", plain()),
            (transfer, "transfers through the balancer", plain()), (transfer, "transfers through Sentinel", by_sentinel()),
            (hold_locks, "locks through the balancer", plain()), (hold_locks, "locks through Sentinel", by_sentinel()))
