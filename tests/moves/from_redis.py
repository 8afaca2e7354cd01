"""Moves from a live Redis by `steadfast follow`, and back by an RDB file."""

import itertools
import re
import time
from collections.abc import Callable

import install
import references
from testbed import PASSWORD, Testbed, kill_a_leader, redis_port, split_a_shard
from catalog import APPS, Workspace
from contents import Contents, ask_copy, await_equal, contents
from launcher import HOST, MASTER_NAME, Cluster, Server, await_condition
from production import CUT_OVER
from queues import Queue
from resp import Client, Refusal, ask, encode, reply_of
from writers import Writer, random_commands

LIBRARY = "#!lua name=moved\nredis.register_function('answer', function() return 42 end)"
PAUSE_MS_MAX = 2_000


def takes_a_write(port: int) -> bool:
    """Changes a key, trying several for the sake of a master that has only some slots."""
    return any(isinstance(reply_of(port, "INCR", f"written:{number}"), int) for number in range(20))


def move(bed: Testbed, seed_port: int, masters: Callable[[], list[int]], kill_source: Callable[[], None]) -> Cluster:
    """Follows through each kind of fault, with a comparison after each, and cuts over."""
    ours, writer = bed.cluster(3, 2), Writer(bed.rng, masters, random_commands)
    with writer.running():
        replicator = bed.start(ours, "follow", bed.url(seed_port), "--resync")
        await_condition("the first copy", lambda: "following:" in replicator.log.read_text())

    def copied() -> Contents:
        replicator.expect_running()
        return contents(redis_port(ours))

    faults = [kill_source, replicator.restart, lambda: kill_a_leader(ours, bed.rng), lambda: split_a_shard(ours)]
    for fault in bed.rounds * faults:
        copies = replicator.log.read_text().count("copying anew")
        with writer.running():
            fault()
        # A master that has taken no write since its restart looks copied before its new copy has begun.
        await_condition("a write to each master", lambda: all(takes_a_write(port) for port in masters()))
        await_equal(lambda: contents(*masters()), copied)
        # A new copy would hide a change that was lost or applied twice.
        assert fault == kill_source or copies == replicator.log.read_text().count("copying anew"), replicator.log.read_text()
    assert "READONLY" in reply_of(redis_port(ours), "SET", "early", 1)
    for port in masters():
        assert reply_of(port, "FUNCTION", "LOAD", LIBRARY) == "moved"
    await_condition("the function", lambda: reply_of(redis_port(ours), "FUNCTION", "DELETE", "moved") == "OK")
    with writer.running():
        # The writer's pops take no jobs, and no client of Redis Cluster comes along.
        said = bed.expect(ours, ["follow", bed.url(seed_port), *CUT_OVER, "--accept=port", "--ignore-consumers"])
    replicator.expect_end(0, "")
    keys = await_equal(lambda: contents(*masters()), lambda: contents(redis_port(ours)))
    assert all(isinstance(reply_of(port, "SET", "late", 1), Refusal) for port in masters())
    assert reply_of(redis_port(ours), "FCALL", "answer", 0) == 42
    print(f"{references.name(bed.reference)}: {writer.commands} commands, {bed.rounds * len(faults)} faults, "
          f"{replicator.log.read_text().count('copying anew')} new copies, {keys} equal keys\n{said.strip()}")
    return ours


def move_back(bed: Testbed, ours: Cluster) -> None:
    # What XADD IDMP remembers has no form in the file, which the export would report.
    with Writer(bed.rng, lambda: [redis_port(ours)], lambda rng: [it for it in random_commands(rng) if "IDMP" not in it]).running():
        pass
    dialect = "valkey" if "Valkey" in references.name(bed.reference) else "redis"
    if " 7.0." in references.name(bed.reference):
        # It has no deadlines of fields.
        with Client(redis_port(ours)) as client:
            for db, key in contents(redis_port(ours)):
                client.pipeline([["SELECT", db], ["EVAL", "for _, it in ipairs(redis.call('HKEYS', KEYS[1])) do "
                                                  "redis.call('HPERSIST', KEYS[1], 'FIELDS', 1, it) end", 1, key]])
    bed.expect(ours, ["export", "--format", "rdb", "--for", dialect, "-f", "exported.rdb"])
    bed.redis_cli(redis_port(ours), "--rdb", bed.folder / "synced.rdb")
    for name in ["exported.rdb", "synced.rdb"][: 1 if dialect == "valkey" else 2]:
        redis = bed.redis(f"dir {bed.folder}", f"dbfilename {name}")
        await_condition("Redis to load the file", lambda: reply_of(redis.port, "PING") == "PONG")
        keys = await_equal(lambda: contents(redis_port(ours)), lambda: contents(redis.port))
        assert reply_of(redis.port, "FCALL", "answer", 0) == 42
        print(f"{name}: {keys} equal keys")


