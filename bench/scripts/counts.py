#!/usr/bin/env python3
"""What one request costs its leader, beside a single Valkey or Redis without persistence. Counts do not drift as rates do.

    [PEER=valkey-server] [REQUESTS=40,000] bench/scripts/counts.py [BINARY]

Needs redis-benchmark. The counts also need perf, nm and root; what the machine cannot count is shown as a dash.
Allocations and clock reads are counted by breakpoints, which slow a server down, so they have a run of their own.
Clock reads are calls of clock_gettime, so they miss those of a peer that reads the processor's counter.
"""

import os
import re
import shutil
import subprocess
from pathlib import Path

from benchmark import BASE_PORT, Cluster, parameter, redis_benchmark_command, references, workspace

PEER = os.environ.get("PEER", "valkey-server")
REQUESTS = parameter("REQUESTS", 40_000)
KEYS = 10_000
# The command, the clients, the depth of their pipelines, and a factor for the number of requests.
LOADS = [("set", 64, 1, 1.0), ("set", 64, 16, 4.0), ("set", 1, 1, 0.05), ("get", 64, 1, 2.0), ("get", 64, 16, 12.0), ("get", 1, 1, 0.2)]
COLUMNS = ["user us", "kernel us", "instructions", "system calls", "allocations", "clock reads"]


def breakpoints(pid: int, file_pattern: str, symbol_pattern: str) -> list[str]:
    """The events of perf that count the calls of these functions, in the first mapped file that matches."""
    mapping = re.search(rf"^(\w+)-\S+ \S+ 0+ .* (\S*{file_pattern}\S*)$", Path(f"/proc/{pid}/maps").read_text(), re.M)
    if not mapping or not shutil.which("nm"):
        return []
    tables = "".join(subprocess.run(["nm", *flags, mapping[2]], capture_output=True, text=True).stdout for flags in ([], ["-D"]))
    offsets = set(re.findall(rf"^(\w+) [TtW] (?:{symbol_pattern})(?:@.*)?$", tables, re.M))
    return [f"mem:{int(mapping[1], 16) + int(offset, 16):#x}:x" for offset in offsets]


def can_count(event: str) -> bool:
    probe = subprocess.run(["perf", "stat", "-x,", "-e", event, "true"], capture_output=True, text=True) if shutil.which("perf") else None
    return probe is not None and probe.returncode == 0 and probe.stderr[:1].isdigit()


def count(pid: int, events: dict[str, list[str]], load: list[str]) -> dict[str, float]:
    """Runs the load, and returns the sum of each column's events."""
    usable = [(column, event) for column, its in events.items() for event in its if can_count(event)]
    perf = ["perf", "stat", "-x,", "-p", str(pid), "-e", ",".join(event for _, event in usable), "--"] if usable else []
    ran = subprocess.run([*perf, *load], capture_output=True, text=True, check=True)
    if "rps" not in ran.stdout or "Error" in ran.stderr:
        raise RuntimeError(f"the load has failed: {ran.stderr}")
    sums: dict[str, float] = {}
    for (column, _), number in zip(usable, re.findall(r"^(\d+),", ran.stderr, re.M), strict=True):
        sums[column] = sums.get(column, 0) + int(number)
    return sums


def cpu_us(pid: int) -> list[float]:
    return [1e6 * int(ticks) / os.sysconf("SC_CLK_TCK") for ticks in Path(f"/proc/{pid}/stat").read_text().split()[13:15]]


def measure(pid: int, port: int, load: tuple[str, int, int, float]) -> dict[str, float]:
    name, clients, depth, factor = load

    def run(events: dict[str, list[str]], share: float) -> dict[str, float]:
        requests = max(int(REQUESTS * factor * share), clients * depth)
        before = cpu_us(pid)
        command = redis_benchmark_command(port, clients, KEYS, "-t", name, "-d", "256", "-P", str(depth), "-n", str(requests))
        sums = count(pid, events, command)
        sums.update((column, now - then) for column, now, then in zip(COLUMNS[:2], cpu_us(pid), before, strict=True))
        return {column: total / requests for column, total in sums.items()}

    calls = {
        "allocations": breakpoints(pid, re.escape(os.readlink(f"/proc/{pid}/exe")), "(?:mi|je)_(?:malloc|realloc)"),
        "clock reads": breakpoints(pid, r"/libc\.so", "clock_gettime"),
    }
    return run(calls, 0.25) | run({"instructions": ["instructions:u"], "system calls": ["raw_syscalls:sys_enter"]}, 1.0)


def main() -> None:
    peer_port = BASE_PORT + 39
    with workspace("redis-benchmark", PEER) as folder, Cluster(folder, shards="auto") as cluster, \
            references.redis(PEER, folder, peer_port, 'save ""') as peer:
        cluster.make_leader(1, cluster.data_shards())
        servers = [("steadfast", cluster.process(1).pid, cluster.redis_port(1)), (references.name(PEER), peer.process.pid, peer_port)]
        print(f"{'':42}", *(f"{column:>12}" for column in COLUMNS))
        for load in LOADS:
            for server, pid, port in servers:
                figures = measure(pid, port, load)
                label = f"{load[0].upper()} x{load[2]}, {load[1]} clients"
                print(f"{label:22}{server:20}", *(f"{figures[it]:12.2f}" if it in figures else f"{'-':>12}" for it in COLUMNS), flush=True)


if __name__ == "__main__":
    main()
