"""Servers for the tests of the installed bindings. protocol/bindings/check runs the tests."""

import json
import os
import re
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
import ringbolt

ROOT = Path(__file__).parents[3]
PROGRAM = os.environ["RINGBOLT_SERVER_PROGRAM"]
TRANSPORTS = ["tcp", "tls", "unix", "shm"]
IS_PORTABLE = ringbolt._native.__file__.endswith(".py")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "both_wheels: also runs on the portable wheel")
    config.addinivalue_line("markers", "portable_wheel: runs only on the portable wheel")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    def applies(item: pytest.Item) -> bool:
        markers = {marker.name for marker in item.iter_markers()}
        return "both_wheels" in markers or ("portable_wheel" in markers) == IS_PORTABLE

    config.hook.pytest_deselected(items=[item for item in items if not applies(item)])
    items[:] = filter(applies, items)


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.005)


def run(*command: str | Path) -> str:
    return subprocess.check_output(command, text=True, timeout=100)


def stream_info(client: ringbolt.Client, stream: str) -> dict:
    """Works on both wheels."""
    return json.loads(client.request(f"$JS.API.STREAM.INFO.{stream}").data)


def in_flavor(flavor: str, code: str) -> str:
    """Gives an asyncio program `connect`, `run` and `sleep`, and translates it for the flavor "blocking"."""
    if flavor == "aio":
        return f"from asyncio import run, sleep\nfrom ringbolt.aio import connect\n{code}"
    prelude = "from time import sleep\nfrom ringbolt import connect\ndef run(result): return result\n"
    return prelude + re.sub(r"\b(async|await) ", "", code)


def reserved_port() -> socket.socket:
    """While the socket is open, only a program that asks for its port by number gets that port."""
    reservation = socket.socket()
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))
    return reservation


