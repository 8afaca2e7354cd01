"""Splits and merges that go on for long, or that the cluster begins by itself beside applications."""

import itertools
import os
import re
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import exceptions
import install
from catalog import APPS, Workspace
from launcher import Cluster
from queues import Queue
from resp import Client, ask
from testbed import Testbed, redis_port, split_a_shard

# The node is looked at after each series of changes. The allocator's pages have settled by the end of the second.
SERIES = 4
CHANGES_PER_SERIES = 200
SPLIT_WAIT_S = 200
WAKE_UP_S_MAX = 2
PAGES = 800


def resources(ours: Cluster) -> dict[str, int]:
    """The least that the first node takes within a while, since idle threads and free pages go by themselves.

    Its memory is without the pages of the program, which the kernel loads and drops as it likes.
    """
    process, least = Path(f"/proc/{ours.process(1).pid}"), dict[str, int]()
    for _ in range(15):
        [resident_kib] = re.findall(r"RssAnon:\s*(\d+)", (process / "status").read_text())
        now = {"MiB": int(resident_kib) >> 10, "threads": len(os.listdir(process / "task")),
               "descriptors": len(os.listdir(process / "fd")), "files": sum(1 + len(it[2]) for it in os.walk(ours.folder))}
        least = {name: min(count, least.get(name, count)) for name, count in now.items()}
        time.sleep(1)
    return least


def many_changes(bed: Testbed) -> None:
    """Memory must level off: the least of the second half is compared with the most of the first."""
    def change(count: int) -> dict[str, int]:
        for _ in range(count // 2):
            split_a_shard(ours)
            ours.cli("shard", "merge", *(shard["id"] for shard in ours.data_shards()), "--yes", "--wait")
        taken = resources(ours)
        print(f"after {count} more changes: {taken}", flush=True)
        return taken

    ours = bed.cluster(1, 1)
    ask(redis_port(ours), "MSET", *(word for number in range(2_000) for word in (number, "x" * 100)))
    first = change(10)
    later = [change(bed.rounds * CHANGES_PER_SERIES) for _ in range(SERIES)]
    mib = [it["MiB"] for it in later]
    grown_mib = min(mib[SERIES // 2:]) - max(mib[:SERIES // 2])
    assert grown_mib <= exceptions.bound("memory-after-many-changes"), f"memory keeps growing: {mib} MiB"
    assert all(later[-1][name] <= 1.2 * first[name] for name in first.keys() - {"MiB"})


def split_for_room(bed: Testbed) -> None:
    bed.secure(has_tls=False, has_logins=False)
    ours = bed.cluster(5, "auto", memory_max="32MiB")
    await_split_beside_applications(bed, ours, "-c 1 -n 2300 -r 100000000 -d 10000 -t set")


def split_for_load(bed: Testbed) -> None:
    """Each write searches a list, so that the shard is busy and the connections are not. A pipeline would span both children."""
    bed.secure(has_tls=False, has_logins=False)
    ours = bed.cluster(1, "auto", threads="2")
    for number in range(100):
        ask(redis_port(ours), "RPUSH", f"list:{number:012}", *range(20_000))
    await_split_beside_applications(bed, ours, "-l -c 100 -r 100 LINSERT list:__rand_int__ BEFORE absent x")


def await_split_beside_applications(bed: Testbed, ours: Cluster, load: str) -> None:
    """Celery runs, a lock passes back and forth, and two namespaces are nearly full of one hash tag's keys."""
    install.pip(["celery", "redis", "packaging"])
    port = redis_port(ours)
    for name, policy in ("page", "lru"), ("order", "noeviction"):
        ours.cli("namespace", "set", name, "--prefix", f"{name}:", "--quota", "1MiB", "--policy", policy)
    queue = Queue(bed.enter_context(Workspace(APPS["celery"], bed.folder / "celery", PORT=str(port))))
    queue.feed(20)
    client, pool = bed.enter_context(Client(port)), bed.enter_context(ThreadPoolExecutor(1))
    holder, waiter = (client.ask("SESSION", "OPEN", 1_000 * 2 * SPLIT_WAIT_S) for _ in range(2))
    client.ask("LOCK", "turn", holder)
    benchmark = bed.start_program("load", "redis-benchmark", "-p", str(port), *load.split())
    began, rounds_left, slowest_s, written = time.monotonic(), 200, 0.0, set[str]()
    for number in itertools.takewhile(lambda _: rounds_left, itertools.count()):
        granted = pool.submit(ask, port, "LOCK", "turn", waiter, "WAIT", 20_000)
        queue.offer(queue.offered + 1)
        for name, page in itertools.product(["page", "order"], range(4 * number, 4 * number + 4)):
            written.add(key := f"{name}:{{shop}}{page % PAGES}")
            client.ask("SET", key, "x" * 1_000)
        client.ask("UNLOCK", "turn", holder)
        released = time.monotonic()
        assert granted.result()
        holder, waiter, slowest_s = waiter, holder, max(slowest_s, time.monotonic() - released)
        rounds_left -= sum(bool(shard["slots"]) for shard in ours.shards_seen_by(1)) > 1
        assert time.monotonic() < began + SPLIT_WAIT_S, "the shard was not split"
        time.sleep(0.03)
    assert not benchmark.process.poll(), benchmark.log.read_text()
    benchmark.kill()
    queue.wait(lambda: queue.is_drained() and not queue.unfinished(), poll_s=0.5)
    outcome = queue.outcome()
    print(f"{ours.cli('cluster', 'history')}{outcome}\nthe slowest of {number + 1} waiters woke after {slowest_s:.2f} s")
    assert outcome.has_survived() and not (outcome.refused or outcome.errors)
    assert client.ask("EXISTS", *written) == 2 * PAGES and slowest_s < WAKE_UP_S_MAX