def restart(server: Server) -> None:
    server.kill()
    server.start()


def standalone(bed: Testbed) -> None:
    redis = bed.redis("appendonly yes")
    move_back(bed, move(bed, redis.port, lambda: [redis.port], lambda: restart(redis)))


def sentinel(bed: Testbed) -> None:
    first = bed.redis()
    servers = {it.port: it for it in [first, bed.redis(f"replicaof {HOST} {first.port}")]}
    ports = list(itertools.islice(bed.ports, 3))
    timers = [f"sentinel down-after-milliseconds {MASTER_NAME} 2000", f"sentinel failover-timeout {MASTER_NAME} 4000"]
    bed.enter_context(references.sentinels(bed.reference, bed.folder, ports, first.port, *timers))

    def masters() -> list[int]:
        return [int(ask(ports[0], "SENTINEL", "GET-MASTER-ADDR-BY-NAME", MASTER_NAME)[1])]

    def fail_over() -> None:
        await_condition("a replica", lambda: all("'master-link-status', 'ok'" in str(ask(it, "SENTINEL", "REPLICAS", MASTER_NAME)) for it in ports))
        [old] = masters()
        servers[old].kill()
        await_condition("another master", lambda: masters() != [old])
        servers[old].start()

    move(bed, ports[0], masters, fail_over)


def cluster(bed: Testbed) -> None:
    servers = bed.enter_context(references.redis_masters(bed.reference, bed.folder, next(bed.ports), "appendonly yes"))

    def restart_one() -> None:
        restart(bed.rng.choice(servers))
        await_condition("Redis Cluster", lambda: all("cluster_state:ok" in reply_of(it.port, "CLUSTER", "INFO") for it in servers))

    move(bed, servers[0].port, lambda: [it.port for it in servers], restart_one)


def moving_slot(bed: Testbed) -> None:
    """A copy is not whole once a slot has begun to move, and is made anew only when it has moved."""
    ours, masters = bed.cluster(1, 1), bed.enter_context(references.redis_masters(bed.reference, bed.folder, next(bed.ports)))
    giver, taker, slot = masters[0].port, masters[1].port, reply_of(masters[0].port, "CLUSTER", "KEYSLOT", "b")
    reply_of(giver, "MSET", "{b}1", 1, "{b}2", 2)
    replicator = bed.start(ours, "follow", bed.url(giver))
    await_condition("the copy", lambda: "following:" in replicator.log.read_text())
    reply_of(taker, "CLUSTER", "SETSLOT", slot, "IMPORTING", reply_of(giver, "CLUSTER", "MYID"))
    reply_of(giver, "CLUSTER", "SETSLOT", slot, "MIGRATING", reply_of(taker, "CLUSTER", "MYID"))
    login = ["AUTH", bed.login.password] if bed.login.password else []
    assert reply_of(giver, "MIGRATE", HOST, taker, "{b}1", 0, 5_000, *login) == "OK"
    replicator.expect_end(9, "slots have moved")
    bed.expect(ours, ["cluster", "promote"], 9, "no whole copy")
    replicator = bed.start(ours, "follow", bed.url(giver), "--resync")
    await_condition("the replicator to wait", lambda: "is moving" in replicator.log.read_text())
    assert reply_of(giver, "MIGRATE", HOST, taker, "{b}2", 0, 5_000, *login) == "OK"
    for master in reversed(masters):
        reply_of(master.port, "CLUSTER", "SETSLOT", slot, "NODE", reply_of(taker, "CLUSTER", "MYID"))
    await_condition("a new copy", lambda: reply_of(redis_port(ours), "MGET", "{b}1", "{b}2") == ["1", "2"])


