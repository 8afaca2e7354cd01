"""The applications' processes, and the pages that fill the cache."""

import contextlib
import itertools
import json
import os
import subprocess
import time
from pathlib import Path
from typing import Any

import install
from catalog import APPS, prepare
from machines import Machine
from resp import LOGINS, Client, Command, Login, Refusal, RefusedError
from sites import Site
from testbed import Tool

HERE = Path(__file__).resolve().parent
# A full cache has a little over two million of these.
PAGE_BYTES = 200
PIPELINE_BYTES = 400_000
WRITTEN_BYTES_PER_S = 12e6
RECONNECT_S = 15
PASSING_ERRORS = ("TRYAGAIN", "CLUSTERDOWN", "LOADING", "NOTAPPLIED", "UNKNOWN")


def install_libraries() -> None:
    prepare([APPS[name] for name in ("redis-py-cache", "pymemcache", "bullmq")])


class Shop(contextlib.ExitStack):
    """All applications use one site at a time. Each member of that site also has a client of its own."""

    def __init__(self, folder: Path, token: str):
        super().__init__()
        self.folder, self.token = folder, token
        (folder / "records").mkdir(parents=True)
        self.environment = {"PATH": os.environ["PATH"], "NODE_PATH": f"{install.TOOLS}/node_modules"}
        self.python = [f"{install.TOOLS}/bin/python", "-P", f"{HERE}/clients.py", "settings.json"]
        self.running: dict[str, Tool] = {}
        self.client: Client | None = None
        self.callback(self.disconnect)
        self.pages, self.logs = 0, itertools.count(1)

    def point_at(self, site: Site) -> None:
        self.site = site
        self.disconnect()
        settings = {"token": self.token, "ca": f"{site.certificates}/ca.pem", "names": site.names(), "records": "records"}
        (self.folder / "settings.json").write_text(json.dumps(settings | {it: site.balancer_port(it) for it in ("http", "redis", "memcached")}))
        LOGINS[site.balancer_port("redis")] = Login(site.token.read_text(), site.certificates)

    def run_once(self, task: str) -> None:
        subprocess.run([*self.python, task], env=self.environment, cwd=self.folder, check=True)

    def start(self, name: str, *command: str) -> None:
        self.running[name] = self.enter_context(Tool(list(command), self.environment, self.folder / f"{next(self.logs)}-{name}.log"))
        self.running[name].await_words("running")

    def start_queue(self, *arguments: str) -> None:
        self.start("queue", "node", f"{HERE}/queue.js", "settings.json", *arguments)

    def start_client_of(self, machine: Machine) -> None:
        self.start(machine.address, *self.python, machine.address)

    def deploy(self, site: Site) -> None:
        """Starts all applications anew. None uses this site before all have left the other, which may have old data."""
        self.stop()
        self.point_at(site)
        self.start("applications", *self.python)
        self.start_queue()
        for machine in site.machines:
            self.start_client_of(machine)

    def stop(self, *names: str) -> None:
        """Stops these processes, or all."""
        tools = [self.running.pop(name) for name in names or list(self.running)]
        for tool in tools:
            tool.process.terminate()
        for tool in tools:
            tool.expect_end(0, "")

    def records(self) -> list[dict[str, Any]]:
        """All that the applications have recorded, in the order of time."""
        lines = (line for file in (self.folder / "records").iterdir() for line in file.read_text().split("\n")[:-1])
        return sorted(map(json.loads, lines), key=lambda it: it["time"])

    def send(self, commands: list[Command]) -> list[Any]:
        """Sends commands that may run twice, as the administrator and through the balancer. A node may send its clients away."""
        deadline = time.monotonic() + RECONNECT_S
        while True:
            try:
                self.client = self.client or Client(self.site.balancer_port("redis"), RECONNECT_S)
                replies = self.client.pipeline(commands)
                if failed := [it for it in replies if isinstance(it, Refusal) and it.startswith(PASSING_ERRORS)]:
                    raise RefusedError(failed[0])
                return replies
            except OSError:
                self.disconnect()
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.5)

    def disconnect(self) -> None:
        if self.client:
            self.client.__exit__()
        self.client = None

    def new_pages(self, count: int) -> range:
        self.pages += count
        return range(self.pages - count, self.pages)

    def store_pages(self, pages: range, page_bytes: int = PAGE_BYTES) -> None:
        """A cache that evicts must refuse none."""
        count, began = PIPELINE_BYTES // page_bytes, time.monotonic()
        for sent in range(0, len(pages), count):
            time.sleep(max(0, began + sent * page_bytes / WRITTEN_BYTES_PER_S - time.monotonic()))
            keys = [f"page:{number}" for number in pages[sent : sent + count]]
            replies = set(self.send([["SET", key, f"{key} ".ljust(page_bytes, "x")] for key in keys]))
            assert replies == {"OK"}, f"the cache has refused pages of {page_bytes} bytes: {replies}"

    def count_keys(self) -> int:
        return int(self.send([["DBSIZE"]])[0])

    def statistic(self, name: str) -> int:
        [info] = self.send([["INFO"]])
        return int(next(line for line in info.split() if line.startswith(f"{name}:")).partition(":")[2])

    def fill(self, keys_min: int) -> int:
        """Stores pages until the cache has that many keys, and evicts. Returns how many it has."""
        for _ in range(50):
            evicted = self.statistic("evicted_keys")
            self.store_pages(self.new_pages(100_000))
            keys = self.count_keys()
            if keys >= keys_min and self.statistic("evicted_keys") > evicted:
                return keys
        raise AssertionError(f"after five million pages the cache has {keys} keys, where it should be full with {keys_min}")
