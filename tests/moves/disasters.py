"""Restores, archives and standbys on their worst day."""

import datetime
import itertools
import os
import pty
import re
import shutil
import subprocess
from pathlib import Path

from contents import await_equal, contents
from launcher import HOST, Cluster, await_condition
from resp import Client, ask, reply_of
from testbed import Testbed, Tool, await_mark, marks, redis_port


def fill(cluster: Cluster, prefix: str, count: int, value_bytes: int = 1_000) -> None:
    """Goes on when the node is full."""
    with Client(redis_port(cluster)) as client:
        client.pipeline([["SET", f"{prefix}{number}", "x" * value_bytes] for number in range(count)])


def start_standby(bed: Testbed, first: Cluster, standby: Cluster, *flags: str) -> Tool:
    stream = bed.start(first, "stream", "--to", standby.endpoints(), "--every", "200ms", *flags)
    stream.await_words("follows from there")
    return stream


def new_cluster_at_the_address(bed: Testbed) -> None:
    lost, new, archive = bed.cluster(1, 1), bed.cluster(1, 2), bed.folder / "archive"
    fill(lost, "order/", 10)
    for cluster in lost, new:
        stream = bed.start(cluster, "stream", "--to", str(archive), "--every", "200ms")
        for _ in range(2):
            await_mark(archive, stream)
        stream.kill()
    first, second = re.findall(r"--cluster \w+", bed.expect(new, ["restore", str(archive)], 2, "2 clusters"))
    bed.expect(new, ["restore", str(archive), *second.split()], 2, "has no keys")
    bed.expect(new, ["restore", str(archive), "--check"], says="has no keys")
    [advice] = re.findall(r"`steadfast ([^`]*)`", stream.log.read_text())
    assert advice.endswith(first)
    bed.expect(new, advice.split())
    assert contents(redis_port(new)) == contents(redis_port(lost))


def damaged_archive(bed: Testbed) -> None:
    ours, archive = bed.cluster(1, 1), bed.folder / "archive"
    fill(ours, "order/", 1)
    for damaged, kept_bytes in (-1, 0), (-2, 60), (0, 0):
        stream = bed.start(ours, "stream", "--to", str(archive), "--every", "200ms")
        for _ in range(2):
            await_mark(archive, stream)
        stream.kill()
        bed.expect(ours, ["restore", str(archive), "--check"])
        os.truncate(sorted(archive.glob("2*"))[damaged], kept_bytes)


def endless_listing(bed: Testbed) -> None:
    """Marks go on while a stand-in for S3 lists them."""
    ours, bucket, storage = bed.cluster(1, 1), bed.folder / "bucket", bed.folder / "steadfast-storage"
    bucket.mkdir()
    storage.write_text(f'#!/bin/sh\ncase $1 in\nput) cat > "{bucket}/${{2##*/}}" ;;\n'
                       f'list) [ -z "$(ls {bucket})" ] || exec tail --pid $PPID -f /dev/null ;;\nesac\n')
    storage.chmod(0o700)
    beside_it = shutil.copy(bed.binary, bed.folder)
    bed.start_program("stream", str(beside_it), *ours.command("stream", "--to", "s3://bucket/cache", "--every", "100ms")[1:])
    await_condition("marks", lambda: 5 <= len(marks(bucket)))


def scheduled_backups(bed: Testbed) -> None:
    ours = bed.cluster(1, 1)
    fill(ours, "order/", 1)
    bed.expect(ours, ["backup", "--to", "nightly"])
    bed.expect(ours, ["restore", "nightly", "--at", "2201-01-01T00:00:00Z", "--check"])


def backup_with_its_messages(bed: Testbed) -> None:
    ours = bed.cluster(1, 1)
    backup = bed.start(ours, "backup")
    assert backup.process.wait(60) == 0
    bed.expect(ours, ["restore", str(backup.log), "--check"])


def passwords_in_addresses(bed: Testbed) -> None:
    ours = bed.cluster(1, 1)
    commands = [["stream", "--to"], ["backup", "--to"], ["restore"], ["follow"]]
    for command, scheme in itertools.product(commands, ["http", "https", "s3", "redis"]):
        said = bed.expect(ours, [*command, f"{scheme}://ada:hunter,sesame@{HOST}:{ours.ports(1)['http']}/x"], 2)
        assert "hunter" not in said and "sesame" not in said, said