def refusals(bed: Testbed) -> None:
    ours, redis = bed.cluster(1, 2, memory_max="32MiB"), bed.redis("user limited on >secret ~* +@all -psync")
    follow = ["follow", bed.url(redis.port)]
    bed.expect(ours, ["follow", bed.url(redis.port, "limited:wrong@")], 2, "AUTH")
    with Client(redis_port(ours)) as client:
        client.ask("SET", "mine", 1)
        bed.expect(ours, follow, 9, "1 key")
        client.ask("DEL", "mine")
    bed.expect(ours, ["follow", bed.url(redis.port, "limited:secret@")], 9, "steadfast import")
    assert reply_of(redis_port(ours), "DEL", "mine") == 0, "a replicator that cannot begin has closed the cluster"

    reply_of(redis.port, "SET", "kept", 1)
    replicator = bed.start(ours, *follow)
    await_condition("the copy", lambda: "following:" in replicator.log.read_text())
    bed.expect(ours, follow, 9, "another replicator")
    bed.expect(ours, ["cluster", "promote"], 9, "--cut-over")
    restart(redis)
    replicator.expect_end(9, "--resync")
    assert ask_copy(redis_port(ours), "GET", "kept") == "1", "a source that came back empty has emptied the copy"

    with Client(redis.port) as client:
        client.pipeline([["SET", number, "x" * 100_000] for number in range(500)])
        bed.expect(ours, [*follow, "--resync"], 6, "memory_max")
        bed.expect(ours, ["cluster", "promote"], 9, "no whole copy")
        client.ask("FLUSHALL")
    bed.expect(ours, [*follow, "--resync", *CUT_OVER])
    assert contents(redis_port(ours)) == {}
    bed.expect(ours, follow, 9, "has been cut over to this cluster")


def keys_without_a_ttl(bed: Testbed) -> None:
    """A cluster that follows a cache holds more than its `memory_max`, but must be able to evict that excess."""
    ours, redis = bed.cluster(1, 1, memory_max="8MiB"), bed.redis()
    ours.cli("cluster", "eviction", "volatile-lru")
    cut_over = ["follow", bed.url(redis.port), *CUT_OVER, "--accept=eviction,room"]
    with Client(redis.port) as client:
        client.pipeline([["SET", number, "x" * 100_000] for number in range(90)])
        bed.expect(ours, cut_over, 9, "eviction policy must keep")
        client.pipeline([["EXPIRE", number, 9_000] for number in range(30)])
    bed.expect(ours, cut_over)
    assert reply_of(redis_port(ours), "SET", "late", 1) == "OK"


def cut_over_after_stop(bed: Testbed) -> None:
    """The cut-over has to run a replicator of its own, although an idle source needs no catching up."""
    ours, redis = bed.cluster(1, 1), bed.redis()
    reply_of(redis.port, "SET", "kept", 1)
    replicator = bed.start(ours, "follow", bed.url(redis.port))
    await_condition("the copy", lambda: "following:" in replicator.log.read_text())
    replicator.process.kill()
    # Clients take a while to move.
    bed.expect(ours, ["follow", bed.url(redis.port), *CUT_OVER, "--switch", "sleep 1"], 0, "paused")
    assert ask_copy(redis_port(ours), "GET", "kept") == "1"
    assert "NOREPLICAS" in reply_of(redis.port, "SET", "late", 1)


def slow_consumer(bed: Testbed) -> None:
    """The cut-over waits for a consumer that has popped a job, and has yet to record it."""
    ours, redis = bed.cluster(1, 1), bed.redis()
    with Client(redis.port) as consumer:
        consumer.pipeline([["RPUSH", "jobs", "job"], ["BRPOP", "jobs", 0]])
        check = bed.start(ours, "follow", bed.url(redis.port), "--dry-run")
        check.process.wait(60)
        assert "Redis has run brpop" in check.log.read_text(), "the risk is not named beforehand"
        cut_over = bed.start(ours, "follow", bed.url(redis.port), *CUT_OVER)
        cut_over.await_words("watching the consumers")
        consumer.ask("HSET", "taken", "job", 1)
    cut_over.expect_end(0, "paused")
    assert reply_of(redis_port(ours), "HGET", "taken", "job") == "1"


def expect_job_to_be_spared(bed: Testbed, ours: Cluster, redis: Server, why: str) -> None:
    """The cut-over refuses, and the job can still be recorded."""
    said = bed.expect(ours, ["follow", bed.url(redis.port), *CUT_OVER], 9, why)
    advice = said.partition("  next  ")[2]
    assert "--ignore-consumers" in advice and "--from-start" not in advice and "pausing the writers" not in said, said
    assert reply_of(redis.port, "HSET", "taken", "job", 1) == 1 and "READONLY" in reply_of(redis_port(ours), "SET", "early", 1)


