"""What is checked before a move from Redis, and the logins that go along."""

import hashlib
import itertools
import re
import shlex
import subprocess
import time

import references
from contents import ask_copy, contents
from launcher import HOST, MASTER_NAME, await_condition
from production import CUT_OVER, follow, info
from resp import LOGINS, Client, Login, ask, reply_of
from testbed import PASSWORD, Testbed, redis_port


def gaps(said: str) -> list[str]:
    return re.findall(r"(?m)^  GAP  (\S+)", said)


def digest(password: str) -> str:
    return hashlib.sha256(password.encode()).hexdigest()


def dry_run(bed: Testbed) -> None:
    """It finds each gap, changes nothing, and what it advises closes them."""
    bed.secure(has_tls=True, has_logins=True)
    ours = bed.cluster(1, 2, memory_max="8MiB")
    redis = bed.redis("maxmemory 200mb", "maxmemory-policy volatile-lru", "notify-keyspace-events Ex", "user mover on >secret +psync +replconf +info +acl|list")
    ask(redis_port(ours), "SET", "greeting", "hello")
    with Client(redis.port) as client:
        client.pipeline([["SETRANGE", "large", 9 << 20, 1], ["PFSELFTEST"]])

    def state() -> object:
        of_redis = ask(redis.port, "CONFIG", "GET", "*"), ask(redis.port, "ACL", "LIST"), info(redis, "total_forks"), info(redis, "rdb_changes_since_last_save")
        return sorted(of_redis[0]), of_redis[1:], contents(redis_port(ours)), ours.cli("user", "list"), reply_of(redis_port(ours), "DEL", "nothing")

    before, check = state(), ["follow", bed.url(redis.port), "--cut-over", "--dry-run", "--switch", "./switch"]
    said = bed.expect(ours, check, 10)
    print(said.strip())
    assert gaps(said) == ["cluster", "logins", "eviction", "notifications", "room", "commands", "switch"] and state() == before
    assert PASSWORD not in said and digest(PASSWORD) not in said
    limited = ["follow", bed.url(redis.port, "mover:secret@"), "--dry-run"]
    [rights] = re.findall(r"`(ACL SETUSER mover [^`]*)`", bed.expect(ours, limited, 10))
    ask(redis.port, *rights.split())
    assert "cut-over" not in gaps(bed.expect(ours, limited, 10))

    import_users, set_policy = map(shlex.split, re.findall(r"next  steadfast (.*)", said))
    print(bed.expect(ours, import_users, 10, "left out +acl|list of mover").strip())
    bed.expect(ours, set_policy)
    [notify] = re.findall(r"`(CONFIG SET [^`]*)` at the cluster", said)
    ask(redis_port(ours), *notify.split())
    ask(redis_port(ours), "DEL", "greeting")
    with Client(redis.port) as client:
        client.pipeline([["DEL", "large"], ["CONFIG", "RESETSTAT"]])
    bed.expect(ours, [it for it in check if it != "--dry-run"], 9, "missing or not executable")
    assert reply_of(redis.port, "SET", "still", "open") == "OK"
    (bed.folder / "switch").write_text("#!/bin/sh\n")
    (bed.folder / "switch").chmod(0o700)
    bed.expect(ours, check, says="no gap")
    assert "warning" not in bed.expect(ours, [it for it in check if it != "--dry-run"])

    bed.secure(has_tls=False, has_logins=False)
    assert gaps(bed.expect(ours, ["follow", bed.url(bed.redis().port), "--dry-run"], 10))[:3] == ["cluster", "logins", "TLS"]


