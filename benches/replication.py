"""The `replication` section of benches/measure: streams with three replicas on three nodes of one host."""

import argparse
import json
import math
import os
import re
import select
import shutil
import socket
import statistics
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any, TypeVar

Json = dict[str, Any]
# The samples of each row of the table.
Figures = dict[str, list[float]]
T = TypeVar("T")

SYSTEMS = ["nats-server", "nats-server, synced", "ringbolt"]
NAMES = ["n1", "n2", "n3"]
# The window, and the node that leads. The client always uses n1.
PUBLISHING = {
    "4,000 in flight": (4000, "n1"),
    "500 in flight": (500, "n1"),
    "4,000 in flight through a follower": (4000, "n2"),
    "one in flight": (1, "n1"),
}
FAILOVER_STREAMS = 30
FAILOVER_SECONDS = 30
IDLE_STREAMS = 10_000
# A system that needs longer to create the idle streams is measured with those that it has.
CREATION_SECONDS = 60
MESSAGE = re.compile(rb"MSG _INBOX\.\d+\.(\S+) 1 \d+\r\n(.*?)\r\n")


def until(attempt: Callable[..., T | None], *arguments: Any) -> T:
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        with suppress(ConnectionRefusedError):
            if result := attempt(*arguments):
                return result
        time.sleep(0.05)
    raise ValueError(f"timed out in {attempt.__name__}")


class Client:
    """A NATS client for requests that are answered with one line of JSON."""

    def __init__(self, port: int) -> None:
        self.socket, self.unparsed = socket.create_connection(("127.0.0.1", port)), b""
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
            free = [held.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in NAMES * 2]
            ports = [listener.getsockname()[1] for listener in free]
        self.ports, routes = dict(zip(NAMES, ports)), [f"127.0.0.1:{port}" for port in ports[len(NAMES) :]]
        urls = json.dumps([f"nats://{route}" for route in routes])
        sync = ", sync_interval: always" if "synced" in system else ""
        folder.mkdir(parents=True)
        for name, route in zip(NAMES, routes):
            (folder / f"{name}.conf").write_text(
                f'server_name: {name}\nlisten: "127.0.0.1:{self.ports[name]}"\n'
                f'jetstream {{ store_dir: "{folder / name}"{sync} }}\n'
                f'cluster {{ name: c, listen: "{route}", routes: {urls} }}\n'
            )
            self.start(name)

    def start(self, name: str) -> None:
        core = self.cores[NAMES.index(name) % len(self.cores)]
        flags = ["-c", f"{self.folder / name}.conf", "-l", f"{self.folder / name}.log"]
        self.processes[name] = subprocess.Popen(["taskset", "-c", str(core), *self.command, *flags])

    def close(self) -> None:
        for name, process in self.processes.items():
            process.kill()
            process.wait()
            shutil.rmtree(self.folder / name, ignore_errors=True)

    def ask(self, requests: dict[str, tuple[str, str]], seconds: float) -> dict[str, Json]:
        """Sends all requests at once, and returns the successful answers by tag."""
        answers = {}
        with closing(Client(self.ports["n1"])) as client:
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

    def leaders(self, streams: list[str]) -> dict[str, str] | None:
        """Writes to each stream. Returns the leaders if all replicas are current."""
        self.ask({name: (name, "") for name in streams}, 1)
        time.sleep(0.1)
        leaders = {
            name: info["cluster"]["leader"]
            for name, info in self.ask(
                {name: (f"$JS.API.STREAM.INFO.{name}", "") for name in streams}, 1
            ).items()
            if [replica["current"] for replica in info["cluster"].get("replicas", [])] == [True, True]
        }
        return leaders if len(leaders) == len(streams) else None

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


