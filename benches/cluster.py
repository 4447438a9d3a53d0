"""Nodes of ringbolt or nats-server on one host: single ones, and clusters of three for replicated streams."""

import argparse
import json
import os
import re
import select
import shutil
import socket
import statistics
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any, TypeVar

Address = tuple[str, int]
Json = dict[str, Any]
T = TypeVar("T")

NAMES = ["n1", "n2", "n3"]
MESSAGE = re.compile(rb"MSG _INBOX\.\d+\.(\S+) 1 \d+\r\n(.*?)\r\n")


def until(attempt: Callable[..., T | None], *arguments: Any) -> T:
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        with suppress(ConnectionRefusedError):
            if result := attempt(*arguments):
                return result
        time.sleep(0.05)
    raise ValueError(f"timed out in {attempt.__name__}")


@contextmanager
def node(command: list[str], cores: int | str, text: str, file: Path) -> Iterator[dict[str, str]]:
    """Runs a server on these cores. Yields its pid, and its address for each kind of connection."""
    log = file.with_suffix(".log")
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text + "\n")
    log.write_text("")
    flags = ["-a", "127.0.0.1", "-p", "-1", "-c", str(file), "-l", str(log)]
    with subprocess.Popen(["taskset", "-c", str(cores), *command, *flags]) as process:
        try:
            deadline = time.monotonic() + 20
            while log.read_text().count("Listening for") < 1 + text.count("listen:"):
                if process.poll() is not None or time.monotonic() > deadline:
                    raise ValueError(f"a server did not start: see {log}")
                time.sleep(0.02)
            addresses = re.findall(r"Listening for (\w+) connections on (\S+)", log.read_text())
            yield dict(addresses, pid=str(process.pid))
        finally:
            process.kill()


class Client:
    """A NATS client for requests that are answered with one line of JSON."""

    def __init__(self, address: Address) -> None:
        self.socket, self.unparsed = socket.create_connection(address), b""
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.inbox = f"_INBOX.{time.monotonic_ns()}"
        self.socket.sendall(f'CONNECT {{"verbose":false}}\r\nSUB {self.inbox}.* 1\r\n'.encode())

    def close(self) -> None:
        self.socket.close()

    def send(self, tag: str, subject: str, payload: str) -> None:
        self.socket.sendall(f"PUB {subject} {self.inbox}.{tag} {len(payload)}\r\n{payload}\r\n".encode())

    def answers(self, seconds: float) -> Iterator[tuple[str, Json]]:
        deadline = time.monotonic() + seconds
        while (left := deadline - time.monotonic()) > 0 and select.select([self.socket], [], [], left)[0]:
            if not (data := self.socket.recv(1 << 16)):
                raise ValueError("a server closed the connection")
            if b"PING\r\n" in data:
                self.socket.sendall(b"PONG\r\n")
            self.unparsed += data
            while match := MESSAGE.search(self.unparsed):
                self.unparsed = self.unparsed[match.end() :]
                yield match[1].decode(), json.loads(match[2])


class Cluster:
    def __init__(self, options: argparse.Namespace, system: str, folder: Path) -> None:
        self.folder, self.processes = folder, dict[str, subprocess.Popen[bytes]]()
        # The client takes the last core.
        self.cores = sorted(os.sched_getaffinity(0))[:-1] or [*os.sched_getaffinity(0)]
        wait = "balanced" if len(self.cores) >= len(NAMES) else "efficient"
        ringbolt = [str(options.binaries.resolve() / "ringbolt-server"), "nats", "--wait", wait]
        self.command = ringbolt if system == "ringbolt" else [options.nats_server]
        with ExitStack() as held:
            free = [held.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(6)]
            ports = [listener.getsockname()[1] for listener in free]
        self.addresses = {name: ("127.0.0.1", ports.pop()) for name in NAMES}
        routes = [f"127.0.0.1:{port}" for port in ports]
        urls = json.dumps([f"nats://{route}" for route in routes])
        sync = ", sync_interval: always" if "synced" in system else ""
        folder.mkdir(parents=True)
        for name, route in zip(NAMES, routes):
            (folder / f"{name}.conf").write_text(
                f'server_name: {name}\nlisten: "{self.address(name)}"\n'
                f'jetstream {{ store_dir: "{self.store(name)}"{sync} }}\n'
                f'cluster {{ name: c, listen: "{route}", routes: {urls} }}\n'
            )
            self.start(name)

    def address(self, name: str) -> str:
        return "{}:{}".format(*self.addresses[name])

    def store(self, name: str) -> Path:
        return self.folder / name

    def start(self, name: str) -> None:
        core = self.cores[NAMES.index(name) % len(self.cores)]
        flags = ["-c", f"{self.folder / name}.conf", "-l", f"{self.folder / name}.log"]
        command = ["taskset", "-c", str(core), *self.command, *flags]
        self.processes[name] = subprocess.Popen(command)

    def kill(self, name: str) -> None:
        self.processes[name].kill()
        self.processes[name].wait()

    def close(self) -> None:
        for name in self.processes:
            self.kill(name)
            shutil.rmtree(self.store(name), ignore_errors=True)

    def ask(self, requests: dict[str, tuple[str, str]], seconds: float) -> dict[str, Json]:
        """Sends all requests at once, and returns the successful answers by tag."""
        answers = {}
        with closing(Client(self.addresses["n1"])) as client:
            for tag, request in requests.items():
                client.send(tag, *request)
            for tag, answer in client.answers(seconds):
                answers[tag] = answer
                if len(answers) == len(requests):
                    break
        return {tag: answer for tag, answer in answers.items() if "error" not in answer}

    def create(self, streams: Iterable[str], seconds: float = 0.5) -> int:
        config = '{"name":"%s","num_replicas":3}'
        return len(
            self.ask({name: (f"$JS.API.STREAM.CREATE.{name}", config % name) for name in streams}, seconds)
        )

    def infos(self, streams: list[str]) -> dict[str, Json] | None:
        """Writes to each stream. Returns the member `cluster` of each info if all replicas are current."""
        self.ask({name: (name, "") for name in streams}, 1)
        time.sleep(0.1)
        infos = {
            name: info["cluster"]
            for name, info in self.ask(
                {name: (f"$JS.API.STREAM.INFO.{name}", "") for name in streams}, 1
            ).items()
            if [replica["current"] for replica in info["cluster"].get("replicas", [])] == [True, True]
        }
        return infos if len(infos) == len(streams) else None

    def busiest(self, streams: list[str]) -> tuple[str, dict[str, Json]]:
        """The node that leads most of these streams, and the `infos` of the streams that it leads."""
        infos = until(self.infos, streams)
        node: str = statistics.mode(info["leader"] for info in infos.values())
        return node, {stream: info for stream, info in infos.items() if info["leader"] == node}

    def client_beside(self, name: str) -> Client:
        """A client of another node than this one."""
        return Client(self.addresses[NAMES[NAMES.index(name) - 1]])

    def usage(self) -> tuple[float, float]:
        """CPU seconds and resident MiB, as the mean of the nodes."""
        stats = [
            Path(f"/proc/{one.pid}/stat").read_text().rsplit(")")[-1].split()
            for one in self.processes.values()
        ]
        ticks, pages = (
            statistics.mean(sum(int(stat[at]) for at in fields) for stat in stats)
            for fields in ([11, 12], [21])
        )
        return ticks / os.sysconf("SC_CLK_TCK"), pages * os.sysconf("SC_PAGE_SIZE") / 2**20