def imported_users(bed: Testbed) -> None:
    """Each user may do at the cluster what it may at Redis, or less, and no hash is a password."""
    bed.secure(has_tls=True, has_logins=True)
    users = {"shop": "~shop/* +@all -@dangerous", "reader": "%R~* +@read", "retired": "off ~* +@all", "globbed": "~*:cart +@all", "monitor": "+@admin"}
    ours, redis = bed.cluster(1, 1), bed.redis(*(f"user {name} on >of-{name} {rules}" for name, rules in users.items()))
    (bed.folder / "users.acl").write_text("127.0.0.1:6379> ACL LIST\n" + bed.redis_cli(redis.port, "ACL", "LIST"))
    for source in "users.acl", bed.url(redis.port):
        said = bed.expect(ours, ["user", "import", source], 10, "left out the user globbed")
    commands: list[list[object]] = [["SET", "shop/a", 1], ["GET", "shop/a"], ["SET", "other", 1], ["GET", "other"], ["FLUSHDB"], ["ACL", "SETUSER", "new"]]

    def allowed(port: int, *login: str) -> list[bool]:
        with Client(port) as client:
            return [not str(it).startswith(("NO", "WRONG")) for it in client.pipeline([["RESET"], ["AUTH", *login], *commands])[1:]]

    for name in "shop", "reader", "retired":
        assert allowed(redis_port(ours), name, f"of-{name}") == allowed(redis.port, name, f"of-{name}"), name
    assert allowed(redis_port(ours), "monitor", "of-monitor") == [True] + 6 * [False]
    assert allowed(redis_port(ours), PASSWORD) == 6 * [True] + [False], "the application's password makes no administrator"
    assert not any(allowed(redis_port(ours), digest(PASSWORD)) + allowed(redis_port(ours), "shop", digest("of-shop")))
    shown = said + (ours.folder / "node-1.log").read_text() + str(ask(redis_port(ours), "ACL", "LIST"))
    assert not any(secret in shown for secret in (PASSWORD, digest(PASSWORD), digest("of-shop")))


def hardened_redis(bed: Testbed) -> None:
    ours, redis = bed.cluster(1, 1), bed.redis('rename-command CONFIG ""')
    assert "promote --force" in follow(bed, ours, bed.url(redis.port)).log.read_text()
    bed.expect(ours, ["follow", bed.url(redis.port), *CUT_OVER], 9, "promote --force")
    assert reply_of(redis.port, "SET", "still", "open") == "OK"


def certificates_without_addresses(bed: Testbed) -> None:
    """Sentinel names the master by its address, and the certificate names only a host."""
    bed.secure(has_tls=False, has_logins=False)
    named = bed.make_certificates(bed.folder / "named")
    sign = (f"openssl req -x509 -CA ca.pem -CAkey ca.key -newkey rsa:2048 -nodes -keyout {HOST}.pem -out {HOST}.pem -subj /CN=localhost "
            "-addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE")
    subprocess.run(sign.split(), cwd=named, check=True, capture_output=True)
    ours, ports = bed.cluster(1, 1), list(itertools.islice(bed.ports, 2))
    LOGINS.update(dict.fromkeys(ports, Login(None, named)))
    bed.enter_context(references.redis(bed.reference, bed.folder, ports[0]))
    sentinel = references.redis(bed.reference, bed.folder, ports[1], f"sentinel monitor {MASTER_NAME} {HOST} {ports[0]} 1")
    sentinel.command.append("--sentinel")
    bed.enter_context(sentinel)
    by_address = f"rediss://{HOST}:{ports[1]}?ca=named/ca.pem"
    bed.expect(ours, ["follow", by_address], 2, "&verify=ca")
    bed.expect(ours, ["follow", by_address.replace("named", "certs") + "&verify=ca"], 2, "?ca=FILE")
    bed.expect(ours, ["follow", f"rediss://{HOST}:{ports[1]}?verify=ca"], 2, "not the URL")
    follow(bed, ours, by_address + "&verify=ca").kill()
    bed.expect(ours, ["follow", by_address.replace(HOST, "localhost"), "--cut-over", "--accept=TLS"])


def redis_is_gone(bed: Testbed) -> None:
    """The cluster opens without force only once its replicator has long found the port closed."""
    ours, redis = bed.cluster(1, 1), bed.redis()
    replicator = follow(bed, ours, bed.url(redis.port))
    ask(redis.port, "SET", "orders", 7)
    await_condition("the copy", lambda: ask_copy(redis_port(ours), "GET", "orders") == "7")
    redis.kill()
    killed_at = time.monotonic()
    bed.expect(ours, ["cluster", "promote"], 9, "--force")
    await_condition("the promotion", lambda: ours.try_cli("cluster", "promote").returncode == 0)
    assert 10 < time.monotonic() - killed_at and ask(redis_port(ours), "INCR", "orders") == 8
    replicator.expect_end(0, "")
