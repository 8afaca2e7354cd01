"""Jobs a second of each queue on two clusters, measured in turns."""

import argparse
import statistics
import time
from pathlib import Path

from catalog import App, Workspace
from launcher import Cluster
from queues import Queue
from resp import ask

ROUNDS = 3
WARM_UP_JOBS = 100


def measure(app: App, folder: Path, cluster: Cluster, jobs: int) -> float:
    """From the first enqueue to the last run, at one node."""
    ask(cluster.all_ports("redis")[0], "FLUSHALL")
    with Workspace(app, folder, PORT=str(cluster.all_ports("redis")[-1])) as space:
        queue = Queue(space)
        for total in [WARM_UP_JOBS, WARM_UP_JOBS + jobs]:
            began = time.monotonic()
            queue.feed(total)
            if not queue.wait(lambda: queue.runs() >= queue.offered, poll_s=0.02):
                raise SystemExit(f"{app.name} stopped: see {folder}")
        return jobs / (time.monotonic() - began)


def run(several: Cluster, one: Cluster, folder: Path, options: argparse.Namespace) -> None:
    print(f"| Jobs a second | {options.shards} shards | One shard | Ratio |\n|---|--:|--:|--:|")
    for app in options.apps:
        rounds = []
        for number in range(ROUNDS):
            ours = measure(app, folder / f"{app.name}-several-{number}", several, options.jobs)
            other = measure(app, folder / f"{app.name}-one-{number}", one, options.jobs)
            rounds.append((ours, other, ours / other))
        ours, other, ratio = map(statistics.median, zip(*rounds))
        print(f"| {app.name} {app.version()} | {ours:.0f} | {other:.0f} | {ratio:.2f} |", flush=True)
