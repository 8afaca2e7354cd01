"""A disk whose syncs can be slowed or stalled, for any program and without privileges. It needs Linux 5.5.

A seccomp filter has the kernel ask this process before each `fsync` and `fdatasync`. Unlike a preloaded library, that
also reaches programs in Go. Unlike strace, it slows no other system call. Nothing of it outlives this process.
"""

import contextlib
import ctypes
import fcntl
import math
import os
import platform
import select
import struct
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

# The numbers of the system calls seccomp, fsync and fdatasync.
SYSTEM_CALLS = {"x86_64": (317, 74, 75), "aarch64": (277, 82, 83)}
# From linux/prctl.h, linux/bpf_common.h and linux/seccomp.h.
PR_SET_NO_NEW_PRIVS = 38
BPF_LOAD, BPF_JUMP_IF_EQUAL, BPF_RETURN = 0x20, 0x15, 0x06
SET_MODE_FILTER, FILTER_FLAG_NEW_LISTENER, RET_ALLOW, RET_USER_NOTIF = 1, 8, 0x7FFF0000, 0x7FC00000
NOTIF_RECV, NOTIF_SEND, NOTIF_BYTES, NOTIF_FLAG_CONTINUE = 0xC0502100, 0xC0182101, 80, 1
POLL_MS = 5


def intercept_syncs() -> int:
    """Filters the calling thread, and the processes that it starts. Returns the descriptor that announces their syncs."""
    if sys.platform != "linux" or platform.machine() not in SYSTEM_CALLS:
        sys.exit(f"faults of disks need Linux on {' or '.join(SYSTEM_CALLS)}")
    seccomp, fsync, fdatasync = SYSTEM_CALLS[platform.machine()]
    steps = [(BPF_LOAD, 0, 0, 0), (BPF_JUMP_IF_EQUAL, 2, 0, fsync), (BPF_JUMP_IF_EQUAL, 1, 0, fdatasync),
             (BPF_RETURN, 0, 0, RET_ALLOW), (BPF_RETURN, 0, 0, RET_USER_NOTIF)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = struct.pack("HP", len(steps), ctypes.addressof(code))
    libc = ctypes.CDLL(None, use_errno=True)
    libc.prctl(*map(ctypes.c_long, [PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0]))
    listener: int = libc.syscall(*map(ctypes.c_long, [seccomp, SET_MODE_FILTER, FILTER_FLAG_NEW_LISTENER]), program)
    if listener < 0:
        sys.exit(f"cannot intercept syncs with seccomp: {os.strerror(ctypes.get_errno())}")
    return listener


class Disk:
    """The disk of the processes that `run` starts. It ends once it is closed and they have ended."""

    def __init__(self) -> None:
        # How much longer each sync takes. A change also applies to those that are waiting.
        self.delay_s = 0.0
        self.delayed_syncs = 0
        # A filter cannot be removed, so it gets a thread of its own.
        self.starter = ThreadPoolExecutor(1)
        listener = self.starter.submit(intercept_syncs).result()
        threading.Thread(target=self.serve, args=(listener,), daemon=True).start()

    def run(self, start: Callable[[], None]) -> None:
        self.starter.submit(start).result()

    def close(self) -> None:
        self.starter.shutdown()

    @contextlib.contextmanager
    def stalled(self) -> Iterator[None]:
        self.delay_s = math.inf
        try:
            yield
        finally:
            self.delay_s = 0

    def serve(self, listener: int) -> None:
        poll = select.poll()
        poll.register(listener, select.POLLIN)
        waiting: list[tuple[float, int]] = []
        while True:
            for _, events in poll.poll(POLL_MS if waiting else None):
                if events & select.POLLHUP:
                    os.close(listener)
                    return
                notice = bytearray(NOTIF_BYTES)
                # Here and below, the caller may have been killed meanwhile.
                with contextlib.suppress(FileNotFoundError):
                    fcntl.ioctl(listener, NOTIF_RECV, notice)
                    waiting.append((time.monotonic(), struct.unpack_from("Q", notice)[0]))
                    self.delayed_syncs += self.delay_s > 0
            while waiting and waiting[0][0] + self.delay_s <= time.monotonic():
                with contextlib.suppress(FileNotFoundError):
                    fcntl.ioctl(listener, NOTIF_SEND, struct.pack("QqiI", waiting.pop(0)[1], 0, 0, NOTIF_FLAG_CONTINUE))
