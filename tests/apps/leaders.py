"""Moves the leader of every shard twice a second, while shards split and merge in turns."""

import contextlib
import itertools
import json
import random
import re
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from launcher import Cluster

MOVE_INTERVAL_S = 0.5


def data_shards(cluster: Cluster) -> list[dict[str, Any]]:
    """Asks a node, because `steadfast cluster status` fails while a shard is between two leaders."""
    return [shard for shard in cluster.shards_seen_by(1) if shard["slots"]]


def move_leader(cluster: Cluster, shard: dict[str, Any]) -> bool:
    """The cluster refuses if the shard has just ended, or if the chosen node lags."""
    node = random.choice([it for it in shard["voters"] if it != shard["leader"]])
    with cluster.http(node) as connection:
        connection.request("POST", f"/v1/shards/{shard['id']}/transfer-leader?timeout=1s", json.dumps({"to": node}),
                           {"Content-Type": "application/json"})
        return connection.getresponse().status == 200


@contextlib.contextmanager
def moving(cluster: Cluster, log: Path) -> Iterator[Counter[str]]:
    """Counts the moves, splits and merges as they end, and adds a line to the log for each."""
    done: Counter[str] = Counter()
    ended = threading.Event()

    def note(change: str, shards: list[int]) -> None:
        done[change] += 1
        with open(log, "a") as file:
            print(f"{time.time():.1f}", change, *shards, file=file)

    def move(shard: dict[str, Any]) -> None:
        if move_leader(cluster, shard):
            note("move", [shard["id"]])

    def move_leaders() -> None:
        due = time.monotonic()
        while not ended.wait(due - time.monotonic()):
            due = time.monotonic() + MOVE_INTERVAL_S
            for shard in data_shards(cluster):
                if shard["leader"]:
                    threads.submit(move, shard)

    def reshard() -> None:
        for change in itertools.takewhile(lambda _: not ended.is_set(), itertools.cycle(["split", "merge"])):
            shards = sorted(data_shards(cluster), key=lambda it: it["slots"])
            largest = max(shards, key=lambda it: it["slots"][1] - it["slots"][0])
            # Any neighbours merge, so that shards come to lie in two node groups.
            ids = [it["id"] for it in ([largest] if change == "split" else random.choice(list(itertools.pairwise(shards))))]
            cluster.cli("shard", change, *ids, "--yes", "--wait")
            note(change, ids)
            ended.wait(MOVE_INTERVAL_S)

    with ThreadPoolExecutor(32) as threads:
        tasks = [threads.submit(move_leaders), threads.submit(reshard)]
        try:
            yield done
        finally:
            ended.set()
            for task in tasks:
                task.result()


def move_until_exit(cluster: Cluster, program: subprocess.Popen[bytes], folder: Path, deadline: float) -> list[str]:
    """Starts with the first result in cluster mode, and logs to the file `moves`. Returns what failed."""
    def is_running() -> bool:
        return program.poll() is None and time.monotonic() < deadline

    while is_running() and not re.search(rb"^(passed|failed): [^:\n]*cluster", (folder / "check.log").read_bytes(), re.M):
        time.sleep(0.01)
    with moving(cluster, folder / "moves") as done:
        while is_running():
            time.sleep(0.05)
        return [] if done["move"] else ["no leader moved during the checks of cluster mode"]
