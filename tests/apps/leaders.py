"""Moves all leaders from node to node while an application runs its checks of cluster mode, and splits a shard."""

import itertools
import re
import subprocess
import time
from pathlib import Path

from launcher import Cluster

MAY_FAIL = re.compile("|".join([
    # Spring intersects sets of several slots by asking the nodes itself, and there it does not follow MOVED.
    r"(lettuce|jedis) cluster (collections|repository queries): \S+ClusterCommandExecutionFailureException",
    # With Jedis, it does the same for every command on keys of several slots.
    r"jedis cluster [^:]+: \S+ClusterCommandExecutionFailureException: Redirect",
    # The check looks for its blocked client at the nodes that Lettuce last knew as masters.
    r"lettuce cluster blocking pop: \S+ got false",
    # A node may refuse the cursor of another. `scan all keys` begins just after a move, and must pass.
    r"lettuce cluster scan: \S+RedisSystemException",
]))


def move_until_exit(cluster: Cluster, program: subprocess.Popen[bytes], folder: Path, deadline: float,
                    pause_s: float) -> list[str]:
    """Starts with the first result in cluster mode. Adds a line to the file `moves` for each move. Returns what failed."""
    def results() -> int:
        return len(re.findall(rb"^(?:passed|failed): [^:\n]*cluster", (folder / "check.log").read_bytes(), re.M))

    def is_running() -> bool:
        return program.poll() is None and time.monotonic() < deadline

    while is_running() and not results():
        time.sleep(0.01)
    cluster.cli("shard", "split", cluster.data_shards()[0]["id"], "--yes", "--wait")
    results_at_moves = []
    for node in itertools.takewhile(lambda _: is_running(), itertools.cycle(reversed(cluster.ids))):
        cluster.make_leader(node, cluster.data_shards())
        results_at_moves.append(results())
        with open(folder / "moves", "a") as moves:
            print(f"to node {node} after {results_at_moves[-1]} results", file=moves)
        time.sleep(pause_s)
    return [] if any(it < results() for it in results_at_moves) else ["no check of cluster mode ended after a move"]
