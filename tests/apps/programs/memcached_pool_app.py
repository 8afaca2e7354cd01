"""Keys spread over a list of all nodes: by pymemcache itself, or by twemproxy."""

import os
import socket
import subprocess
import sys
from pathlib import Path

from checks import HOST, PORTS, WAIT_S, eventually, expect, run
from pymemcache import Client, HashClient

VALUES = {f"key{i}": b"%d" % i for i in range(500)}


def start_twemproxy() -> tuple[str, int]:
    """It ends with this program's process group."""
    port = int(os.environ["SPARE_PORT"])
    # The checks must never reach a server that was there before.
    socket.create_server((HOST, port)).close()
    servers = "".join(f"    - {HOST}:{node}:1\n" for node in PORTS)
    Path("pool.yml").write_text(f"pool:\n  listen: {HOST}:{port}\n  servers:\n{servers}")
    subprocess.Popen(["/usr/sbin/nutcracker", "--conf-file=pool.yml", f"--stats-addr={HOST}", f"--stats-port={port + 1}"])

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((HOST, port)) == 0

    eventually(listens, True)
    return HOST, port


options = {"default_noreply": False, "timeout": WAIT_S}
if sys.argv[1] == "twemproxy":
    pool = Client(start_twemproxy(), **options)
else:
    pool = HashClient([(HOST, port) for port in PORTS], **options)


def many_keys() -> None:
    expect(pool.set_many(VALUES), [])
    expect(pool.get_many([*VALUES, "missing"]), VALUES)


def every_node_has_every_key() -> None:
    for port in PORTS:
        expect(Client((HOST, port), **options).get_many(VALUES), VALUES)


def compare_and_swap_across_nodes() -> None:
    for port in PORTS:
        pool.set("swapped", b"old")
        _, version = Client((HOST, port), **options).gets("swapped")
        expect([pool.cas("swapped", b"new", version), pool.cas("swapped", b"late", version)], [True, False])


def counters_and_appends() -> None:
    expect([pool.add("n", b"1"), pool.add("n", b"5"), pool.incr("n", 4), pool.decr("n", 9)], [True, False, 5, 0])
    expect([pool.add("s", b"b"), pool.append("s", b"c"), pool.prepend("s", b"a"), pool.get("s")], [True] * 3 + [b"abc"])


def writes_without_replies() -> None:
    pool.delete_many(VALUES, noreply=True)
    pool.set("quiet", b"1", noreply=True)
    expect(pool.get_many([*VALUES, "quiet"]), {"quiet": b"1"})


def expiry() -> None:
    expect([pool.set("brief", b"1"), pool.touch("brief", 1)], [True, True])
    eventually(lambda: pool.get("brief"), None)


run(many_keys, every_node_has_every_key, compare_and_swap_across_nodes, counters_and_appends, writes_without_replies, expiry)
