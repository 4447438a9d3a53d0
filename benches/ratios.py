"""The sections of benches/measure whose rows each compare two runs, which follow each other in every round."""

import argparse
import json
import platform
import re
import sys
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from runs import (
    BUSY,
    CPU,
    INBOX_BYTES,
    MEMORY,
    P50,
    RATE,
    AsyncNats,
    Capabilities,
    Figures,
    Generator,
    Peers,
    RemoteInboxes,
    Replicated,
    Run,
    Server,
    ShortSubscriptions,
)
from shards import CLOSED, CORES, WORKLOADS

SYSTEMS = ["nats-server", "ringbolt"]
TITLES = {
    RATE: "messages per second",
    CPU: "server CPU per message, ns",
    P50: "p50 latency, µs",
    MEMORY: "resident bytes per connection",
    INBOX_BYTES: "resident bytes per inbox",
    BUSY: "client's busy share",
}
EFFICIENT = "--wait=efficient"
ROUTED = 'cluster { name: c, listen: "127.0.0.1:-1" }'
# The rows of `peers` that benches/async-nats repeats.
CHECKED = {
    "request": f"{CLOSED} --workload request -p 1 -s 1 --payload 64",
    "streams-100": "streams stream-publish --streams 100 --window 10",
    "pull-ack": "streams stream-consume --messages 200k",
    "kv-gets": "streams kv-get --window 256",
}
READS = {"pull with acks": CHECKED["pull-ack"], "gets": CHECKED["kv-gets"]}
TRAFFIC = {
    "publish/subscribe": f"{CLOSED} --window 4096",
    "stream publish": "streams stream-publish --window 4000",
    **READS,
}
# None of them applies to the measured subjects.
SETTINGS = ["export", "mapping", "rate limit", "gateway"]
PLAIN = Server("ringbolt", flags=f"{EFFICIENT} --turns=long")


@dataclass
class Row:
    # What --rows selects it by.
    name: str
    title: str
    runs: Sequence[Run]
    figures: Sequence[str] = (CPU,)


def peers(name: str, figures: Sequence[str] = (CPU,), wait: str = "balanced", cores: int = 1) -> Row:
    runs = [Peers(name, system, False, cores) for system in ("nats-server", f"ringbolt, NATS, {wait}")]
    return Row(name, f"`{name}`" + (f", {cores} cores" if cores > 1 else ""), runs, figures)


def stream_peers(name: str, figures: Sequence[str] = (CPU,), sync: str = "default") -> Row:
    runs = [Peers(name, system, True, 1) for system in (f"nats-server, {sync}", "ringbolt, always, balanced")]
    return Row(name, f"`{name}`" + (", synced by both" if sync == "always" else ""), runs, figures)


def headline() -> Iterable[Row]:
    yield from map(peers, ["pubsub-4x4", "pubsub-1k", "fanout-1000"])
    yield peers("tls-1k", wait="efficient")
    yield from map(stream_peers, ["async-500", "async-64k"])
    yield Row("replicated", "`async-500`, three replicas, all nodes", [Replicated(one) for one in SYSTEMS])
    yield stream_peers("sync", [P50], "always")
    nodes = [Server(system, ROUTED, EFFICIENT) for system in SYSTEMS]
    hop = f"{CLOSED} -p 1 -s 1 --window 8192"
    yield Row("route", "a route, sending node", [Generator(one, hop) for one in nodes])
    yield peers("idle", [MEMORY])


def scale() -> Iterable[Row]:
    """What a product has: a stream for each customer, large messages, and nodes with many shards."""

    def replicated(name: str, title: str, flags: str, warm_up_seconds: float) -> Row:
        runs = [Replicated(system, flags, warm_up_seconds) for system in SYSTEMS]
        return Row(name, f"{title}, three replicas, all nodes", runs)

    def servers(shards: int, config: str = "") -> list[Server]:
        flags = f"{EFFICIENT} --shards={shards} --oversubscribe=yes"
        return [Server("nats-server", config), Server("ringbolt", config, flags)]

    many = "--streams 1000 --payload 1024"
    yield replicated("streams", "1,000 streams, saturated", f"{many} --window 1", 3)
    yield replicated("streams-paced", "1,000 streams, 300 per second", f"{many} --rate 300", 3)
    yield replicated("large", "one stream, 16 KiB", "--leader n1 --payload 16384 --window 128", 12)
    yield peers("tls-16k", wait="efficient")
    for shards in (1, 16, 64):
        title = f"{shards} shards" if shards > 1 else "one shard"
        yield Row("subscriptions", f"a short subscription, {title}", [*map(ShortSubscriptions, servers(shards))])
    for shards, title in ((1, "one shard"), (16, "16 shards")):
        runs = [*map(RemoteInboxes, servers(shards, ROUTED))]
        yield Row("inboxes", f"on another node, {title}", runs, [INBOX_BYTES])


def figures_of(name: str) -> list[str]:
    return [P50 if name == "request" else RATE, CPU]


def clients() -> Iterable[Row]:
    for name in CHECKED:
        own = peers(name, figures_of(name)) if name == "request" else stream_peers(name, figures_of(name))
        yield replace(own, title=f"`{name}`, generator")
        runs = [AsyncNats(Server(system), name) for system in SYSTEMS]
        yield Row(name, f"`{name}`, async-nats", runs, [*figures_of(name), BUSY])


