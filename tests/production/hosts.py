"""Hosts in network namespaces, between which a router delays or drops packets.

Many kernels lack netem, so the router is a process: each host's only link is a TUN device that it reads and writes.
Host 0 is the namespace of this process, where the clients, the balancers and the commands run.
"""

import contextlib
import ctypes
import fcntl
import heapq
import itertools
import math
import multiprocessing
import os
import select
import struct
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

HOSTS = 16
# The hosts from this one on are at the second site.
SECOND_SITE = 14
ZONE_DELAY_S, SITE_DELAY_S = 0.001, 0.010
# Large packets keep the router's share of the CPU small.
MTU_BYTES = 65_000
# From linux/sched.h and linux/if_tun.h.
CLONE_NEWNS, CLONE_NEWNET, TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x20000, 0x40000000, 0x400454CA, 0x1, 0x1000
# Where an IPv4 packet has the last byte of its destination.
DESTINATION_OFFSET = 19


def system(*words: object) -> None:
    subprocess.run(list(map(str, words)), check=True)


def address(host: int) -> str:
    """In the range for benchmarks (RFC 2544)."""
    return f"198.18.0.{host or 254}"


def isolate_this_process() -> None:
    """From here on, no packet, mount or name reaches the machine's own. Call it before any thread starts."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS | CLONE_NEWNET):
        sys.exit(f"cannot make namespaces: {os.strerror(ctypes.get_errno())}; run this as root on Linux")
    system("mount", "--make-rprivate", "/")
    system("ip", "link", "set", "lo", "up")


class Network(contextlib.ExitStack):
    def __init__(self, folder: Path):
        super().__init__()
        self.folder = folder
        folder.mkdir()
        system("mount", "--types", "tmpfs", "network", folder)
        self.callback(system, "umount", "--lazy", "--no-canonicalize", folder)
        self.names: dict[str, int] = {}
        (folder / "hosts").touch()
        system("mount", "--bind", folder / "hosts", "/etc/hosts")
        # What is added to the delay of each host's packets, to and from other servers. Infinity drops all, the clients' too.
        self.extra_s = multiprocessing.RawArray("d", HOSTS)
        devices = [self.connect(host) for host in range(HOSTS)]
        router = multiprocessing.get_context("fork").Process(target=self.route, args=(devices,), daemon=True)
        router.start()
        self.callback(router.kill)

    def enter(self, host: int) -> list[str]:
        """The words before a command that is to run on this host."""
        return ["nsenter", f"--net={self.folder}/{host}"] if host else []

    def connect(self, host: int) -> int:
        name, device = f"host{host}", os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
        if host:
            (self.folder / str(host)).touch()
            system("unshare", f"--net={self.folder}/{host}", "ip", "link", "set", "lo", "up")
            system("ip", "link", "set", name, "netns", self.folder / str(host))
        system(*self.enter(host), "ip", "address", "add", f"{address(host)}/24", "dev", name)
        system(*self.enter(host), "ip", "link", "set", name, "mtu", MTU_BYTES, "txqueuelen", 10_000, "up")
        return device

    def point(self, name: str, host: int) -> None:
        """Changes what a name resolves to, as an operator does in the DNS."""
        self.names[name] = host
        lines = ["127.0.0.1 localhost", *(f"{address(it):15} {name}" for name, it in self.names.items())]
        # The file never shrinks, so a reader misses no name.
        with open(self.folder / "hosts", "r+") as hosts:
            hosts.write("\n".join(lines) + "\n")

    @contextlib.contextmanager
    def delayed(self, hosts: list[int], delay_s: float) -> Iterator[None]:
        try:
            for host in hosts:
                self.extra_s[host] = delay_s
            yield
        finally:
            for host in hosts:
                self.extra_s[host] = 0

    def delay_s(self, source: int, target: int) -> float:
        extra_s: float = self.extra_s[source] + self.extra_s[target]
        if extra_s < math.inf and not (source and target):
            extra_s = 0
        return extra_s + (ZONE_DELAY_S if (source < SECOND_SITE) == (target < SECOND_SITE) else SITE_DELAY_S)

    def route(self, devices: list[int]) -> None:
        # A real network does not slow down when the hosts are busy.
        os.nice(-10)
        hosts = {device: host for host, device in enumerate(devices)}
        by_last_byte = {int(address(host).rpartition(".")[2]): host for host in range(HOSTS)}
        on_the_way: list[tuple[float, int, int, bytes]] = []
        order = itertools.count()
        while True:
            wait_s = max(0, on_the_way[0][0] - time.monotonic()) if on_the_way else None
            readable, now = select.select(devices, [], [], wait_s)[0], time.monotonic()
            for device in readable:
                packet = os.read(device, MTU_BYTES)
                target = by_last_byte.get(packet[DESTINATION_OFFSET]) if packet[0] >> 4 == 4 else None
                if target is not None and (delay_s := self.delay_s(hosts[device], target)) < math.inf:
                    heapq.heappush(on_the_way, (now + delay_s, next(order), devices[target], packet))
            while on_the_way and on_the_way[0][0] <= now:
                os.write(*heapq.heappop(on_the_way)[2:])
