"""Partitions without privileges: servers reach each other through relays, which can hold back their traffic.

A relay learns from Linux which server has opened a connection. Any other process is a client, and always passes.
"""

import contextlib
import functools
import os
import socket
import struct
import threading
from collections.abc import Callable, Iterator

from launcher import HOST

# From linux/netlink.h and linux/sock_diag.h.
NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST, ANY_STATE, NO_COOKIE = 4, 20, 1, 0xFFFFFFFF, b"\xff" * 8
INODE_OFFSET = 84


def socket_name(local_port: int, remote_port: int) -> str:
    """What a descriptor of this connection links to in /proc. Empty if the connection has ended.

    Reading /proc/net/tcp for each connection is so slow that Sentinel takes healthy servers for dead.
    """
    host = socket.inet_aton(HOST)
    request = struct.pack("=BBxxI", socket.AF_INET, socket.IPPROTO_TCP, ANY_STATE)
    request += struct.pack("!HH16s16s4x8s", local_port, remote_port, host, host, NO_COOKIE)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, NETLINK_SOCK_DIAG) as kernel:
        kernel.send(struct.pack("=IHH8x", 16 + len(request), SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST) + request)
        reply = kernel.recv(4096)
    is_found = struct.unpack_from("=4xH", reply)[0] == SOCK_DIAG_BY_FAMILY
    return f"socket:[{struct.unpack_from('=I', reply, INODE_OFFSET)[0]}]" if is_found else ""


def open_files(pid: int) -> Iterator[str]:
    with contextlib.suppress(OSError):
        for descriptor in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(OSError):
                yield os.readlink(f"/proc/{pid}/fd/{descriptor}")


def copy(source: socket.socket, target: socket.socket, await_passage: Callable[[], None]) -> None:
    with contextlib.suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(65536):
            await_passage()
            target.sendall(data)
    await_passage()
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


class Network:
    def __init__(self) -> None:
        # The process of each node, also of those without a relay.
        self.pids: dict[int, int] = {}
        self.listeners: dict[int, socket.socket] = {}
        self.isolated: int | None = None
        self.healed = threading.Event()

    def open(self, node: int, relay_port: int, port: int) -> None:
        listener = self.listeners[node] = socket.create_server((HOST, relay_port))
        threading.Thread(target=self.accept, args=(listener, node, port), daemon=True).start()

    def close(self, node: int) -> None:
        """Refuses connections, as the host of a dead process does."""
        if listener := self.listeners.pop(node, None):
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()

    @contextlib.contextmanager
    def cut_off(self, node: int) -> Iterator[None]:
        """No connection is closed, and what was sent arrives afterwards, as when a network drops packets."""
        self.healed.clear()
        self.isolated = node
        try:
            yield
        finally:
            self.isolated = None
            self.healed.set()

    def accept(self, listener: socket.socket, node: int, port: int) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.relay, args=(*listener.accept(), node, port), daemon=True).start()

    def relay(self, caller: socket.socket, address: tuple[str, int], node: int, port: int) -> None:
        relay_port = caller.getsockname()[1]

        # Not looked up before a partition, because a node may connect before its process is recorded.
        @functools.cache
        def crosses_cut(isolated: int) -> bool:
            name = socket_name(address[1], relay_port)
            far_side = [pid for it, pid in self.pids.items() if (it == isolated) != (node == isolated)]
            return any(name in open_files(pid) for pid in far_side)

        def await_passage() -> None:
            if (isolated := self.isolated) and crosses_cut(isolated):
                self.healed.wait()

        with contextlib.suppress(OSError), caller, socket.create_connection((HOST, port)) as server:
            replies = threading.Thread(target=copy, args=(server, caller, await_passage), daemon=True)
            replies.start()
            copy(caller, server, await_passage)
            replies.join()
