"""Clusters that grow, shrink and heal, and advice that is typed as it is printed."""

import contextlib
import json
import re
import shlex
import subprocess
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

from launcher import Cluster, await_condition
from resp import Client, Refusal, ask
from testbed import Testbed, findings, peers, redis_port

VALUE = "x" * 1_000


def members(ours: Cluster) -> list[int]:
    """The nodes by the numbers of their machines, which are not their IDs."""
    listed = json.loads(ours.cli("-o", "json", "node", "list"))["nodes"]
    return sorted(int(node["peer"].split(":")[1]) - ours.ports(0)["peer"] for node in listed)


def start_forming(ours: Cluster, nodes: Sequence[int], seeds: Sequence[int]) -> None:
    ours.settings |= {"STEADFAST_SEEDS": peers(ours, seeds), "STEADFAST_CLUSTER_SIZE": str(len(seeds))}
    for node in nodes:
        ours.start(node)


def fill(ours: Cluster, numbers: range) -> None:
    """A full shard refuses writes until it is split."""
    with Client(redis_port(ours)) as client:
        for first in numbers[::100]:
            writes = [["SET", f"key:{number}", VALUE] for number in range(first, first + 100)]
            await_condition("room", lambda: not any(isinstance(it, Refusal) for it in client.pipeline(writes)))


def expect_keys(ours: Cluster, count: int) -> None:
    assert ask(redis_port(ours), "EXISTS", *(f"key:{number}" for number in range(count))) == count


@contextlib.contextmanager
def counting(ours: Cluster) -> Iterator[None]:
    """Increments counters on all shards. Each increment must succeed, and count once."""
    def count() -> int:
        with Client(redis_port(ours)) as client:
            done = 0
            while not stopped.wait(0.005):
                assert client.ask("INCR", f"counter:{done % 50}") == done // 50 + 1
                done += 1
        return done

    stopped = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        counted = pool.submit(count)
        try:
            yield
        finally:
            stopped.set()
        print(f"{counted.result()} increments, and no error")


def grow_and_shrink(bed: Testbed) -> None:
    ours = bed.unstarted_cluster(3, "auto", memory_max="4MiB", replace_after_ms="3000", segment_bytes="16MiB")
    start_forming(ours, [1, 2, 3], [1, 2, 3])
    ours.await_healthy()
    with counting(ours):
        start_forming(ours, range(4, 10), range(1, 10))
        await_condition("nine members", lambda: len(members(ours)) == 9)
        fill(ours, range(6_000))
        for kept, says in ([1, 2, 3], "memory_max"), ([1, 2, 3, 3], "twice"), ([1, 2, 0], "no node"), ([1, 2], "three"):
            for flag in "--dry-run", "--yes":
                bed.expect(ours, ["node", "shrink", "--keep", peers(ours, kept), flag], 9, says)
        bed.expect(ours, ["node", "leave", "--yes"], 9, "several endpoints")
        assert len(members(ours)) == 9
        ours.kill(9)
        ours.cli("node", "shrink", "--keep", peers(ours, range(1, 7)), "--yes", endpoint=ours.url(7))
        expect_keys(ours, 6_000)
        ask(redis_port(ours), "DEL", *(f"key:{number}" for number in range(2_500, 6_000)))
        shrink = ["node", "shrink", "--keep", peers(ours, [1, 2, 3])]
        await_condition("the nodes' reports", lambda: ours.try_cli(*shrink, "--dry-run").returncode == 0)
        ours.cli(*shrink, "--yes", endpoint=ours.url(4))
        assert members(ours) == [1, 2, 3]
        for node in range(4, 10):
            ours.kill(node)
        for lost, left in (2, [1, 3, 4]), (3, [1, 4, 5]):
            ours.kill(lost)
            start_forming(ours, left[-1:], left)
            await_condition("the successor", lambda: members(ours) == left)
            ours.await_healthy()
    expect_keys(ours, 2_500)
    print(ours.cli("cluster", "history"))


