"""The rows of the sections `requests` and `light-load`: what waiting gains, and what it costs.

A server that spins answers sooner, but takes CPU from an idle host and from its neighbours. So the clients here
sleep as users' clients do, each in its own process, and the kernel places them. Each round has a new server.
"""

import argparse
import os
import re
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from runs import Figures, build
from systems import INBOX, NATS, Connection, Rounds, System, publish

BENCHES = Path(__file__).resolve().parent
TOOLS = Path(os.environ.get("CARGO_TARGET_DIR", BENCHES.parent / "target")).resolve() / "ci-tools"
CLIENTS = ["sockets", "nats-py", "nats.js", "async-nats"]
SMALL, LARGE = 100, 1000
# Node.js compiles the client meanwhile.
WARM_UP_SECONDS = 0.2
# The server has finished starting by then.
SETTLE_SECONDS = 0.3


def client_command(options: argparse.Namespace, client: str) -> list[str | Path]:
    if client == "async-nats":
        options.async_nats = options.async_nats or build("async-nats", "ringbolt-async-nats-client")
        return [options.async_nats]
    if client == "nats.js":
        return ["env", f"NODE_PATH={TOOLS}/node/node_modules", "node", BENCHES / "requester.cjs"]
    return [TOOLS / "python/bin/python", BENCHES / "requester.py", client]


@contextmanager
def running(command: Sequence[str | Path]) -> Iterator["subprocess.Popen[str]"]:
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def answer(process: "subprocess.Popen[str]", question: str = "") -> str:
    assert process.stdin and process.stdout
    process.stdin.write(question)
    process.stdin.flush()
    if not (line := process.stdout.readline().strip()):
        raise ValueError(f"{process.args!r} gave no answer")
    return str(line)


def request_round(requester: "subprocess.Popen[str]", client: str, seconds: float) -> Figures:
    def trips(title: str, size: int, pause: float, seconds: float) -> Figures:
        found = sorted(map(float, answer(requester, f"{size} {pause} {seconds}\n").split()))
        figures = {"p50": statistics.median(found), "p99": found[len(found) * 99 // 100]}
        return {f"{client}, {size:,} B{title}: {name} latency, µs": value for name, value in figures.items()}

    trips("", SMALL, 0, WARM_UP_SECONDS)
    figures = trips("", SMALL, 0, seconds) | trips("", LARGE, 0, seconds)
    figures |= trips(", 100 per second", SMALL, 0.01, 2 * seconds)
    with running([sys.executable, "-c", "print('busy', flush=True)\nwhile True: pass"]) as busy:
        answer(busy)
        return figures | trips(", beside a busy process", SMALL, 0, seconds)


def requests(client: str, options: argparse.Namespace, system: System, folder: Path) -> Rounds:
    command = client_command(options, client)
    while True:
        with system.start(folder, has_streams=False) as server, ExitStack() as stack:
            address = "{}:{}".format(*server.address)
            answer(stack.enter_context(running([*command, "respond", address])))
            requester = stack.enter_context(running([*command, "ask", address]))
            figures = request_round(requester, client, options.seconds)
        yield figures


def light_traffic(options: argparse.Namespace, system: System, folder: Path) -> Rounds:
    seconds, operation = 2 * options.seconds, publish(INBOX, "x" * SMALL, reply="")
    while True:
        figures = {}
        with system.start(folder) as server, ExitStack() as stack:
            subscriber = stack.enter_context(closing(Connection(server.address)))
            publisher = stack.enter_context(closing(Connection(server.address, "unused")))
            time.sleep(SETTLE_SECONDS)
            for rate in (0, 100, 1000):
                before, began = server.cpu_seconds(), time.monotonic()
                for number in range(round(rate * seconds)):
                    time.sleep(max(0, began + number / rate - time.monotonic()))
                    publisher.send(operation)
                    subscriber.receive()
                time.sleep(max(0, began + seconds - time.monotonic()))
                share = (server.cpu_seconds() - before) / (time.monotonic() - began)
                title = f"one way, {rate:,} per second" if rate else "idle"
                figures[f"{title}: server CPU, % of a core"] = 100 * share
        yield figures


def shards_used(options: argparse.Namespace, system: System, folder: Path) -> Rounds:
    command = [options.binaries.resolve() / "ringbolt-loadgen", "--closed", "--window=256", "--quiet"]
    command += ["--warm-up=200ms", f"--duration={2000 * options.seconds:.0f}ms"]
    command += ["--server-flags=--shards 16 --oversubscribe yes --wait efficient"]
    environment = os.environ | {"RINGBOLT_SERVER": str(system.program)}

    def measure(workload: str) -> float:
        words = [*command, f"--workload={workload}"]
        run = subprocess.run(words, capture_output=True, text=True, env=environment, check=False)
        used = re.search(r"shards +([\d.]+) +of 16 used", run.stdout)
        if run.returncode or not used:
            raise ValueError(f"the generator failed:\n{run.stdout}{run.stderr}")
        return float(used[1])

    while system.name != NATS:
        yield {f"16 busy connections, {name}: shards used, of 16": measure(name) for name in ("request", "pubsub")}
