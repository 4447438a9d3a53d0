"""The `partial-failures` section of benches/measure: replicated streams while one node is impaired."""

import argparse
import json
import os
import signal
import statistics
import subprocess
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from itertools import pairwise
from pathlib import Path

import follower_faults
from cluster import Cluster, Site, until
from replication import Figures, create_failover_streams, report, time_failover

Samples = Iterator[tuple[str, float]]

SYSTEMS = ["nats-server", "ringbolt"]
FOLLOWER_ROWS = ["slow", "full", "stalled", "dead"]
ROWS = [*FOLLOWER_ROWS, "frozen", "paused", "watch"]
# The stream is a small bucket, so that a lagging follower can complete a catch-up and then lag again.
SIZES = {
    "100 kB": "--payload 100000 --window 32 --keys 4",
    "128 B": "--payload 128 --window 1000 --keys 1000",
}
# From the fault to the measurement. Meanwhile buffers fill, and ringbolt returns to long turns.
SETTLING_SECONDS = 2.2
# A slow link takes over ten seconds to drain the leader's send queue, and only then does a catch-up begin.
SLOW_SECONDS = 18
# Only one round in so many has that long run.
SLOW_INTERVAL = 3
PAUSES = [0.3, 1]
# A publish without an answer for this long has failed.
ANSWER_SECONDS = 5
# The table shows the sum of the rounds for rows with this suffix, because a median hides rare events.
TOTAL = ", all rounds"


@contextmanager
def publisher(cluster: Cluster, options: argparse.Namespace, size: str) -> Iterator[None]:
    """Publishes through n1, which leads the stream. Fails if the generator has stopped by the end."""
    flags = f"streams kv-put --address {cluster.address('n1')} --replicas 3 --leader n1"
    flags += f" {SIZES[size]} --duration 1h"
    command = [options.binaries.resolve() / "ringbolt-loadgen", *flags.split(), "--directory", cluster.folder]
    log = cluster.folder / "loadgen.txt"
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            # Fewer messages may be the responses to the calls that create the stream and move its leader.
            until(lambda: process.poll() is not None or cluster.sent_to_clients() > 50)
            yield
            if process.poll() is not None:
                raise ValueError(f"the publisher stopped: {log.read_text().splitlines()[-1]}")
        finally:
            process.kill()


def publish_rates(cluster: Cluster, options: argparse.Namespace, size: str, fault: str) -> list[float]:
    """The acknowledgements per second in consecutive intervals."""
    with publisher(cluster, options, size), follower_faults.FAULTS[fault](cluster):
        time.sleep(SETTLING_SECONDS)
        counts = [(cluster.sent_to_clients(), time.monotonic())]
        for seconds in [1] * SLOW_SECONDS if fault == "slow" else [options.seconds]:
            time.sleep(seconds)
            counts.append((cluster.sent_to_clients(), time.monotonic()))
    return [(after - before) / (end - start) for (before, start), (after, end) in pairwise(counts)]


def frozen(cluster: Cluster, streams: list[str]) -> Samples:
    def freeze(name: str) -> None:
        cluster.processes[name].send_signal(signal.SIGSTOP)

    for state, idle_seconds in (("busy", 0), ("idle", 1)):
        victim, samples = time_failover(cluster, streams, freeze, idle_seconds)
        cluster.processes[victim].send_signal(signal.SIGCONT)
        yield f"frozen leader of {state} streams: failover median, ms", statistics.median(samples)


def pause(cluster: Cluster, streams: list[str], seconds: float) -> Samples:
    """Publishes every 10 ms through a follower, from the start of the pause until 0.5 s after its end."""
    victim, before = cluster.busiest(streams)
    process, led, sent, delays = cluster.processes[victim], list(before), list[float](), dict[str, float]()
    resume = threading.Timer(seconds, process.send_signal, [signal.SIGCONT])
    with closing(cluster.client_beside(victim)) as client:
        process.send_signal(signal.SIGSTOP)
        resume.start()
        end = time.monotonic() + seconds + 0.5
        answered = set[str]()
        while time.monotonic() < end or (
            len(answered) < len(sent) and time.monotonic() < end + ANSWER_SECONDS
        ):
            if time.monotonic() < end:
                client.send(str(len(sent)), led[len(sent) % len(led)], "")
                sent.append(time.monotonic())
            for tag, answer in client.answers(0.01):
                answered.add(tag)
                if "error" not in answer:
                    delays[tag] = time.monotonic() - sent[int(tag)]
    after = until(cluster.infos, led)
    title = f"leader paused for {seconds:g} s"
    yield f"{title}: publishes{TOTAL}", len(sent)
    yield (
        f"{title}: failed publishes{TOTAL}",
        len(sent) - sum(one <= ANSWER_SECONDS for one in delays.values()),
    )
    yield f"{title}: streams{TOTAL}", len(led)
    elections = sum(
        any(before[one][key] != after[one][key] for key in ("leader", "leader_since")) for one in led
    )
    yield f"{title}: streams with an election{TOTAL}", elections


