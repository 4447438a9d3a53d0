"""The `replication` section of benches/measure: streams with three replicas on three nodes of one host."""

import argparse
import json
import math
import os
import re
import statistics
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

from cluster import NAMES, Cluster, until
from shards import latency_in

# The samples of each row of the table.
Figures = dict[str, list[float]]

SYSTEMS = ["nats-server", "nats-server, synced", "ringbolt"]
ROWS = ["publishing", "failover", "idle"]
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


def publishing(cluster: Cluster, options: argparse.Namespace) -> Iterator[tuple[str, float]]:
    pids = ",".join(str(process.pid) for process in cluster.processes.values())
    for title, (window, leader) in PUBLISHING.items():
        flags = f"streams stream-publish --address {cluster.address('n1')} --server-pid {pids}"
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
            "messages per second": r"delivered +([\d\s]+) msg/s",
            "CPU per message on all nodes, ns": r"server +(\d+) ns",
        }
        figures = {f"{at} latency, µs": latency_in(run.stdout, f"\n  {at}") for at in ("p50", "p99")}
        if window > 1:
            found = {label: re.search(pattern, run.stdout) for label, pattern in bulk.items()}
            figures = {label: float("".join(match[1].split())) if match else None for label, match in found.items()}
        for label, figure in figures.items():
            if figure is not None:
                yield f"{title}: {label}", figure
            elif not label.startswith("p99"):
                raise ValueError(f"{title}: the output lacks the {label}")


def create_failover_streams(cluster: Cluster) -> list[str]:
    streams = [f"F{number}" for number in range(FAILOVER_STREAMS)]
    for stream in streams:
        until(cluster.create, [stream])
    return streams


def time_failover(cluster: Cluster, streams: list[str]) -> tuple[str, list[float]]:
    """Kills the node with the most leaders. Returns it, and the failover times of its streams in ms."""
    victim, infos = cluster.busiest(streams)
    waiting, samples = set(infos), []
    with closing(cluster.client_beside(victim)) as client:
        failed = time.monotonic()
        cluster.kill(victim)
        while waiting:
            if time.monotonic() > failed + 60:
                raise ValueError(f"{len(waiting)} streams have no leader after a minute")
            for stream in waiting:
                client.send(stream, stream, "")
            for stream, answer in client.answers(0.02):
                if stream in waiting and "error" not in answer:
                    waiting.remove(stream)
                    samples.append(1000 * (time.monotonic() - failed))
    return victim, samples


def failover(cluster: Cluster, _: argparse.Namespace) -> Iterator[tuple[str, float]]:
    streams, samples, kills = create_failover_streams(cluster), [], 0
    end = time.monotonic() + FAILOVER_SECONDS
    while time.monotonic() < end:
        victim, times = time_failover(cluster, streams)
        samples += times
        kills += 1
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
    runs = [(part, system) for part, system in runs if part.__name__ in (options.rows or ROWS)]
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
    rounds = f"rounds of publishing: {options.rounds} of {options.seconds:g} s"
    has_rounds = any(part is publishing for part, _ in runs)
    columns = {system: figures[system] for system in SYSTEMS if any(system == used for _, used in runs)}
    return report(folder, columns, rounds if has_rounds else "one run", failures)


def report(folder: Path, figures: dict[str, Figures], rounds: str, failures: list[str]) -> bool:
    cores = min(len(NAMES), max(1, len(os.sched_getaffinity(0)) - 1))
    footer = f"Cores for the three nodes: {cores}; {rounds}."
    (folder / "figures.json").write_text(json.dumps({"figures": figures, "notes": [footer, *failures]}))
    return not any(failure.startswith("ringbolt") for failure in failures)
