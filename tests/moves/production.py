"""Moves from servers with the settings that production has. None of them may be harmed."""

import contextlib
import itertools
import os
import re
import shlex
import ssl
import subprocess
import threading
from pathlib import Path

import references
from contents import ask_copy, await_equal, contents, fields
from launcher import HOST, MASTER_NAME, Cluster, Server, await_condition
from resp import LOGINS, Client, Login, ask, reply_of
from testbed import Testbed, Tool, is_handshake, redis_port
from writers import Writer

MANUAL = Path(__file__).resolve().parents[2] / "docs/migrate/redis.md"
# The cluster does not know Redis's password. rehearsals.py tests that gap, and how it is closed.
CUT_OVER = ["--cut-over", "--accept=logins"]


def info(server: Server, name: str) -> str:
    return re.findall(rf"(?m)^{name}:(.*)\r", ask(server.port, "INFO", "all"))[0]


def follow(bed: Testbed, ours: Cluster, source: str, *flags: str) -> Tool:
    replicator = bed.start(ours, "follow", source, *flags)
    replicator.await_words("following:")
    return replicator


def replica_of(bed: Testbed, master: Server, *settings: str) -> Server:
    replica = bed.redis(f"replicaof {HOST} {master.port}", *settings)
    await_condition("the replica", lambda: "sync: Finished with success" in replica.log.read_text())
    return replica


def await_copy(ours: Cluster, *sources: Server) -> None:
    await_equal(lambda: contents(*(it.port for it in sources)), lambda: contents(redis_port(ours)))


def type_advice(bed: Testbed, server: Server, said: str) -> None:
    """Sends the first command that a message advises."""
    [command, *_] = re.findall(r"`(CONFIG SET [^`]*)`", said)
    assert bed.redis_cli(server.port, *shlex.split(command)) == "OK\n"


def nearly_full(bed: Testbed) -> None:
    """Redis is three quarters full, and closes idle connections sooner than its clients have moved."""
    ours, redis = bed.cluster(1, 2), bed.redis("maxmemory 100mb", "maxmemory-policy allkeys-lru", "repl-backlog-size 1mb", "timeout 2")
    # A sample of the large key finds only its small members.
    ask(redis.port, "ZADD", "large", *range(2_400))
    for number in range(200):
        ask(redis.port, *(["SET", number] if number < 130 else ["ZADD", "large", 9_999]), os.urandom(350_000).decode("latin-1"))
    before = contents(redis.port)
    said = bed.expect(ours, ["follow", bed.url(redis.port), *CUT_OVER, "--accept=eviction", "--switch", "sleep 4"])
    assert info(redis, "evicted_keys") == "0" and contents(redis_port(ours)) == before
    assert "1 largest" in said and "NOREPLICAS" in reply_of(redis.port, "SET", "late", 1)


def backlog_without_room(bed: Testbed) -> None:
    ours, redis = bed.cluster(1, 1), bed.redis("maxmemory 20mb", "maxmemory-policy allkeys-lru")
    refused = bed.start(ours, "follow", bed.url(redis.port))
    refused.expect_end(9, "backlog")
    assert info(redis, "total_forks") == "0"
    type_advice(bed, redis, refused.log.read_text())
    follow(bed, ours, bed.url(redis.port))


def small_replica_buffer(bed: Testbed) -> None:
    ours = bed.cluster(1, 1)
    redis = bed.redis("repl-backlog-size 1mb", "client-output-buffer-limit replica 1mb 0 0", "rdb-key-save-delay 2000")
    ask(redis.port, "MSET", *range(1_000))
    with Writer(bed.rng, lambda: [redis.port], lambda _: 20 * [["SET", "page", "x" * 5_000]]).running():
        replicator = bed.start(ours, "follow", bed.url(redis.port))
        replicator.expect_end(9, "client-output-buffer-limit")
        assert info(redis, "sync_full") == "3"
        type_advice(bed, redis, replicator.log.read_text())
        follow(bed, ours, bed.url(redis.port))
    await_copy(ours, redis)


