"""The processes, ports and folder of one scenario, and the command line that runs scenarios."""

import argparse
import contextlib
import datetime
import itertools
import json
import os
import random
import shutil
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Self

import references
from launcher import HOST, Cluster, Server, await_condition, await_port, exit_on_sigterm
from resp import LOGINS, Login

PASSWORD = "of-the-application"
TOKEN = "of-all-clusters-in-this-scenario"
# More than a scenario takes.
PORTS = 1_000


class Tool:
    """A command that runs until it is stopped."""

    def __init__(self, command: list[str], environment: dict[str, str], log: Path):
        self.command, self.environment, self.log = command, environment, log
        self.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        with open(self.log, "a") as log:
            self.process = subprocess.Popen(self.command, env=self.environment, cwd=self.log.parent, stdout=log, stderr=log)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def restart(self) -> None:
        self.expect_running()
        self.kill()
        self.start()

    def expect_running(self) -> None:
        assert self.process.poll() is None, f"{' '.join(self.command)} has ended:\n{self.log.read_text()}"

    def await_words(self, words: str) -> None:
        await_condition(f"the words {words!r}", lambda: words in self.log.read_text() or self.process.poll() is not None)
        self.expect_running()

    def expect_end(self, code: int, words: str) -> None:
        assert self.process.wait(60) == code and words in self.log.read_text(), f"{self.process.returncode}: {self.log.read_text()}"


class Testbed(contextlib.ExitStack):
    """Its clusters and its Redis servers have TLS and logins, unless `--plain` or the scenario says otherwise."""

    def __init__(self, options: argparse.Namespace, folder: Path):
        super().__init__()
        self.binary: Path = options.binary.resolve()
        self.reference: str = options.reference
        self.rounds: int = options.rounds
        self.folder, self.rng = folder, random.Random(options.seed)
        self.ports: Iterator[int] = itertools.count(options.base_port, 40)
        self.logs = itertools.count(1)
        # The login to any other store or cluster must not be inherited.
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(folder), "TMPDIR": str(folder)}
        self.all_ports = range(options.base_port, options.base_port + PORTS)
        self.make_certificates(folder / "certs")
        self.secure(has_tls=not options.plain, has_logins=not options.plain)

    def make_certificates(self, folder: Path, *flags: str) -> Path:
        subprocess.run([self.binary, "certs", HOST, "--dir", folder, *flags], check=True, capture_output=True)
        return folder

    def secure(self, has_tls: bool, has_logins: bool) -> None:
        """Call it before any server starts."""
        self.login = Login(PASSWORD if has_logins else None, self.folder / "certs" if has_tls else None)
        LOGINS.update(dict.fromkeys(self.all_ports, self.login))
        self.environment.pop("REDISCLI_AUTH", None)
        self.environment |= {"REDISCLI_AUTH": PASSWORD} if has_logins else {}

    def name(self, port: int, login: str = "") -> str:
        """How messages call a Redis."""
        return f"redis{'s' if self.login.certificates else ''}://{login}{HOST}:{port}"

    def url(self, port: int, login: str = "") -> str:
        return self.name(port, login) + (f"?ca={self.login.certificates}/ca.pem" if self.login.certificates else "")

    def redis_cli(self, port: int, *words: str | Path) -> str:
        return subprocess.run(["redis-cli", "-p", str(port), *LOGINS[port].flags(), *words], check=True, capture_output=True, text=True).stdout

    def cluster(self, nodes: int, shards: int | str, **settings: str) -> Cluster:
        cluster = self.unstarted_cluster(nodes, shards, None, **settings)
        cluster.bootstrap()
        return cluster

    def unstarted_cluster(self, nodes: int, shards: int | str, login: Login | None = None, **settings: str) -> Cluster:
        port = next(self.ports)
        cluster = Cluster(self.binary, self.folder / f"cluster-{port}", port, nodes, shards)
        cluster.settings |= {f"STEADFAST_{name.upper()}": value for name, value in settings.items()}
        login = login or Login(self.login.password and TOKEN, self.login.certificates)
        LOGINS.update({cluster.ports(node)["redis"]: login for node in range(10)})
        if login.password:
            cluster.require_token(login.password)
        if login.certificates:
            cluster.require_tls(login.certificates / "ca.pem", login.certificates / f"{HOST}.pem")
        self.push(cluster)
        return cluster

    def program(self, name: str) -> str:
        found = shutil.which(name)
        assert found, f"{name} is not on the path; the step of .ci/all installs it"
        return found

    def redis(self, *settings: str, program: str | None = None) -> Server:
        defaults = ['save ""', "repl-diskless-sync-delay 0", "repl-backlog-size 64mb"]
        return self.enter_context(references.redis(program or self.reference, self.folder, next(self.ports), *defaults, *settings))

    def minio(self) -> int:
        """Starts a store with the bucket `bucket`, and gives the commands its login. Returns its port."""
        port, login = next(self.ports), "only-for-this-test"
        (self.folder / "minio/bucket").mkdir(parents=True)
        self.environment |= {"MINIO_ROOT_USER": login, "MINIO_ROOT_PASSWORD": login, "MINIO_UPDATE": "off", "MINIO_BROWSER": "off",
                             "AWS_ACCESS_KEY_ID": login, "AWS_SECRET_ACCESS_KEY": login, "AWS_ENDPOINT_URL": f"http://{HOST}:{port}"}
        minio = self.start_program("minio", "minio", "server", "--address", f"{HOST}:{port}", "minio")
        await_port(port, minio.process, minio.log)
        return port

    def start(self, cluster: Cluster, *words: str) -> Tool:
        return self.start_program(words[0], *cluster.command(*words))

    def start_program(self, name: str, *command: str) -> Tool:
        return self.enter_context(Tool(list(command), self.environment, self.folder / f"{name}-{next(self.logs)}.log"))

    def expect(self, cluster: Cluster, words: list[str], code: int = 0, says: str = "") -> str:
        """Runs a command to its end, and returns all that it has printed."""
        command = cluster.command(*words)
        done = subprocess.run(command, env=self.environment, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                              stderr=subprocess.STDOUT, text=True, timeout=120)
        assert done.returncode == code and says in done.stdout, f"steadfast {' '.join(words)}: {done.returncode}\n{done.stdout}"
        return done.stdout

    def relay(self, target: Callable[[], int], passes: Callable[[int], bool] = lambda _: True,
              sees: Callable[[bytes], object] = len) -> int:
        """Returns a port that leads each new connection to `target`, until `passes` refuses the count of bytes sent there.
        `sees` gets those bytes first."""
        def pump(source: socket.socket, sink: socket.socket, passes: Callable[[int], bool], sees: Callable[[bytes], object]) -> None:
            sent = 0
            with contextlib.suppress(OSError):
                while (data := source.recv(1 << 16)) and passes(sent := sent + len(data)):
                    sees(data)
                    sink.sendall(data)
            for end in source, sink:
                with contextlib.suppress(OSError):
                    end.shutdown(socket.SHUT_RDWR)

        def accept() -> None:
            with contextlib.suppress(OSError):
                while True:
                    client, server = listener.accept()[0], socket.create_connection((HOST, target()))
                    for source, sink, *checks in (client, server, passes, sees), (server, client, bool, len):
                        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                        threading.Thread(target=pump, args=(source, sink, *checks), daemon=True).start()

        port = next(self.ports)
        listener = self.enter_context(socket.create_server((HOST, port)))
        self.callback(listener.shutdown, socket.SHUT_RDWR)
        threading.Thread(target=accept, daemon=True).start()
        return port


