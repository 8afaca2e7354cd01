"""What the Python programs share. ../catalog.py and ../queues.py say what a program must do."""

import os
import sys
import time
import traceback

HOST = "127.0.0.1"
# Either one node, or the Sentinels to ask for one.
PORT = int(os.environ.get("PORT", 0))
SENTINELS = [(HOST, int(port)) for port in os.environ.get("SENTINEL_PORTS", "").split()]
# All nodes, for clients of memcached.
PORTS = [int(port) for port in os.environ.get("PORTS", "").split()]
LOGIN = f":{os.environ['REDIS_PASSWORD']}@" if "REDIS_PASSWORD" in os.environ else ""
URL = f"redis://{LOGIN}{HOST}:{PORT}"
WAIT_S = 20


def run(*checks):
    for check in checks:
        try:
            check()
            print(f"passed: {check.__name__}", flush=True)
        except Exception as error:
            traceback.print_exc()
            print(f"failed: {check.__name__}: {type(error).__name__}: {error}", flush=True)


def expect(got, wanted):
    assert got == wanted, f"got {got!r:.100}, expected {wanted!r:.100}"


def eventually(read, wanted):
    deadline = time.monotonic() + WAIT_S
    while (got := read()) != wanted and time.monotonic() < deadline:
        time.sleep(0.05)
    expect(got, wanted)


def large_text(size_bytes: int = 1_200_000) -> str:
    """By default it stays above 1 MiB in any encoding without compression."""
    return "".join(f"{i:07} " for i in range(size_bytes // 8))


def append(name, job):
    with open(name, "a") as file:
        file.write(f"{job}\n")


def produce(enqueue):
    for job in map(int, sys.stdin):
        try:
            enqueue(job)
            append("accepted", job)
        except Exception:
            traceback.print_exc()
            append("refused", job)
            time.sleep(0.5)
