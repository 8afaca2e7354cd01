"""Times small writes, first alone and then beside large ones. Its arguments are those of large.sh."""

import os
import sys
import time
from concurrent.futures import ProcessPoolExecutor

from node import Redis, percentiles


def small_writes(client: int, time_s: float) -> list[float]:
    """Returns their latencies in ms."""
    redis, latencies, end = Redis(), [], time.monotonic() + time_s
    while (began := time.monotonic()) < end:
        reply = redis.ask("SET", f"small:{client}", began)
        assert reply == "+OK", reply
        latencies.append((time.monotonic() - began) * 1000)
    return latencies


def large_writes(time_s: float, value_bytes: int, interval_s: float) -> list[float]:
    """Returns their latencies in ms."""
    redis, latencies, end = Redis(), list[float](), time.monotonic() + time_s
    value = os.urandom(value_bytes)
    while time.monotonic() < end:
        # Several keys, so that snapshots have several large values.
        command = b"*3\r\n$3\r\nSET\r\n$7\r\nlarge:%d\r\n$%d\r\n%s\r\n" % (len(latencies) % 4, len(value), value)
        began = time.monotonic()
        redis.write(command)
        reply = redis.reply()
        assert reply == "+OK", reply
        latencies.append((time.monotonic() - began) * 1000)
        time.sleep(max(0, min(began + interval_s, end) - time.monotonic()))
    return latencies


def main() -> None:
    time_s, value_mib, interval_s = map(float, sys.argv[1:4])
    clients = int(sys.argv[4])
    # Processes, so that the client of the large value holds up no other.
    with ProcessPoolExecutor(clients) as pool:
        alone = pool.map(small_writes, range(clients), [time_s / 5] * clients)
        print("small writes alone:", percentiles([ms for each in alone for ms in each]))
        beside = pool.map(small_writes, range(clients), [time_s] * clients)
        large = large_writes(time_s, int(value_mib * 2**20), interval_s)
        print("small writes beside large ones:", percentiles([ms for each in beside for ms in each]))
    print(f"{len(large)} writes of {value_mib:g} MiB: mean {sum(large) / len(large):.0f} ms, slowest {max(large):.0f} ms")


if __name__ == "__main__":
    main()