def busy_consumer(bed: Testbed) -> None:
    """A consumer keeps its job for longer than the cut-over waits, until the operator accepts its loss."""
    ours, redis = bed.cluster(1, 1), bed.redis()
    with Client(redis.port) as consumer:
        number, _, _ = consumer.pipeline([["CLIENT", "ID"], ["RPUSH", "jobs", "job"], ["BRPOP", "jobs", 0]])
        expect_job_to_be_spared(bed, ours, redis, f"CLIENT KILL ID {number}")
        assert consumer.ask("CLIENT", "ID") == number
        consumer.pipeline([["RPUSH", "jobs", "job"], ["BRPOP", "jobs", 0]])
        bed.expect(ours, ["follow", bed.url(redis.port), *CUT_OVER, "--ignore-consumers"])


def pooled_consumers(bed: Testbed) -> None:
    """No connection shows that a job is unrecorded: each pop is followed at once by another command."""
    ours, redis = bed.cluster(1, 1), bed.redis()
    with Writer(bed.rng, lambda: [redis.port], lambda _: 40 * [["RPUSH", "jobs", "job"], ["BRPOP", "jobs", "1"], ["PING"]]).running():
        expect_job_to_be_spared(bed, ours, redis, "a job")


def harmless_consumers(bed: Testbed) -> None:
    """One consumer waits, one polls in vain, one has turned to other commands, and the others leave each job stored in Redis."""
    ours, redis = bed.cluster(1, 1), bed.redis()
    script = "redis.call('HSET', KEYS[2], redis.call('RPOP', KEYS[1]), 1)"
    steps = [["RPUSH", "jobs", "a", "b", "c"], ["LMOVE", "jobs", "active", "LEFT", "LEFT"], ["EVAL", script, "2", "jobs", "taken"],
             ["RPOP", "jobs"], ["ZADD", "unacked_index", "INCR", "1", "job"], ["RPOP", "empty"]]
    with Client(redis.port) as idle, Client(redis.port) as pooled, Writer(bed.rng, lambda: [redis.port], lambda _: 10 * steps).running():
        pooled.pipeline([["LPOP", "empty"], ["PING"]])
        idle.socket.sendall(encode([["BRPOP", "empty", 0]]))
        bed.expect(ours, ["follow", bed.url(redis.port), *CUT_OVER])
    assert contents(redis_port(ours)) == contents(redis.port)


def celery(bed: Testbed) -> None:
    """The workers and the producer know one address, which the cut-over points at the cluster."""
    app = APPS["celery"]
    # As most that use `requirepass`, the application has no TLS.
    bed.secure(has_tls=False, has_logins=True)
    install.pip(["celery", "redis", "packaging"])
    ours, redis, switched = bed.cluster(3, "auto"), bed.redis(), bed.folder / "switched"
    port = bed.relay(lambda: redis_port(ours) if switched.exists() else redis.port)
    queue = Queue(bed.enter_context(Workspace(app, bed.folder / "celery", PORT=str(port), REDIS_PASSWORD=PASSWORD)))
    queue.feed(100)
    check = ["follow", bed.url(redis.port), "--dry-run"]
    [advice] = re.findall(r"next  steadfast (.*)", bed.expect(ours, check, 10, "password of: default"))
    bed.expect(ours, advice.split())
    print(bed.expect(ours, check).strip())
    cut_over = bed.start(ours, "follow", bed.url(redis.port), "--cut-over", "--switch", f"touch {switched}")
    while cut_over.process.poll() is None:
        # An unoptimised cluster must be able to keep up.
        queue.offer(queue.offered + 1)
        time.sleep(0.04)
    cut_over.expect_end(0, "paused")
    before = queue.runs()
    queue.feed(queue.offered + 100)
    queue.wait(lambda: queue.is_drained() and not queue.unfinished(), poll_s=0.5)
    outcome, [paused_ms] = queue.outcome(), re.findall(r"paused for (\d+) ms", cut_over.log.read_text())
    print(f"{outcome}\n{before} jobs ran before the cut-over ended; the writers were paused for {paused_ms} ms")
    assert outcome.has_survived() and int(paused_ms) < PAUSE_MS_MAX
