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
from dataclasses import dataclass, replace
from pathlib import Path

import exceptions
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
LAG_S = {"redisson": exceptions.bound("lag-of-redisson")}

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
TRIALS = int(exceptions.bound("trials-of-a-dead-master"))
DOWN_S = 12
RETURNED_S = 10
LOAD_PAUSE_S = 0.1
STALL_SLACK_S = exceptions.bound("stall-beside-a-dead-master")
SETTLE_S_MAX = 90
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
        return self.errors > other.errors or self.stall_s > other.stall_s + STALL_SLACK_S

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
    """A wrong count always fails. A client that fares worse than on Redis has further trials, because chance decides on
    either store whether the kill meets a request in flight, and how long Jedis sleeps between its attempts.
    """
    nodes = {cluster.ports(it)["redis-cluster"]: cluster.servers[it] for it in cluster.ids}
    first_port = cluster.base_port + 10 * len(cluster.port_names)
    rows: list[list[object]] = []
    failures = []
    for trial in itertools.takewhile(lambda _: apps, range(1, TRIALS + 1)):
        home = folder / f"trial-{trial}"
        cluster.await_healthy()
        ours = outlive_master(nodes, apps, home / "steadfast")
        with references.redis_cluster(reference, home, first_port, f"cluster-node-timeout {NODE_TIMEOUT_MS}") as servers:
            theirs = outlive_master({it.port: it for it in servers}, apps, home / "redis")
        rows += [[app.name, trial, *both] for app, *both in zip(apps, theirs, ours)]
        failures += [f"{app.name} counted wrongly" for app, outcome in zip(apps, ours) if outcome.wrong_counts]
        apps = [app for app, redis, steadfast in zip(apps, theirs, ours) if steadfast.is_worse_than(redis)]
    return report(["Client", "Trial", references.name(reference), "steadfast"], rows,
                  failures + [f"{app.name} fared worse than on Redis in each trial" for app in apps])


def reads_by_node(cluster: Cluster) -> Counter[int]:
    counts: Counter[int] = Counter()
    for node in cluster.ids:
        with cluster.http(node) as connection:
            connection.request("GET", "/metrics")
            metrics = connection.getresponse().read().decode()
        counts[node] = sum(map(int, re.findall(r'^steadfast_redis_commands_total\{command="get"\} (\d+)', metrics, re.M)))
    return counts


def forwarded_share(cluster: Cluster) -> float:
    """No metric counts forwarded requests. Under even load, their share is that of the slots whose master does not lead them."""
    ports, ranges = cluster.all_ports("redis-cluster"), masters(cluster.ports(1)["redis-cluster"])
    return 1 - sum(len(range(max(first, shard["slots"][0]), min(last, shard["slots"][1]) + 1))
                   for shard in leaders.data_shards(cluster) for first, last, master in ranges
                   if shard["leader"] == ports.index(master) + 1) / references.SLOTS


def spread(cluster: Cluster, app: App, folder: Path) -> bool:
    """Has as many instances of the client as shards. Each reads 100 times a second, which is enough to draw a leader."""
    ended = threading.Event()

    def read(client: Client) -> None:
        client.ask("pipeline", *(f"{client.name}:{number}" for number in range(200)))
        began = time.monotonic()
        for number in itertools.takewhile(lambda it: not ended.wait(began + it / 100 - time.monotonic()), itertools.count()):
            client.ask("get", f"{client.name}:{number % 200}")

    apps = [replace(app, name=f"{app.name}-{shard['id']}") for shard in cluster.data_shards()]
    at_first = forwarded_share(cluster)
    with connected(apps, folder, cluster.all_ports("redis-cluster")) as clients, ThreadPoolExecutor(len(apps)) as threads:
        loads = [threads.submit(read, client) for client in clients]
        try:
            began = time.monotonic()
            while forwarded_share(cluster) and time.monotonic() < began + SETTLE_S_MAX:
                time.sleep(1)
            print(f"the load ran for {time.monotonic() - began:.0f} s before the measurement")
            before, forwarded = reads_by_node(cluster), 0.0
            for _ in range(MEASURE_S):
                time.sleep(1)
                forwarded = max(forwarded, forwarded_share(cluster))
            counts = reads_by_node(cluster) - before
        finally:
            ended.set()
        for it in loads:
            it.result()
    shares = {node: counts[node] / counts.total() for node in cluster.ids}
    print(f"{app.name} sent {counts.total()} requests, of which {forwarded:.1%} were forwarded; at first it was {at_first:.1%}\n")
    return report(["Node", "Share"], [[node, f"{share:.1%}"] for node, share in shares.items()],
                  [f"node {node} took over 40 %" for node, share in shares.items() if share > 0.4]
                  + (["a tenth or more was forwarded"] if forwarded >= 0.1 else []))
