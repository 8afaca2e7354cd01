"""What happens during the year. The operator does what the manual says."""

import contextlib
import json
import math
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from machines import MEMORY_BYTES, Machine
from sites import PATIENCE_S, Site, await_true
from year import Year

KEYS_MIN = 2_000_000
# A cache that has lived through snapshots and changes of size borrows less. See exceptions.toml: keys-of-an-aged-cache.
AGED_KEYS_MIN = 1_800_000
# Longer than any client may wait.
FAULT_MIN_S = 20
# The longest `for` of the faults' alerts, with a window and a scrape to spare.
ALERT_WAIT_S = 300
# Nodes load new certificates within ten seconds.
CERTIFICATE_WAIT_S = 11
# Keys expire meanwhile, and a full cache goes on evicting.
RESTORED_SHARE_MIN = 0.99
# A little under `memory_max`, which a cache keeps when it gives back its loan. See exceptions.toml: loan-of-a-restored-cache.
OWN_CACHE_BYTES = 0.52 * MEMORY_BYTES
STORM_CONNECTIONS = 2_000


def upgrade(year: Year) -> None:
    for site in year.second, year.first:
        for machine in year.rng.sample(site.machines, len(site.machines)):
            if len(site.machines) > 1:
                site.cli("node", "may-stop", site.node_id(machine), "--wait", f"{PATIENCE_S}s", program=year.tools)
            with year.unhealthy(*[machine] * (site is year.first)):
                machine.stop()
                machine.start(year.program)
        site.program = year.tools
        site.await_healthy()
    for job in year.jobs.values():
        job.expect_running()
        job.kill()
    year.start_archive(ready="")
    year.start_standby(year.first, year.second, ready="")
    year.diary.say(f"the cache is full, with {year.shop.fill(KEYS_MIN if year.program != year.previous else 1)} keys")


def join(year: Year, zone: str, *command: object) -> Machine:
    """Starts a machine, and runs the command with its peer address."""
    machine = year.first.boot(zone, year.program)
    year.prometheus.discover()
    year.hit_hosts.append(machine.host)
    year.first.cli_for_a_cache(*command, machine.endpoint("peer"), "--yes", "--wait")
    await_true(f"{machine} to be ready", machine.is_ready)
    year.shop.start_client_of(machine)
    return machine


def retire(year: Year, machine: Machine, command: Callable[[], object]) -> None:
    """Runs a command that removes this machine's node, which then exits by itself."""
    with year.unhealthy(machine):
        machine.may_end = True
        try:
            command()
        except Exception:
            machine.may_end = False
            raise
        assert machine.process and machine.process.wait(60) == 0, f"the removed node of {machine} has failed"
        year.shop.stop(machine.address)
    year.first.machines.remove(machine)
    year.prometheus.discover()
    machine.close()
    year.first.await_healthy()


def new_machines(year: Year) -> None:
    site = year.first
    for old in year.rng.sample(site.machines, len(site.machines)):
        retire(year, old, lambda: site.publish(join(year, old.zone, "node", "replace", site.node_id(old), "--with")))


def grow_and_shrink(year: Year) -> None:
    site = year.first
    # Only a cache that is full needs new nodes.
    year.shop.fill(AGED_KEYS_MIN)
    added = [join(year, zone, "node", "add") for zone in year.rng.sample(site.zones, 2)]
    ids = {site.node_id(it) for it in added}
    await_true("the new nodes to get data", lambda: ids <= {it for shard in site.data_shards() for it in shard["voters"]})
    year.shop.store_pages(year.shop.new_pages(100_000))
    year.diary.say(f"five nodes have {len(site.data_shards())} shards")
    for machine in added:
        retire(year, machine, lambda: site.cli_for_a_cache("node", "remove", site.node_id(machine), "--yes", "--wait"))


def new_certificates(year: Year) -> None:
    """The certificates are about to expire, and the operator replaces the CA too."""
    installed, made = year.first.certificates, year.folder / "new-certs"

    def install(name: str, text: str) -> None:
        (installed / "next").write_text(text)
        (installed / "next").replace(installed / name)

    def install_certificates() -> None:
        for file in set(made.glob("*.pem")) - {made / "ca.pem"}:
            install(file.name, file.read_text())

    def await_reload() -> None:
        for site in year.sites:
            site.reload_balancer()
        time.sleep(CERTIFICATE_WAIT_S)

    year.make_certificates(Path(shutil.copytree(installed, made)), "--days", "10")
    install_certificates()
    await_alerts(year, year.first.machines[0], "CertificateExpires")
    year.make_certificates(made, "--new-ca")
    both = (made / "ca.pem").read_text()
    install("ca.pem", both)
    # Some libraries read the CA only once.
    year.shop.deploy(year.first)
    await_reload()
    install_certificates()
    await_reload()
    install("ca.pem", both[: both.index("-----BEGIN", 1)])
    await_reload()


