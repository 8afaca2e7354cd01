"""Busy workers with their default settings must outlive a lost majority. Beside them, no INCR may count twice."""

import argparse
import contextlib
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import references
from catalog import App, Workspace
from launcher import WAIT_S, Cluster, await_condition
from queues import Queue
from resp import ask

QUEUES = ["rq", "celery", "bullmq", "sidekiq"]
COUNTER = App("counter", "pip", "redis", "python redis_py_counter.py")
OUTAGE_S = 15
# So many jobs are always on offer, so that no worker runs out of them.
BACKLOG = 30
# So many jobs show that a queue works.
PROOF = 10

Outage = Callable[[], contextlib.AbstractContextManager[None]]


def keep_busy(queues: list[Queue], until: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WAIT_S
    while not until() and time.monotonic() < deadline:
        for queue in queues:
            queue.offer(max(queue.offered, queue.runs() + BACKLOG))
        time.sleep(0.02)


def resumes(queue: Queue) -> bool:
    """Only new jobs count, since one that was being popped may be lost."""
    batch = {b"%d" % job for job in range(queue.offered, queue.offered + PROOF)}
    queue.offer(queue.offered + PROOF)
    return queue.wait(lambda: batch <= set(queue.read("ran")), poll_s=0.2)


def judge_queue(queue: Queue) -> bool:
    has_resumed = resumes(queue)
    exits = sum(worker.poll() is not None for worker in queue.workers)
    passed = bool(queue.faults_at_work) and has_resumed and not exits
    cells = [f"{queue.app.name} {queue.app.version()}", "yes" if queue.faults_at_work else "no", f"{exits} of {len(queue.workers)}",
             "yes" if has_resumed else "no", len(queue.missing()), "passed" if passed else "FAILED"]
    print("|", " | ".join(map(str, cells)), "|", flush=True)
    return passed


def judge_counts(calls: list[list[str]], port: int) -> bool:
    """Each key was incremented by one call, so it is 1 if that succeeded, and never more."""
    keys = [key for key, _ in calls]
    values = {key: int(value or 0) for key, value in zip(keys, ask(port, "MGET", *keys))}
    doubled = [key for key, value in values.items() if value > 1]
    lost = [key for key, result in calls if result == "ok" and not values[key]]
    results = Counter(result for _, result in calls)
    print(f"\nINCR of redis-py {COUNTER.version()}: {dict(results)}; counted twice: {doubled}; lost: {lost}", flush=True)
    return bool(results["ok"]) and not doubled and not lost


def work_through(outage: Outage, port: int, apps: list[App], folder: Path) -> bool:
    with contextlib.ExitStack() as stack:
        *spaces, counting = [stack.enter_context(Workspace(app, folder / app.name, PORT=str(port))) for app in [*apps, COUNTER]]
        queues, counter = list(map(Queue, spaces)), counting.start("counter", COUNTER.program)
        calls = counting.folder / "calls"
        await_condition("the first INCR", calls.exists)
        keep_busy(queues, lambda: all(queue.runs() >= PROOF for queue in queues))
        for queue in queues:
            queue.faults_at_work += PROOF <= queue.runs() < queue.offered
        with outage():
            time.sleep(OUTAGE_S)
        assert counter.stdin
        counter.stdin.close()
        has_counted = counter.wait(WAIT_S) == 0
        print("| Queue | Busy | Workers that exited | Runs new jobs | Accepted, and not run so far | Result |\n" + "|---" * 6 + "|")
        verdicts = [judge_queue(queue) for queue in queues]
        return judge_counts([line.split() for line in calls.read_text().splitlines()], port) and has_counted and all(verdicts)


def run_on_cluster(folder: Path, options: argparse.Namespace) -> bool:
    """The clients stay with node 1. Their last writes reach its own log if it leads, and else that of a node which dies."""
    @contextlib.contextmanager
    def lose_majority() -> Iterator[None]:
        print("The leaders of the shards:", *(shard["leader"] for shard in cluster.shards_seen_by(1)), end="\n\n")
        victims = cluster.ids[1:]
        for node in victims:
            cluster.kill(node)
        yield
        for node in victims:
            cluster.start(node)
        cluster.await_healthy()

    with Cluster(options.binary.resolve(), folder, options.base_port, options.nodes, options.shards) as cluster:
        cluster.make_leader(1 if options.outage == "leader" else 2, cluster.shards_seen_by(1))
        return work_through(lose_majority, cluster.ports(1)["redis"], options.apps, folder)


def run_on_redis(folder: Path, options: argparse.Namespace) -> None:
    @contextlib.contextmanager
    def be_down() -> Iterator[None]:
        redis.kill()
        yield
        redis.start()

    with references.redis(options.reference, folder, options.base_port, "appendonly yes", "appendfsync always") as redis:
        work_through(be_down, redis.port, options.apps, folder)


def run(folder: Path, options: argparse.Namespace) -> bool:
    """Redis is not judged."""
    if options.outage != "redis":
        return run_on_cluster(folder, options)
    run_on_redis(folder, options)
    return True
