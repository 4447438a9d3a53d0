"""The `task-…` sections of benches/measure: variants of `ringbolt-loadgen tasks` in alternating rounds."""

import argparse
import json
import os
import subprocess
from collections import defaultdict
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

Json = dict[str, Any]

SHARDS = {"1 shard": "", "2 shards": "--shards 2"}
LAYOUTS = {**SHARDS, "3 nodes": "--nodes 3"}
# Jobs are always waiting, so each worker idles only for the trip from its ack to its next job.
BUSY = "saturated --workers 6x1ms --prefetch 1 --window 96"
IDLE = "waiting --workers 4x1ms --load 0.05"
# The measured time of each section's runs, in multiples of --seconds. A p99 at a low rate needs a long run.
SECTIONS = {"task-waiting": 2, "task-idle": 3, "task-cost": 1, "task-results": 1}


@dataclass
class Variant:
    title: str
    flags: list[str]
    # Another ringbolt-server than the one beside the generator.
    server: Path | None = None


def variants(options: argparse.Namespace, section: str, folder: Path) -> list[Variant]:
    store = ["--directory", str(folder)]
    queues = {"memory": [], "durable": ["--queue", "durable", *store]}

    def each(title: str, flags: list[str], layouts: dict[str, str]) -> list[Variant]:
        return [Variant(f"{title}, {name}", [*flags, *layout.split()]) for name, layout in layouts.items()]

    if section == "task-results":
        return each("durable", ["results", *store], SHARDS) + each("tasks", ["calls", *store], SHARDS)
    if section == "task-cost":
        flags = ["saturated", "--inflight", "64"]
        found = each("ringbolt", flags, SHARDS)
        if options.baseline:
            found += [replace(one, server=options.baseline) for one in each("baseline", flags, SHARDS)]
        # The two servers of a layout run one after the other.
        return sorted(found, key=lambda variant: variant.flags)
    flags, layouts = (IDLE.split(), SHARDS) if section == "task-idle" else (BUSY.split(), LAYOUTS)
    found = [one for queue, more in queues.items() for one in each(queue, [*flags, *more], layouts)]
    found += each("pull", [*flags, "--queue", "pull", *store], {"1 shard": ""})
    nodes = {"1 node": ""} if section == "task-idle" else {"1 node": "", "3 nodes": "--nodes 3"}
    nats = [*flags, "--nats-server", options.nats_server, *store]
    found += each("nats-server pull", nats, nodes)
    return found + each("nats-server pull, synced", [*nats, "--nats-sync-always"], {"1 node": ""})


def figures(section: str, run: Json) -> dict[str, float | None]:
    if section in ("task-cost", "task-results"):
        return {
            "jobs per second": run["rate_per_second"],
            "server CPU per job, ns": run["cpu_nanos_per_job"],
            "jobs per second and server core": 1e9 / run["cpu_nanos_per_job"],
            "generator, cores": run["driver_cores"],
        }
    if section == "task-waiting":
        trips = {f"ack to next job {at}, µs": run["trip"][f"{at}_micros"] for at in ("p50", "p99")}
        return trips | {"jobs per second": run["rate_per_second"]}
    found = {f"waiting {at}, µs": run["waiting"][f"{at}_micros"] for at in ("p50", "p99", "max")}
    for work in sorted({worker["work_micros"] for worker in run["workers"]}):
        shares = [worker["utilisation"] for worker in run["workers"] if worker["work_micros"] == work]
        found[f"utilisation of {work / 1000:g} ms workers, %"] = 100 * sum(shares) / len(shares)
    return found | {"send delay p99, µs": run["lateness"]["p99_micros"]}


def run_once(options: argparse.Namespace, variant: Variant, flags: list[str], out: Path) -> Json | None:
    """Returns the run's tasks.json, unless it failed."""
    out.mkdir(parents=True)
    binaries = options.binaries.resolve()
    server = variant.server.resolve() if variant.server else binaries / "ringbolt-server"
    command = [binaries / "ringbolt-loadgen", "tasks", *variant.flags, *flags, "--out", out]
    environment = os.environ | {"RINGBOLT_SERVER": str(server)}
    with (out / "output.txt").open("w") as output:
        if subprocess.run(command, stdout=output, env=environment, check=False).returncode != 0:
            return None
    return dict(json.loads((out / "tasks.json").read_text()))


def measure(options: argparse.Namespace, section: str, folder: Path) -> bool:
    """Writes figures.json. Returns whether all runs passed."""
    order, seconds = list(enumerate(variants(options, section, folder))), options.seconds * SECTIONS[section]
    columns: dict[str, dict[str, list[float]]] = {variant.title: defaultdict(list) for _, variant in order}
    failures = []
    for number in range(options.rounds):
        flags = ["--duration", f"{seconds}s", "--warm-up", f"{options.seconds * 400:.0f}ms"]
        for index, variant in order:
            # Within a round, all variants get the same arrivals.
            seed = ["--seed", str(number)] if variant.flags[0] == "waiting" else []
            run = run_once(options, variant, [*flags, *seed], folder / f"variant-{index}-{number}")
            if run is None:
                failures.append(f"Round {number} of {variant.title} failed.")
                continue
            for title, value in figures(section, run).items():
                columns[variant.title][title] += [] if value is None else [value]
        order.reverse()
    notes = [f"Rounds: {options.rounds} of {seconds:g} s.", *failures]
    (folder / "figures.json").write_text(json.dumps({"figures": columns, "notes": notes}))
    return not failures
