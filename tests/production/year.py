"""Everything that runs during the year: two sites, their jobs, the applications and the monitoring."""

import contextlib
import datetime
import random
import subprocess
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from launcher import HOST
from machines import Machine
from monitor import Prometheus
from hosts import HOSTS, SECOND_SITE, Network
from shop import Shop
from sites import Site, await_true
from testbed import Tool

BACKUP_INTERVAL_S = 900


@dataclass
class Diary:
    """What the judge needs besides the applications' records. Times are ns of the monotonic clock."""

    began: int = field(default_factory=time.monotonic_ns)
    failures: list[str] = field(default_factory=list)
    # Of each event: its name, start and end, and the hosts that it has hit.
    events: list[tuple[str, int, int, list[int]]] = field(default_factory=list)
    # The times at which the node at each address was not healthy.
    outages: dict[str, list[tuple[int, int]]] = field(default_factory=lambda: defaultdict(list))
    # Those among them at which a node kept its connections open without answering.
    hangs: list[tuple[int, int]] = field(default_factory=list)
    memory: list[dict[str, int]] = field(default_factory=list)

    def say(self, text: str) -> None:
        print(f"{time.strftime('%X')} {(time.monotonic_ns() - self.began) / 1e9:5.0f} s  {text}", flush=True)

    def fail(self, text: str) -> None:
        self.say(f"FAILED: {text}")
        self.failures.append(text)


class Year(contextlib.ExitStack):
    """It begins with the `previous` release. After the upgrade, the nodes run `program`, and the operator `tools`."""

    def __init__(self, folder: Path, previous: Path, program: Path, tools: Path, seed: int, speed: int):
        super().__init__()
        self.folder, self.previous, self.program, self.tools, self.speed = folder, previous, program, tools, speed
        self.rng, self.diary = random.Random(seed), Diary()
        self.jobs: dict[str, Tool] = {}
        self.backup_lock = threading.Lock()
        self.hit_hosts: list[int] = []

    def set_up(self) -> None:
        """Follows "Linux hosts" and the checklist."""
        self.network = self.enter_context(Network(self.folder / "network"))
        self.first = self.enter_context(Site("first", self.network, range(1, SECOND_SITE), "abc", 0, self.folder, self.previous))
        self.second = self.enter_context(Site("second", self.network, range(SECOND_SITE, HOSTS), "d", 1_000, self.folder, self.previous))
        self.sites = [self.first, self.second]
        self.make_certificates(self.first.certificates)
        self.every(1, self.supervise)
        for site in self.sites:
            site.bootstrap()
        self.first.login = self.create_user("operator", "--admin")
        self.first.cli("cluster", "eviction", "lru")
        self.first.cli("namespace", "set", "shop", "--prefix", "shop:", "--policy", "noeviction")
        self.shop = self.enter_context(Shop(self.folder / "shop", self.create_user("web", "--write", "shop:", "--write", "page:").read_text().strip()))
        self.prometheus = self.enter_context(Prometheus(self.folder / "prometheus", self.sites, self.create_user("prometheus", "--read", "none:"), self.speed))
        self.shop.point_at(self.first)
        self.shop.run_once("open")
        self.start_archive()
        self.start_standby(self.first, self.second)
        self.diary.say(f"the cache is full, with {self.shop.fill(1)} keys")
        self.every(BACKUP_INTERVAL_S / self.speed, self.back_up)
        self.shop.deploy(self.first)

    def make_certificates(self, folder: Path, *flags: str) -> None:
        names = [HOST, *self.first.certificate_names(), *self.second.certificate_names()]
        subprocess.run([self.first.program, "certs", *names, "--dir", folder, *flags], check=True, capture_output=True)

    def create_user(self, name: str, *rights: str) -> Path:
        """Returns the file with its token."""
        self.first.cli("role", "set", name, *rights)
        self.first.cli("user", "set", name, "--role", name)
        token = self.folder / f"{name}.token"
        token.write_text(self.first.cli("token", "create", name, "production", "--ttl", "90d"))
        return token

    def every(self, interval_s: float, task: Callable[[], None]) -> None:
        def run() -> None:
            while not stopped.wait(interval_s - (time.monotonic() - began) % interval_s):
                try:
                    task()
                except Exception as error:
                    self.diary.fail(f"{task.__name__}: {error}")

        stopped, began, thread = threading.Event(), time.monotonic(), threading.Thread(target=run)
        thread.start()
        self.callback(thread.join)
        self.callback(stopped.set)

    def supervise(self) -> None:
        """Notes the nodes' memory, and restarts one that has ended, as systemd does."""
        for machine in [it for site in self.sites for it in site.machines]:
            with machine.lock:
                if resident_bytes := machine.resident_bytes():
                    self.diary.memory.append({"time": time.monotonic_ns(), "node": machine.host, "bytes": resident_bytes})
                elif machine.process and machine.process.poll() is not None and not machine.may_end:
                    self.diary.fail(f"the node of {machine} has ended with {machine.process.returncode}; kills for memory there: {machine.memory.kills()}")
                    machine.start(machine.program)

    def back_up(self) -> None:
        """The backups go with the applications."""
        with self.backup_lock:
            self.shop.site.cli("backup", "--to", "backups", "--keep", "1d")

    def start_job(self, name: str, site: Site, words: list[str], ready: str) -> None:
        log = site.folder / f"{name}-{time.strftime('%H%M%S')}.log"
        job = self.jobs[name] = self.enter_context(Tool(site.command("stream", *words), site.environment, log))
        if ready:
            await_true(f"the {name}", lambda: ready in log.read_text() or job.process.poll() is not None)
        job.expect_running()

    def start_archive(self, ready: str = "stored a backup") -> None:
        self.start_job("archive", self.first, ["--to", "archive", "--keep", "1d"], ready)

    def start_standby(self, source: Site, standby: Site, ready: str = "follows from there") -> None:
        self.start_job("standby", source, self.to_standby(standby), ready)

    def to_standby(self, standby: Site) -> list[str]:
        return ["--to", standby.endpoints(), f"--standby-token-file={standby.token}"]

    def await_mark(self) -> str:
        """Returns the instant of a mark in the archive that has all writes so far."""
        def newest() -> datetime.datetime:
            self.jobs["archive"].expect_running()
            return max(datetime.datetime.fromisoformat(it.name.partition("Z")[0] + "Z") for it in (self.first.folder / "archive").glob("2*"))

        now = datetime.datetime.now(datetime.UTC)
        await_true("a mark in the archive", lambda: now < newest())
        return newest().isoformat()

    @contextlib.contextmanager
    def unhealthy(self, *machines: Machine, hangs: bool = False) -> Iterator[None]:
        """The clients of these machines may wait during the block, and until their nodes are ready again or gone."""
        since = time.monotonic_ns()
        self.hit_hosts += [it.host for it in machines]
        try:
            yield
            await_true("the nodes to be ready", lambda: all(it.may_end or it.is_ready() for it in machines), 120)
        finally:
            for machine in machines:
                self.diary.outages[machine.address].append((since, time.monotonic_ns()))
            if hangs:
                self.diary.hangs.append((since, time.monotonic_ns()))
