"""Clients that write in the background."""

import contextlib
import random
import re
import threading
import time
from collections.abc import Callable, Iterator

from launcher import await_condition
from redis_grammar import GRAMMAR, RECENT_GRAMMAR, draw_command
from resp import Client

# What a master rewrites before it sends it on, and what shows a change that is applied twice.
REWRITTEN = """
INCR {t}count | RPUSH {t}log item | APPEND {t}text item | SET {t}brief value PX 150 | PERSIST {t}brief | INCR {t}brief | PEXPIRE key 100
SPOP key | XADD {t}auto MAXLEN ~ 50 * member value | XGROUP CREATE {t}auto group 0 | XREADGROUP GROUP group consumer COUNT 2 STREAMS {t}auto >
XADD {t}auto IDMP p item * a b | ZADD key fraction member | ZUNIONSTORE key 3 key key key
HPEXPIRE key 100 FIELDS 1 field | EVAL redis.call('SADD',KEYS[1],math.random(9),redis.call('TIME')[2]%9) 1 {t}drawn
""".replace("\n", "|").split("|")
RULES = [rule.split() for rule in GRAMMAR + RECENT_GRAMMAR + 3 * REWRITTEN if rule.strip()]
# See exceptions.toml: commands-that-redis-replicates-wrongly.
NEVER_DRAWN = "|".join([
    # Redis runs these by mistake, and we refuse them: a malformed search around a missing key, and an index cut to 32 bits.
    r"GEO.* (BAD|x|-1)( |$)", r"LSET \S+ \d{19}",
    # A write that overflows pads the string, which Redis does not tell its replicas.
    r"BITFIELD .* FAIL",
])
TAGS = 6
ACCOUNTS = [f"account:{number}" for number in range(20)]
BALANCE = 1_000

Draw = Callable[[random.Random], list[list[str]]]


def random_commands(rng: random.Random) -> list[list[str]]:
    """The keys of one draw mostly share a slot, as a Redis Cluster demands."""
    tag, is_spread = rng.randrange(TAGS), rng.random() < 0.2

    def command() -> list[str]:
        words = draw_command(rng, rng.choice(RULES))
        if re.match(NEVER_DRAWN, " ".join(words)):
            return command()
        return [word.replace("{t}", "{%d}" % (rng.randrange(TAGS) if is_spread else tag)) for word in words]

    return [command() for _ in range(10)] + [["MULTI"], command(), command(), ["INCR", "{%d}count" % tag], ["EXEC"]]


def transfer(rng: random.Random) -> list[list[str]]:
    (one, other), amount = rng.sample(ACCOUNTS, 2), str(rng.randrange(1, 50))
    return [["MULTI"], ["DECRBY", one, amount], ["INCRBY", other, amount], ["EXEC"]]


class Writer:
    """Sends each draw to one of the servers that `ports` names. Refusals and lost connections are part of the test."""

    def __init__(self, rng: random.Random, ports: Callable[[], list[int]], draw: Draw):
        self.rng, self.ports, self.draw = random.Random(rng.random()), ports, draw
        self.commands = 0

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Writes before, during and after the `with` block."""
        stopped = threading.Event()
        thread = threading.Thread(target=self.write, args=[stopped])
        thread.start()
        try:
            self.await_progress()
            yield
            self.await_progress()
        finally:
            stopped.set()
            thread.join()

    def await_progress(self) -> None:
        target = self.commands + 600
        await_condition("the writer", lambda: self.commands >= target)

    def write(self, stopped: threading.Event) -> None:
        while not stopped.is_set():
            try:
                with Client(self.rng.choice(self.ports())) as client:
                    for _ in range(5):
                        self.commands += len(client.pipeline(self.draw(self.rng)))
            except OSError:
                pass
            # The cluster must be able to keep up on two cores, even unoptimised.
            time.sleep(0.1)
