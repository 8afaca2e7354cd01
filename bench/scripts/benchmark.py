"""What the scripts in this folder share: their cluster, their load generators and their statistics.

A script's first argument names the binary. It listens on the 40 loopback ports from BASE_PORT.
"""

import contextlib
import csv
import math
import os
import re
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/drivers"))

# The scripts import these from here, so that only this file has to find them.
import disks as disks  # noqa: E402
import launcher as launcher  # noqa: E402
import references as references  # noqa: E402
import resp as resp  # noqa: E402
import testbed as testbed  # noqa: E402

BINARY = Path(sys.argv[1] if len(sys.argv) > 1 else "target/release/steadfast").resolve()
BASE_PORT = int(os.environ.get("BASE_PORT", 11300))
# redis-benchmark draws the number.
RANDOM_KEY = "k:__rand_int__"
SET = ["SET", RANDOM_KEY, "value"]
MSET = ["MSET", RANDOM_KEY, "value", RANDOM_KEY, "value"]


def parameter(name: str, default: int) -> int:
    """Reads a number, such as 20,000, from the environment."""
    text = os.environ.get(name)
    return int(text.replace(",", "")) if text else default


@contextlib.contextmanager
def workspace(*needed_programs: str) -> Iterator[Path]:
    """Begins a run, and yields its folder."""
    for program in [str(BINARY), *needed_programs]:
        if not shutil.which(program):
            print(f"{program} is missing: see the head of {sys.argv[0]}", file=sys.stderr)
            sys.exit(2)
    launcher.exit_on_sigterm()
    with launcher.scratch_folder("bench") as folder:
        yield folder


class Cluster(launcher.Cluster):
    """A cluster that can be measured. Up to three of three nodes run side by side, each with its own `index`."""

    def __init__(self, folder: Path, nodes: int = 3, shards: int | str = 6, index: int = 0, binary: Path = BINARY):
        super().__init__(binary, folder / f"cluster-{index}", BASE_PORT + 3 * index, nodes, shards)

    def redis_port(self, node: int) -> int:
        return self.ports(node)["redis"]

    def leader(self, shard: int) -> int:
        return int(self.cli("-o", "raw", "shard", "show", shard))

    def metric(self, node: int, name: str) -> list[float]:
        """The values of all series with this name, or of the one with these labels."""
        with self.http(node) as connection:
            connection.request("GET", "/metrics")
            text = connection.getresponse().read().decode()
        values = re.findall(rf"^steadfast_{re.escape(name)}(?:{{.*}})? (\S+)$", text, re.MULTILINE)
        return [float(value) for value in values]

    def cpu_s(self) -> float:
        ticks = 0
        for node in self.ids:
            fields = Path(f"/proc/{self.process(node).pid}/stat").read_text().split()
            user, system = fields[13:15]
            ticks += int(user) + int(system)
        return ticks / os.sysconf("SC_CLK_TCK")

    def measure_cpu_percent(self, time_s: int) -> float:
        """How much of one core the nodes take together during this time."""
        before = self.cpu_s()
        time.sleep(time_s)
        return 100 * (self.cpu_s() - before) / time_s


@contextlib.contextmanager
def background(command: Sequence[str]) -> Iterator[subprocess.Popen[str]]:
    """Runs a load generator until the block ends. Its output goes to a pipe, and its errors to ours."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


@contextlib.contextmanager
def repeating(*actions: Callable[[], None]) -> Iterator[None]:
    """Repeats each action in a thread of its own until the block ends. Then raises the error of any that has failed."""
    ended = threading.Event()

    def repeat(action: Callable[[], None]) -> None:
        while not ended.is_set():
            action()

    with ThreadPoolExecutor(len(actions)) as pool:
        futures = []
        try:
            futures = [pool.submit(repeat, action) for action in actions]
            yield
        finally:
            ended.set()
            for future in futures:
                future.result()


def redis_benchmark_command(port: int, clients: int, keys: int, *words: str) -> list[str]:
    return ["redis-benchmark", "-p", str(port), "-c", str(clients), "-r", str(keys), "--csv", *words]


def redis_benchmark(port: int, command: Sequence[str], *, clients: int, requests: int, keys: int) -> dict[str, float]:
    """Returns its figures, such as `rps`. It fails at the first error reply."""
    output = subprocess.check_output(redis_benchmark_command(port, clients, keys, "-n", str(requests), *command), text=True)
    [figures] = csv.DictReader(output.splitlines()[-2:])
    return {name: float(value) for name, value in figures.items() if name != "test"}


def pipelined_set_rate(port: int, requests: int, keys: int) -> float:
    """Of 50 clients that write values of 100 bytes in pipelines of 16."""
    return redis_benchmark(port, ["-t", "set", "-d", "100", "-P", "16"], clients=50, requests=requests, keys=keys)["rps"]


def wrk(url: str, script: Path, connections: int, time_s: int) -> str:
    return subprocess.check_output(["wrk", "-t1", f"-c{connections}", f"-d{time_s}s", "-s", script, url], text=True)


def wrk_rate(output: str) -> float:
    """Requests per second, of a run in which none was refused."""
    if "Non-2xx" in output:
        sys.exit(output)
    [rate] = re.findall(r"Requests/sec: *(\S+)", output)
    return float(rate)


def percentile(values: Sequence[float], percent: int) -> float:
    """By nearest rank, so that a short run with a single value has one too."""
    rank = math.ceil(len(values) * percent / 100)
    return sorted(values)[rank - 1]