def conditions() -> Iterable[Row]:
    """Each row differs from the generator's or async-nats's plain row in one condition."""

    def row(name: str, title: str, flags: str = "", cores: int = 1, load: str | None = None) -> Row:
        servers = [Server("nats-server", cores=cores), Server("ringbolt", flags=flags, cores=cores)]
        runs = [Generator(server, load) if load else AsyncNats(server, name) for server in servers]
        parts = [f"`{name}`", "generator" if load else "async-nats", title, flags and f"`{flags}`"]
        return Row(name, ", ".join(filter(None, parts)), runs, figures_of(name))

    for name, load in CHECKED.items():
        yield row(name, "", load=load)
        yield row(name, "", EFFICIENT)
        if name == "request":
            yield row(name, "", EFFICIENT, load=load)
            yield row(name, "", "--wait=latency")
        if name in ("request", "kv-gets"):
            yield row(name, "not pinned", cores=len(CORES))
    yield row("kv-gets", "16 in flight", load="streams kv-get --window 16")


def configured(settings: Sequence[str]) -> Server:
    account = "jetstream: enabled, users: [{ user: a, password: a }]"
    importer = ""
    if "export" in settings:
        account += ", exports: [{ stream: other.events }, { service: other.calls }]"
        importer = "imports: [{ stream: { account: A, subject: other.events } }"
        importer += ", { service: { account: A, subject: other.calls } }]"
    if "mapping" in settings:
        account += ', mappings { "other.old": "other.new" }'
    config = f"accounts {{ A {{ {account} }}, B {{ {importer} }} }}\nno_auth_user: a"
    if "gateway" in settings:
        config += '\ngateway { name: a, listen: "127.0.0.1:-1" }'
    limit = " --messages-per-second-max=account=1000000000" if "rate limit" in settings else ""
    return replace(PLAIN, config=config, flags=PLAIN.flags + limit)


def with_settings(name: str, title: str, settings: Sequence[str]) -> Iterable[Row]:
    for traffic, flags in TRAFFIC.items():
        yield Row(name, f"{traffic}, {title}", [Generator(configured(settings), flags), Generator(PLAIN, flags)])


def costs() -> Iterable[Row]:
    yield from with_settings("settings", "four unrelated settings", SETTINGS)
    two_shards = replace(PLAIN, flags=f"{PLAIN.flags} --shards=2 --oversubscribe=yes")
    plain = Generator(PLAIN, WORKLOADS["publish/subscribe"])
    yield Row("queue", "publish/subscribe, a queue group", [Generator(PLAIN, WORKLOADS["queue group"]), plain])
    yield Row("shards", "publish/subscribe, a second shard", [replace(plain, server=two_shards), plain])
    for title, flags in READS.items():
        runs = [Generator(two_shards, f"{flags} --shard {shard}/2") for shard in (1, 0)]
        yield Row("reads", f"{title}, the stream on another shard", runs)


# The headings of the two runs, and the rows.
SECTIONS = {
    "headline": (SYSTEMS, list(headline())),
    "production": (SYSTEMS, [peers("production", [RATE, CPU], "efficient", cores) for cores in (1, 2)]),
    "scale": (SYSTEMS, list(scale())),
    "capabilities": (
        ["1,000 capabilities", "one capability"],
        [Row("replicated", "a task, three replicas, all nodes", [Capabilities(1000), Capabilities(1)])],
    ),
    "clients": (SYSTEMS, list(clients())),
    "conditions": (SYSTEMS, list(conditions())),
    "costs": (["with", "without"], list(costs())),
    "each-setting": (
        ["with", "without"],
        [row for one in SETTINGS for row in with_settings(one.split()[0], f"an unrelated {one}", [one])],
    ),
}
ROWS = {section: list(dict.fromkeys(row.name for row in rows)) for section, (_, rows) in SECTIONS.items()}


def machine() -> str:
    model = re.search(r"model name\s*: (.+)", Path("/proc/cpuinfo").read_text())
    kernel = platform.release().split("-")[0]
    return f"{model[1] if model else platform.machine()}, {len(CORES)} CPUs, Linux {kernel}"


def measure(options: argparse.Namespace, section: str, folder: Path) -> bool:
    """Writes figures.json. Returns whether all runs passed."""
    headings, rows = SECTIONS[section]
    rows = [row for row in rows if row.name in (options.rows or ROWS[section])]
    order = list(enumerate(dict.fromkeys(run for row in rows for run in row.runs)))
    columns: dict[str, dict[str, list[float]]] = {name: defaultdict(list) for name in [*headings, "ratio"]}
    failures = []
    for number in range(options.rounds):
        results: dict[Run, Figures] = defaultdict(dict)
        for index, run in order:
            own = folder.resolve() / f"run-{index}-{number}"
            own.mkdir(parents=True)
            try:
                results[run] = run.measure(options, own)
            except (OSError, ValueError) as error:
                print(f"{own}: {error}", file=sys.stderr)
                failures.append(f"`{own.name}` failed.")
        for row in rows:
            for figure in row.figures:
                first, second = (results[run].get(figure) for run in row.runs)
                for column, value in zip(columns.values(), (first, second, ratio(figure, first, second))):
                    column[f"{row.title}: {TITLES[figure]}"] += [] if value is None else [value]
        order.reverse()
    notes = [f"{machine()}; rounds: {options.rounds} of {options.seconds:g} s.", *failures]
    (folder / "figures.json").write_text(json.dumps({"figures": columns, "notes": notes}))
    return not failures


def ratio(figure: str, first: float | None, second: float | None) -> float | None:
    """How many times as good the second run is."""
    if figure == BUSY or not first or not second:
        return None
    return second / first if figure == RATE else first / second
