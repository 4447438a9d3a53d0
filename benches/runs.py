"""The kinds of single runs that ratios.py compares. Each starts its own servers, and returns its figures."""

import argparse
import json
import os
import re
import shutil
import socket
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from cluster import Cluster, node, until
from shards import CORES, connect, exchange, latency_in, listed
from shards import Server as Process

# By their names in peers.json.
Figures = dict[str, float]
RATE = "rate_per_second"
CPU = "cpu_nanos_per_message"
P50 = "p50_micros"
MEMORY = "bytes_per_connection"
BUSY = "generator_busy"
INBOX_BYTES = "bytes_per_inbox"

WARM_UP_SECONDS = 0.3
# As in `peers --streams`: for two seconds after the requests that create a stream, ringbolt has short turns.
STREAM_WARM_UP_SECONDS = 2.2
SUBSCRIPTIONS_PER_SECOND = 500
INBOXES = 50_000
INBOX_CLIENTS = 100
# The configuration of a second node, by the name of the first node's listener that it dials.
SECOND_NODES = {
    "route": 'cluster { name: c, listen: "127.0.0.1:-1", routes: ["nats://ADDRESS"] }',
    "gateways": 'gateway { name: b, listen: "127.0.0.1:-1", gateways: [{ name: a, url: "nats://ADDRESS" }] }',
}


def build(folder: str, program: str) -> Path:
    """Builds one of the packages in benches that are outside the workspace."""
    benches = Path(__file__).resolve().parent
    target = benches.parent / "target" / folder
    command = ["cargo", "build", "--release", "--locked", "--target-dir", str(target)]
    if subprocess.run(command, cwd=benches / folder, check=False).returncode != 0:
        raise ValueError(f"cannot build benches/{folder}")
    return target / "release" / program


def output_of(command: Sequence[object], options: argparse.Namespace, folder: Path) -> str:
    environment = os.environ | {"RINGBOLT_SERVER": str(options.binaries.resolve() / "ringbolt-server")}
    words = [str(word) for word in command]
    run = subprocess.run(words, capture_output=True, text=True, env=environment, check=False)
    (folder / "output.txt").write_text(f"{words}\n{run.stdout}{run.stderr}")
    if run.returncode:
        raise ValueError(f"the client exited with status {run.returncode}")
    return run.stdout


def generate(options: argparse.Namespace, flags: list[str], warm_up: float, folder: Path) -> str:
    times = ["--warm-up", f"{warm_up * 1000:.0f}ms", "--duration", f"{options.seconds * 1000:.0f}ms"]
    store = ["--directory", str(folder)] if {"streams", "--streams"} & set(flags) else []
    return output_of([options.binaries.resolve() / "ringbolt-loadgen", *flags, *times, *store], options, folder)


def read_report(report: str) -> Figures:
    patterns = {
        RATE: r"(?:delivered +|s, )([\d\s]+) (?:msg/s|per second)",
        CPU: r"server +([\d\s]+) ns",
    }
    found = {name: re.search(pattern, report) for name, pattern in patterns.items()}
    figures = {name: float("".join(match[1].split())) for name, match in found.items() if match}
    return figures if (p50 := latency_in(report, "p50")) is None else figures | {P50: p50}


@dataclass(frozen=True)
class Server:
    system: str
    config: str = ""
    # Only ringbolt is given these.
    flags: str = ""
    cores: int = 1

    @contextmanager
    def start(self, options: argparse.Namespace, has_streams: bool, folder: Path) -> Iterator[tuple[str, str]]:
        """Yields the values of --address and --server-pid. A route carries the traffic; a gateway stays idle."""
        ringbolt = [str(options.binaries.resolve() / "ringbolt-server"), "nats", *self.flags.split()]
        command = ringbolt if self.system == "ringbolt" else [options.nats_server]
        config = f"server_name: first\n{self.config}\n"
        if has_streams:
            config += f'jetstream {{ store_dir: "{folder}/store" }}'
        with ExitStack() as stack:
            stack.callback(shutil.rmtree, folder / "store", ignore_errors=True)
            first = stack.enter_context(node(command, listed(CORES[: self.cores]), config, folder / "1.conf"))
            driven = [first]
            for link in SECOND_NODES.keys() & first.keys():
                # Both nodes need the same accounts, and the link is the last line.
                lines = [*self.config.splitlines()[:-1], SECOND_NODES[link].replace("ADDRESS", first[link])]
                second = stack.enter_context(node(command, CORES[0], "\n".join(lines), folder / "2.conf"))
                if link == "route":
                    driven.append(second)
                else:
                    until(has_dialled_back, folder / "1.log")
            yield ",".join(one["client"] for one in driven), ",".join(one["pid"] for one in driven)


def has_dialled_back(log: Path) -> bool:
    return "Outbound gateway connection" in log.read_text()


@dataclass(frozen=True)
class Peers:
    """One system in a row of `ringbolt-loadgen peers`."""

    row: str
    system: str
    has_streams: bool
    cores: int

    def measure(self, options: argparse.Namespace, folder: Path) -> Figures:
        flags = ["peers", "--rows", self.row, "--system", self.system, "--rounds", "1", "--out", str(folder)]
        flags += ["--nats-server", options.nats_server, "--server-cores", listed(CORES[: self.cores])]
        generate(options, flags + ["--streams"] * self.has_streams, WARM_UP_SECONDS, folder)
        [entry] = json.loads((folder / "peers.json").read_text())["rows"][0]["entries"]
        if entry["failed"]:
            raise ValueError(entry["failed"][0])
        return {name: entry[name]["median"] for name in (RATE, CPU, P50, MEMORY, BUSY) if entry[name]}