def await_alerts(year: Year, machine: Machine, *alerts: str) -> None:
    for alert in alerts:
        try:
            await_true(f"the alert {alert} of {machine}", lambda: year.prometheus.is_firing(alert, machine), 15 + ALERT_WAIT_S / year.speed)
        except AssertionError as error:
            year.diary.fail(str(error))


def suffer(year: Year, fault: Callable[[Machine], contextlib.AbstractContextManager[None]], alert: str, hangs: bool = True) -> None:
    """The fault hits a leader of data, and lasts until someone is alerted."""
    site = year.first
    leader = year.rng.choice(site.data_shards())["leader"]
    [machine] = [it for it in site.machines if site.node_id(it) == leader]
    await_true(f"an earlier {alert} to end", lambda: not year.prometheus.is_firing(alert, machine))
    with year.unhealthy(machine, hangs=hangs), fault(machine):
        time.sleep(FAULT_MIN_S)
        await_alerts(year, machine, alert)


def lost_zone(year: Year) -> None:
    suffer(year, lambda lost: year.network.delayed([it.host for it in year.first.machines if it.zone == lost.zone], math.inf), "NodeDown")


def stalled_disk(year: Year) -> None:
    suffer(year, Machine.stalled_disk, "NodeImpaired")


def slow_link(year: Year) -> None:
    suffer(year, lambda it: year.network.delayed([it.host], year.rng.choice([0.125, 0.225, 0.35])), "NodeImpaired")


def full_volume(year: Year) -> None:
    @contextlib.contextmanager
    def fault(machine: Machine) -> Iterator[None]:
        with machine.full_volume():
            # More than the log's present file holds.
            year.shop.store_pages(year.shop.new_pages(100_000), page_bytes=1_000)
            yield

    suffer(year, fault, "WritesRefused", hangs=False)


def storm(year: Year) -> None:
    addresses = [it.address for it in year.first.machines]
    done = subprocess.run([sys.executable, Path(__file__).with_name("storm.py"), year.first.certificates / "ca.pem", year.folder / "web.token",
                           str(STORM_CONNECTIONS), *addresses], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr[-1_000:]


def changing_sizes(year: Year) -> None:
    """Pages of 20 kB take a third of the cache, and then become small."""
    pages = year.shop.new_pages(10_000)
    year.shop.store_pages(pages, page_bytes=20_000)
    year.shop.store_pages(pages)
    year.diary.say(f"the cache is full, with {year.shop.fill(AGED_KEYS_MIN)} keys")


def undone_flush(year: Year) -> None:
    """The flush comes at night. What is written between the last mark and a flush cannot come back."""
    year.shop.stop()
    instant, keys = year.await_mark(), year.shop.count_keys()
    # `--at` covers the whole of its second.
    time.sleep(1)
    assert year.shop.send([["FLUSHALL"]]) == ["OK"]
    year.await_mark()
    evicted = year.shop.statistic("evicted_keys")
    year.first.cli_for_a_cache("restore", "archive", "--at", instant, "--prefix", "", "--yes")
    restored = year.shop.count_keys()
    data_bytes = year.shop.statistic("used_memory")
    has_only_repaid = data_bytes > OWN_CACHE_BYTES and restored + year.shop.statistic("evicted_keys") - evicted > RESTORED_SHARE_MIN * keys
    (year.diary.say if restored > RESTORED_SHARE_MIN * keys or has_only_repaid else year.diary.fail)(
        f"of {keys} keys, {restored} are back, in {data_bytes >> 20} MiB")
    year.shop.deploy(year.first)


def try_cut_over(year: Year, source: Site, standby: Site) -> bool:
    """Returns False if the command has changed nothing, and advises to wait for the standby's copy."""
    with year.backup_lock:
        done = source.try_cli("stream", *year.to_standby(standby), "--cut-over")
        if done.returncode and "let its copy of all keys finish" in done.stderr:
            year.diary.say("the standby is still copying")
            return False
        assert done.returncode == 0, f"the cut-over has exited with {done.returncode}: {done.stdout}{done.stderr}"
        year.shop.deploy(standby)
        for job in json.loads(source.cli("-o", "json", "job", "list"))["jobs"]:
            if job["kind"] == "backup":
                source.cli("job", "retire", job["id"])
    return True


def switch(year: Year, source: Site, standby: Site) -> None:
    await_true("the cut-over", lambda: try_cut_over(year, source, standby))
    year.jobs["standby"].expect_end(0, "")
    year.start_standby(standby, source)


def switch_and_back(year: Year) -> None:
    switch(year, year.first, year.second)
    switch(year, year.second, year.first)


# The upgrade comes first, since the others are to test the new release.
EVENTS = {it.__name__.replace("_", "-"): it for it in [
    upgrade, new_machines, grow_and_shrink, new_certificates, lost_zone, stalled_disk, slow_link, full_volume, storm, changing_sizes,
    undone_flush, switch_and_back]}
