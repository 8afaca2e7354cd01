"""A cluster on its machines, with HAProxy in front, and the commands by which its operator reaches it."""

import contextlib
import json
import os
import secrets
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from launcher import HOST
from machines import PORTS, Machine
from hosts import Network, address
from testbed import Tool

# Far more than any step takes, so that only one that hangs runs into it.
PATIENCE_S = 600


def await_true(what: str, condition: Callable[[], object], limit_s: float = PATIENCE_S) -> None:
    deadline = time.monotonic() + limit_s
    while not condition():
        assert time.monotonic() < deadline, f"waited {limit_s:.0f} s for {what}"
        time.sleep(0.5)


class Site(contextlib.ExitStack):
    """Each zone has a name in the DNS, which leads to one of its machines. The balancer's ports are `shift` above the nodes'."""

    def __init__(self, name: str, network: Network, hosts: range, zones: str, shift: int, folder: Path, program: Path):
        super().__init__()
        self.name, self.network, self.hosts, self.zones, self.shift = name, network, hosts, zones, shift
        self.folder, self.certificates, self.program = folder / name, folder / "certs", program
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(folder), "TMPDIR": str(folder)}
        self.unused_hosts = iter(hosts)
        self.machines: list[Machine] = []
        self.folder.mkdir()
        self.login = self.token = self.folder / "token"
        self.token.write_text(secrets.token_hex(32))

    def names(self) -> list[str]:
        return [f"{zone}.{self.name}.example" for zone in self.zones]

    def certificate_names(self) -> list[str]:
        """The arguments of `steadfast certs` for all machines that the site can ever have."""
        return [",".join([address(host), *self.names()]) for host in self.hosts]

    def endpoints(self) -> str:
        return ",".join(f"https://{name}:{PORTS['http']}" for name in self.names())

    def balancer_port(self, name: str) -> int:
        return PORTS[name] + self.shift

    def boot(self, zone: str, program: Path) -> Machine:
        """Starts a machine whose node waits to be added."""
        host = next(self.unused_hosts)
        machine = self.enter_context(Machine(self.network, host, zone, self.folder / f"machine-{host}"))
        machine.configure(self.token, self.certificates)
        machine.start(program)
        self.machines.append(machine)
        await_true(f"the node of {machine}", lambda: machine.status("/livez"), 60)
        return machine

    def publish(self, machine: Machine) -> None:
        self.network.point(f"{machine.zone}.{self.name}.example", machine.host)

    def bootstrap(self) -> None:
        for zone in self.zones:
            self.publish(self.boot(zone, self.program))
        self.cli("--timeout=30s", "cluster", "init", *(f"--node={it.endpoint('peer')}" for it in self.machines))
        self.await_healthy()
        self.start_balancer()

    def start_balancer(self) -> None:
        """Its sections are those of the manual. It lists every address of the site, and the checks find the members."""
        bind, verify = f"ssl crt {self.certificates}/{HOST}.pem", f"ssl verify required ca-file {self.certificates}/ca.pem"
        lines = ["global", "maxconn 1000", "defaults", "timeout connect 1s", "timeout client 65s", "timeout server 65s", "option redispatch 1",
                 "listen http", "mode http", f"bind {HOST}:{self.balancer_port('http')} {bind}", "option httpchk GET /readyz",
                 "retry-on conn-failure 503", f"default-server check inter 1s fall 2 rise 1 {verify}",
                 *(f"server n{host} {address(host)}:{PORTS['http']}" for host in self.hosts)]
        for port in "redis", "memcached":
            lines += [f"listen {port}", "mode tcp", f"bind {HOST}:{self.balancer_port(port)} {bind}", "timeout tunnel 1d", f"default-server {verify}",
                      *(f"server n{host} {address(host)}:{PORTS[port]} track http/n{host}" for host in self.hosts)]
        (self.folder / "haproxy.cfg").write_text("\n".join(lines) + "\n")
        self.balancer = Tool(["haproxy", "-W", "-f", "haproxy.cfg"], self.environment, self.folder / "haproxy.log")
        # Its workers would outlive a kill.
        self.callback(self.balancer.process.wait)
        self.callback(self.balancer.process.terminate)
        # It begins by taking all servers for up.
        await_true("the balancer's checks", lambda: f"http/n{self.hosts[-1]} is DOWN" in self.balancer.log.read_text(), 60)

    def reload_balancer(self) -> None:
        self.balancer.process.send_signal(signal.SIGUSR2)

    def command(self, *words: object, program: Path | None = None) -> list[str]:
        return [str(program or self.program), f"--endpoint={self.endpoints()}", f"--token-file={self.login}",
                f"--ca={self.certificates}/ca.pem", *map(str, words)]

    def try_cli(self, *words: object, program: Path | None = None) -> subprocess.CompletedProcess[str]:
        began = time.monotonic()
        done = subprocess.run(self.command(*words, program=program), env=self.environment, cwd=self.folder, stdin=subprocess.DEVNULL,
                              capture_output=True, text=True, timeout=PATIENCE_S + 30)
        if "json" not in words and "token" not in words:
            with open(self.folder / "commands.log", "a") as log:
                log.write(f"$ steadfast {' '.join(map(str, words))}\n{done.stdout}{done.stderr}")
                log.write(f"# exit {done.returncode} at {time.strftime('%X')}, after {time.monotonic() - began:.1f} s\n")
        return done

    def cli(self, *words: object, program: Path | None = None) -> str:
        done = self.try_cli(*words, program=program)
        assert done.returncode == 0, f"steadfast {' '.join(map(str, words))} has exited with {done.returncode}: {done.stdout}{done.stderr}"
        return done.stdout

    def cli_for_a_cache(self, *words: object) -> None:
        """Runs a command that may refuse because it would evict keys. A cache's operator then types the advice."""
        done = self.try_cli(*words)
        if done.returncode:
            assert "--allow-eviction" in done.stderr, f"steadfast {' '.join(map(str, words))} has failed: {done.stdout}{done.stderr}"
            self.cli(*words, "--allow-eviction")

    def status(self) -> Any:
        """The command prints it also if it exits with the code for an unhealthy cluster."""
        done = self.try_cli("-o", "json", "cluster", "status")
        assert '"nodes"' in done.stdout, done.stdout + done.stderr
        return json.loads(done.stdout)

    def await_healthy(self) -> None:
        self.cli("cluster", "wait", "--for", "healthy", "--timeout", f"{PATIENCE_S}s")

    def node_id(self, machine: Machine) -> int:
        [found] = [it["id"] for it in self.status()["nodes"] if it["peer"] == machine.endpoint("peer")]
        return int(found)

    def data_shards(self) -> list[dict[str, Any]]:
        return [it for it in self.status()["shards"] if it["slots"]]
