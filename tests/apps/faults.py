"""Job queues work through numbered jobs, all at once, while the leader of shard 0 is killed and frozen, or shards change.

Files, not the store, say what happened. A queue's program takes two more arguments for this:

  produce   reads job numbers from its input, enqueues each once, and appends it to `accepted` or `refused`
  count     prints how many jobs the store holds that have not succeeded

A job appends its number to `ran`.
"""

import argparse
import contextlib
import itertools
import json
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from catalog import Workspace
from servers import Cluster

# The slowest comes first, so that it is still at work when the fastest has begun.
QUEUES = ["rq", "celery", "bullmq"]
# An RQ worker runs one job at a time, and a Celery worker one for each core.
WORKERS = {"rq": 4, "celery": 1, "bullmq": 2}
# Longer than the 5 s after which redis-py gives up on a reply.
FREEZE_S = 6
# A queue that runs no job for so long is stuck.
STALL_S = 30
# BullMQ takes up to a minute to hand out a job again whose worker lost it.
REDELIVERY_S = 65


class Queue:
    def __init__(self, space: Workspace):
        self.space, self.app = space, space.app
        for name in ["accepted", "refused", "ran"]:
            (space.folder / name).touch()
        self.workers = [space.start(f"worker-{i}", self.app.worker) for i in range(WORKERS[self.app.name])]
        self.producer = space.start("producer", f"{self.app.program} produce")
        self.offered = self.faults_at_work = self.stalls = 0

    def read(self, name: str) -> list[bytes]:
        return (self.space.folder / name).read_bytes().split()

    def runs(self) -> int:
        return (self.space.folder / "ran").read_bytes().count(b"\n")

    def missing(self) -> set[bytes]:
        return set(self.read("accepted")) - set(self.read("ran"))

    def is_alive(self) -> bool:
        return self.producer.poll() is None and any(worker.poll() is None for worker in self.workers)

    def wait(self, condition: Callable[[], bool], poll_s: float) -> bool:
        """Waits for the condition as long as jobs keep running. Returns whether it holds."""
        runs, progress_at = self.runs(), time.monotonic()
        while not condition():
            if self.runs() > runs:
                runs, progress_at = self.runs(), time.monotonic()
            if not self.is_alive() or time.monotonic() > progress_at + STALL_S:
                return False
            time.sleep(poll_s)
        return True

    def feed(self, total: int) -> None:
        """Offers the jobs up to this total, and returns once the workers have begun on them."""
        first, self.offered = self.offered, total
        if self.is_alive():
            assert self.producer.stdin
            self.producer.stdin.write("".join(f"{job}\n" for job in range(first, total)).encode())
            self.stalls += not self.wait(lambda: self.runs() > first + (total - first) // 10, poll_s=0.02)

    def is_drained(self) -> bool:
        return len(self.read("accepted")) + len(self.read("refused")) == self.offered and not self.missing()

    def unfinished(self) -> int:
        command = [*self.app.program.split(), "count"]
        return int(subprocess.check_output(command, cwd=self.space.folder, env=self.space.environment, timeout=60))

    def report(self, own_node_fails: bool) -> bool:
        """Prints a row. A client that loses its connection may lose or repeat a job, so then only survival counts."""
        accepted, refused, unfinished = len(self.read("accepted")), len(self.read("refused")), self.unfinished()
        missing, repeated = len(self.missing()), sum(runs > 1 for runs in Counter(self.read("ran")).values())
        exits = sum(process.poll() is not None for process in [self.producer, *self.workers])
        passed = not exits and not self.stalls and accepted + refused == self.offered
        if not own_node_fails:
            passed &= not (refused or missing or repeated or unfinished)
        cells = [f"{self.app.name} {self.app.version()}", accepted, refused, missing, repeated, unfinished, exits,
                 self.stalls, self.faults_at_work, "passed" if passed else "FAILED"]
        print("|", " | ".join(map(str, cells)), "|", flush=True)
        return passed


def inject_faults(cluster: Cluster, queues: list[Queue], options: argparse.Namespace) -> float:
    """Offers a batch of jobs before each fault, and one after it. Returns the time of the last fault."""
    faults = options.kills + options.freezes
    freezes = {(2 * i + 1) * faults // (2 * options.freezes) for i in range(options.freezes)}
    totals = (options.jobs * batch // (2 * faults) for batch in itertools.count(1))
    victims = itertools.cycle(cluster.ids if options.failover == "sentinel" else cluster.ids[:-1])
    began = struck = time.monotonic()

    def feed() -> None:
        total = next(totals)
        for queue in queues:
            queue.feed(total)

    for fault, victim in zip(range(faults), victims):
        cluster.make_leader(victim)
        feed()
        # In case that the leadership has moved since.
        cluster.make_leader(victim)
        for queue in queues:
            queue.faults_at_work += queue.is_alive() and queue.runs() < queue.offered - 1
        struck = time.monotonic()
        progress = ", ".join(f"{queue.app.name} {queue.runs()}" for queue in queues)
        print(f"{struck - began:4.0f} s: {'freeze' if fault in freezes else 'kill'} node {victim}; runs: {progress}",
              flush=True)
        if fault in freezes:
            cluster.processes[victim].send_signal(signal.SIGSTOP)
            time.sleep(FREEZE_S)
            cluster.processes[victim].send_signal(signal.SIGCONT)
            feed()
        else:
            cluster.kill(victim)
            # The node stays down until every queue has shown that it works without it.
            feed()
            cluster.start(victim)
        cluster.await_healthy()
    return struck


def split_and_merge(cluster: Cluster, queues: list[Queue], jobs: int) -> float:
    """Goes from one shard to eight and back, with a batch of jobs before each change. Returns the time of the last."""
    changes = ["split"] * 7 + ["merge"] * 7
    for number, change in enumerate(changes, 1):
        for queue in queues:
            queue.feed(jobs * number // len(changes))
            queue.faults_at_work += queue.is_alive() and queue.runs() < queue.offered - 1
        shards = [it for it in json.loads(cluster.cli("cluster", "status"))["shards"] if it["slots"]]
        # The oldest shard has the most slots, and the first two are neighbours.
        chosen = shards[:1] if change == "split" else sorted(shards, key=lambda it: it["slots"])[:2]
        done = json.loads(cluster.cli("shard", change, *(str(it["id"]) for it in chosen), "--yes", "--wait"))
        progress = ", ".join(f"{queue.app.name} {queue.runs()}" for queue in queues)
        print(f"{change} {done['parents']} into {done['children']}; runs: {progress}", flush=True)
    return time.monotonic()


def run(cluster: Cluster, folder: Path, options: argparse.Namespace) -> bool:
    sentinel = options.failover == "sentinel"
    ports = cluster.all_ports("redis")
    address = {"SENTINEL_PORTS": " ".join(map(str, ports))} if sentinel else {"PORT": str(ports[-1])}
    with contextlib.ExitStack() as stack:
        queues = [Queue(stack.enter_context(Workspace(app, folder / app.name, **address))) for app in options.apps]
        last = split_and_merge(cluster, queues, options.jobs) if options.reshard else inject_faults(cluster, queues, options)
        deadline = last + REDELIVERY_S
        for queue in queues:
            queue.wait(queue.is_drained, poll_s=0.5)
        # A job that has run but is still in the store may yet run again.
        for queue in queues:
            while queue.is_alive() and time.monotonic() < deadline and queue.unfinished():
                time.sleep(3)
        columns = ["Queue", "Accepted", "Enqueue errors", "Never ran", "Ran twice", "Unfinished in the store", "Exits",
                   "Stalls", "Faults while at work", "Result"]
        print(f"\n| {' | '.join(columns)} |\n|{'---|' * len(columns)}")
        return all([queue.report(own_node_fails=sentinel) for queue in queues])
