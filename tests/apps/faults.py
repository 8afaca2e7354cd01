"""Job queues work through numbered jobs, all at once, while nodes are killed, frozen and cut off, disks stall, or shards change."""

import argparse
import contextlib
import dataclasses
import itertools
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import exceptions
from catalog import Workspace, spaced
from launcher import Cluster, await_condition
from queues import COLUMNS, QUEUES, Queue
from stores import Steadfast, SteadfastWithDisks, Store

# Longer than the 5 s after which redis-py gives up on a reply.
FREEZE_S = 6
# Long enough for either store to replace the node, and for its clients to follow.
PARTITION_S = 15
# Long enough for a node to give up its clients, and for them to go on elsewhere.
DISK_STALL_S = 15
PAUSE_S_MAX = exceptions.bound("pause-of-a-queue")
# Too short for any queue to finish a batch.
RUSH_S = 0.05
# BullMQ takes up to a minute to hand out a job again whose worker lost it.
REDELIVERY_S = 65


class Load:
    """Hands every queue its jobs in equal batches."""

    def __init__(self, queues: list[Queue], jobs: int, batches: int):
        self.queues, self.began = queues, time.monotonic()
        self.totals = (jobs * batch // batches for batch in itertools.count(1))

    def feed(self) -> None:
        """Returns once every queue has begun on a batch."""
        total = next(self.totals)
        for queue in self.queues:
            queue.feed(total)

    def trickle(self, duration_s: int) -> dict[Queue, float]:
        """Spreads a batch over this time, so that there is work in every phase of a fault.

        Returns the longest time for which each queue had jobs to run, and ran none.
        """
        first, total, steps = self.queues[0].offered, next(self.totals), 20 * duration_s
        progress = {queue: (queue.runs(), time.monotonic()) for queue in self.queues}
        pauses_s = dict.fromkeys(self.queues, 0.0)
        for step in range(1, steps + 1):
            for queue in self.queues:
                queue.offer(first + (total - first) * step // steps)
                runs, (runs_before, since) = queue.runs(), progress[queue]
                pauses_s[queue] = max(pauses_s[queue], time.monotonic() - since)
                if runs > runs_before or runs >= queue.offered:
                    progress[queue] = runs, time.monotonic()
            time.sleep(duration_s / steps)
        return pauses_s

    def rush_into(self, fault: str) -> None:
        """Offers a batch to all queues at once, so that the fault meets requests in flight."""
        total = next(self.totals)
        for queue in self.queues:
            queue.offer(total)
        time.sleep(RUSH_S)
        for queue in self.queues:
            queue.note_fault()
        progress = ", ".join(f"{queue.app.name} {queue.runs()}" for queue in self.queues)
        print(f"{time.monotonic() - self.began:4.0f} s: {fault}; runs: {progress}", flush=True)


def kill(store: Store, node: int, load: Load) -> None:
    store.kill(node)
    # The node stays down until every queue has shown that it works without it.
    load.feed()
    store.start(node)


def freeze(store: Store, node: int, load: Load) -> None:
    store.process(node).send_signal(signal.SIGSTOP)
    load.trickle(FREEZE_S)
    store.process(node).send_signal(signal.SIGCONT)


def partition(store: Store, node: int, load: Load) -> None:
    """The node loses the other servers, while clients still reach it."""
    with store.network.cut_off(node):
        load.trickle(PARTITION_S)
        await_condition(f"the others to replace node {node}", lambda: store.is_replaced(node))


def change_shards(cluster: Cluster, change: str, load: Load) -> None:
    load.feed()
    shards = cluster.data_shards()
    # The oldest shard has the most slots, and the first two are neighbours.
    chosen = shards[:1] if change == "split" else sorted(shards, key=lambda it: it["slots"])[:2]
    ids = [str(it["id"]) for it in chosen]
    load.rush_into(f"{change} shard {' and '.join(ids)}")
    cluster.cli("shard", change, *ids, "--yes", "--wait")


def inject_faults(store: Store, victims: Iterator[int], queues: list[Queue], options: argparse.Namespace) -> None:
    """Spreads each kind of fault evenly over the run, with two batches of jobs before each fault and one with it."""
    counts = {"kill": options.kills, "freeze": options.freezes, "partition": options.partitions, "split": options.splits}
    schedule = sorted(((i + 0.5) / count, fault) for fault, count in counts.items() for i in range(count))
    load = Load(queues, options.jobs, 3 * len(schedule))
    for _, fault in schedule:
        if fault == "split":
            assert isinstance(store, Steadfast)
            change_shards(store, "split", load)
            load.feed()
        else:
            victim = next(victims)
            store.expose(victim)
            load.feed()
            # In case that the leadership has moved since.
            store.expose(victim)
            load.rush_into(f"{fault} node {victim}")
            {"kill": kill, "freeze": freeze, "partition": partition}[fault](store, victim, load)
        store.await_healthy()


def stall_each_disk(store: SteadfastWithDisks, queues: list[Queue], jobs: int) -> list[str]:
    """Has two batches of jobs before each stall, and one with it. Returns what went wrong during the stalls."""
    load, failures, spared = Load(queues, jobs, 3 * len(store.ids)), [], list(store.ids)
    while spared:
        load.feed()
        # The node that has the clients goes first, so that as many stalls as possible hit them.
        victim = master if (master := store.master()) in spared else spared[0]
        spared.remove(victim)
        store.expose(victim)
        disk = store.disks[victim]
        load.rush_into(f"stall the disk of node {victim}")
        with disk.stalled():
            pauses_s = load.trickle(DISK_STALL_S)
            if store.is_named_by_others(victim):
                failures.append(f"Sentinel named node {victim} after its disk had stalled for {DISK_STALL_S} s")
        print("        longest pause:", ", ".join(f"{it.app.name} {pauses_s[it]:.1f} s" for it in queues), flush=True)
        failures += [f"{it.app.name} ran no job for {pauses_s[it]:.0f} s while the disk of node {victim} stalled"
                     for it in queues if pauses_s[it] > PAUSE_S_MAX]
        if not disk.delayed_syncs:
            failures.append(f"the stall of node {victim} held up no sync")
        await_condition(f"node {victim} to be ready again", lambda: store.is_ready(victim))
        store.await_healthy()
    return failures


def split_and_merge(cluster: Cluster, queues: list[Queue], jobs: int) -> None:
    """Goes from one shard to eight and back, with two batches of jobs before each change."""
    changes = ["split"] * 7 + ["merge"] * 7
    load = Load(queues, jobs, 2 * len(changes))
    for change in changes:
        change_shards(cluster, change, load)


def report(queues: list[Queue], failover: str | None, kills: int) -> bool:
    """A client that loses its connection may repeat a job. A worker whose node is killed may lose the one that it was popping.

    A stalled disk kills no node, so every job must run, if perhaps twice. Redis is not judged.
    """
    def print_row(*cells: object) -> None:
        print("|", " | ".join("-" if it is None else str(it) for it in cells), "|", flush=True)

    print()
    print_row(*COLUMNS, "Result")
    print("|---" * (len(COLUMNS) + 1) + "|")
    all_passed = True
    for queue in queues:
        outcome = queue.outcome()
        # See exceptions.toml: jobs-of-a-lost-connection.
        match failover:
            case "sentinel":
                passed = outcome.has_survived(lost_jobs_max=queue.kind.workers * kills)
            case "disks":
                passed = outcome.has_finished()
            case _:
                passed = outcome.is_flawless()
        print_row(*dataclasses.astuple(outcome), None if failover == "redis" else "passed" if passed else "FAILED")
        all_passed &= passed
    return all_passed or failover == "redis"


def run(store: Store | SteadfastWithDisks, folder: Path, options: argparse.Namespace) -> bool:
    by_sentinel = direct = {"SENTINEL_PORTS": spaced(store.sentinel_ports)}
    victims = iter(store.master, None)
    if isinstance(store, Steadfast) and options.failover != "sentinel":
        # All applications use the node that Sentinel names, and no fault hits it.
        survivor = store.master()
        direct = {"PORT": str(store.ports(survivor)["redis"])}
        victims = itertools.cycle(node for node in store.ids if node != survivor)
    with contextlib.ExitStack() as stack:
        queues = []
        for app in options.apps:
            variables = (by_sentinel if QUEUES[app.name].always_sentinel else direct) | {"JOB_MS": str(options.job_ms)}
            queues.append(Queue(stack.enter_context(Workspace(app, folder / app.name, **variables))))
        failures = []
        if isinstance(store, SteadfastWithDisks):
            failures = stall_each_disk(store, queues, options.jobs)
        elif options.reshard:
            assert isinstance(store, Steadfast)
            split_and_merge(store, queues, options.jobs)
        else:
            inject_faults(store, victims, queues, options)
        deadline = time.monotonic() + REDELIVERY_S
        for queue in queues:
            queue.wait(queue.is_drained, poll_s=0.5)
        # A job that has run but is still in the store may yet run again.
        for queue in queues:
            while queue.is_alive() and time.monotonic() < deadline and queue.unfinished():
                time.sleep(3)
        passed = report(queues, options.failover, options.kills)
        for failure in failures:
            print(f"FAILED: {failure}", flush=True)
        return passed and not failures