def is_handshake(sent: bytes) -> bool:
    """Whether bytes that a client has sent are of TLS's own."""
    return sent[:2] in (b"\x14\x03", b"\x16\x03")


def redis_port(cluster: Cluster) -> int:
    """That of the node which is never killed."""
    return cluster.ports(1)["redis"]


def kill_a_leader(cluster: Cluster, rng: random.Random) -> None:
    """Kills and restarts a node that leads shard 0, and so the transactions across shards, and one other shard."""
    node, shards = rng.choice(cluster.ids[1:]), cluster.shards_seen_by(1)
    cluster.make_leader(node, [shards[0], rng.choice([it for it in shards if it["slots"]])])
    cluster.kill(node)
    cluster.start(node)
    cluster.await_healthy()


def split_a_shard(cluster: Cluster) -> None:
    oldest = cluster.data_shards()[0]
    cluster.cli("shard", "split", str(oldest["id"]), "--yes", "--wait")


def peers(ours: Cluster, nodes: Sequence[int]) -> str:
    return ",".join(ours.address(node, "peer") for node in nodes)


def findings(ours: Cluster) -> dict[str, str]:
    found = json.loads(ours.try_cli("-o", "json", "doctor", "--production").stdout)["findings"]
    return {it["code"]: it["fix"] for it in found}


def marks(archive: Path) -> list[datetime.datetime]:
    return sorted(datetime.datetime.fromisoformat(it.name.partition("-")[0]) for it in archive.glob("2*"))


def await_mark(archive: Path, stream: Tool) -> str:
    """Returns the instant of a mark that has all writes so far."""
    now = datetime.datetime.now(datetime.UTC)

    def has_come() -> bool:
        stream.expect_running()
        return any(now < it for it in marks(archive))

    await_condition("a mark", has_come)
    return marks(archive)[-1].isoformat()


def run_scenarios(description: str | None, scenarios: Mapping[str, Callable[[Testbed], None]], base_port: int) -> None:
    """Runs those that the command line names, or else all, each on a testbed of its own."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("scenarios", nargs="*")
    parser.add_argument("--reference", default="redis-server", help="the program of Redis or Valkey")
    parser.add_argument("--rounds", type=int, default=1, help="how often each fault or series of changes is repeated")
    parser.add_argument("--seed", type=int, default=random.randrange(2**32))
    parser.add_argument("--plain", action="store_true", help="leave out TLS and logins")
    parser.add_argument("--base-port", type=int, default=base_port)
    options = parser.parse_args()
    if unknown := set(options.scenarios) - set(scenarios):
        parser.error(f"{', '.join(unknown)}: choose among {', '.join(scenarios)}")
    exit_on_sigterm()
    for name in options.scenarios or scenarios:
        folder, began = Path(tempfile.mkdtemp(prefix=f"steadfast-{name}-")), time.monotonic()
        print(f"== {name}, with seed {options.seed}, in {folder}", flush=True)
        with Testbed(options, folder) as bed:
            scenarios[name](bed)
        print(f"passed in {time.monotonic() - began:.0f} s", flush=True)
        shutil.rmtree(folder)
