"""The kinds of single runs that ratios.py compares. Each starts its own servers, and returns its figures."""

import argparse
import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from cluster import Cluster, node, until
from shards import CORES, listed

# By their names in peers.json.
Figures = dict[str, float]
RATE = "rate_per_second"
CPU = "cpu_nanos_per_message"
P50 = "p50_micros"
MEMORY = "bytes_per_connection"
BUSY = "generator_busy"

WARM_UP_SECONDS = 0.3
# As in `peers --streams`: for two seconds after the requests that create a stream, ringbolt has short turns.
STREAM_WARM_UP_SECONDS = 2.2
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
        P50: r"p50 +([\d.]+)",
    }
    found = {name: re.search(pattern, report) for name, pattern in patterns.items()}
    return {name: float("".join(match[1].split())) for name, match in found.items() if match}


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
    """500 publishes in flight to the leader of three replicas."""

    system: str

    def measure(self, options: argparse.Namespace, folder: Path) -> Figures:
        with closing(Cluster(options, self.system, folder / "nodes")) as cluster:
            until(cluster.create, ["S0"])
            pids = listed([process.pid for process in cluster.processes.values()])
            flags = "streams stream-publish --window 500 --replicas 3 --leader n1"
            flags += f" --address {cluster.address('n1')} --server-pid {pids}"
            return read_report(generate(options, flags.split(), STREAM_WARM_UP_SECONDS, folder))


Run = Peers | Generator | AsyncNats | Replicated
