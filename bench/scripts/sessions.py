#!/usr/bin/env python3
"""What many sessions with a TTL of 10 s take of a core, and how many are lost while their leader is killed again and
again and then the quorum is gone for a while. Fails if any is.

  bench/scripts/sessions.py [BINARY]        SESSIONS=10000 TIME_S=10 KILLS=10 OUTAGE_S=30
"""

import sys
import time
from collections import deque

from benchmark import Cluster, launcher, parameter, repeating, resp, workspace

SESSIONS = parameter("SESSIONS", 10_000)
TIME_S = parameter("TIME_S", 10)
KILLS = parameter("KILLS", 10)
OUTAGE_S = parameter("OUTAGE_S", 30)
CONNECTIONS = min(SESSIONS, 100)
INTERVAL_S = 2


class Holder:
    """Opens its share of the sessions, and keeps them alive one after another, evenly spread."""

    def __init__(self, cluster: Cluster, number: int):
        self.share = len(range(number, SESSIONS, CONNECTIONS))
        self.ports = deque(cluster.all_ports("redis"))
        self.ports.rotate(-number)
        self.sessions: deque[int] = deque()
        self.client: resp.Client | None = None
        self.due = time.monotonic()

    def has_opened_all(self) -> bool:
        return len(self.sessions) == self.share

    def step(self) -> None:
        try:
            self.client = self.client or resp.Client(self.ports[0], INTERVAL_S)
            if self.has_opened_all():
                self.keep_next_alive(self.client)
            else:
                self.sessions.append(self.client.ask("SESSION", "OPEN", 10_000))
        except OSError:
            # Nodes are killed on purpose, so go on at the next.
            self.client = None
            self.ports.rotate(-1)
            time.sleep(0.1)

    def keep_next_alive(self, client: resp.Client) -> None:
        [reply] = client.pipeline([["SESSION", "KEEPALIVE", self.sessions[0]]])
        # One that is lost is missed in the end.
        if not reply.startswith(("OK", "NOSESSION")):
            raise resp.RefusedError(reply)
        self.sessions.rotate(-1)
        self.due = max(self.due + INTERVAL_S / self.share, time.monotonic() - INTERVAL_S)
        time.sleep(max(0, self.due - time.monotonic()))


def leader_of_sessions(cluster: Cluster) -> int:
    with cluster.http(1) as connection:
        connection.request("GET", "/v1/kv/%7Bsteadfast%7D")
        shard = int(connection.getresponse().headers["Steadfast-Shard"])
    return cluster.leader(shard)


def take_down(cluster: Cluster, nodes: list[int], time_s: int) -> None:
    for node in nodes:
        cluster.kill(node)
    time.sleep(time_s)
    for node in nodes:
        cluster.start(node)
    cluster.await_healthy()


def main() -> None:
    with workspace() as folder, Cluster(folder) as cluster:
        holders = [Holder(cluster, number) for number in range(CONNECTIONS)]
        with repeating(*(holder.step for holder in holders)):
            launcher.await_condition("the sessions to open", lambda: all(it.has_opened_all() for it in holders))
            percent = cluster.measure_cpu_percent(TIME_S)
            print(f"{SESSIONS} sessions, each kept alive every {INTERVAL_S} s: "
                  f"{percent:.1f} % of a core on three nodes together")
            for _ in range(KILLS):
                take_down(cluster, [leader_of_sessions(cluster)], 1)
            # The leader stays, alone.
            leader = leader_of_sessions(cluster)
            take_down(cluster, [node for node in cluster.ids if node != leader], OUTAGE_S)
            time.sleep(1.5 * TIME_S)
            alive = len(cluster.cli("-o", "raw", "session", "list").splitlines())
        print(f"{alive} of {SESSIONS} are alive after {KILLS} kills of their leader and {OUTAGE_S} s without a quorum")
        if alive != SESSIONS:
            sys.exit(1)


if __name__ == "__main__":
    main()
