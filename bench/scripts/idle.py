#!/usr/bin/env python3
"""What three idle nodes take of one core, together.

  bench/scripts/idle.py [BINARY]        SHARDS=48 TIME_S=10
"""

import os
import time

from benchmark import Cluster, parameter, workspace

SHARDS = os.environ.get("SHARDS", 48)
TIME_S = parameter("TIME_S", 10)


def main() -> None:
    with workspace() as folder, Cluster(folder, shards=SHARDS) as cluster:
        # Until leaders are where they belong.
        time.sleep(1.5 * TIME_S)
        print(f"{cluster.measure_cpu_percent(TIME_S):.1f} % of a core")


if __name__ == "__main__":
    main()
