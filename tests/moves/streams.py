"""Change streams: restores of past instants, standbys, and object storage."""

import itertools
import os
import subprocess
import time

from testbed import Testbed, await_mark, kill_a_leader, marks, redis_port, split_a_shard
from contents import await_equal, contents
from launcher import HOST, Cluster, await_condition
from resp import Client, reply_of
from writers import ACCOUNTS, BALANCE, Writer, random_commands, transfer


def balances(cluster: Cluster) -> list[int]:
    return [int(it or 0) for it in reply_of(redis_port(cluster), "MGET", *ACCOUNTS)]


def bank(bed: Testbed) -> None:
    """The total holds at every mark, and on a standby that is promoted after its source was lost under load."""
    ours, standby, archive, total = bed.cluster(3, 3), bed.cluster(1, 2), bed.folder / "archive", BALANCE * len(ACCOUNTS)
    assert reply_of(redis_port(ours), "MSET", *(word for name in ACCOUNTS for word in (name, BALANCE))) == "OK"
    streams = [bed.start(ours, "stream", "--to", str(archive)), bed.start(ours, "stream", "--to", standby.endpoints(), "--every", "500ms")]
    writer = Writer(bed.rng, lambda: ours.all_ports("redis"), transfer)

    def restart_standby() -> None:
        standby.kill(1)
        standby.start(1)

    faults = [lambda: kill_a_leader(ours, bed.rng), lambda: split_a_shard(ours), *(it.restart for it in streams), restart_standby]
    with writer.running():
        for fault in bed.rounds * faults:
            await_mark(archive, streams[0])
            fault()
    await_equal(lambda: contents(redis_port(ours)), lambda: contents(redis_port(standby)))
    assert "READONLY" in reply_of(redis_port(standby), "SET", "early", 1)
    bed.expect(standby, ["cluster", "status"], says="follows")
    with writer.running():
        await_mark(archive, streams[0])
        for stream in streams:
            stream.expect_running()
            stream.kill()
    for node in ours.ids:
        ours.kill(node)
    print(bed.expect(standby, ["cluster", "promote"]).strip())
    assert sum(balances(standby)) == total

    seen = set()
    for mark in marks(archive):
        assert reply_of(redis_port(standby), "FLUSHALL") == "OK"
        bed.expect(standby, ["restore", str(archive), "--at", mark.isoformat()])
        assert sum(balances(standby)) == total, mark
        seen.add(tuple(balances(standby)))
    gaps = sorted((later - earlier).total_seconds() for earlier, later in itertools.pairwise(marks(archive)))
    assert len(seen) > len(gaps) / 2, "the marks show no transfers"
    print(f"{writer.commands // 4} transfers, {bed.rounds * len(faults)} faults; the total holds at all {len(gaps) + 1} marks, "
          f"which are {gaps[len(gaps) // 2]} s apart, and {gaps[-1]} s at most")


def all_types(bed: Testbed) -> None:
    """Random commands arrive in a standby and in a restore, and so does a mark that takes many batches."""
    ours, standby, restored, archive = bed.cluster(1, 3), bed.cluster(1, 2), bed.cluster(1, 1), bed.folder / "archive"
    streams = [bed.start(ours, "stream", "--to", to, "--every", "200ms") for to in (str(archive), standby.endpoints())]
    with Writer(bed.rng, lambda: [redis_port(ours)], random_commands).running():
        for _ in range(bed.rounds):
            await_mark(archive, streams[0])
            split_a_shard(ours)
            assert reply_of(redis_port(ours), "EVAL", "for i = 1, 40 do redis.call('RPUSH', 'long', string.rep(i, 20000)) end return 1", 0) == 1
            await_mark(archive, streams[0])
    bed.expect(ours, ["namespace", "set", "shop", "--prefix", "shop/"])
    keys = await_equal(lambda: contents(redis_port(ours)), lambda: contents(redis_port(standby)))
    bed.expect(restored, ["restore", str(archive), "--at", await_mark(archive, streams[0])])
    await_equal(lambda: contents(redis_port(ours)), lambda: contents(redis_port(restored)))
    await_condition("the namespace", lambda: all("shop/" in bed.expect(it, ["namespace", "list"]) for it in (standby, restored)))
    bed.expect(standby, ["cluster", "promote", "--force"])
    streams[1].expect_end(0, "")
    assert 0 < (standby.folder / "node-1.log").read_text().count("POST /v1/follow") < 10, "the audit log is empty, or flooded"
    print(f"{keys} equal keys after {len(marks(archive))} marks")


