"""The sections of benches/measure with default settings, ordinary clients and everyday queries.

A row is a generator that yields the figures of one round each time. So it can keep a filled server between
rounds, while the rounds of the peer, the baseline and ringbolt still alternate.
"""

import argparse
import json
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import queries
import round_trips
from ratios import machine
from runs import Figures
from systems import NATS, REDIS, Rounds, System

Row = Callable[[argparse.Namespace, System, Path], Rounds]


def sizes(row: Callable[[int, argparse.Namespace, System, Path], Rounds]) -> dict[str, Row]:
    return {"small": partial(row, 10), "large": partial(row, 1)}


# The peer and the rows.
SECTIONS: dict[str, tuple[str, dict[str, Row]]] = {
    "requests": (NATS, {client: partial(round_trips.requests, client) for client in round_trips.CLIENTS}),
    "light-load": (NATS, {"cpu": round_trips.light_traffic, "shards": round_trips.shards_used}),
    "look-ups": (NATS, sizes(queries.look_ups)),
    "task-lists": (REDIS, sizes(queries.task_lists)),
    "api-calls": (NATS, sizes(queries.api_calls)),
    "command": (REDIS, sizes(queries.command)),
}
ROWS = {section: list(rows) for section, (_, rows) in SECTIONS.items()}


def systems(options: argparse.Namespace, peer: str) -> Iterator[System]:
    yield System(peer, Path(options.nats_server if peer == NATS else "redis-server"))
    binaries = options.binaries.resolve()
    if options.baseline:
        server = options.baseline.resolve()
        beside = server.with_name("ringbolt")
        yield System("baseline", server, beside if beside.exists() else binaries / "ringbolt")
    yield System("ringbolt", binaries / "ringbolt-server", binaries / "ringbolt")


def measure(options: argparse.Namespace, section: str, folder: Path) -> bool:
    """Writes figures.json. Returns whether all runs passed."""
    peer, rows = SECTIONS[section]
    compared = list(systems(options, peer))
    names = [*(system.name for system in compared), "ratio"]
    columns: dict[str, dict[str, list[float]]] = {name: defaultdict(list) for name in names}
    failures = []
    for row in options.rows or rows:
        with ExitStack() as stack:
            runs = {one.name: rows[row](options, one, folder.resolve() / row / one.name) for one in compared}
            for rounds in runs.values():
                stack.callback(rounds.close)
            for number in range(options.rounds):
                results: dict[str, Figures] = defaultdict(dict)
                for name in list(runs)[:: -1 if number % 2 else 1]:
                    try:
                        results[name] = next(runs[name], {})
                    except (OSError, ValueError) as error:
                        print(f"{section}, {row}, {name}: {error}", file=sys.stderr)
                        failures.append(f"`{row}` of {name} failed in round {number + 1}.")
                for title, own in results["ringbolt"].items():
                    if own and title in results[peer]:
                        results["ratio"][title] = results[peer][title] / own
                for name, figures in results.items():
                    for title, value in figures.items():
                        columns[name][title].append(value)
    notes = [f"{machine()}; rounds: {options.rounds} of {options.seconds:g} s.", *failures]
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "figures.json").write_text(json.dumps({"figures": columns, "notes": notes}))
    return not failures
