"""Redis Cluster clients with their defaults, which stay connected while leaders move, shards change or a master dies.

Each program reads a request from each line of its input, and prints `reply: WORDS` or `error: REASON`.

  set KEY VALUE, get KEY
  pipeline KEY ...         increments the keys in one pipeline, and replies with their values
  count, keys, scan, flush DBSIZE, KEYS, SCAN and FLUSHALL, for the whole cluster
  subscribe CHANNEL        prints `message: TEXT` for each message of this shard channel from now on
  publish CHANNEL TEXT     sends such a message
  watch CHANNEL            subscribes at every master, as keyspace notifications need it
"""

import contextlib
import itertools
import queue
import re
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import leaders
import references
from catalog import App, Workspace, spaced
from launcher import Cluster, Server, await_condition
from resp import ask

CLIENTS = {app.name: app for app in [
    App("lettuce", "maven", "lettuce-core", "java-spring-boot serve lettuce"),
    App("jedis", "maven", "jedis", "java-spring-boot serve jedis"),
    App("spring-lettuce", "maven", "spring-data-redis", "java-spring-boot serve-template lettuce"),
    App("spring-jedis", "maven", "spring-data-redis", "java-spring-boot serve-template jedis"),
    App("redisson", "maven", "redisson", "java-redisson serve"),
    App("go-redis", "go", "github.com/redis/go-redis/v9", "go-redis serve"),
    App("rueidis", "go", "github.com/redis/rueidis", "rueidis serve"),
    App("ioredis", "npm", "ioredis", "node ioredis_cluster.js"),
    App("node-redis", "npm", "redis", "node node_redis_cluster.js"),
    App("redis-py", "pip", "redis", "python redis_py_cluster.py"),
]}
# The requests for which a library has no call in cluster mode.
LACKS = {"jedis": "watch", "spring-lettuce": "subscribe watch", "spring-jedis": "pipeline scan subscribe watch", "redisson": "keys"}
# By default Redisson reads from replicas, which may lag as in Redis.
LAG_S = {"redisson": 2}

KEYS = 40
# Longer than any library's timeout.
REPLY_S = 90
MESSAGE_S = 5
# The rounds go on until so many shards have been split, and as many merged.
RESHARDS = 5
ROUNDS_MIN = 3
MOVES_S_MAX = 300
# Redis's default of 15 s would make it too easy to fare no worse.
NODE_TIMEOUT_MS = 3000
DOWN_S = 15
RETURNED_S = 10
LOAD_PAUSE_S = 0.1
# How much longer a client may stall than on Redis, because its own timers decide when it tries again.
STALL_SLACK_S = 1
SETTLE_S = 30
MEASURE_S = 10


class Failure(Exception):
    """An error of a client, or a wrong reply."""


class Client(Workspace):
    """A running program."""

    def __init__(self, app: App, folder: Path, ports: list[int]):
        super().__init__(app, folder / app.name, CLUSTER_PORTS=spaced(ports))
        self.name, self.lacks = app.name, LACKS.get(app.name, "").split()
        self.process = self.start("serve", app.program, subprocess.PIPE)
        self.replies: queue.Queue[tuple[str, str]] = queue.Queue()
        self.messages: list[str] = []
        threading.Thread(target=self.read, daemon=True).start()

    def read(self) -> None:
        assert self.process.stdout
        for line in self.process.stdout:
            kind, _, text = line.decode().strip().partition(":")
            if kind == "message":
                self.messages.append(text.strip())
            elif kind in ("reply", "error"):
                self.replies.put((kind, text))
        self.replies.put(("error", " the program has ended"))

    def ask(self, verb: str, *words: object) -> list[str]:
        assert self.process.stdin
        try:
            self.process.stdin.write(f"{' '.join(map(str, [verb, *words]))}\n".encode())
            kind, text = self.replies.get(timeout=REPLY_S)
        except BrokenPipeError:
            kind, text = "error", " the program has ended"
        except queue.Empty:
            self.process.kill()
            kind, text = "error", f" no reply in {REPLY_S} s"
        if kind == "error":
            raise Failure(f"{verb}:{text:.300}")
        return text.split()

    def expect(self, wanted: list[str], verb: str, *words: object) -> None:
        def read() -> list[str]:
            # As in Redis, a scan may repeat a key.
            return list(set(self.ask(verb))) if verb == "scan" else self.ask(verb, *words)

        if verb not in self.lacks:
            expect(verb, read, wanted, 0 if verb == "pipeline" else LAG_S.get(self.name, 0))


def expect(what: str, read: Callable[[], list[str]], wanted: list[str], patience_s: float) -> None:
    deadline = time.monotonic() + patience_s
    while Counter(got := read()) != Counter(wanted):
        if time.monotonic() >= deadline:
            missing, extra = Counter(wanted) - Counter(got), Counter(got) - Counter(wanted)
            raise Failure(f"{what}: lacks {missing.total()} {list(missing)[:3]}, and has {extra.total()} too many {list(extra)[:3]}")
        time.sleep(0.05)