@dataclass(frozen=True)
class Generator:
    """`ringbolt-loadgen` with these flags."""

    server: Server
    flags: str

    def measure(self, options: argparse.Namespace, folder: Path) -> Figures:
        with self.server.start(options, self.flags.startswith("streams"), folder) as (address, pid):
            flags = [*self.flags.split(), "--address", address, "--server-pid", pid]
            return read_report(generate(options, flags, WARM_UP_SECONDS, folder))


@dataclass(frozen=True)
class AsyncNats:
    """A row of benches/async-nats. The client has the last core, unless the server may use all."""

    server: Server
    row: str

    def measure(self, options: argparse.Namespace, folder: Path) -> Figures:
        options.async_nats = options.async_nats or build("async-nats", "ringbolt-async-nats-client")
        cores = listed(CORES if self.server.cores == len(CORES) else CORES[-1:])
        with self.server.start(options, self.row != "request", folder) as (address, pid):
            client = [options.async_nats, self.row, address, pid, WARM_UP_SECONDS, options.seconds]
            report = output_of(["taskset", "-c", cores, *client], options, folder)
        return {name: float(value) for name, value in map(str.split, report.splitlines())}


@dataclass(frozen=True)
class Replicated:
    """Publishing to streams of three replicas, through the first of three nodes."""

    system: str
    flags: str = "--window 500 --leader n1"
    warm_up_seconds: float = STREAM_WARM_UP_SECONDS

    def measure(self, options: argparse.Namespace, folder: Path) -> Figures:
        with closing(Cluster(options, self.system, folder / "nodes")) as cluster:
            until(cluster.create, ["S0"])
            pids = listed([process.pid for process in cluster.processes.values()])
            flags = f"streams stream-publish --replicas 3 {self.flags}"
            flags += f" --address {cluster.address('n1')} --server-pid {pids}"
            return read_report(generate(options, flags.split(), self.warm_up_seconds, folder))


@dataclass(frozen=True)
class Capabilities:
    """Plain tasks of 1 KiB, spread over so many capabilities of three replicas."""

    count: int

    def measure(self, options: argparse.Namespace, folder: Path) -> Figures:
        flags = f"tasks mixed --mix plain=1 --payload 1024 --window 256 --capabilities {self.count}"
        flags += f" --nodes 3 --replicas 3 --directory {folder}"
        return read_report(generate(options, flags.split(), STREAM_WARM_UP_SECONDS, folder))


def processes(addresses: str, pids: str) -> list[Process]:
    hosts = [address.rsplit(":", 1) for address in addresses.split(",")]
    return [Process(int(pid), (host, int(port))) for pid, (host, port) in zip(pids.split(","), hosts)]


@dataclass(frozen=True)
class ShortSubscriptions:
    """One client subscribes, gets one message and unsubscribes, at a rate that lets the server sleep."""

    server: Server

    def measure(self, options: argparse.Namespace, folder: Path) -> Figures:
        with self.server.start(options, False, folder) as started:
            [process] = processes(*started)
            with connect(process.address) as client:
                self.repeat(client, 1)
                before = process.cpu_seconds()
                count = self.repeat(client, options.seconds)
                return {CPU: 1e9 * (process.cpu_seconds() - before) / count}

    def repeat(self, client: socket.socket, seconds: float) -> int:
        began, count = time.monotonic(), max(1, round(seconds * SUBSCRIPTIONS_PER_SECOND))
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for number in range(count):
            time.sleep(max(0, began + number / SUBSCRIPTIONS_PER_SECOND - time.monotonic()))
            inbox = b"_INBOX.%022d" % number
            if b"MSG " + inbox not in exchange(client, b"SUB %s 1\r\nPUB %s 0\r\n\r\n" % (inbox, inbox)):
                raise ValueError("a subscription missed its message")
            client.sendall(b"UNSUB 1\r\n")
        return count


@dataclass(frozen=True)
class RemoteInboxes:
    """How much the second node of a cluster grows for each inbox of the first node's clients."""

    server: Server

    def measure(self, options: argparse.Namespace, folder: Path) -> Figures:
        with self.server.start(options, False, folder) as started, ExitStack() as stack:
            first, second = processes(*started)
            clients = [stack.enter_context(connect(first.address)) for _ in range(INBOX_CLIENTS)]
            publisher = stack.enter_context(connect(second.address))

            def arrives(number: int) -> bool:
                exchange(publisher, b"PUB _INBOX.%022d.1 0\r\n\r\n" % number)
                return b"MSG " in exchange(clients[number % INBOX_CLIENTS], b"")

            def subscribe(numbers: range) -> int:
                for offset, client in enumerate(clients):
                    own = numbers[offset::INBOX_CLIENTS]
                    if b"-ERR" in exchange(client, b"".join(b"SUB _INBOX.%022d.* %d\r\n" % (n, n) for n in own)):
                        raise ValueError("a subscription was refused")
                for number in numbers[-INBOX_CLIENTS:]:
                    until(arrives, number)
                # Memory that was needed only meanwhile is returned in this time.
                time.sleep(3)
                return second.resident_bytes()

            # The first inboxes also fill buffers of a fixed size.
            before = subscribe(range(INBOXES // 10))
            return {INBOX_BYTES: (subscribe(range(INBOXES, 2 * INBOXES)) - before) / INBOXES}


Run = Peers | Generator | AsyncNats | Replicated | Capabilities | ShortSubscriptions | RemoteInboxes