def runaway_job(bed: Testbed) -> None:
    """A partial restore needs room only for its result, and evicts no other key."""
    for policy, junk in itertools.product(["noeviction", "allkeys-lru"], [("cart/junk", 1_000, 1_000), ("cart/z", 20, 55_000)]):
        ours, backup = bed.cluster(1, 2, memory_max="2MiB"), f"{next(bed.logs)}.backup"
        ask(redis_port(ours), "CONFIG", "SET", "maxmemory-policy", policy)
        for prefix, count in ("cart/a", 1_000), ("cart/z", 20), ("other/", 600):
            fill(ours, prefix, count)
        before, restore = contents(redis_port(ours)), ["restore", backup, "--prefix", "cart/", "--yes"]
        bed.expect(ours, ["backup", "-f", backup])
        delete = ["DEL", *(f"cart/a{number}" for number in range(1_000))]
        ask(redis_port(ours), *delete)
        fill(ours, *junk)
        bed.expect(ours, restore)
        assert contents(redis_port(ours)) == before

        ask(redis_port(ours), *delete)
        fill(ours, "since/", 1_000)
        before = contents(redis_port(ours))
        bed.expect(ours, restore, 9, "do not fit")
        assert contents(redis_port(ours)) == before
        if policy != "noeviction":
            bed.expect(ours, [*restore, "--allow-eviction"])