@contextlib.contextmanager
def connected(apps: list[App], folder: Path, ports: list[int]) -> Iterator[list[Client]]:
    """Starts the clients in turn, and has each read the slot map."""
    with contextlib.ExitStack() as stack:
        clients = []
        for app in apps:
            clients.append(stack.enter_context(Client(app, folder, ports)))
            clients[-1].ask("set", app.name, "connected")
        yield clients


def check_all_keys(client: Client, prefix: str) -> None:
    """Flushes, fills and counts the cluster. No other client may write meanwhile."""
    keys = [f"{prefix}:{i}" for i in range(KEYS)]
    client.ask("flush")
    client.expect(["0"], "count")
    client.expect(["1"] * KEYS, "pipeline", *keys)
    client.expect(["2"] * KEYS, "pipeline", *keys)
    for key in keys if "pipeline" in client.lacks else keys[:10]:
        client.ask("set", key, key)
        client.expect([key], "get", key)
    client.expect([str(KEYS)], "count")
    client.expect(keys, "keys")
    client.expect(keys, "scan")


def check_messages(client: Client, prefix: str) -> None:
    """Each message and each notification must arrive once."""
    texts = [f"{prefix}:{i}" for i in range(10)]
    for verb, send in [("subscribe", lambda text: client.ask("publish", client.name, f"subscribe:{text}")),
                       ("watch", lambda text: client.ask("set", f"watch:{text}", 1))]:
        if verb not in client.lacks:
            for text in texts:
                send(text)
            expect(verb, lambda: [it for it in client.messages if it.startswith(f"{verb}:{prefix}:")],
                   [f"{verb}:{text}" for text in texts], MESSAGE_S)


def failures_of(check: Callable[[Client, str], None], client: Client, prefix: str) -> list[str]:
    try:
        check(client, f"{client.name}:{prefix}")
        return []
    except Failure as failure:
        return [f"{client.name}, {prefix}: {failure}"]


def masters(port: int) -> list[tuple[int, int, int]]:
    """Returns the first slot, the last slot and the master's port of each range."""
    return sorted((first, last, master[1]) for first, last, master, *_ in ask(port, "CLUSTER", "SLOTS"))


