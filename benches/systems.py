"""The servers that everyday.py compares, with default settings and no core assigned, and a client for them.

The client writes the NATS protocol itself, so that the same few microseconds of Python drive every server,
and so that it can pipeline what a library would send one request at a time.
"""

import json
import re
import shutil
import socket
import subprocess
import urllib.request
from collections.abc import Generator, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from cluster import node, until
from shards import CORES, Server, connect, listed, listening

# The figures of a row by their titles, once for each round.
Rounds = Generator[dict[str, float], None, None]

NATS, REDIS = "nats-server", "Redis"
INBOX = "_INBOX.bench"


@dataclass
class Running(Server):
    # Only ringbolt has these.
    native: str = ""
    admin: str = ""

    def flushes(self) -> float:
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"http://{self.admin}/metrics") as answer:
            text = answer.read().decode()
        return sum(map(float, re.findall(r"^ringbolt_stream_flushes_total\S* (\S+)", text, re.MULTILINE)))


def split(address: str) -> tuple[str, int]:
    host, port = address.rsplit(":", 1)
    return host, int(port)


@dataclass(frozen=True)
class System:
    # The heading of its column.
    name: str
    program: Path
    # The `ringbolt` of the same build.
    command: Path | None = None

    @contextmanager
    def start(self, folder: Path, has_streams: bool = True) -> Iterator[Running]:
        folder.mkdir(parents=True, exist_ok=True)
        store = folder / "store"
        with ExitStack() as stack:
            stack.callback(shutil.rmtree, store, ignore_errors=True)
            if self.name == NATS:
                config = "server_name: peer\n" + f'jetstream {{ store_dir: "{store}" }}' * has_streams
                own = stack.enter_context(node([str(self.program)], listed(CORES), config, folder / "conf"))
                yield Running(int(own["pid"]), split(own["client"]))
            elif self.name == REDIS:
                yield stack.enter_context(self.redis(folder))
            else:
                flags = [f"--streams-directory={store}"] * has_streams
                pid, ports = stack.enter_context(listening(self.program, folder, flags))
                yield Running(pid, split(ports["nats"]), ports["native"], ports["admin"])

    @contextmanager
    def redis(self, folder: Path) -> Iterator[Running]:
        with socket.create_server(("127.0.0.1", 0)) as free:
            host, port = free.getsockname()
        flags = ["--bind", host, "--port", str(port), "--save", "", "--logfile", "log"]
        with subprocess.Popen([self.program, *flags], cwd=folder) as process:
            try:
                until(socket.create_connection, (host, port)).close()
                yield Running(process.pid, (host, port))
            finally:
                process.kill()


class Message(NamedTuple):
    reply: str
    headers: bytes
    payload: bytes

    def checked(self) -> "Message":
        if re.match(rb"NATS/1.0 [45]", self.headers) or b'"error":' in self.payload:
            raise ValueError(f"a request failed: {self}")
        return self


def publish(subject: str, payload: str = "", reply: str = INBOX, headers: str = "") -> str:
    if not headers:
        return f"PUB {subject} {reply} {len(payload)}\r\n{payload}\r\n"
    block = f"NATS/1.0\r\n{headers}\r\n\r\n"
    return f"HPUB {subject} {reply} {len(block)} {len(block) + len(payload)}\r\n{block}{payload}\r\n"


def api(operation: str, **body: object) -> str:
    return publish(f"$JS.API.{operation}", json.dumps(body) if body else "")


class Connection:
    """Sends ASCII operations, and reads the messages of its subscriptions in their order."""

    def __init__(self, address: tuple[str, int], subscription: str = INBOX) -> None:
        self.socket = connect(address)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")
        self.send(f"SUB {subscription} 1\r\nPING\r\n")
        while (line := self.input.readline()) != b"PONG\r\n":
            self.skip(line)

    def close(self) -> None:
        self.input.close()
        self.socket.close()

    def send(self, operations: str) -> None:
        self.socket.sendall(operations.encode())

    def receive(self) -> Message:
        while not (line := self.input.readline()).startswith((b"MSG ", b"HMSG ")):
            self.skip(line)
        verb, _, _, *words = line.split()
        body = self.input.read(int(words.pop()) + 2)
        start = int(words.pop()) if verb == b"HMSG" else 0
        return Message(words[0].decode() if words else "", body[:start], body[start:-2])

    def skip(self, line: bytes) -> None:
        if line == b"PING\r\n":
            self.send("PONG\r\n")
        elif not line.startswith(b"INFO "):
            raise ValueError(f"the server sent {line!r}" if line else "the server closed the connection")

    def pipeline(self, operations: Sequence[str], answers: int | None = None) -> list[Message]:
        """Sends all in one write, and awaits an answer for each unless their number is given."""
        self.send("".join(operations))
        return [self.receive().checked() for _ in range(len(operations) if answers is None else answers)]

    def ask(self, operation: str) -> Any:
        return json.loads(self.pipeline([operation])[0].payload)
