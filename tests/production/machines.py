"""A machine with one node: a host of the network, a volume, and a memory limit that the kernel enforces."""

import contextlib
import os
import re
import subprocess
import threading
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path

from hosts import Network, address, system

MEMORY_BYTES = 1 << 30
# As "Sizing" in the manual says for that memory.
VOLUME_BYTES = 7 << 30
PORTS = {"http": 7301, "peer": 7401, "redis": 7501, "redis_cluster": 7601, "memcached": 7701, "sentinel": 7801}


class MemoryGroup:
    """A cgroup below that of this process."""

    def __init__(self, name: str):
        groups = Path("/proc/self/cgroup").read_text()
        if own := re.findall(r":memory:/(.*)", groups):
            parent, limit, self.events = Path("/sys/fs/cgroup/memory", own[0]), "memory.limit_in_bytes", "memory.oom_control"
        else:
            parent, limit, self.events = Path("/sys/fs/cgroup", re.findall(r"0::/(.*)", groups)[0]), "memory.max", "memory.events"
        self.path = parent / f"steadfast-production-{os.getpid()}-{name}"
        self.path.mkdir()
        (self.path / limit).write_text(str(MEMORY_BYTES))

    def enter(self) -> list[str]:
        """The words before a command that is to run in the group."""
        return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', f"{self.path}/cgroup.procs"]

    def kills(self) -> int:
        return int(re.findall(r"oom_kill (\d+)", (self.path / self.events).read_text())[0])


class Machine(contextlib.ExitStack):
    def __init__(self, network: Network, host: int, zone: str, folder: Path):
        super().__init__()
        self.network, self.host, self.zone, self.folder = network, host, zone, folder
        self.address, self.volume, self.log = address(host), folder / "volume", folder / "node.log"
        self.process: subprocess.Popen[bytes] | None = None
        # Whether an end of the process is no fault. The lock keeps the supervisor from seeing half a restart.
        self.may_end, self.lock = True, threading.RLock()
        self.volume.mkdir(parents=True)
        self.mount_volume()
        self.memory = MemoryGroup(str(host))
        self.callback(self.memory.path.rmdir)
        self.callback(self.kill)

    def __str__(self) -> str:
        return f"machine {self.host}"

    def mount_volume(self) -> None:
        image = self.folder / "volume.img"
        system("truncate", "--size", VOLUME_BYTES, image)
        system("mkfs.ext4", "-q", "-m", 0, "-E", "lazy_itable_init=1,lazy_journal_init=1,nodiscard", image)
        # Otherwise the image's pages would be cached a second time, and be charged to the node.
        device = subprocess.check_output(["losetup", "--find", "--show", "--direct-io=on", image], text=True).strip()
        image.unlink()
        try:
            system("mount", "--options", "noinit_itable", device, self.volume)
        finally:
            # The kernel detaches it once it is unmounted.
            system("losetup", "--detach", device)
        self.callback(system, "umount", self.volume)

    def endpoint(self, port: str) -> str:
        return f"{self.address}:{PORTS[port]}"

    def configure(self, token: Path, certificates: Path) -> None:
        """Writes the settings of "Linux hosts" and the checklist. The memory limit is the cgroup's."""
        settings = {name: self.endpoint(name) for name in PORTS} | {
            "data": f"{self.volume}/data", "audit_log": f"{self.volume}/audit.log", "zone": self.zone, "token_file": str(token),
            "tls_cert": f"{certificates}/{self.address}.pem", "tls_ca": f"{certificates}/ca.pem"}
        lines = [f'{name} = "{value}"' for name, value in settings.items()]
        (self.folder / "steadfast.toml").write_text("\n".join(lines) + "\n")

    def start(self, program: Path) -> None:
        command = [*self.memory.enter(), *self.network.enter(self.host),
                   str(program), "start", f"--config={self.folder}/steadfast.toml"]
        with self.lock, open(self.log, "a") as log:
            self.process = subprocess.Popen(command, env={"PATH": os.environ["PATH"]}, stdout=log, stderr=log)
            self.program, self.may_end = program, False

    def stop(self) -> None:
        assert self.process
        with self.lock:
            self.may_end = True
        self.process.terminate()
        assert self.process.wait(30) == 0, f"the node of {self} has exited with {self.process.returncode} after SIGTERM"

    def kill(self) -> None:
        with self.lock:
            self.may_end = True
            if self.process:
                self.process.kill()
                self.process.wait()

    def status(self, path: str) -> int | None:
        with contextlib.suppress(OSError), contextlib.closing(HTTPConnection(self.endpoint("http"), timeout=2)) as connection:
            connection.request("GET", path)
            return connection.getresponse().status
        return None

    def is_ready(self) -> bool:
        return self.status("/readyz") == 200

    def resident_bytes(self) -> int | None:
        if self.process and self.process.poll() is None:
            with contextlib.suppress(OSError):
                return int(Path(f"/proc/{self.process.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
        return None

    @contextlib.contextmanager
    def stalled_disk(self) -> Iterator[None]:
        system("fsfreeze", "--freeze", self.volume)
        try:
            yield
        finally:
            system("fsfreeze", "--unfreeze", self.volume)

    @contextlib.contextmanager
    def full_volume(self) -> Iterator[None]:
        """Another program takes all free space."""
        filler = self.volume / "filler"
        with open(filler, "wb") as file:
            size, step = 0, VOLUME_BYTES
            while step >= 4096:
                try:
                    os.posix_fallocate(file.fileno(), size, step)
                    size += step
                except OSError:
                    step //= 2
        try:
            yield
        finally:
            filler.unlink()