def await_groups(cluster: Cluster) -> None:
    """A new cluster takes a moment to record its node groups."""
    count = max(1, min(len(cluster.ids) // 3, len(cluster.ids) if cluster.shards == "auto" else int(cluster.shards)))
    await_condition(f"{count} node groups", lambda: all(
        len({master for *_, master in masters(port)}) == count for port in cluster.all_ports("redis-cluster")))


def report(heads: list[str], rows: Sequence[Sequence[object]], failures: list[str]) -> bool:
    for cells in [heads, ["---"] * len(heads), *rows]:
        print("|", " | ".join(map(str, cells)), "|")
    print("", *(f"FAILED: {it}" for it in failures), sep="\n", flush=True)
    return not failures


def move_leaders(cluster: Cluster, apps: list[App], folder: Path) -> bool:
    """The clients take turns at the checks, so each one's map grows old while the others work."""
    ports = cluster.all_ports("redis-cluster")
    slot_map = masters(ports[0])
    ask(ports[0], "CONFIG", "SET", "notify-keyspace-events", "E$")
    failures: dict[str, list[str]] = {app.name: [] for app in apps}
    with connected(apps, folder, ports) as clients:
        for client in clients:
            for verb, channel in [("subscribe", client.name), ("watch", "__keyevent@0__:set")]:
                if verb not in client.lacks:
                    client.ask(verb, channel)
        # Some libraries do not tell when a subscription has begun.
        time.sleep(1)
        began, rounds = time.monotonic(), 0
        with leaders.moving(cluster, folder / "moves") as done:
            while (rounds < ROUNDS_MIN or done["merge"] < RESHARDS) and time.monotonic() < began + MOVES_S_MAX:
                rounds += 1
                for client, check in itertools.product(clients, [check_all_keys, check_messages]):
                    failures[client.name] += failures_of(check, client, f"round-{rounds}")
                time.sleep(leaders.MOVE_INTERVAL_S)
            print(f"{rounds} rounds in {time.monotonic() - began:.0f} s, with {done['move']} moves of a leader, "
                  f"{done['split']} splits and {done['merge']} merges\n")
            general = [f"fewer than {RESHARDS} merges ended"] if done["merge"] < RESHARDS else []
        for client in clients:
            if repeated := [text for text, count in Counter(client.messages).items() if count > 1 and text.startswith(("subscribe", "watch"))]:
                failures[client.name].append(f"{client.name} heard {len(repeated)} messages again, such as {repeated[0]}")
    general += ["the slot map has changed"] if masters(ports[0]) != slot_map else []
    return report(["Client", "Failures"], [[name, len(it)] for name, it in failures.items()], sum(failures.values(), general))


@dataclass
class Outcome:
    """How a client fared through a master's death and return."""

    errors: int = 0
    stall_s: float = 0
    wrong_counts: int = 0

    def is_worse_than(self, other: "Outcome") -> bool:
        return self.errors > other.errors or self.stall_s > other.stall_s + STALL_SLACK_S or self.wrong_counts > other.wrong_counts

    def __str__(self) -> str:
        return f"{self.errors} errors, {self.stall_s:.1f} s, {'wrong' if self.wrong_counts else 'right'} counts"


def load(client: Client, ended: threading.Event) -> Outcome:
    """Writes and reads one key after another. It repeats a key until that succeeds, so a stall of any slot counts."""
    outcome, number, since = Outcome(), 0, time.monotonic()
    while not ended.wait(LOAD_PAUSE_S):
        key = f"{client.name}:{number}"
        try:
            client.ask("set", key, number)
            client.expect([str(number)], "get", key)
            number += 1
            outcome.stall_s, since = max(outcome.stall_s, time.monotonic() - since), time.monotonic()
        except Failure as failure:
            outcome.errors, outcome.stall_s = outcome.errors + 1, max(outcome.stall_s, time.monotonic() - since)
            with open(client.folder / "errors", "a") as errors:
                print(f"{time.time():.1f}", failure, file=errors)
    return outcome


def outlive_master(servers: dict[int, Server], apps: list[App], folder: Path) -> list[Outcome]:
    """Kills the master of slot 0 under all clients at once. `servers` has them by their ports for cluster clients."""
    ports, ended = list(servers), threading.Event()
    with connected(apps, folder, ports) as clients, ThreadPoolExecutor(len(clients)) as threads:
        loads = [threads.submit(load, client, ended) for client in clients]
        try:
            time.sleep(3)
            victim = servers[masters(ports[0])[0][2]]
            victim.kill()
            time.sleep(DOWN_S)
            victim.start()
            time.sleep(RETURNED_S)
        finally:
            ended.set()
        outcomes = [it.result() for it in loads]
        for client, outcome in zip(clients, outcomes):
            for failure in failures_of(check_all_keys, client, f"afterwards-on-{folder.name}"):
                print(failure, flush=True)
                outcome.wrong_counts += 1
        return outcomes


def kill_master(cluster: Cluster, apps: list[App], folder: Path, reference: str) -> bool:
    ours = outlive_master({cluster.ports(it)["redis-cluster"]: cluster.servers[it] for it in cluster.ids}, apps, folder / "steadfast")
    first_port = cluster.base_port + 10 * len(cluster.port_names)
    with references.redis_cluster(reference, folder, first_port, f"cluster-node-timeout {NODE_TIMEOUT_MS}") as servers:
        theirs = outlive_master({it.port: it for it in servers}, apps, folder / "redis")
    rows = list(zip(apps, theirs, ours))
    return report(["Client", references.name(reference), "steadfast"], [[app.name, *both] for app, *both in rows],
                  [f"{app.name} fared worse than on Redis" for app, redis, steadfast in rows if steadfast.is_worse_than(redis)]
                  + [f"{app.name} counted wrongly" for app, _, steadfast in rows if steadfast.wrong_counts])


def increments_by_node(cluster: Cluster) -> Counter[int]:
    counts: Counter[int] = Counter()
    for node in cluster.ids:
        with cluster.http(node) as connection:
            connection.request("GET", "/metrics")
            metrics = connection.getresponse().read().decode()
        counts[node] = sum(map(int, re.findall(r'^steadfast_redis_commands_total\{command="incr"\} (\d+)', metrics, re.M)))
    return counts


def forwarded_share(cluster: Cluster) -> float:
    """No metric counts forwarded requests. Under even load, their share is that of the slots whose master does not lead them."""
    ports, ranges = cluster.all_ports("redis-cluster"), masters(cluster.ports(1)["redis-cluster"])
    return 1 - sum(len(range(max(first, shard["slots"][0]), min(last, shard["slots"][1]) + 1))
                   for shard in cluster.data_shards() for first, last, master in ranges
                   if shard["leader"] == ports.index(master) + 1) / references.SLOTS


def spread(cluster: Cluster, app: App, folder: Path) -> bool:
    """Sends each shard 100 requests a second, which is enough to draw its leader."""
    numbers, batch = itertools.count(), 10 * len(cluster.data_shards())
    with connected([app], folder, cluster.all_ports("redis-cluster")) as [client]:
        def load_for(seconds: int) -> float:
            for _ in range(10 * seconds):
                due = time.monotonic() + 0.1
                client.ask("pipeline", *(f"key:{it}" for it in itertools.islice(numbers, batch)))
                time.sleep(max(0, due - time.monotonic()))
            return forwarded_share(cluster)

        at_first = forwarded_share(cluster)
        load_for(SETTLE_S)
        before = increments_by_node(cluster)
        forwarded = max(load_for(1) for _ in range(MEASURE_S))
        counts = increments_by_node(cluster) - before
    shares = {node: counts[node] / counts.total() for node in cluster.ids}
    print(f"{app.name} sent {counts.total()} requests, of which {forwarded:.1%} were forwarded; at first it was {at_first:.1%}\n")
    return report(["Node", "Share"], [[node, f"{share:.1%}"] for node, share in shares.items()],
                  [f"node {node} took over 40 %" for node, share in shares.items() if share > 0.4]
                  + (["a tenth or more was forwarded"] if forwarded >= 0.1 else []))