def paused(cluster: Cluster, streams: list[str]) -> Samples:
    for seconds in PAUSES:
        yield from pause(cluster, streams, seconds)


def watch(cluster: Cluster, _: list[str]) -> Samples:
    python = os.environ.get("RINGBOLT_PYTHON", sys.executable)
    command = [python, str(Path(__file__).with_name("kv_watch.py")), cluster.address("n1")]
    run = subprocess.run(command, capture_output=True, text=True, check=False)
    if run.returncode:
        raise ValueError(run.stderr.strip().rpartition("\n")[2])
    yield "step-down until a watch sees the next put, ms", float(run.stdout)


LEADER_ROWS: dict[str, Callable[[Cluster, list[str]], Samples]] = {
    row.__name__: row for row in (paused, frozen, watch)
}


class Section:
    def __init__(self, options: argparse.Namespace, folder: Path) -> None:
        self.options, self.folder, self.runs = options, folder, 0
        self.figures: dict[str, Figures] = {system: defaultdict(list) for system in SYSTEMS}
        self.failures: list[str] = []
        self.order = [
            (number, system)
            for number in range(options.rounds)
            for system in SYSTEMS[:: -1 if number % 2 else 1]
        ]

    @contextmanager
    def cluster(self, system: str, name: str, sites: list[Site]) -> Iterator[Cluster]:
        self.runs += 1
        folder = self.folder / f"{self.runs}-{system}-{name}"
        with closing(Cluster(self.options, system, folder, sites)) as cluster:
            until(cluster.create, ["S0"])
            yield cluster

    @contextmanager
    def noting_failure(self, system: str, title: str) -> Iterator[None]:
        try:
            yield
        except (OSError, ValueError) as error:
            self.failures.append(f"{system}, {title}: {error}.")

    def impair_follower(self, size: str, faults: list[str]) -> None:
        runs: dict[tuple[str, str], list[list[float]]] = defaultdict(list)
        for number, system in self.order:
            for fault in ["healthy", *faults]:
                if fault == "slow" and number % SLOW_INTERVAL:
                    continue
                with (
                    self.noting_failure(system, f"{size}, {fault}"),
                    follower_faults.sites(fault, self.folder / "disk") as sites,
                    self.cluster(system, fault, sites) as cluster,
                ):
                    runs[system, fault].append(publish_rates(cluster, self.options, size, fault))
        for system, figures in self.figures.items():
            healthy = [statistics.mean(rates) for rates in runs[system, "healthy"]]
            figures[f"{size}, healthy: messages per second"] = healthy
            if not healthy or not (percent := statistics.median(healthy) / 100):
                continue
            for fault in faults:
                title = f"{size}, {fault} follower"
                for rates in runs[system, fault]:
                    figures[f"{title}: % of healthy"].append(statistics.mean(rates) / percent)
                    if fault == "slow":
                        figures[f"{title}, worst second: % of healthy"].append(min(rates) / percent)

    def impair_leader(self, system: str, row: str) -> None:
        with self.noting_failure(system, row), self.cluster(system, row, [Site()] * 3) as cluster:
            streams = [] if row == "watch" else create_failover_streams(cluster)
            for title, value in LEADER_ROWS[row](cluster, streams):
                samples = self.figures[system][title]
                samples.append(value + (samples.pop() if samples and title.endswith(TOTAL) else 0))

    def run(self) -> bool:
        rows = [row for row in ROWS if row in (self.options.rows or ROWS)]
        if faults := [row for row in rows if row in FOLLOWER_ROWS]:
            follower_faults.build_network()
            for size in SIZES:
                self.impair_follower(size, faults)
        for row in rows[len(faults) :]:
            for _, system in self.order:
                self.impair_leader(system, row)
        footer = f"rounds: {self.options.rounds}, with rates over {self.options.seconds:g} s"
        return report(self.folder, self.figures, footer, self.failures)


def measure(options: argparse.Namespace, folder: Path) -> bool:
    """Writes figures.json. Returns whether all runs of ringbolt passed."""
    folder.mkdir(parents=True)
    if not set(options.rows or ROWS) & set(FOLLOWER_ROWS):
        return Section(options, folder.resolve()).run()
    if os.geteuid() != 0:
        raise ValueError(f"the rows {', '.join(FOLLOWER_ROWS)} need root: select others with --rows")
    arguments = [json.dumps(vars(options), default=str), str(folder.resolve())]
    # After an interrupt, `subprocess.run` would kill the process before it has stopped its servers.
    return subprocess.Popen([*follower_faults.UNSHARE, sys.executable, __file__, *arguments]).wait() == 0


if __name__ == "__main__":
    # `measure` runs this in new namespaces.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    given = argparse.Namespace(**json.loads(sys.argv[1]))
    given.binaries = Path(given.binaries)
    sys.exit(not Section(given, Path(sys.argv[2])).run())
