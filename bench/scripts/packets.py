"""Machines with network namespaces of their own, and a switch between them that can lose and delay single packets.

The switch is a thread, because many kernels lack netem. The namespaces have no names, so they end with their last user.
It needs root, /dev/net/tun and iproute2.
"""

import contextlib
import ctypes
import fcntl
import heapq
import os
import select
import struct
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence

# From linux/sched.h and linux/if_tun.h.
CLONE_NEWNET, TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x40000000, 0x400454CA, 0x1, 0x1000
PACKET_BYTES_MAX = 65_535
# Where an IPv4 packet has the last byte of its destination, which is the number of a machine.
DESTINATION_OFFSET = 19
IDLE_S = 0.1
OWN_NAMESPACE = "/proc/thread-self/ns/net"
LIBC = ctypes.CDLL(None, use_errno=True)

# Takes the sender, the receiver and the size of a packet. Returns its delay in seconds, or None to lose it.
Rule = Callable[[int, int, int], float | None]


def address(machine: int) -> str:
    return f"10.77.0.{machine}"


def check(result: int) -> None:
    if result:
        raise OSError(ctypes.get_errno(), f"cannot change the network namespace: {os.strerror(ctypes.get_errno())}")


@contextlib.contextmanager
def returning_to_this_namespace() -> Iterator[None]:
    with open(OWN_NAMESPACE) as home:
        try:
            yield
        finally:
            check(LIBC.setns(home.fileno(), CLONE_NEWNET))


class Switch(contextlib.ExitStack):
    def __init__(self, machines: Sequence[int], mtu: int):
        super().__init__()
        self.rule: Rule = lambda *_: 0
        self.affected_packets = 0
        self.namespaces: dict[int, int] = {}
        self.devices: dict[int, int] = {}
        self.closed = threading.Event()
        for machine in machines:
            self.add(machine, mtu)
        forwarder = threading.Thread(target=self.forward, daemon=True)
        forwarder.start()
        self.callback(forwarder.join)
        self.callback(self.closed.set)

    def add(self, machine: int, mtu: int) -> None:
        with returning_to_this_namespace():
            check(LIBC.unshare(CLONE_NEWNET))
            self.namespaces[machine] = os.open(OWN_NAMESPACE, os.O_RDONLY)
            self.callback(os.close, self.namespaces[machine])
            self.devices[machine] = os.open("/dev/net/tun", os.O_RDWR)
            self.callback(os.close, self.devices[machine])
            fcntl.ioctl(self.devices[machine], TUNSETIFF, struct.pack("16sH22x", b"wire", IFF_TUN | IFF_NO_PI))
            commands = f"link set lo up\naddress add {address(machine)}/24 dev wire\nlink set wire mtu {mtu} up\n"
            subprocess.run(["ip", "-batch", "-"], input=commands, text=True, check=True)

    @contextlib.contextmanager
    def at(self, machine: int) -> Iterator[None]:
        """The sockets and processes that this thread makes within the block are on that machine."""
        with returning_to_this_namespace():
            check(LIBC.setns(self.namespaces[machine], CLONE_NEWNET))
            yield

    def forward(self) -> None:
        senders = {device: machine for machine, device in self.devices.items()}
        in_flight: list[tuple[float, int, bytes]] = []
        while not self.closed.is_set():
            wait_s = max(0, in_flight[0][0] - time.monotonic()) if in_flight else IDLE_S
            for device in select.select(list(senders), [], [], wait_s)[0]:
                packet = os.read(device, PACKET_BYTES_MAX)
                receiver = packet[DESTINATION_OFFSET]
                if packet[0] >> 4 != 4 or receiver not in self.devices:
                    continue
                delay_s = self.rule(senders[device], receiver, len(packet))
                self.affected_packets += delay_s != 0
                if delay_s is not None:
                    heapq.heappush(in_flight, (time.monotonic() + delay_s, receiver, packet))
            while in_flight and in_flight[0][0] <= time.monotonic():
                _, receiver, packet = heapq.heappop(in_flight)
                os.write(self.devices[receiver], packet)
