"""A client for RESP2 and RESP3. Unlike a library, it never retries, follows a redirection or reshapes a reply."""

import functools
import socket
import ssl
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

# Every byte is one character, so that strings can hold any value.
ENCODING = "latin-1"

Command = Sequence[object]


@dataclass(frozen=True)
class Login:
    """What a server demands. `certificates` is a folder of `steadfast certs`, with a certificate for loopback."""

    password: str | None = None
    certificates: Path | None = None

    def wrap(self, plain: socket.socket) -> socket.socket:
        return trusting((self.certificates / "ca.pem").read_text()).wrap_socket(plain, server_hostname="127.0.0.1") if self.certificates else plain

    def flags(self) -> list[str]:
        """Those of redis-cli and redis-benchmark."""
        return (["-a", self.password] if self.password else []) + (["--tls", "--cacert", f"{self.certificates}/ca.pem"] if self.certificates else [])


# The servers that demand something, by their ports.
LOGINS: dict[int, Login] = {}


@functools.cache
def trusting(ca: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=ca)
    return context


class Refusal(str):
    """An error reply."""


class RefusedError(OSError):
    """A command that had to succeed got an error reply."""


@dataclass
class Frame:
    """A reply with its type, which is its first character. A map's content is its keys and values in turns."""

    kind: str
    content: "str | list[Frame] | None"

    def value(self) -> Any:
        """Returns a list, an integer, a `Refusal`, None, or the text of any other type."""
        if self.content is None:
            return None
        if isinstance(self.content, list):
            return [item.value() for item in self.content]
        if self.kind == ":":
            return int(self.content)
        if self.kind == "-":
            return Refusal(self.content)
        return self.content


def encode(commands: Sequence[Command]) -> bytes:
    parts = []
    for words in commands:
        parts.append(f"*{len(words)}\r\n")
        parts.extend(f"${len(word)}\r\n{word}\r\n" for word in map(str, words))
    return "".join(parts).encode(ENCODING)


class Client:
    """A connection to a port on loopback, logged in as `LOGINS` says."""

    def __init__(self, port: int, timeout_s: float = 60):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        login = LOGINS.get(port, Login())
        self.socket = login.wrap(self.socket)
        self.replies = self.socket.makefile("rb")
        if login.password:
            self.ask("AUTH", login.password)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.replies.close()
        self.socket.close()

    def ask(self, *words: object) -> Any:
        """Sends a command that must succeed."""
        [reply] = self.pipeline([words])
        if isinstance(reply, Refusal):
            raise RefusedError(f"{words!r:.200}: {reply}")
        return reply

    def pipeline(self, commands: Sequence[Command]) -> list[Any]:
        """Returns the values of all replies, refusals included."""
        return [frame.value() for frame in self.exchange(commands)]

    def exchange(self, commands: Sequence[Command]) -> list[Frame]:
        self.socket.sendall(encode(commands))
        return [self.read_frame() for _ in commands]

    def read_frame(self) -> Frame:
        line = self.replies.readline().decode(ENCODING)
        if not line.endswith("\r\n"):
            raise ConnectionError(f"the connection was closed, or a line is malformed: {line!r}")
        kind = line[0]
        text = line[1:-2]
        if kind in "+-:,#(":
            return Frame(kind, text)
        if kind == "_" or (kind in "$*" and text == "-1"):
            return Frame(kind, None)
        if kind in "$=":
            return Frame(kind, self.read_string(int(text)))
        if kind in "*~%":
            count = 2 * int(text) if kind == "%" else int(text)
            return Frame(kind, [self.read_frame() for _ in range(count)])
        raise ConnectionError(f"not a reply: {line!r}")

    def read_string(self, length: int) -> str:
        data = self.replies.read(length + 2)
        if data[length:] != b"\r\n":
            raise ConnectionError(f"the connection was closed, or a string does not have {length} bytes")
        return data[:length].decode(ENCODING)


def ask(port: int, *words: object) -> Any:
    """Sends a command that must succeed, on a connection of its own."""
    with Client(port) as client:
        return client.ask(*words)


def reply_of(port: int, *words: object) -> Any:
    """Like `ask`, but returns a refusal."""
    with Client(port) as client:
        return client.pipeline([words])[0]
