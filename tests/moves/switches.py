"""A cluster and its standby change roles."""

import contextlib
import itertools
import re
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from contents import ask_copy, contents
from disasters import fill, start_standby
from from_redis import LIBRARY
from launcher import HOST, Cluster, await_condition
from resp import Client, ask, reply_of
from testbed import Testbed, Tool, is_handshake, redis_port

SWITCHES = 10


def takes_writes(cluster: Cluster) -> bool:
    return bool(reply_of(redis_port(cluster), "DEL", "nothing") == 0)


def cut_over(standby: str) -> list[str]:
    return ["stream", "--to", standby, "--cut-over"]


@contextlib.contextmanager
def counting(sites: list[Cluster]) -> Iterator[None]:
    """Clients increment keys of several shards in one transaction, at both sites in turn. A lost write, or one at each
    site, would make a number come twice."""
    def count(client: int) -> int:
        increments, last = [["INCR", f"{{{tag}}}{client}"] for tag in "abc"], 0
        with Client(redis_port(sites[0])) as one, Client(redis_port(sites[1])) as other:
            for site in itertools.takewhile(lambda _: not stopped.wait(0.005), itertools.cycle([one, other])):
                if isinstance(counts := site.pipeline([["MULTI"], *increments, ["EXEC"]])[-1], list):
                    assert counts == 3 * [last + 1], f"{counts} follows the acknowledged {last}"
                    last += 1
        return last

    stopped = threading.Event()
    with ThreadPoolExecutor() as pool:
        counted = [pool.submit(count, client) for client in range(3)]
        try:
            yield
        finally:
            stopped.set()
        [serving] = filter(takes_writes, sites)
        assert [it.result() for it in counted] == [int(ask(redis_port(serving), "GET", f"{{a}}{client}")) for client in range(3)]
        print(f"{sum(it.result() for it in counted)} acknowledged transactions, each once")


def planned_switches(bed: Testbed) -> None:
    sites, pauses_ms = [bed.cluster(3, 3), bed.cluster(1, 2)], []
    fill(sites[0], "order/", 1_000)
    start_standby(bed, sites[0], sites[1]).kill()
    with counting(sites):
        for number in range(SWITCHES):
            source, standby = sites[number % 2], sites[1 - number % 2]
            stream = start_standby(bed, source, standby)
            if is_alone := number % 4 < 2:
                stream.kill()
            pauses_ms += re.findall(r"for (\d+) ms", bed.expect(source, cut_over(standby.endpoints())))
            assert takes_writes(standby) and not takes_writes(source)
            if not is_alone:
                stream.expect_end(0, "")
            stream.start()
            stream.expect_end(9, "disable this command's service")
            assert "standby" in standby.cli("job", "list") and "knows no" in source.cli("job", "list")
    assert ask(redis_port(sites[0]), "EXISTS", *(f"order/{number}" for number in range(1_000))) == 1_000
    print(f"neither side took writes for {', '.join(pauses_ms)} ms")


class Killer:
    """Kills a cut-over as it sends its request with a certain number, which then still arrives."""

    def __init__(self, bed: Testbed, sites: list[Cluster]):
        self.bed, self.lock, self.requests_left = bed, threading.Lock(), 0
        self.victim: Tool | None = None
        self.urls = {site: self.relay(site) for site in sites}

    def relay(self, site: Cluster) -> str:
        return f"{site.scheme}://{HOST}:{self.bed.relay(lambda: site.ports(1)['http'], sees=self.count)}"

    def count(self, sent: bytes) -> None:
        with self.lock:
            self.requests_left -= not is_handshake(sent)
            if self.requests_left == 0 and self.victim:
                self.victim.process.kill()

    def run(self, source: Cluster, standby: Cluster, requests: int) -> int:
        with self.lock:
            self.requests_left = requests
            self.victim = self.bed.start_program("cut-over", *source.command(*cut_over(self.urls[standby]), endpoint=self.urls[source]))
        return self.victim.process.wait(60)


def killed_switch(bed: Testbed) -> None:
    sites, states = [bed.cluster(1, 3), bed.cluster(1, 2)], []
    killer = Killer(bed, sites)
    start_standby(bed, sites[0], sites[1]).kill()
    with counting(sites):
        for requests in itertools.count(1):
            source, standby = sites[1 - requests % 2], sites[requests % 2]
            stream = start_standby(bed, source, standby)
            code = killer.run(source, standby, requests)
            # In this order, since the last request may be on its way.
            open_sides = [name for name, site in (("the standby", standby), ("the source", source)) if takes_writes(site)]
            assert len(open_sides) < 2, f"both sides take writes after {requests} requests"
            states += open_sides or ["neither"]
            bed.expect(source, cut_over(standby.endpoints()))
            stream.expect_end(0, "")
            if code == 0:
                break
    counts = {side: states.count(side) for side in states}
    print(f"after a kill at each of {requests - 1} requests, this side took writes: {counts}")
    assert len(counts) == 3