class Server:
    """A server with streams. The installed wheel reaches it at `address`, and across restarts at `stable`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.unix = f"unix://{directory}/socket"
        self.address = self.nats = ""
        self.reservation = reserved_port()
        self.stable = f"127.0.0.1:{self.reservation.getsockname()[1]}" if IS_PORTABLE else self.unix
        self.ports: dict[str, str] = {}
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, *flags: str, shards: int = 1, wait: str = "efficient", streams: str = "data") -> None:
        ports = self.directory / "ports"
        ports.unlink(missing_ok=True)
        listeners = [f"--{name}=127.0.0.1:0" for name in ("native", "admin")]
        listeners.append(f"--nats={self.stable if IS_PORTABLE else '127.0.0.1:0'}")
        files = ["--native-unix=socket", f"--streams-directory={streams}", "--ports-file=ports"]
        settings = [f"--shards={shards}", f"--wait={wait}", "--log=error"]
        command = [PROGRAM, *settings, *listeners, *files, *flags]
        self.process = process = subprocess.Popen(command, cwd=self.directory)
        wait_until(lambda: process.poll() is not None or (ports.exists() and "}" in ports.read_text()))
        self.ports = json.loads(ports.read_text())
        self.nats = self.ports["nats"]
        self.address = self.nats if IS_PORTABLE else self.ports["native"]

    def start_with_access(self, access: str) -> None:
        (self.directory / "access.conf").write_text(f"authorization {{ {access} }}")
        self.start("--access-file=access.conf")

    def start_with_transport(self, transport: str) -> tuple[str, ringbolt.types.ConnectOptions]:
        if transport != "tls":
            self.start()
            return self.address if transport == "tcp" else self.unix.replace("unix", transport, 1), {}
        certs = self.directory / "certs"
        run(PROGRAM, "dev-certs", certs)
        self.start(
            "--tls-cert-file=certs/server.pem",
            "--tls-key-file=certs/server-key.pem",
            "--tls-ca-file=certs/ca.pem",
            "--tls-verify=yes",
        )
        return f"tls://{self.address}", {
            "tls_ca_file": certs / "ca.pem",
            "tls_cert_file": certs / "client.pem",
            "tls_key_file": certs / "client-key.pem",
            "tls_server_name": "localhost",
        }

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()
            # io_uring closes the sockets of a dead process asynchronously.
            wait_until(self._refuses_connections)

    def _refuses_connections(self) -> bool:
        with socket.socket(socket.AF_UNIX) as local, socket.socket() as remote:
            statuses = (
                local.connect_ex(str(self.directory / "socket")),
                remote.connect_ex(self.reservation.getsockname()),
            )
            return all(statuses)


class Listener:
    """A plain NATS client. On a server without streams, it can answer the requests about tasks."""

    def __init__(self, server: Server, subject: str) -> None:
        host, port = server.nats.split(":")
        with socket.create_connection((host, int(port)), 60) as connection:
            self._file = connection.makefile("rwb")
        self._send(f'CONNECT {{"headers": true, "verbose": false}}\r\nSUB {subject} 1\r\nPING\r\n')
        self._until(b"PONG")

    def next(self) -> tuple[str, str, dict[str, str], bytes]:
        """Returns the subject, the reply subject, the headers and the payload of the next request."""
        _, subject, *_, reply, header_bytes, total = self._until(b"HMSG").decode().split()
        block, payload = self._file.read(int(header_bytes)), self._file.read(int(total) - int(header_bytes))
        headers = dict(line.split(": ", 1) for line in block.decode().splitlines() if "Task-" in line)
        return subject, reply, headers, payload

    def answer(self, reply: str, head: str, text: str) -> None:
        self._send(f"HPUB {reply} {len(head)} {len(head + text)}\r\n{head}{text}\r\n")

    def close(self) -> None:
        self._file.close()

    def _send(self, text: str) -> None:
        self._file.write(text.encode())
        self._file.flush()

    def _until(self, start: bytes) -> bytes:
        return next(line for line in self._file if line.startswith(start))


@contextmanager
def temporary_server() -> Iterator[Server]:
    # pytest's own directories can be too long for a socket's path.
    with tempfile.TemporaryDirectory() as directory:
        server = Server(Path(directory))
        try:
            yield server
        finally:
            server.kill()
            server.reservation.close()


@pytest.fixture
def unstarted() -> Iterator[Server]:
    with temporary_server() as server:
        yield server


@pytest.fixture
def cluster() -> Iterator[list[Server]]:
    """Three nodes, named node0 to node2, that are ready for replicated streams."""

    def is_ready(probe: ringbolt.Client) -> bool:
        config = json.dumps({"name": "READY", "num_replicas": 3, "storage": "memory"})
        try:
            return "error" not in json.loads(probe.request("$JS.API.STREAM.CREATE.READY", config, 3).data)
        except ringbolt.Error:
            return False

    with ExitStack() as stack:
        nodes = [stack.enter_context(temporary_server()) for _ in range(3)]
        flags = ["--cluster=127.0.0.1:0", "--cluster-name=test", "--cluster-expected-nodes=3"]
        for index, node in enumerate(nodes):
            routes = [f"--cluster-routes={nodes[0].ports['cluster']}"] if index else []
            node.start(f"--name=node{index}", "--cluster-election-timeout=1s", *flags, *routes)
        with ringbolt.connect(nodes[0].stable) as probe:
            wait_until(lambda: is_ready(probe))
        yield nodes


@pytest.fixture
def server(unstarted: Server) -> Server:
    unstarted.start()
    return unstarted


@pytest.fixture
def client(server: Server) -> Iterator[ringbolt.Client]:
    with ringbolt.connect(server.stable, reconnect_delay_max=0.05, request_timeout=30) as client:
        yield client


def guide_examples(page: str, language: str, server: Server, after: str = "") -> list[tuple[str, str]]:
    """Returns each program of a guide, pointed at the server, with the output that follows it."""
    text = (ROOT / "docs/guides" / page).read_text()
    blocks = [block.split("\n", 1) for block in text[text.index(after) :].split("```")[1::2]]
    programs = [body for kind, body in blocks if kind == language]
    assert programs and all(re.search("127.0.0.1:7700|ringbolt.testing", program) for program in programs)
    programs = [program.replace("127.0.0.1:7700", server.address) for program in programs]
    return list(zip(programs, [body for kind, body in blocks if kind == "text"], strict=True))
