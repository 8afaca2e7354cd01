#!/usr/bin/env python3
"""Time and size of a backup and a restore, beside Redis's BGSAVE and start, and the slowest write during the backup.

  bench/scripts/backup.py [BINARY]        KEYS=5000000 WRITES=5000

Needs redis-server, redis-cli and redis-benchmark.
"""

import contextlib
import math
import random
import re
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from benchmark import BASE_PORT, Cluster, parameter, redis_benchmark, references, resp, workspace

KEYS = parameter("KEYS", 5_000_000)
WRITES = parameter("WRITES", 5_000)
LOADERS = 4


def write_commands(folder: Path) -> list[Path]:
    """Returns a file for each loader. Values are 64 random hexadecimal digits."""
    files = [folder / f"commands-{loader}" for loader in range(LOADERS)]
    for first, file in enumerate(files):
        with open(file, "w") as commands:
            for key in range(first, KEYS, LOADERS):
                commands.write(f"SET key:{key} {random.randbytes(32).hex()}\r\n")
    return files


def fill(port: int, files: list[Path]) -> None:
    def load(file: Path) -> None:
        with open(file) as commands:
            subprocess.check_output(["redis-cli", "-p", str(port), "--pipe"], stdin=commands)

    with ThreadPoolExecutor(LOADERS) as pool:
        list(pool.map(load, files))


@contextlib.contextmanager
def timed(what: str) -> Iterator[None]:
    began = time.monotonic()
    yield
    print(f"{what}: {time.monotonic() - began:.1f} s")


def print_size(file: Path) -> None:
    print(f"size of {file.name}: {math.ceil(file.stat().st_size / 2**20)} MiB")


def print_peak_memory(cluster: Cluster) -> None:
    statuses = "".join(Path(f"/proc/{cluster.process(node).pid}/status").read_text() for node in cluster.ids)
    peak_kib = max(map(int, re.findall(r"VmHWM:\s*(\d+)", statuses)))
    print(f"peak memory of a node: {peak_kib // 1024} MiB")


def await_persistence(port: int, line: str) -> None:
    while line not in resp.ask(port, "INFO", "persistence").splitlines():
        time.sleep(0.02)


def measure_redis(folder: Path, files: list[Path]) -> None:
    with references.redis("redis-server", folder, BASE_PORT + 30, 'save ""', f'dir "{folder}"') as redis:
        fill(redis.port, files)
        with timed("Redis BGSAVE"):
            resp.ask(redis.port, "BGSAVE")
            await_persistence(redis.port, "rdb_bgsave_in_progress:0")
        redis.stop()
        with timed("Redis start"):
            redis.start()
            await_persistence(redis.port, "loading:0")
    print_size(folder / "dump.rdb")


def measure_backup(cluster: Cluster, backup: Path) -> None:
    with timed("backup"):
        cluster.cli("backup", "-f", backup)
    print_size(backup)
    with ThreadPoolExecutor(1) as pool:
        probe = ["SET", "probe:__rand_int__", "x"]
        writes = pool.submit(redis_benchmark, cluster.redis_port(1), probe, clients=1, requests=WRITES, keys=1_000)
        subprocess.run(cluster.command("-q", "backup"), stdout=subprocess.DEVNULL, check=True)
    print(f"slowest write during a backup: {writes.result()['max_latency_ms']} ms")
    print_peak_memory(cluster)


def main() -> None:
    with workspace("redis-server", "redis-cli", "redis-benchmark") as folder:
        files = write_commands(folder)
        measure_redis(folder, files)
        with Cluster(folder) as cluster:
            fill(cluster.redis_port(1), files)
            cluster.await_healthy()
            measure_backup(cluster, folder / "backup")
            for node in cluster.ids:
                cluster.stop(node)
        with Cluster(folder) as cluster:
            with timed("restore"):
                restored = int(cluster.cli("-o", "raw", "restore", folder / "backup"))
            assert restored == KEYS, f"{restored} of {KEYS} keys were restored"
            print_peak_memory(cluster)


if __name__ == "__main__":
    main()