def publishing(cluster: Cluster, options: argparse.Namespace) -> Iterator[tuple[str, float]]:
    pids = ",".join(str(process.pid) for process in cluster.processes.values())
    for title, (window, leader) in PUBLISHING.items():
        flags = f"streams stream-publish --address 127.0.0.1:{cluster.ports['n1']} --server-pid {pids}"
        flags += f" --replicas 3 --leader {leader} --window {window}"
        # A p99 needs a longer run.
        seconds = options.seconds * (1 if window > 1 else 2)
        # For two seconds after the requests that create the stream, ringbolt favours latency over throughput.
        flags += f" --warm-up {2200 if window > 1 else 300}ms --duration {seconds * 1000:.0f}ms"
        command = [
            options.binaries.resolve() / "ringbolt-loadgen",
            *flags.split(),
            "--directory",
            cluster.folder,
        ]
        run = subprocess.run(command, capture_output=True, text=True, check=False)
        (cluster.folder / f"{window}-{leader}.txt").write_text(run.stdout + run.stderr)
        if run.returncode:
            raise ValueError(f"{title}: the run failed")
        bulk = {
            "messages per second": r" s, (.+) per second",
            "CPU per message on all nodes, ns": r"server +(.+) ns of",
        }
        single = {f"{at} latency, µs": rf"latency .*{at} ([\d.]+)" for at in ("p50", "p99")}
        for label, pattern in (bulk if window > 1 else single).items():
            # A run with few samples has no p99.
            if match := re.search(pattern, run.stdout):
                yield f"{title}: {label}", float(re.sub(r"[^\d.]", "", match[1]))


def failover(cluster: Cluster, _: argparse.Namespace) -> Iterator[tuple[str, float]]:
    """Kills the node with the most leaders, and times the next acknowledged publish of each of its streams."""
    streams, samples, kills = [f"F{number}" for number in range(FAILOVER_STREAMS)], [], 0
    for stream in streams:
        until(cluster.create, [stream])
    end = time.monotonic() + FAILOVER_SECONDS
    while time.monotonic() < end:
        leaders = until(cluster.leaders, streams)
        victim = statistics.mode(leaders.values())
        waiting = {stream for stream in streams if leaders[stream] == victim}
        with closing(Client(cluster.ports[NAMES[NAMES.index(victim) - 1]])) as client:
            killed, kills = time.monotonic(), kills + 1
            cluster.processes[victim].kill()
            cluster.processes[victim].wait()
            while waiting:
                if time.monotonic() > killed + 60:
                    raise ValueError(f"{len(waiting)} streams have no leader after a minute")
                for stream in waiting:
                    client.send(stream, stream, "")
                for stream, answer in client.answers(0.02):
                    if stream in waiting and "error" not in answer:
                        waiting.remove(stream)
                        samples.append(1000 * (time.monotonic() - killed))
        cluster.start(victim)
    yield "failover: median, ms", statistics.median(samples)
    yield "failover: p99, ms", sorted(samples)[math.ceil(0.99 * len(samples)) - 1]
    yield "failover: nodes killed", kills
    yield "failover: streams that lost their leader", len(samples)


def idle(cluster: Cluster, _: argparse.Namespace) -> Iterator[tuple[str, float]]:
    started, created, batch = time.monotonic(), 0, 100
    for first in range(0, IDLE_STREAMS, batch):
        if time.monotonic() < started + CREATION_SECONDS:
            created += cluster.create((f"S{first + number}" for number in range(batch)), 10)
    yield "idle streams: number", created
    yield "idle streams: time to create them, s", time.monotonic() - started
    time.sleep(5)
    before, seconds = cluster.usage()[0], 5
    time.sleep(seconds)
    after, memory = cluster.usage()
    yield "idle streams: CPU per node, % of a core", 100 * (after - before) / seconds
    yield "idle streams: resident MiB per node", memory


def measure(options: argparse.Namespace, folder: Path) -> bool:
    """Writes figures.json. Returns whether all runs of ringbolt passed."""
    runs: list[tuple[Callable[..., Iterator[tuple[str, float]]], str]] = [
        (publishing, system)
        for number in range(options.rounds)
        for system in SYSTEMS[:: -1 if number % 2 else 1]
    ]
    runs += [(part, system) for part in (failover, idle) for system in ("ringbolt", "nats-server")]
    figures: dict[str, Figures] = {system: defaultdict(list) for system in SYSTEMS}
    failures = []
    for number, (part, system) in enumerate(runs):
        try:
            with closing(Cluster(options, system, folder.resolve() / f"{number}-{part.__name__}")) as cluster:
                until(cluster.create, ["S0"])
                for title, value in part(cluster, options):
                    figures[system][title].append(value)
        except (OSError, ValueError) as error:
            failures.append(f"{system}, {part.__name__}: {error}.")
    cores = min(len(NAMES), max(1, len(os.sched_getaffinity(0)) - 1))
    footer = f"Cores for the three nodes: {cores}; rounds of publishing: {options.rounds} of {options.seconds:g} s."
    (folder / "figures.json").write_text(json.dumps({"figures": figures, "notes": [footer, *failures]}))
    return not any(failure.startswith("ringbolt") for failure in failures)
