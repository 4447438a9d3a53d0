"""Servers for the tests of the installed bindings. protocol/bindings/check runs the tests."""

import json
import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import ringbolt

ROOT = Path(__file__).parents[3]
PROGRAM = os.environ["RINGBOLT_SERVER_PROGRAM"]
TRANSPORTS = ["tcp", "tls", "unix", "shm"]


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.005)


def run(*command: str | Path) -> str:
    return subprocess.check_output(command, text=True, timeout=100)


class Server:
    """A server with one shard and streams. Its Unix socket stays the same across restarts."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.unix = f"unix://{directory}/socket"
        self.address = self.nats = ""
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, *flags: str) -> None:
        ports = self.directory / "ports"
        ports.unlink(missing_ok=True)
        listeners = [f"--{name}=127.0.0.1:0" for name in ("native", "nats", "admin")]
        files = ["--native-unix=socket", "--streams-directory=data", "--ports-file=ports"]
        command = [PROGRAM, "--shards=1", "--wait=efficient", "--log=error", *listeners, *files, *flags]
        self.process = process = subprocess.Popen(command, cwd=self.directory)
        wait_until(lambda: process.poll() is not None or (ports.exists() and "}" in ports.read_text()))
        addresses = json.loads(ports.read_text())
        self.address, self.nats = addresses["native"], addresses["nats"]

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
        with socket.socket(socket.AF_UNIX) as probe:
            return probe.connect_ex(str(self.directory / "socket")) != 0


@pytest.fixture
def unstarted() -> Iterator[Server]:
    # pytest's own directories can be too long for a socket's path.
    with tempfile.TemporaryDirectory() as directory:
        server = Server(Path(directory))
        yield server
        server.kill()


@pytest.fixture
def server(unstarted: Server) -> Server:
    unstarted.start()
    return unstarted


@pytest.fixture
def client(server: Server) -> Iterator[ringbolt.Client]:
    with ringbolt.connect(server.unix, reconnect_delay_max=0.05, request_timeout=30) as client:
        yield client


def guide_examples(page: str, language: str, server: Server) -> list[tuple[str, str]]:
    """Returns each program of a guide, pointed at the server, with the output that follows it."""
    blocks = [block.split("\n", 1) for block in (ROOT / "docs/guides" / page).read_text().split("```")[1::2]]
    programs = [body for kind, body in blocks if kind == language]
    assert programs and all("127.0.0.1:7700" in program for program in programs)
    programs = [program.replace("127.0.0.1:7700", server.address) for program in programs]
    return list(zip(programs, [body for kind, body in blocks if kind == "text"], strict=True))