def half_a_switch(bed: Testbed) -> None:
    """The standby is lost while neither side takes writes."""
    source, standby = bed.cluster(1, 1), bed.cluster(1, 1)
    fill(source, "order/", 10)
    bed.expect(source, cut_over(standby.endpoints()), 9, "is no standby")
    start_standby(bed, source, standby)
    bed.expect(standby, cut_over(source.endpoints()), 9, "takes no writes")
    killer = Killer(bed, [source, standby])
    next(it for it in itertools.count(1) if killer.run(source, standby, it) and not takes_writes(source))
    standby.kill(1)
    bed.expect(source, ["cluster", "promote"], 9, "repeat the cut-over")
    bed.expect(source, ["cluster", "promote", "--force"])
    assert takes_writes(source) and len(contents(redis_port(source))) == 10


def clients_of_the_former_source(bed: Testbed) -> None:
    """A worker learns of the switch, nothing outlives its session, and nothing is acknowledged that the stream back would undo."""
    source, standby, members = bed.cluster(1, 2), bed.cluster(1, 1), [f"member/{number}" for number in range(10)]
    with Client(redis_port(source)) as client:
        session = client.ask("SESSION", "OPEN", 600_000)
        client.ask("LOCK", "leader", session)
        client.pipeline([["MULTI"], ["EPHEMERAL", session], *(["SET", it, "alive"] for it in members), ["EXEC"]])
        assert client.ask("EXISTS", *members) == len(members) and "leader" in str(client.ask("LOCKLIST"))
    start_standby(bed, source, standby)
    with Client(redis_port(source), timeout_s=20) as worker, ThreadPoolExecutor(1) as pool:
        popped = pool.submit(worker.pipeline, [["BLPOP", "jobs", 0]])
        await_condition("the worker", lambda: "blocked_clients:1" in ask(redis_port(source), "INFO", "clients"))
        bed.expect(source, cut_over(standby.endpoints()))
        assert "READONLY" in popped.result()[0]
    assert "leader" not in str(ask_copy(redis_port(source), "LOCKLIST"))
    assert ask_copy(redis_port(source), "EXISTS", *members) == 0
    for change in ["FUNCTION", "LOAD", LIBRARY], ["ACL", "SETUSER", "web"], ["CONFIG", "SET", "notify-keyspace-events", "xE"]:
        assert "READONLY" in reply_of(redis_port(source), *change), change


def promotion_beside_a_switch(bed: Testbed) -> None:
    """A cut-over has ended the stream, and is held up before its last mark. A relay finds that request."""
    bed.secure(has_tls=False, has_logins=True)
    source, standby, reached, released = bed.cluster(1, 2), bed.cluster(1, 1), threading.Event(), threading.Event()

    def hold(sent: bytes) -> None:
        if b"/v1/backup/changes" in sent:
            reached.set()
            released.wait(60)

    endpoint = f"http://{HOST}:{bed.relay(lambda: source.ports(1)['http'], sees=hold)}"
    start_standby(bed, source, standby)
    with counting([source, standby]):
        switch = bed.start_program("cut-over", *source.command(*cut_over(standby.endpoints()), endpoint=endpoint))
        assert reached.wait(60)
        bed.expect(standby, ["cluster", "promote"], 9, "has yet to bring its last writes")
        released.set()
        switch.expect_end(0, "no write was lost")


def drill(bed: Testbed) -> None:
    """A promotion beside a healthy source is refused, but only once the last writes and settings have come."""
    first, standby = bed.cluster(1, 1), bed.cluster(1, 1)
    bed.start(first, "stream", "--to", standby.endpoints()).await_words("follows from there")
    fill(first, "order/", 50)
    ask(redis_port(first), "CONFIG", "SET", "notify-keyspace-events", "xE")
    bed.expect(standby, ["cluster", "promote"], 9, "--cut-over")
    assert takes_writes(first) and not takes_writes(standby)
    bed.expect(standby, ["cluster", "promote", "--force"])
    assert contents(redis_port(standby)) == contents(redis_port(first))
    assert ask(redis_port(standby), "CONFIG", "GET", "notify-keyspace-events")[1] == "xE"
    await_condition("the audit log", lambda: "is promoted" in (standby.folder / "node-1.log").read_text())
