"""The keys of a large shard, the steady writes to them, and what a cluster must hold after any number of those."""

import contextlib
import random
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from resp import Client, Command, ask

DAY_S = 86_400
# It is prime, so that its multiples reach every key before they repeat.
STRIDE = 2_654_435_761
FILL_CONNECTIONS = 2
FILL_BATCH_KEYS = 200
FILL_RETRIES = 10
READ_BATCH_KEYS = 1_000
SAMPLE_KEYS = 2_000
# A deadline is kept in the log's time, which may differ a little from the clock.
DEADLINE_ERROR_MAX_S = 5
WRITE_BATCH_KEYS = 20
WRITE_PAUSE_S = 0.01
WRITE_WAIT_MAX_S = 2


def name_of(key: int) -> str:
    return f"k:{key:012}"


def value_of(number: int) -> str:
    """A key is filled with its own number, and overwritten with the negative number of the write."""
    return f"{number:064}"


@dataclass
class Keys:
    count: int
    filled_at_s: int

    def deadline_s(self, key: int) -> int:
        return self.filled_at_s + 30 * DAY_S + key * STRIDE % (10 * DAY_S)

    def key_of_write(self, write: int) -> int:
        return write * STRIDE % self.count

    def fill(self, port: int) -> None:
        def fill_part(part: int) -> None:
            with Client(port) as client:
                for first in range(part * FILL_BATCH_KEYS, self.count, FILL_CONNECTIONS * FILL_BATCH_KEYS):
                    keys = range(first, min(first + FILL_BATCH_KEYS, self.count))
                    commands: list[Command] = [("SET", name_of(it), value_of(it), "EXAT", self.deadline_s(it)) for it in keys]
                    # The fill is not judged, and may be the work of an earlier release.
                    if not any(set(client.pipeline(commands)) == {"OK"} for _ in range(FILL_RETRIES)):
                        require_ok(client, commands)

        with ThreadPoolExecutor(FILL_CONNECTIONS) as pool:
            list(pool.map(fill_part, range(FILL_CONNECTIONS)))

    def last_write_among(self, port: int, writes: range) -> int:
        """Returns the last of these writes that a cluster has, or else the one before them."""
        with Client(port) as client:
            has = (client.ask("GET", name_of(self.key_of_write(it))) == value_of(-it) for it in reversed(writes))
            return next((write for write, is_there in zip(reversed(writes), has) if is_there), writes.start - 1)

    def compare(self, port: int, last_write: int) -> None:
        """Compares all values, and a sample of the deadlines."""
        if (found := ask(port, "DBSIZE")) != self.count:
            sys.exit(f"there are {found} keys, not {self.count}")
        numbers = {self.key_of_write(write): -write for write in range(1, last_write + 1)}
        with Client(port) as client:
            for first in range(0, self.count, READ_BATCH_KEYS):
                keys = range(first, min(first + READ_BATCH_KEYS, self.count))
                for key, value in zip(keys, client.ask("MGET", *map(name_of, keys)), strict=True):
                    if value != value_of(numbers.get(key, key)):
                        sys.exit(f"{name_of(key)} is {value}, not {value_of(numbers.get(key, key))}")
            for key in random.sample(range(self.count), min(SAMPLE_KEYS, self.count)):
                if DEADLINE_ERROR_MAX_S < abs((deadline_s := client.ask("EXPIRETIME", name_of(key))) - self.deadline_s(key)):
                    sys.exit(f"{name_of(key)} expires at {deadline_s}, not at {self.deadline_s(key)}")


def require_ok(client: Client, commands: list[Command]) -> None:
    if refusals := set(client.pipeline(commands)) - {"OK"}:
        raise OSError(f"a write has failed: {refusals}")


class SteadyWrites:
    """Overwrites up to 2,000 scattered keys a second. The writes are numbered from 1, and none is repeated."""

    def __init__(self, keys: Keys):
        self.keys = keys
        self.last_write = 0
        self.longest_wait_s = 0.0

    @contextlib.contextmanager
    def through(self, port: int) -> Iterator[None]:
        """Writes for the length of the block, and fails if a write does, or waits too long."""
        is_over = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            writing = pool.submit(self.write_until, port, is_over)
            try:
                yield
            finally:
                is_over.set()
            writing.result()
        if WRITE_WAIT_MAX_S <= self.longest_wait_s:
            sys.exit(f"a write has waited for {self.longest_wait_s:.1f} s")

    def write_until(self, port: int, is_over: threading.Event) -> None:
        with Client(port) as client:
            while not is_over.wait(WRITE_PAUSE_S):
                writes, began = range(self.last_write + 1, self.last_write + 1 + WRITE_BATCH_KEYS), time.monotonic()
                require_ok(client, [("SET", name_of(self.keys.key_of_write(it)), value_of(-it), "KEEPTTL") for it in writes])
                self.last_write = writes[-1]
                self.longest_wait_s = max(self.longest_wait_s, time.monotonic() - began)