def no_needless_forks(bed: Testbed) -> None:
    """Neither a replicator that resumes nor one that cannot makes Redis 6.2 fork."""
    ours, redis = bed.cluster(1, 1), bed.redis("repl-backlog-size 64kb", program=bed.program("redis-server-6.2"))
    ask(redis.port, "SET", "lasting", 1)
    for _ in range(2):
        follow(bed, ours, bed.url(redis.port)).kill()
    ask(redis.port, "SETEX", "missed", 1_000, "x" * 200_000)
    bed.expect(ours, ["follow", bed.url(redis.port)], 9, "--resync")
    assert info(redis, "total_forks") == "1"
    if info(redis, "redis_version") in {f"6.2.{patch}" for patch in range(7)}:
        ask(redis.port, "SCRIPT", "LOAD", "return 1")
        bed.expect(ours, ["follow", bed.url(redis.port), "--resync", *CUT_OVER], 9, "runs scripts")
        ask(redis.port, "SCRIPT", "FLUSH")
    bed.expect(ours, ["follow", bed.url(redis.port), "--resync", *CUT_OVER])
    assert reply_of(redis_port(ours), "STRLEN", "missed") == 200_000


def replica_as_source(bed: Testbed) -> None:
    ours, master = bed.cluster(1, 2), bed.redis()
    replica = replica_of(bed, master)
    with Client(master.port) as client:
        client.pipeline([["SELECT", 3], ["SET", "balance", 100], ["WAIT", 1, 0]])
        follow(bed, ours, bed.url(replica.port))
        client.ask("INCR", "balance")
    await_copy(ours, master)
    bed.expect(ours, ["follow", bed.url(replica.port), *CUT_OVER], 9, bed.name(master.port))
    with Client(replica.port) as reader:
        reader.ask("CLIENT", "SETNAME", "reader")
        bed.expect(ours, ["follow", bed.url(master.port), *CUT_OVER])
        assert "reader" not in ask(replica.port, "CLIENT", "LIST")
    ask(replica.port, "REPLICAOF", "NO", "ONE")
    assert "NOREPLICAS" in reply_of(replica.port, "SET", "late", 1)


def maintenance(bed: Testbed) -> None:
    """`FAILOVER` does not pick the replicator, and `SHUTDOWN` does not wait for it in vain."""
    ours, master = bed.cluster(1, 1), bed.redis("shutdown-timeout 600")
    follow(bed, ours, bed.url(master.port))
    replica = replica_of(bed, master)
    with Client(master.port) as client:
        client.pipeline([["SET", "a", 1], ["WAIT", 2, 2_000], ["FAILOVER"]])
    await_condition("the failover", lambda: info(replica, "role") == "master")
    ask(replica.port, "SET", "b", 1)
    await_copy(ours, replica)
    ask(master.port, "REPLICAOF", "NO", "ONE")
    ask(master.port, "SET", "last", 1)
    await_copy(ours, master)
    master.process.terminate()
    master.process.wait(30)


def quick_sentinel(bed: Testbed) -> None:
    """Sentinel has a password of its own, and less patience than the switch takes."""
    ours, port = bed.cluster(1, 1), next(bed.ports)
    LOGINS.update(dict.fromkeys(range(port + 1, bed.all_ports.stop), Login("of-the-master", bed.login.certificates)))
    master = bed.redis()
    replica_of(bed, master)
    settings = [f"monitor {MASTER_NAME} {HOST} {master.port} 1", f"auth-pass {MASTER_NAME} of-the-master", f"down-after-milliseconds {MASTER_NAME} 2000"]
    sentinel = references.redis(bed.reference, bed.folder, port, "requirepass of-the-sentinel", *(f"sentinel {it}" for it in settings))
    sentinel.command.append("--sentinel")
    bed.enter_context(sentinel)
    await_condition("Sentinel to know the replica", lambda: "+slave" in sentinel.log.read_text())
    bed.environment["REDISCLI_AUTH"] = "of-the-master"
    said = bed.expect(ours, ["follow", bed.url(port, ":of-the-sentinel@"), *CUT_OVER, "--switch", "sleep 7"])
    assert "of-the-" not in said and "+sdown master" not in sentinel.log.read_text()
    assert "NOREPLICAS" in reply_of(master.port, "SET", "late", 1)


