#!/usr/bin/env python3
"""What TLS and a user's login cost: two clusters, one open and one with both, are asked by turns over 64 kept
connections. Then, under load, the second one's CA is replaced and each of its nodes restarted. Needs wrk and openssl.

  bench/scripts/tls.py [BINARY]        ROUNDS=5 TIME_S=12 RELOAD_S=11
"""

import contextlib
import itertools
import json
import ssl
import subprocess
import sys
import time
from collections import Counter
from http.client import HTTPSConnection
from pathlib import Path

from benchmark import BINARY, Cluster, launcher, parameter, repeating, workspace, wrk, wrk_rate

ROUNDS = parameter("ROUNDS", 5)
# Long enough that the 64 handshakes at a round's start count little.
TIME_S = parameter("TIME_S", 12)
# Longer than nodes take to notice a new file.
RELOAD_S = parameter("RELOAD_S", 11)
LOAD_LUA = """
local requests = {}
function init(arguments)
    local body = arguments[1] == "PUT" and string.rep("x", 256) or nil
    for key = 1, 500 do requests[key] = wrk.format(arguments[1], "/v1/kv/app/" .. key, nil, body) end
end
function request() return requests[math.random(#requests)] end
"""


def issue_certificates(folder: Path, *flags: str) -> tuple[bytes, bytes]:
    """Returns those of the CAs, the newest first, and that of the nodes."""
    subprocess.run([BINARY, "-q", "certs", launcher.HOST, *flags], cwd=folder, stdout=subprocess.DEVNULL, check=True)
    return (folder / "certs/ca.pem").read_bytes(), (folder / f"certs/{launcher.HOST}.pem").read_bytes()


def put_in_place(path: Path, content: bytes) -> None:
    """By renaming, so that nobody reads half a file."""
    new = path.with_suffix(".new")
    new.touch(mode=0o600)
    new.write_bytes(content)
    new.replace(path)


def fill(cluster: Cluster) -> None:
    path = cluster.folder / "keys.ndjson"
    path.write_text("".join(json.dumps({"key": f"app/{key}", "value": "0" * 256}) + "\n" for key in range(1, 501)))
    cluster.cli("import", path)


def rate(cluster: Cluster, method: str, token: str) -> float:
    script = cluster.folder / "load.lua"
    script.write_text(LOAD_LUA)
    output = wrk(cluster.url(1), script, 64, TIME_S, "--timeout=10s", "-H", f"Authorization: Bearer {token}", "--", method)
    if "Socket errors" in output:
        sys.exit(output)
    return wrk_rate(output)


def compare(plain: Cluster, secure: Cluster, method: str, token: str) -> None:
    rounds = []
    for _ in range(ROUNDS):
        plain_rate = rate(plain, method, token)
        secure_rate = rate(secure, method, token)
        rounds.append((secure_rate / plain_rate, secure_rate, plain_rate))
    rounds.sort()
    ratio, secure_rate, plain_rate = rounds[(ROUNDS - 1) // 2]
    print(f"{method}: {ratio:.2f} times open ({rounds[0][0]:.2f} to {rounds[-1][0]:.2f}); "
          f"{secure_rate:.0f} and {plain_rate:.0f} requests/s")


class Writer:
    """Writes a key and reads it back, on a new connection now and then."""

    def __init__(self, cluster: Cluster, ca: Path, token: str, key: int):
        self.addresses = itertools.cycle(cluster.address(node, "http") for node in cluster.ids)
        self.ca = ca
        self.login = {"Authorization": f"Bearer {token}"}
        self.target = f"/v1/kv/app/{key}"
        self.values = itertools.count()
        self.outcomes: list[str] = []

    def use_next_node(self) -> None:
        context = ssl.create_default_context(cafile=self.ca)
        try:
            with contextlib.closing(HTTPSConnection(next(self.addresses), context=context)) as connection:
                for _ in range(20):
                    self.write_and_read(connection)
        except ConnectionRefusedError:
            # The node is being restarted. Nothing was sent, so no request has failed.
            pass
        except OSError as error:
            self.outcomes.append(type(error).__name__)

    def write_and_read(self, connection: HTTPSConnection) -> None:
        value = b"%d" % next(self.values)
        for method, body in ("PUT", value), ("GET", None):
            connection.request(method, self.target, body, self.login)
            response = connection.getresponse()
            content = response.read()
            is_right = response.status < 300 and (method == "PUT" or content == value)
            self.outcomes.append("right" if is_right else f"{method} {response.status}")


def replace_ca(cluster: Cluster, folder: Path, token: str) -> None:
    writers = [Writer(cluster, folder / "ca.pem", token, key) for key in range(4)]
    with repeating(*(writer.use_next_node for writer in writers)):
        both_cas, certificate = issue_certificates(folder, "--new-ca")
        new_ca = subprocess.check_output(["openssl", "x509"], input=both_cas)
        for name, content in ("ca.pem", both_cas), ("node.pem", certificate), ("ca.pem", new_ca):
            put_in_place(folder / name, content)
            time.sleep(RELOAD_S)
        for node in cluster.ids:
            cluster.stop(node)
            cluster.start(node)
            cluster.await_healthy()
    outcomes = Counter(outcome for writer in writers for outcome in writer.outcomes)
    print("while the CA was replaced and each node restarted:", dict(outcomes))


def main() -> None:
    with workspace("wrk", "openssl") as folder:
        ca, certificate = issue_certificates(folder)
        put_in_place(folder / "ca.pem", ca)
        put_in_place(folder / "node.pem", certificate)
        secure = Cluster(folder, index=1)
        secure.require_tls(folder / "ca.pem", folder / "node.pem")
        secure.require_token()
        with secure:
            secure.cli("role", "set", "app", "--write", "app/")
            secure.cli("user", "set", "app", "--role", "app")
            token = secure.cli("token", "create", "app", "bench").strip()
            fill(secure)
            with Cluster(folder) as plain:
                fill(plain)
                compare(plain, secure, "PUT", token)
                compare(plain, secure, "GET", token)
            replace_ca(secure, folder, token)


if __name__ == "__main__":
    main()