def follow_advice(bed: Testbed, ours: Cluster, code: str, *new_nodes: int) -> None:
    """Types the last command of a finding's fix, for each new node. `--yes` stands in for the terminal."""
    await_condition(code, lambda: "`steadfast " in findings(ours).get(code, ""))
    words = shlex.split(re.findall(r"`steadfast ([^`]*)`", findings(ours)[code])[-1])
    for node in new_nodes or [0]:
        typed = [word.replace("PEER_HOST:PORT", peers(ours, [node])).replace("FILE", str(ours.folder / "backup")) for word in words]
        bed.expect(ours, typed + ["--yes"] * (words[0] == "node"))
    await_condition(f"the end of {code} after {words}", lambda: code not in findings(ours))


def advice(bed: Testbed) -> None:
    for kind in "fixed", "automatic", "self-forming":
        ours = bed.unstarted_cluster(1, 1, memory_max="4MiB", segment_bytes="16MiB")
        if kind == "self-forming":
            start_forming(ours, [1], [1, 2, 3])
            for words, code in (["doctor"], 10), (["cluster", "status"], 10), (["put", "a", "1"], 6):
                await_condition("the seeds", lambda: peers(ours, [2]) in ours.try_cli("doctor").stdout)
                assert "cluster init" not in bed.expect(ours, words, code, peers(ours, [2]))
        else:
            ours.start(1)
            follow_advice(bed, ours, "cluster-unhealthy", 1)
        ours.start(2)
        ours.start(3)
        ours.await_healthy()
        fill(ours, range(1_000))
        if kind != "self-forming":
            follow_advice(bed, ours, "single-copy", 2, 3)
            ours.cli("cluster", "shards", "auto" if kind == "automatic" else "fixed", "--yes", "--wait")
        follow_advice(bed, ours, "no-backup")
        for trouble in ["node", "drain", "2", "--yes", "--wait"], ["placement", "pause"]:
            await_condition("rest", lambda: "operation-in-effect" not in findings(ours))
            ours.cli(*trouble)
            follow_advice(bed, ours, "operation-in-effect")
        ours.kill(2)
        ours.start(4)
        await_condition("the new node", lambda: kind != "self-forming" or ours.try_cli("get", "key:1", endpoint=ours.url(4)).returncode == 0)
        await_condition("the loss to show", lambda: "node replace 2" in findings(ours).get("cluster-unhealthy", ""))
        follow_advice(bed, ours, "cluster-unhealthy", 4)
        assert members(ours) == [1, 3, 4]
        expect_keys(ours, 1_000)
        with Client(redis_port(ours)) as client:
            for first in range(0, 4_000, 100):
                client.pipeline([["SET", f"more:{first + number}", VALUE] for number in range(100)])
        follow_advice(bed, ours, "memory-full")
        for node in ours.servers:
            ours.kill(node)


def import_advice(bed: Testbed) -> None:
    ours = bed.cluster(1, 1)
    environment = bed.environment | {"STEADFAST_ENDPOINTS": ours.endpoints()}
    environment |= {f"STEADFAST_{name[2:].upper().replace('-', '_')}": value for name, value in (it.split("=") for it in ours.login_flags)}
    login = {"key": "login", "ttl_ms": 3_600_000, "db": 2}
    binary = {"key": "binary", "value64": "_w", "db": 2}

    def refusals(first: object) -> Iterator[str]:
        for text in json.dumps([first, binary], indent=2), f"{json.dumps(first)}\n{json.dumps(binary)}\n":
            (bed.folder / "FILE").write_text(text)
            yield " ".join(bed.expect(ours, ["import", "FILE"], 2).split())

    # A command that drops an unknown field might drop a TTL.
    for said in refusals(login | {"value": "ann", "owner": "web"}):
        assert "rename the field" in said and "`jq" not in said, said
    for said in refusals(login | {"value": {"id": 1}}):
        [line] = re.findall(r"`(jq [^`]*)`", said)
        subprocess.run(line.replace("steadfast", str(bed.binary)), shell=True, cwd=bed.folder, env=environment, check=True)
        with Client(redis_port(ours)) as client:
            client.ask("SELECT", 2)
            assert client.ask("MGET", "login", "binary") == ['{"id":1}', "\xff"] and client.ask("TTL", "login") > 3_000
            client.ask("FLUSHALL")
    (bed.folder / "password").write_text("a password with a space at its end \n")
    assert "white space" in ours.try_cli("user", "set", "ada", "--password-file", bed.folder / "password").stderr