def valkey_cluster(bed: Testbed) -> None:
    """It has several databases, and its users have only the rights that the manual lists."""
    [rights] = [it for it in MANUAL.read_text().split("\n\n") if "`+psync" in it]
    to_follow, to_cut_over = (" ".join(it.split()) for it in re.findall(r"`(\+[^`]*)`", rights))
    users = [f"user mover on >secret {to_follow}", f"user closer on >secret {to_follow} {to_cut_over}", "user few on >secret +info"]
    ours = bed.cluster(1, 2)
    settings = ["cluster-databases 4", "repl-diskless-sync-delay 0", *users]
    masters = bed.enter_context(references.redis_masters(bed.program("valkey-server"), bed.folder, next(bed.ports), *settings))
    for master, db in itertools.product(masters, [0, 1]):
        with Client(master.port) as client:
            client.pipeline([["SELECT", db], *(["SET", number, db] for number in range(30)), ["SETRANGE", "large", 17 << 20, 1]])

    def source(user: str) -> str:
        return bed.url(masters[0].port, f"{user}:secret@")

    follow(bed, ours, source("mover"))
    with Client(masters[1].port) as client:
        client.pipeline([["SELECT", 1], ["FLUSHDB"]])
    await_copy(ours, *masters)
    bed.expect(ours, ["follow", source("few")], 2, to_follow)
    bed.expect(ours, ["follow", source("closer"), *CUT_OVER, "--accept=port"])


