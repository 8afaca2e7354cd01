"""How fast a replicator is, and what a stream costs. Each figure is a ratio of rates from one run."""

import os
import re
import statistics
import subprocess
import time
from pathlib import Path

from testbed import Testbed, redis_port
from launcher import await_condition
from resp import Client, ask, reply_of
from streams import await_mark

REQUESTS = 300_000
KEYS = 1_000_000


def set_rate(port: int, pipeline: int, requests: int = REQUESTS) -> float:
    command = f"redis-benchmark -p {port} -t set -d 100 -r {KEYS} -P {pipeline} -n {requests} --csv"
    return float(subprocess.check_output(command.split(), text=True).splitlines()[-1].split(",")[1].strip('"'))


def fill(port: int) -> None:
    """Stores every key that `set_rate` writes."""
    with Client(port) as client:
        for first in range(0, KEYS, 1_000):
            client.ask("MSET", *(word for number in range(first, first + 1_000) for word in (f"key:{number:012}", os.urandom(50).hex())))


def follow_rate(bed: Testbed) -> None:
    bed.secure(has_tls=False, has_logins=False)
    for shards in "auto", 6:
        ours, redis, direct, followed = bed.cluster(3, shards), bed.redis(), [], []
        for _ in range(bed.rounds):
            direct.append(set_rate(redis_port(ours), 16))
        assert reply_of(redis_port(ours), "FLUSHALL") == "OK"
        replicator = bed.start(ours, "follow", bed.url(redis.port))
        await_condition("the first copy", lambda: "following:" in replicator.log.read_text())
        for _ in range(bed.rounds):
            began = time.monotonic()
            set_rate(redis.port, 16)
            ask(redis.port, "SET", "last", began)
            await_condition("the last change", lambda: reply_of(redis_port(ours), "GET", "last") == str(began))
            followed.append(REQUESTS / (time.monotonic() - began))
        [peak_kib] = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{replicator.process.pid}/status").read_text())
        one, other = statistics.median(direct), statistics.median(followed)
        print(f"shards {shards}: clients {one:.0f}/s, replicator {other:.0f}/s in {int(peak_kib) >> 10} MiB: {other / one:.2f}", flush=True)
        bed.close()


def stream_cost(bed: Testbed) -> None:
    """Each round has a new cluster, since nodes go on noting keys for a stream that has been killed."""
    bed.secure(has_tls=False, has_logins=False)
    ratios = []
    for number in range(bed.rounds):
        ours, archive = bed.cluster(3, "auto"), bed.folder / f"archive-{number}"
        fill(redis_port(ours))
        set_rate(redis_port(ours), 16)
        alone, stream = set_rate(redis_port(ours), 16, 2 * KEYS), bed.start(ours, "stream", "--to", str(archive))
        # The first file is a whole backup.
        for _ in range(2):
            await_mark(archive, stream)
        ratios.append(set_rate(redis_port(ours), 16, 2 * KEYS) / alone)
        bed.close()
    print(f"pipelines of 16: {alone:.0f}/s alone; with a stream {statistics.median(ratios):.2f} times that "
          f"({min(ratios):.2f} to {max(ratios):.2f})", flush=True)