def undo_flush(bed: Testbed) -> None:
    ours, archive = bed.cluster(1, 2), bed.folder / "archive"
    stream, restore = bed.start(ours, "stream", "--to", str(archive), "--every", "200ms"), ["restore", str(archive), "--database", "3"]
    with Client(redis_port(ours)) as client:
        await_mark(archive, stream)
        client.pipeline([["SELECT", 3], ["SET", "a", 1, "EX", 9_000], ["HSET", "b", "f", 1], ["RPUSH", "c", 1, 2], ["SELECT", 0]])
        before, at = contents(redis_port(ours)), await_mark(archive, stream)
        client.pipeline([["SELECT", 3], ["FLUSHDB"], ["SET", "b", "since"], ["SET", "d", 1], ["SELECT", 0], ["SET", "other", 1]])
    await_mark(archive, stream)
    bed.expect(ours, ["stream", "--to", str(archive), "--every", "200ms"], 9, "another stream")
    flushed = contents(redis_port(ours))
    bed.expect(ours, [*restore, "--at", at], 2, "replace          1  b\n  delete           1  d")
    assert contents(redis_port(ours)) == flushed
    with Client(redis_port(ours)) as client:
        client.pipeline([["SELECT", 3], ["MSET", "", 1, "long" * 500, 1]])
    bed.expect(ours, [*restore, "--at", at, "--yes"])
    assert contents(redis_port(ours)) == before | {(0, "other"): ("1", -1)}

    stream.kill()
    first = marks(archive)[0].strftime("%Y-%m-%d %H:%M:%S UTC")
    bed.expect(ours, ["restore", str(archive), "--at", first, "--check"], says=first)
    bed.expect(ours, [*restore, "--prefix", "a*"], 2, "without *")
    bed.expect(ours, ["stream", "--to", f"{HOST}:7301"], 1, "http://")
    bed.expect(ours, [*restore, "--at", "2001-01-01T00:00:00Z"], 2, "before the first backup")
    bed.expect(ours, [*restore, "--at", "2201-01-01T00:00:00Z"], 2, "after the last mark")
    second = sorted(archive.glob("2*"))[1]
    second.write_bytes(second.read_bytes()[:-1])
    bed.expect(ours, restore, 2, second.name)
    second.unlink()
    bed.expect(ours, restore, 2, "a file before it is missing")


def s3(bed: Testbed) -> None:
    port, is_failing = bed.minio(), False
    relay = bed.relay(lambda: port, lambda sent_bytes: not is_failing or sent_bytes < 3 << 20)
    bed.environment["AWS_ENDPOINT_URL"] = f"http://{HOST}:{relay}"

    def storage(*words: str) -> str:
        return subprocess.check_output(["steadfast-storage", *words], env=bed.environment, cwd=bed.folder, text=True)

    def listed(folder: str) -> list[str]:
        return [line.split()[1] for line in storage("list", f"s3://bucket/{folder}").splitlines()]

    (bed.folder / "public").write_text(storage("keygen", "secret"))
    storage("keygen", "wrong")
    ours, restored = bed.cluster(1, 2), bed.cluster(1, 1)
    to_s3 = ["stream", "--to", "s3://bucket/stream", "--every", "200ms"]
    stream = bed.start(ours, *to_s3, "--key", "wrong")
    await_condition("a first file", lambda: bool(listed("stream")))
    stream.kill()
    # Files stay in S3 for another hour, so only those with old names can go. The later one is the oldest to be kept.
    suffix = listed("stream")[0].split("_")[1]
    first, second = (f"2020010{day}T000000.000Z-{day:016x}_{suffix}" for day in (1, 2))
    for name in first, second:
        put = ["steadfast-storage", "put", f"s3://bucket/stream/{name}"]
        with (bed.folder / "public").open("rb") as content:
            subprocess.run(put, env=bed.environment, stdin=content, check=True)
    stream = bed.start(ours, *to_s3, "--key", "public", "--keep", "2s")
    await_condition("a backup with the new key", lambda: "stored" in stream.log.read_text())
    assert stream.log.read_text().startswith("stored a backup")
    bed.expect(ours, ["backup", "--to", "s3://missing"], 1, "answers NoSuchBucket")
    with Writer(bed.rng, lambda: [redis_port(ours)], random_commands).running():
        await_condition("retention", lambda: first not in listed("stream"))
    written = time.strftime("%Y%m%dT%H%M%S", time.gmtime(time.time() + 1))
    await_condition("a mark", lambda: written < listed("stream")[-1])
    stream.kill()
    restore = ["restore", "s3://bucket/stream"]
    for key, says in ([], "no --key"), (["--key", "wrong"], "another key"), (["--key", "public"], "no secret key"):
        bed.expect(restored, restore + key, 2, says)
    bed.expect(restored, [*restore, "--key", "secret"])
    await_equal(lambda: contents(redis_port(ours)), lambda: contents(redis_port(restored)))

    # It takes three parts.
    with Client(redis_port(ours)) as client:
        client.pipeline([["SET", number, os.urandom(500_000).decode("latin-1")] for number in range(40)])
    is_failing = True
    print(bed.expect(ours, ["backup", "--to", "s3://bucket/backups"], 1).strip())
    is_failing = False
    assert listed("backups") == []
    bed.expect(ours, ["backup", "--to", "s3://bucket/backups"])
    assert reply_of(redis_port(restored), "FLUSHALL") == "OK"
    bed.expect(restored, ["restore", "s3://bucket/backups"])
    await_equal(lambda: contents(redis_port(ours)), lambda: contents(redis_port(restored)))