def expiring_under_other_clocks(bed: Testbed) -> None:
    """Keys and fields expire all the time, and the cluster's clock is right, ahead, and behind."""
    preload = subprocess.check_output(["faketime", "now", "printenv", "LD_PRELOAD"], text=True).strip()
    for offset in "+0", "+30", "-30":
        ours = bed.unstarted_cluster(1, 2)
        ours.settings |= {"LD_PRELOAD": preload, "FAKETIME": offset, "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
        valkey, names = bed.redis(program=bed.program("valkey-server")), itertools.count()
        ours.bootstrap()
        with Writer(bed.rng, lambda: [valkey.port], lambda rng: [
            ["SET", str(next(names)), "1", "PX", str(rng.randrange(1, 1_500))],
            ["HSETEX", str(next(names)), "PX", str(rng.randrange(1, 1_500)), "FIELDS", "1", "user", "1"],
            ["HSETEX", "all", "PX", str(rng.randrange(1, 1_500)), "FIELDS", "1", str(next(names)), "1"],
        ]).running():
            follow(bed, ours, bed.url(valkey.port))
            await_condition("expiry", lambda: 100 < int(info(valkey, "expired_keys")))
            bed.expect(ours, ["follow", bed.url(valkey.port), *CUT_OVER])


def consumer_groups(bed: Testbed) -> None:
    ours, redis = bed.cluster(1, 2), bed.redis()
    job = [["XADD", "jobs", "*", "job", "1"], ["XREADGROUP", "GROUP", "workers", "busy", "STREAMS", "jobs", ">"]]
    with Client(redis.port) as client:
        client.pipeline([["XGROUP", "CREATE", "jobs", "workers", "$", "MKSTREAM"], *job])
        follow(bed, ours, bed.url(redis.port))
        client.pipeline([["XGROUP", "CREATECONSUMER", "jobs", "workers", "waiting"], *5 * job, job[0]])
    await_copy(ours, redis)
    lag = fields(ask(redis_port(ours), "XINFO", "GROUPS", "jobs")[0])["lag"]
    idle_ms = max(fields(it)["idle"] for it in ask(redis_port(ours), "XINFO", "CONSUMERS", "jobs", "workers"))
    assert lag == 1 and idle_ms < 600_000, (lag, idle_ms)


def sorted_by_chance(bed: Testbed) -> None:
    """Redis replicates SORT as a command, although the order of equal members differs from server to server."""
    ours, redis, members = bed.cluster(1, 2), bed.redis(), [f"member{number}" for number in range(200)]
    with Client(redis.port) as client:
        client.pipeline([["SADD", "all", *members], *(["SET", f"weight:{it}", "same"] for it in members)])
        replicator = follow(bed, ours, bed.url(redis.port))
        client.pipeline([["SORT", "all", "BY", "weight:*", "ALPHA", "STORE", "sorted"], ["EXPIRE", "sorted", 3_600]])
    bed.expect(ours, ["follow", bed.url(redis.port), *CUT_OVER], says="copied anew")
    replicator.expect_end(0, "")
    await_copy(ours, redis)


def swap_beside_a_namespace(bed: Testbed) -> None:
    ours, redis = bed.cluster(1, 2), bed.redis()
    bed.expect(ours, ["namespace", "set", "pages", "--prefix", "page:", "--default-ttl", "1h"])
    follow(bed, ours, bed.url(redis.port))
    with Client(redis.port) as client:
        client.pipeline([["SELECT", 1], ["SET", "page:1", "new"], ["SWAPDB", 0, 1]])
    await_copy(ours, redis)


def large_script(bed: Testbed) -> None:
    """The node gets the replicator's own timeout, which for a large transaction is the longest. A relay reads it."""
    bed.secure(has_tls=False, has_logins=True)
    ours, redis, sent = bed.cluster(1, 6), bed.redis(), bytearray()
    port = bed.relay(lambda: ours.ports(1)["http"], sees=sent.extend)
    bed.start_program("follow", *ours.command("follow", bed.url(redis.port), endpoint=f"http://{HOST}:{port}")).await_words("following:")
    ask(redis.port, "EVAL", "for n = 1, 300000 do redis.call('SET', n, 1) end", 0)
    await_condition("the keys", lambda: ask_copy(redis_port(ours), "DBSIZE") == 300_000)
    assert re.search(rb"/v1/follow\?timeout=(30s|29\d+ms)", sent)


def failed_cut_over(bed: Testbed) -> None:
    """A cut-over whose replicator fails ends with that error alone."""
    ours, redis = bed.cluster(1, 1), bed.redis("databases 32", "user limited on >secret ~* +@all -psync")
    with Client(redis.port) as client:
        client.pipeline([["SELECT", 20], ["SET", "a", 1]])
    for user, cause in 60 * [("limited:secret@", "PSYNC")] + 3 * [("", "database 20")]:
        assert "panicked" not in bed.expect(ours, ["follow", bed.url(redis.port, user), *CUT_OVER], 9, cause)


def promotion_without_replicator(bed: Testbed) -> None:
    ours, redis = bed.cluster(1, 1), bed.redis()
    follow(bed, ours, bed.url(redis.port)).kill()
    ask(redis.port, "SET", "missed", 1)
    promotion = bed.start_program("promote", "faketime", "--exclude-monotonic", "1 hour", *ours.command("cluster", "promote"))
    promotion.expect_end(9, "--force")
    [advice] = re.findall(r"`steadfast ([^`]*)`", promotion.log.read_text())
    bed.expect(ours, [*shlex.split(advice.replace("FILE", "certs/ca.pem")), "--accept=logins"])
    assert contents(redis_port(ours)) == contents(redis.port)


def replica_behind_nat(bed: Testbed) -> None:
    ours, master, stranger = bed.cluster(1, 1), bed.redis(), bed.redis()
    replica_of(bed, master, f"replica-announce-port {stranger.port}")
    cut_over = ["follow", bed.url(master.port), *CUT_OVER]
    assert "another server" in bed.expect(ours, cut_over, 9, "--accept replicas")
    assert reply_of(master.port, "SET", "still", "open") == "OK"
    bed.expect(ours, [*cut_over, "--accept=replicas"])
    assert reply_of(stranger.port, "SET", "own", 1) == "OK"


def switch_moves_the_url(bed: Testbed) -> None:
    ours, redis, switched = bed.cluster(1, 1), bed.redis("timeout 1"), bed.folder / "switched"
    source = bed.url(bed.relay(lambda: redis_port(ours) if switched.exists() else redis.port))
    with Client(redis.port) as subscriber, Client(redis_port(ours)) as moved:
        subscriber.ask("SUBSCRIBE", "news")
        bed.expect(ours, ["follow", source, *CUT_OVER, "--switch", f"touch {switched}; sleep 4"])
        assert ask(redis.port, "PUBLISH", "news", 1) == 0 and moved.ask("PING") == "PONG"


def wrong_side(bed: Testbed) -> None:
    """No cut-over succeeds with a rehearsal's cluster, an emptied one, or another Redis."""
    rehearsal, ours, redis, other = bed.cluster(1, 1), bed.cluster(1, 1), bed.redis(), bed.redis()
    cut_over = ["follow", bed.url(redis.port), *CUT_OVER]
    for cluster in rehearsal, ours:
        ask(redis.port, "CONFIG", "SET", "min-replicas-to-write", 0)
        ask(redis.port, "INCR", "orders")
        bed.expect(cluster, cut_over)
    bed.expect(rehearsal, cut_over, 9, "another cluster")
    ask(redis_port(ours), "FLUSHALL")
    type_advice(bed, redis, bed.expect(ours, cut_over, 9))
    follow(bed, ours, bed.url(redis.port))
    bed.expect(ours, ["follow", bed.url(other.port), *CUT_OVER], 9, f"name {bed.name(redis.port)}")
    bed.expect(ours, cut_over)
    assert contents(redis_port(ours)) == contents(redis.port)


def all_masters_lose_their_place(bed: Testbed) -> None:
    ours = bed.cluster(1, 1)
    masters = bed.enter_context(references.redis_masters(bed.reference, bed.folder, next(bed.ports)))
    follow(bed, ours, bed.url(masters[0].port)).kill()
    for master in masters:
        with Client(master.port) as client:
            client.pipeline([["SET", number, "x" * 500_000] for number in range(20)])
    bed.start(ours, "follow", bed.url(masters[0].port), "--resync")
    await_copy(ours, *masters)
    assert [info(it, "total_forks") for it in masters] == 3 * ["2"]


def killed_cut_over(bed: Testbed) -> None:
    """Kills a cut-over as it sends each of its requests to either side, which then still arrives, and repeats it."""
    ours, redis, lock = bed.cluster(1, 2), bed.redis(), threading.Lock()
    victims: list[Tool] = []
    requests_left = 0

    def count(sent: bytes) -> None:
        nonlocal requests_left
        with lock:
            requests_left -= not is_handshake(sent)
            if requests_left == 0 and victims:
                victims[0].process.kill()

    source = bed.url(bed.relay(lambda: redis.port, sees=count))
    endpoint = f"{ours.scheme}://{HOST}:{bed.relay(lambda: ours.ports(1)['http'], sees=count)}"
    states = []
    for requests in itertools.count(1):
        replicator = follow(bed, ours, bed.url(redis.port))
        ask(redis.port, "INCR", "orders")
        with lock:
            requests_left = requests
            victims.append(bed.start_program("cut-over", *ours.command("follow", source, *CUT_OVER, endpoint=endpoint)))
        code = victims[0].process.wait(60)
        victims.clear()
        is_cluster_open = reply_of(redis_port(ours), "DEL", "nothing") == 0
        is_source_open = False
        # The write waits for a pause, which must end by itself. The last request may have been `CLIENT KILL`.
        with contextlib.suppress(ConnectionError, ssl.SSLError), Client(redis.port, timeout_s=5) as client:
            is_source_open = isinstance(client.pipeline([["INCR", "orders"]])[0], int)
        assert not (is_cluster_open and is_source_open), f"both sides take writes after {requests} requests"
        states.append("the cluster" if is_cluster_open else "Redis" if is_source_open else "neither")
        bed.expect(ours, ["follow", source, *CUT_OVER])
        replicator.expect_end(0, "")
        assert "NOREPLICAS" in reply_of(redis.port, "INCR", "orders") and contents(redis_port(ours)) == contents(redis.port)
        if code == 0:
            break
        ask(redis_port(ours), "FLUSHALL")
        ask(redis.port, "CONFIG", "SET", "min-replicas-to-write", 0)
    counts = {side: states.count(side) for side in states}
    print(f"after a kill at each of {requests - 1} requests, this side took writes: {counts}")
    assert len(counts) == 3
