"""Reads all that a server holds by ordinary commands, so that no code of ours judges whether two are equal."""

import time
from collections.abc import Callable
from typing import Any

from launcher import WAIT_S
from resp import Client, Refusal, RefusedError

Contents = dict[tuple[int, str], object]


def fields(flat: list[Any]) -> dict[Any, Any]:
    return dict(zip(flat[::2], flat[1::2]))


def read_stream(client: Client, key: str) -> object:
    groups = []
    for group in map(fields, client.ask("XINFO", "GROUPS", key)):
        pending = [(entry, consumer) for entry, consumer, *_ in client.ask("XPENDING", key, group["name"], "-", "+", 1 << 20)]
        groups.append((group["name"], group["last-delivered-id"], pending))
    return client.ask("XRANGE", key, "-", "+"), fields(client.ask("XINFO", "STREAM", key))["last-generated-id"], sorted(groups)


def read_value(client: Client, key: str) -> object:
    match client.ask("TYPE", key):
        case "string":
            value = client.ask("GET", key) or ""
            # The header of a HyperLogLog caches its count.
            return value[16:] if value.startswith("HYLL") else value
        case "list":
            return client.ask("LRANGE", key, 0, -1)
        case "set":
            return sorted(client.ask("SMEMBERS", key))
        case "zset":
            return {member: float(score) for member, score in fields(client.ask("ZRANGE", key, 0, -1, "WITHSCORES")).items()}
        case "hash":
            values = fields(client.ask("HGETALL", key))
            [times] = client.pipeline([["HPEXPIRETIME", key, "FIELDS", len(values), *values]])
            return values, {} if isinstance(times, Refusal) else {name: at for name, at in zip(values, times) if at > 0}
        case "stream":
            return read_stream(client, key)
        case other:
            return other


def contents(*ports: int) -> Contents:
    """The keys of all these servers together, each with its value and deadline."""
    found: Contents = {}
    for port in ports:
        with Client(port) as client:
            # A copy serves only clients that accept stale data. A Redis outside a cluster refuses the command.
            client.pipeline([["READONLY"]])
            # With a watched key, reads still go to the leaders. A node of a cluster may not have its slot.
            client.pipeline([["WATCH", "unused"]])
            for db in range(16):
                if client.pipeline([["SELECT", db]]) == ["OK"]:
                    found |= {(db, key): (read_value(client, key), client.ask("PEXPIRETIME", key)) for key in client.ask("KEYS", "*")}
    return found


def read_while_changing(read: Callable[[], Contents]) -> Contents:
    """Reads again if a key was removed or replaced between two of the commands that read it."""
    deadline = time.monotonic() + WAIT_S / 2
    while True:
        try:
            return read()
        except RefusedError as error:
            if deadline < time.monotonic() or not any(it in str(error) for it in ("NOGROUP", "WRONGTYPE", "no such key")):
                raise


def await_equal(expected: Callable[[], Contents], found: Callable[[], Contents]) -> int:
    """Waits for as long as what is found keeps changing. Returns the number of keys."""
    before = None
    while True:
        one, other = expected(), read_while_changing(found)
        if other != before:
            before, deadline = other, time.monotonic() + WAIT_S / 2
        differing = [key for key in one.keys() | other.keys() if one.get(key) != other.get(key)]
        if not differing:
            return len(one)
        shown = "".join(f"\n{key}\n  expected {one.get(key)!r:.600}\n  found    {other.get(key)!r:.600}" for key in differing[:5])
        assert time.monotonic() < deadline, f"{len(differing)} of {len(one)} keys differ:{shown}"
        time.sleep(0.5)


def ask_copy(port: int, *words: object) -> Any:
    """Returns the reply to a read at a cluster that follows another store."""
    with Client(port) as client:
        return client.pipeline([["READONLY"], words])[1]