def room_for_a_confined_user(bed: Testbed) -> None:
    """The partial restore of a user who is no administrator evicts no other key either."""
    bed.secure(has_tls=False, has_logins=True)
    ours, restore = bed.cluster(1, 2, memory_max="2MiB"), ["restore", "backup", "--prefix", "cart/", "--yes"]
    ask(redis_port(ours), "CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    fill(ours, "cart/", 1_200)
    bed.expect(ours, ["backup", "-f", "backup"])
    confine_to_carts(bed, ours)
    # The keys that it replaces make the room.
    bed.expect(ours, restore)
    ask(redis_port(ours), "FLUSHALL")
    fill(ours, "other/", 1_200)
    bed.expect(ours, restore, 9, "do not fit")


def confine_to_carts(bed: Testbed, cluster: Cluster) -> None:
    """Makes further commands those of a user who may write only `cart/`."""
    cluster.cli("role", "set", "shop", "--write", "cart/")
    cluster.cli("user", "set", "web", "--role", "shop")
    (bed.folder / "web.token").write_text(cluster.cli("token", "create", "web", "test"))
    cluster.login_flags = [f"--token-file={bed.folder / 'web.token'}"]


def quota_of_a_confined_user(bed: Testbed) -> None:
    """Nor does it exceed a quota. The user sees no namespace of other keys."""
    bed.secure(has_tls=False, has_logins=True)
    ours, restore = bed.cluster(1, 2), ["restore", "backup", "--prefix", "cart/old/", "--yes"]
    fill(ours, "cart/old/", 200)
    bed.expect(ours, ["backup", "-f", "backup"])
    ask(redis_port(ours), "FLUSHALL")
    ours.cli("namespace", "set", "carts", "--prefix", "cart/", "--quota", "300KiB", "--policy", "allkeys-lru")
    ours.cli("namespace", "set", "salaries", "--prefix", "pay/", "--quota", "1MiB")
    fill(ours, "cart/new/", 200)
    confine_to_carts(bed, ours)
    bed.expect(ours, restore, 9, "do not fit")
    assert ask(redis_port(ours), "DBSIZE") == 200
    assert "salaries" not in bed.expect(ours, ["namespace", "list"], says="carts")
    ask(redis_port(ours), "FLUSHALL")
    bed.expect(ours, restore)


def repeat_of_a_confined_user(bed: Testbed) -> None:
    """Its repeat means the same instant, and a large key is whole meanwhile."""
    bed.secure(has_tls=False, has_logins=True)
    ours, archive = bed.cluster(1, 1), bed.folder / "archive"
    for _ in range(7):
        ask(redis_port(ours), "RPUSH", "cart/jobs", *1_000 * ["x" * 1_000])
    stream = bed.start(ours, "stream", "--to", str(archive), "--every", "200ms")
    await_mark(archive, stream)
    confine_to_carts(bed, ours)

    def passes(sent_bytes: int) -> bool:
        if 6 << 20 < sent_bytes:
            first.process.kill()
        return sent_bytes <= 6 << 20

    port = bed.relay(lambda: ours.ports(1)["http"], passes)
    restore = ["restore", str(archive), "--prefix", "cart/", "--yes"]
    first = bed.start_program("restore", *ours.command(*restore, endpoint=f"{ours.scheme}://{HOST}:{port}"))
    first.expect_end(-9, "replace")
    assert ask(redis_port(ours), "LLEN", "cart/jobs") == 7_000
    ask(redis_port(ours), "DEL", "cart/jobs")
    await_mark(archive, stream)
    ask(redis_port(ours), "SET", "cart/later", "1")
    await_mark(archive, stream)
    bed.expect(ours, restore, says="repeating the earlier restore")
    assert ask(redis_port(ours), "KEYS", "*") == ["cart/jobs"] and not list(bed.folder.glob("*.intent"))


def limits_of_a_namespace(bed: Testbed) -> None:
    """A partial restore changes nothing if a quota is too small, or a value too large."""
    ours = bed.cluster(1, 4)
    fill(ours, "app:{one}", 300)
    bed.expect(ours, ["backup", "-f", "backup"])
    ask(redis_port(ours), "FLUSHALL")
    fill(ours, "app:{one}since", 10, 10)
    before = contents(redis_port(ours))
    for limit, says in (["--quota", "256KiB", "--policy", "allkeys-lru"], "do not fit"), (["--max-value", "500"], "at most"):
        bed.expect(ours, ["namespace", "set", "app", "--prefix", "app:", "--replace", *limit])
        bed.expect(ours, ["restore", "backup", "--prefix", "app:{one}", "--yes"], 9, says)
        assert contents(redis_port(ours)) == before
    for policy in "allkeys-lru", "noeviction":
        ask(redis_port(ours), "FLUSHALL")
        bed.expect(ours, ["namespace", "set", "app", "--prefix", "app:", "--replace", "--quota", "512KiB", "--policy", policy])
        bed.expect(ours, ["restore", "backup", "--prefix", "app:{one}", "--yes"])
        assert len(contents(redis_port(ours))) == 300, "one shard may hold most of a quota"


def repeat_beside_half_a_key(bed: Testbed) -> None:
    """The half of a key that a killed restore has left does not count against its repeat."""
    ours = bed.cluster(1, 1, memory_max="8MiB")
    ask(redis_port(ours), "RPUSH", "jobs", *6_000 * ["x" * 1_000])
    bed.expect(ours, ["backup", "-f", "backup"])

    def passes(sent_bytes: int) -> bool:
        if 4 << 20 < sent_bytes:
            first.process.kill()
        return True

    port = bed.relay(lambda: ours.ports(1)["http"], passes)
    restore = ["restore", "backup", "--prefix", "jobs", "--yes"]
    first = bed.start_program("restore", *ours.command(*restore, endpoint=f"{ours.scheme}://{HOST}:{port}"))
    first.expect_end(-9, "room is short")
    bed.expect(ours, restore)
    assert ask(redis_port(ours), "KEYS", "*") == ["jobs"] and ask(redis_port(ours), "LLEN", "jobs") == 6_000


def expiry_at_the_prompt(bed: Testbed) -> None:
    ours = bed.cluster(1, 1)
    for key in "price", "timer":
        ask(redis_port(ours), "SET", key, "right", "EX", 4)
    bed.expect(ours, ["backup", "-f", "backup"])
    ask(redis_port(ours), "SET", "price", "wrong")
    keyboard, terminal = pty.openpty()
    restore = subprocess.Popen(ours.command("restore", bed.folder / "backup", "--prefix", "price"), stdin=terminal, stdout=terminal, stderr=terminal)
    bed.callback(restore.kill)
    await_condition("the expiry", lambda: reply_of(redis_port(ours), "EXISTS", "timer") == 0)
    os.write(keyboard, b"y\n")
    assert restore.wait(60) == 0 and contents(redis_port(ours)) == {}
    assert re.search(rb"replace +1 ", os.read(keyboard, 1 << 16))


def rdb_for_a_cluster(bed: Testbed) -> None:
    ours = bed.cluster(1, 1)
    with Client(redis_port(ours)) as client:
        client.pipeline([["SET", "a", 1], ["SELECT", 1], ["SET", "b", 2]])
    bed.expect(ours, ["export", "--format", "rdb", "--slots", "0-16383", "-f", "dump.rdb"], 10, "database 0")
    master = bed.redis(f"dir {bed.folder}", "cluster-enabled yes", f"cluster-port {next(bed.ports)}")
    await_condition("Redis to load the file", lambda: reply_of(master.port, "DBSIZE") == 1)


def rdb_of_a_large_key(bed: Testbed) -> None:
    ours = bed.cluster(1, 1, memory_limit="512MiB")
    for _ in range(320):
        ask(redis_port(ours), "RPUSH", "events", *(os.urandom(500).hex() for _ in range(500)))
    bed.redis_cli(redis_port(ours), "--rdb", bed.folder / "dump.rdb")
    [peak_kib] = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{ours.process(1).pid}/status").read_text())
    assert int(peak_kib) <= 512 << 10 and 160_000_000 < (bed.folder / "dump.rdb").stat().st_size, peak_kib


def standby_with_a_past(bed: Testbed) -> None:
    first, standby = bed.cluster(1, 1), bed.cluster(1, 2)
    token = ask(redis_port(standby), "LOCK", "billing", ask(redis_port(standby), "SESSION", "OPEN", 60_000))
    start_standby(bed, first, standby)
    bed.expect(standby, ["cluster", "promote", "--force"])
    with Client(redis_port(standby)) as client:
        assert "FENCED" in str(client.pipeline([["MULTI"], ["FENCE", "billing", token], ["SET", "total", 1], ["EXEC"]])[-1])


def promotion_is_final(bed: Testbed) -> None:
    first, standby = bed.cluster(1, 1), bed.cluster(1, 2)
    stream = start_standby(bed, first, standby)
    bed.expect(standby, ["cluster", "promote", "--force"])
    stream.expect_end(0, "")
    stream.start()
    stream.expect_end(9, "--from-start")
    assert reply_of(redis_port(standby), "DEL", "nothing") == 0
    start_standby(bed, first, standby, "--from-start")


def caches_of_a_standby(bed: Testbed) -> None:
    """They hear of each expiry, although the first cluster is gone."""
    first, standby = bed.cluster(1, 1), bed.cluster(1, 2)
    with Client(redis_port(first)) as client:
        client.pipeline([["SET", "login", 1, "EX", 5], ["HSET", "user", "a", 1, "b", 1, "c", 1],
                         ["HEXPIRE", "user", 4, "FIELDS", 1, "a"], ["HEXPIRE", "user", 6, "FIELDS", 1, "b"]])
    start_standby(bed, first, standby).kill()
    with Client(redis_port(standby), timeout_s=15) as listener, Client(redis_port(standby)) as client:
        client.ask("CLIENT", "TRACKING", "ON", "BCAST", "REDIRECT", listener.ask("CLIENT", "ID"))
        listener.ask("SUBSCRIBE", "__redis__:invalidate")
        assert [listener.read_frame().value()[2] for _ in range(3)] == [["user"], ["login"], ["user"]]


def full_standby(bed: Testbed) -> None:
    """It takes a mark that only fits after its deletions. Within one that never fits, it can still be opened."""
    first, standby = bed.cluster(1, 2), bed.cluster(1, 2, memory_max="8MiB")
    fill(first, "{a}", 6_000)
    start_standby(bed, first, standby).kill()
    ask(redis_port(first), "DEL", *(f"{{a}}{number}" for number in range(6_000)))
    fill(first, "{b}", 6_000)
    start_standby(bed, first, standby).kill()
    ask(redis_port(first), "FLUSHALL")
    fill(first, "{a}", 6_000)
    stream = start_standby(bed, first, standby)
    assert contents(redis_port(first)) == contents(redis_port(standby))
    stream.kill()
    fill(first, "more", 6_000)
    stream.start()
    stream.expect_end(6, "memory_max")
    bed.expect(standby, ["cluster", "promote"], 1, "--force")
    bed.expect(standby, ["cluster", "promote", "--force"], says="only a part")


def shards_that_come_whole(bed: Testbed) -> None:
    """After the first cluster's restart, readers miss no key, unless the standby has no room for both versions."""
    first, standby = bed.cluster(1, 1), bed.cluster(1, 2, memory_max="16MiB")
    fill(first, "z", 10_000)
    stream = start_standby(bed, first, standby)
    first.kill(1)
    first.start(1)
    await_condition("the first cluster", lambda: reply_of(redis_port(first), "SET", "zz", 1) == "OK")
    with Client(redis_port(standby)) as client:
        client.ask("READONLY")
        while client.ask("EXISTS", "zz") == 0:
            stream.expect_running()
            assert client.ask("EXISTS", "z0", "z5000", "z9999") == 3
    stream.kill()
    ask(redis_port(first), "FLUSHALL")
    fill(first, "a", 10_000)
    first.kill(1)
    first.start(1)
    first.await_healthy()
    assert "no room for both" in start_standby(bed, first, standby).log.read_text()
    await_equal(lambda: contents(redis_port(first)), lambda: contents(redis_port(standby)))


def repeated_undo(bed: Testbed) -> None:
    """The same words restore the same instant, the audit log names it, and a confined user needs no more rights."""
    ours, archive = bed.cluster(1, 2), bed.folder / "archive"
    fill(ours, "shop/", 200, 20_000)
    stream = bed.start(ours, "stream", "--to", str(archive), "--every", "200ms")
    await_condition("marks", lambda: 10 < len(marks(archive)))
    before = contents(redis_port(ours))
    ask(redis_port(ours), "FLUSHALL")
    flushed = datetime.datetime.fromisoformat(await_mark(archive, stream))

    def passes(sent_bytes: int) -> bool:
        if 1 << 20 < sent_bytes:
            first.process.kill()
        return True

    restore = ["restore", str(archive), "--at", "-1500ms", "--prefix", "shop/", "--yes"]
    port = bed.relay(lambda: ours.ports(1)["http"], passes)
    first = bed.start_program("restore", *ours.command(*restore, endpoint=f"{ours.scheme}://{HOST}:{port}"))
    first.expect_end(-9, "add            200")
    await_condition("later marks", lambda: 2 < (marks(archive)[-1] - flushed).total_seconds())
    bed.expect(ours, restore, says="repeating the earlier restore")
    assert contents(redis_port(ours)) == before
    await_condition("the audit log", lambda: "has restored the keys with a prefix" in (ours.folder / "node-1.log").read_text())
    ours.cli("role", "set", "shop", "--write", "shop/")
    ours.cli("user", "set", "web", "--role", "shop")
    (bed.folder / "web.token").write_text(ours.cli("token", "create", "web", "test"))
    ask(redis_port(ours), "DEL", "shop/1")
    ours.login_flags = [it for it in ours.login_flags if "token" not in it] + ["--token-file=web.token"]
    bed.expect(ours, ["restore", str(archive), "--at", str(int(marks(archive)[5].timestamp() * 1_000)), "--prefix", "shop/1", "--yes"])
    assert contents(redis_port(ours)) == before


def heirs(bed: Testbed) -> None:
    """A place with several clusters is not in doubt if each has begun with all that the one before has stored."""
    first, second, third, fourth = (bed.cluster(1, 1) for _ in range(4))
    archive = bed.folder / "archive"
    stream = bed.start(first, "stream", "--to", str(archive), "--every", "200ms")
    for _ in range(2):
        await_mark(archive, stream)
        ask(redis_port(first), "INCR", "orders")
    await_mark(archive, stream)
    stream.kill()
    for heir, orders in (second, 3), (third, 4):
        bed.expect(heir, ["restore", "archive"])
        assert ask(redis_port(heir), "INCR", "orders") == orders
        bed.expect(heir, ["backup", "--to", "archive"])
    ask(redis_port(third), "FLUSHALL")
    bed.expect(third, ["backup", "--to", "archive"])
    bed.expect(fourth, ["restore", "archive"], 2, "has no keys")
    ask(redis_port(third), "SET", "orders", 5)
    bed.expect(second, ["backup", "--to", "archive"])
    bed.expect(fourth, ["restore", "archive"], 2, "3 clusters")
    # The hourly job names its files by the time alone.
    bed.expect(third, ["backup", "--to", "hourly"])
    for hour in 10, 11:
        between = datetime.datetime.now(datetime.UTC).isoformat()
        ask(redis_port(third), "SET", "hour", hour)
        bed.expect(third, ["backup", "-f", f"hourly/2027-01-01T{hour}0000Z.backup"])
    bed.expect(fourth, ["restore", "hourly", "--at", between], says="restored 2 keys")
    assert ask(redis_port(fourth), "GET", "hour") == "10"


def recovered_standby(bed: Testbed) -> None:
    """Whichever shards its survivors lack, it stays closed, and gets all keys anew."""
    first, standby = bed.cluster(1, 1), bed.cluster(5, 6)
    fill(first, "order/", 300)
    start_standby(bed, first, standby).kill()
    for node in standby.ids:
        standby.stop(node)
    recover = ["cluster", "recover", "--data", str(standby.folder / "node-1")]
    [cluster] = re.findall(r"cluster (\w{32})", bed.expect(standby, [*recover, "--plan"], says="ARE LOST"))
    bed.expect(standby, [*recover, "--confirm", cluster])
    standby.start(1)
    standby.await_healthy()
    bed.expect(standby, ["cluster", "promote"], 9, "no whole copy")
    start_standby(bed, first, standby)
    assert contents(redis_port(standby)) == contents(redis_port(first))
