"""failover.py PID NODE: kills a process while it writes to a node, and prints the longest gap in milliseconds."""

import os
import signal
import sys
import time

from node import http, put

client = http(int(sys.argv[2]), timeout=5)
began = last = time.monotonic()
killed, longest = False, 0.0
while last - began < 2.5 or not killed:
    if put(client, "/v1/kv/k?timeout=5s"):
        now = time.monotonic()
        longest, last = max(longest, now - last), now
    if not killed and 0.3 < last - began:
        os.kill(int(sys.argv[1]), signal.SIGKILL)
        killed = True
print(round(1000 * longest))
