"""Backups, streams and standbys that run for long, while the cluster changes around them."""

import json
import shlex
import shutil
import socket
import ssl
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from contents import await_equal, contents
from disasters import fill, start_standby
from launcher import HOST, Cluster, await_condition
from resp import LOGINS, Login, ask, reply_of, trusting
from testbed import Testbed, await_mark, findings, peers, redis_port
from writers import Writer, transfer

BACKUP_INTERVAL_S = 12
# A job is overdue a minute after its last report.
OVERDUE_WAIT_S = 100


def jobs(ours: Cluster) -> dict[str, dict[str, Any]]:
    return {it["kind"]: it for it in json.loads(ours.cli("-o", "json", "job", "list"))["jobs"]}


def await_long(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + OVERDUE_WAIT_S
    while not condition():
        assert time.monotonic() < deadline, f"waited {OVERDUE_WAIT_S} s for {what}"
        time.sleep(1)


def replace_file(path: Path, text: str) -> None:
    path.with_suffix(".new").write_text(text)
    path.with_suffix(".new").replace(path)


def renew_token(ours: Cluster, own_copy: Path) -> None:
    """The three steps of the manual. The jobs have a file of their own."""
    file, old, new = ours.folder / "token", own_copy.read_text(), "the-renewed-token-of-the-cluster"

    def await_logins(token: str, is_accepted: bool) -> None:
        await_condition("the nodes' token", lambda: all((reply_of(it, "AUTH", token) == "OK") == is_accepted for it in ours.all_ports("redis")))

    replace_file(file, f"{old}\n{new}\n")
    await_logins(new, True)
    replace_file(own_copy, new)
    LOGINS.update({port: Login(new, LOGINS[redis_port(ours)].certificates) for port in (ours.ports(node)["redis"] for node in range(10))})
    replace_file(file, f"{new}\n{old}\n")
    time.sleep(2)
    replace_file(file, new)
    await_logins(old, False)


def renew_ca(bed: Testbed, ours: Cluster, installed: Path) -> None:
    """The three steps of the manual."""
    made = Path(shutil.copytree(installed, bed.folder / "renewed"))
    both = (bed.make_certificates(made, "--new-ca") / "ca.pem").read_text()
    new = both[: both.index("-----BEGIN", 1)]

    def shows_new_certificate(port: int) -> bool:
        try:
            trusting(new).wrap_socket(socket.create_connection((HOST, port)), server_hostname=HOST).close()
        except ssl.SSLCertVerificationError:
            return False
        return True

    replace_file(installed / "ca.pem", both)
    time.sleep(11)
    replace_file(installed / f"{HOST}.pem", (made / f"{HOST}.pem").read_text())
    await_condition("the new certificates", lambda: all(map(shows_new_certificate, ours.all_ports("http"))))
    replace_file(installed / "ca.pem", new)


def renewal(bed: Testbed) -> None:
    """All jobs outlive the cluster's token, its CA and its machines. Then each is stopped in turn, and reported."""
    bed.secure(has_tls=True, has_logins=True)
    bed.minio()
    certificates = bed.make_certificates(bed.folder / "first-site")
    ours = bed.unstarted_cluster(3, 3, Login("the-first-token-of-the-cluster", certificates))
    ours.bootstrap()
    standby, restored = bed.cluster(1, 2), bed.cluster(1, 1)
    own_token = Path(shutil.copy(ours.folder / "token", bed.folder / "jobs.token"))
    ours.login_flags = [f"--token-file={own_token}", f"--ca={certificates}/ca.pem"]
    # A command that starts anew each time needs an address that lasts, such as a load balancer's.
    balancer = f"https://{HOST}:{bed.relay(lambda: ours.ports(ours.ids[-1])['http'])}"
    backup = shlex.join(ours.command("backup", "--to", "hourly", "--keep", "1h", endpoint=balancer))
    to_standby = ["stream", "--to", standby.endpoints(), f"--standby-token-file={standby.folder}/token"]
    bed.expect(ours, to_standby, 6, "--standby-ca")
    running = {
        "backup": bed.start_program("backup", "sh", "-c", f"while :; do {backup} & sleep {BACKUP_INTERVAL_S}; done"),
        "stream": bed.start(ours, "stream", "--to", "s3://bucket/stream", "--every", "1s", "--keep", "1h"),
        "standby": bed.start(ours, *to_standby, "--standby-ca=certs/ca.pem"),
    }
    writer = Writer(bed.rng, lambda: ours.all_ports("redis"), transfer)
    with writer.running():
        renew_token(ours, own_token)
        renew_ca(bed, ours, certificates)
        for old in 1, 2, 3:
            ours.start(old + 3)
            ours.cli("node", "replace", old, "--with", peers(ours, [old + 3]), "--yes", "--wait")
            ours.ids = range(old + 1, old + 4)
            ours.kill(old)
            # No machine is replaced as quickly as here.
            time.sleep(5)
    written_ms, expected = 1_000 * time.time(), contents(ours.ports(4)["redis"])
    await_condition("each job's report", lambda: all(written_ms < it["protects_until_ms"] for it in jobs(ours).values()))
    await_equal(lambda: expected, lambda: contents(redis_port(standby)))
    for place in "hourly", "s3://bucket/stream":
        ask(redis_port(restored), "FLUSHALL")
        bed.expect(restored, ["restore", place])
        assert contents(redis_port(restored)) == expected, place
    print(f"{writer.commands // 4} transfers; all three copies have the same {len(expected)} keys\n{ours.cli('job', 'list')}")

    for kind, job in running.items():
        job.expect_running()
        job.kill()
        await_long(f"the {kind} to be overdue", lambda: jobs(ours)[kind]["overdue"])
        assert [name for name, it in jobs(ours).items() if it["overdue"]] == [kind]
        number, status = jobs(ours)[kind]["id"], ours.try_cli("cluster", "status").stdout
        assert f"job retire {number}" in findings(ours)["job-overdue"] and f"job {number}, the {kind}" in status
        print(status)
        ours.cli("job", "retire", number)
        await_condition("the end of the finding", lambda: "job-overdue" not in findings(ours))


def shared_place(bed: Testbed) -> None:
    """Each retention removes its own old files, and none of the others'."""
    ours, place = bed.cluster(1, 1), bed.folder / "place"
    fill(ours, "order/", 1)

    def back_up(*flags: str) -> Path:
        return bed.folder / str(json.loads(ours.cli("-o", "json", "backup", "--to", place, *flags))["backup"]["file"])

    kept, brief = [back_up("--keep", "30d"), back_up()], back_up("--keep", "1s")
    stream = bed.start(ours, "stream", "--to", str(place), "--every", "200ms", "--keep", "1s")
    stream.await_words("stored")
    first = min(place.glob("2*Z-*"))
    await_condition("the stream's retention", lambda: not first.exists())
    stream.kill()
    streamed = set(place.glob("2*Z-*"))
    await_condition("the backups' retention", lambda: bool(back_up("--keep", "1s")) and not brief.exists())
    assert all(it.exists() for it in [*kept, *streamed])


def hourly_job_at_a_stale_standby(bed: Testbed) -> None:
    """The first cluster's clock is behind, so that its marks are old at once."""
    bed.secure(has_tls=False, has_logins=False)
    first, standby, kept = bed.unstarted_cluster(1, 1), bed.cluster(1, 1), bed.folder / "kept"
    preload = subprocess.check_output(["faketime", "now", "printenv", "LD_PRELOAD"], text=True).strip()
    first.settings |= {"LD_PRELOAD": preload, "FAKETIME": "-120", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
    first.bootstrap()
    fill(first, "order/", 10)
    start_standby(bed, first, standby).kill()
    kept.mkdir()
    bed.expect(standby, ["backup", "-f", "kept/2001Z.backup"], says="has had no write")
    (bed.folder / "steadfast").symlink_to(bed.binary)
    environment = {"PATH": f"{bed.folder}:{bed.environment['PATH']}", "KEEP": "2", "STEADFAST_ENDPOINTS": standby.endpoints()}
    for _ in range(2):
        # Names differ by whole seconds.
        time.sleep(1)
        subprocess.run([Path(__file__).parents[2] / "deploy/backup", kept], env=environment, check=True, capture_output=True)
    assert (kept / "2001Z.backup").exists() and len(list(kept.iterdir())) == 2


def last_mark(bed: Testbed) -> None:
    ours, standby, restored = bed.cluster(1, 2), bed.cluster(1, 1), bed.cluster(1, 1)
    streams = [bed.start(ours, "stream", "--to", to, "--every", "30s") for to in ("archive", standby.endpoints())]
    for stream, words in zip(streams, ["stored", "follows from there"]):
        stream.await_words(words)
    fill(ours, "order/", 10)
    for stream in streams:
        stream.process.terminate()
        stream.expect_end(0, "last mark")
    bed.expect(restored, ["restore", "archive"])
    assert contents(redis_port(ours)) == contents(redis_port(standby)) == contents(redis_port(restored))
    stream = start_standby(bed, ours, standby)
    ours.kill(1)
    stream.process.terminate()
    stream.expect_end(6, "without a last mark")


def hopeless_stream(bed: Testbed) -> None:
    """The cluster returns under a CA that its streams never get."""
    bed.secure(has_tls=True, has_logins=True)
    ours, standby, archive = bed.cluster(1, 1), bed.cluster(1, 1), bed.folder / "archive"
    streams = [bed.start(ours, "stream", "--to", str(archive)), start_standby(bed, ours, standby)]
    await_mark(archive, streams[0])
    ours.kill(1)
    other = bed.make_certificates(bed.folder / "other")
    ours.settings |= {"STEADFAST_TLS_CA": f"{other}/ca.pem", "STEADFAST_TLS_CERT": f"{other}/{HOST}.pem"}
    ours.start(1)
    for stream in streams:
        await_long("the stream's end", lambda: stream.process.poll() is not None)
        stream.expect_end(6, "certificate")


def listing_of_a_large_archive(bed: Testbed) -> None:
    """Once it has begun, a stream reads one page of the listing each time, however many files it keeps."""
    ours, port, sent = bed.cluster(1, 1), bed.minio(), bytearray()
    fill(ours, "order/", 1)
    bed.environment["AWS_ENDPOINT_URL"] = f"http://{HOST}:{bed.relay(lambda: port, sees=sent.extend)}"
    bed.expect(ours, ["backup", "--to", "s3://bucket/stream"])
    folder = bed.folder / "minio/bucket/stream"
    # MinIO keeps each object in a directory.
    [stored], first_s = folder.iterdir(), time.time() - 9_000
    for number in range(5_000):
        shutil.copytree(stored, folder / f"{time.strftime('%Y%m%dT%H%M%S', time.gmtime(first_s + number))}.000Z_00000000.backup")
    stream = bed.start(ours, "stream", "--to", "s3://bucket/stream", "--every", "200ms", "--keep", "30d")
    await_condition("marks", lambda: 10 < len(list(folder.glob("*.changes"))))
    stream.expect_running()
    pages = sent.count(b"list-type=2")
    assert pages == 8, f"{pages} pages: six at the start, one for the retention, and one for the last files"
