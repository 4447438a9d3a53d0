"""Compares servers under a stream at its size limit, which frees as much as it stores.

    python3 benches/stream_at_limit.py LOADGEN SERVER... [--directory DIR]

Prints the median and the range of each figure. Each round starts every server anew, in alternating order.
"""

import argparse
import json
import re
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict
from contextlib import closing
from pathlib import Path
from typing import Any

from cluster import Client, node, until
from shards import CORES, latency_in

LIMIT_BYTES = 64 << 20
WARM_UP_SECONDS = 5
LOADS = {"saturated": "--window 64", "1000 msg/s": "--rate 1000"}


def ask(client: Client, call: str, body: object = None) -> Any:
    client.send("answer", f"$JS.API.{call}", json.dumps(body or {}))
    return next(client.answers(30))[1]


def counters(client: Client, stream: str, pid: str) -> tuple[int, int]:
    """The messages that the stream has stored, and the bytes that the server has sent to the disk."""
    messages = ask(client, f"STREAM.INFO.{stream}")["state"]["last_seq"]
    return messages, int(re.findall(r"\nwrite_bytes: (\d+)", Path(f"/proc/{pid}/io").read_text())[0])


def measure(server: str, load: str, options: argparse.Namespace, folder: Path) -> dict[str, float]:
    config = f'jetstream {{ store_dir: "{folder}/store" }}'
    with node([server, "nats"], CORES[0], config, folder / "nats.conf") as started:
        host, port = started["client"].rsplit(":", 1)
        flags = f"streams stream-publish {load} --payload {options.payload} --warm-up {WARM_UP_SECONDS}s"
        flags += f" --duration {options.seconds}s --address {host}:{port} --server-pid {started['pid']}"
        command = [options.loadgen, *flags.split(), "--directory", folder, "--out", folder]
        with (
            subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as generator,
            closing(Client((host, int(port)))) as client,
        ):
            stream = until(lambda: ask(client, "STREAM.NAMES")["streams"])[0]
            limited = ask(client, f"STREAM.INFO.{stream}")["config"] | {"max_bytes": LIMIT_BYTES}
            if error := ask(client, f"STREAM.UPDATE.{stream}", limited).get("error"):
                raise ValueError(error)
            time.sleep(WARM_UP_SECONDS)
            first = counters(client, stream, started["pid"])
            time.sleep(options.seconds - 1)
            last = counters(client, stream, started["pid"])
            report = generator.communicate()[0]
    run = json.loads((folder / "run.json").read_text())
    # The generator expects the stream to keep every message.
    if any("messages up to" not in reason for reason in run["verdict"]["reasons"]):
        raise ValueError(report)
    return {
        "bytes written per byte": (last[1] - first[1]) / (last[0] - first[0]) / options.payload,
        "server CPU, µs per message": run["usage"]["server"]["cpu_nanos_per_message"] / 1000,
        "MB/s": run["rates"]["delivered_bytes_per_second"] / 1e6,
    } | {f"{at}, µs": micros for at in ("p50", "p99") if (micros := latency_in(report, f"\n  {at}"))}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("loadgen")
    parser.add_argument("servers", nargs="+")
    parser.add_argument("--directory", default="target", help="on the disk to measure")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=10)
    parser.add_argument("--payload", type=int, default=16384)
    options = parser.parse_args()
    samples: dict[tuple[str, str, str], list[float]] = defaultdict(list)
    for number in range(options.rounds):
        for load, flags in LOADS.items():
            for server in options.servers[:: -1 if number % 2 else 1]:
                with tempfile.TemporaryDirectory(dir=Path(options.directory).resolve()) as folder:
                    for figure, value in measure(server, flags, options, Path(folder)).items():
                        samples[load, figure, server].append(value)
    for key, values in sorted(samples.items()):
        print(*key, f"{statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})", sep=" | ")


if __name__ == "__main__":
    main()
