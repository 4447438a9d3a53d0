"""The sections of benches/measure that vary the number of shards: `shards` and `many-connections`."""

import argparse
import json
import multiprocessing
import os
import re
import resource
import shutil
import socket
import subprocess
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path

# The samples of each row of a column.
Figures = dict[str, list[float]]

SECTIONS = ["shards", "many-connections"]
CORES = sorted(os.sched_getaffinity(0))
SHARD_COUNTS = [1, 2, 4, 8, 16]
CLOSED = "--dialect nats --closed --quiet"
WORKLOADS = {
    "publish/subscribe": f"{CLOSED} -p 16 -s 16 -k 16 --window 1024",
    "fan-out to 64": f"{CLOSED} --workload fanout -s 64 --window 1024",
    "queue group": f"{CLOSED} --workload queue -p 16 -s 16 --window 1024",
    "request/reply": f"{CLOSED} --workload request -p 16 -s 16 --payload 64 --window 64",
    "16 streams": "streams stream-publish --streams 16 --window 250",
}
CONNECT = b'CONNECT {"verbose":false,"headers":true}\r\n'
SUBSCRIBERS = 256
SUBSCRIPTIONS_PER_WRITE = 100
CONNECTIONS = 100_000


@dataclass
class Server:
    pid: int
    address: tuple[str, int]

    def cpu_seconds(self) -> float:
        tasks = Path(f"/proc/{self.pid}/task").glob("*/schedstat")
        return sum(int(path.read_text().split()[0]) for path in tasks) / 1e9

    def resident_bytes(self) -> int:
        return int(Path(f"/proc/{self.pid}/statm").read_text().split()[1]) * resource.getpagesize()


def latency_in(report: str, percentile: str) -> float | None:
    """Microseconds, from the load generator's table. A run with few samples has no p99."""
    match = re.search(rf"{percentile} +([\d.]+)( ms)?", report)
    return float(match[1]) * (1000 if match[2] else 1) if match else None


def listed(cores: Sequence[int]) -> str:
    return ",".join(map(str, cores))


@contextmanager
def listening(program: Path, folder: Path, flags: Sequence[str]) -> Iterator[tuple[int, dict[str, str]]]:
    """Runs a ringbolt-server. Yields its pid, and the address of each listener."""
    folder.mkdir(parents=True, exist_ok=True)
    ports = folder / "ports"
    ports.unlink(missing_ok=True)
    command = [str(program), f"--ports-file={ports}", f"--log-file={folder}/log"]
    command += [f"--{name}=127.0.0.1:0" for name in ("native", "nats", "admin")]
    with subprocess.Popen([*command, *flags]) as process:
        try:
            while not ports.exists():
                if process.poll() is not None:
                    raise ValueError(f"a server did not start: see {folder}/log")
                time.sleep(0.02)
            yield process.pid, json.loads(ports.read_text())
        finally:
            process.kill()


@contextmanager
def serving(
    options: argparse.Namespace, folder: Path, cores: Sequence[int], shards: int, *flags: str
) -> Iterator[Server]:
    layout = [f"--cores={listed(cores)}", f"--shards={shards}", "--oversubscribe=yes"]
    layout += ["--wait=efficient", "--turns=long"]
    with listening(options.binaries.resolve() / "ringbolt-server", folder, [*layout, *flags]) as (pid, ports):
        host, port = ports["nats"].rsplit(":", 1)
        yield Server(pid, (host, int(port)))


def drive(
    options: argparse.Namespace, folder: Path, layout: tuple[Sequence[int], int], flags: str
) -> tuple[float, float]:
    """Runs a workload on (cores, shards). Returns its rate and the server's CPU per message."""
    cores, store = layout[0], folder / "store"
    others = [core for core in CORES if core not in cores] or CORES[-1:]
    has_streams = flags.startswith("streams")
    command = [str(options.binaries.resolve() / "ringbolt-loadgen"), *flags.split()]
    command += ["--directory", str(folder)] if has_streams else ["--driver-cores", listed(others[:16])]
    command += ["--warm-up", f"{options.seconds * 400:.0f}ms", "--duration", f"{options.seconds * 1000:.0f}ms"]
    with serving(options, folder, *layout, *[f"--streams-directory={store}"] * has_streams) as server:
        command += ["--address", "{}:{}".format(*server.address), "--server-pid", str(server.pid)]
        report = subprocess.run(command, capture_output=True, text=True, check=False)
    shutil.rmtree(store, ignore_errors=True)
    rate = re.search(r"(?:delivered +|s, )([\d\s]+) (?:msg/s|per second)", report.stdout)
    cpu = re.search(r"server +([\d\s]+) ns", report.stdout)
    if report.returncode or not rate or not cpu:
        raise ValueError(f"`{flags}` failed on {layout[1]} shards:\n{report.stdout}{report.stderr}")
    return float("".join(rate[1].split())), float("".join(cpu[1].split()))


def exchange(client: socket.socket, operations: bytes) -> bytes:
    """Returns all that the server sends until it has handled the operations, or has closed the connection."""
    client.sendall(operations + b"PING\r\n")
    received = b""
    # A server's own PING, or a message, may follow in the same read.
    while b"PONG\r\n" not in received and (more := client.recv(1 << 16)):
        received += more
    return received


def connect(address: tuple[str, int], source: str = "127.0.0.1") -> socket.socket:
    client = socket.create_connection(address, timeout=60, source_address=(source, 0))
    if b"PONG\r\n" not in exchange(client, CONNECT):
        raise ValueError("the server refused a connection")
    return client


def count_inboxes(server: Server) -> int:
    """Subscribes to new inboxes on many connections, until the server has refused each connection once."""
    accepted = number = 0
    with ExitStack() as stack:
        clients = [stack.enter_context(connect(server.address)) for _ in range(SUBSCRIBERS)]
        while clients:
            for client in clients.copy():
                numbers = range(number, number := number + SUBSCRIPTIONS_PER_WRITE)
                operations = b"".join(b"SUB _INBOX.%022d.* %d\r\n" % (own, own) for own in numbers)
                refused = exchange(client, operations).count(b"-ERR")
                accepted += SUBSCRIPTIONS_PER_WRITE - refused
                if refused:
                    clients.remove(client)
    return accepted


def capacity(options: argparse.Namespace, folder: Path, shards: int) -> Iterator[tuple[str, float]]:
    with serving(options, folder, CORES[:1], shards, "--memory-bytes-max=1GiB") as server:
        idle = server.resident_bytes()
        inboxes = count_inboxes(server)
        yield "inbox subscriptions that fit in 1 GiB", inboxes
        yield "resident MiB when idle", idle / 2**20


def measure_shards(options: argparse.Namespace, folder: Path) -> tuple[dict[str, Figures], str]:
    layouts = {str(shards): (CORES[:1], shards) for shards in SHARD_COUNTS}
    layouts["2, on two cores"] = (CORES[:2], 2)
    figures: dict[str, Figures] = {name: defaultdict(list) for name in layouts}
    for number in range(options.rounds):
        for title, flags in WORKLOADS.items():
            for name, layout in list(layouts.items())[:: -1 if number % 2 else 1]:
                figures[name][f"{title}: CPU per message, ns"].append(drive(options, folder, layout, flags)[1])
    for shards in SHARD_COUNTS:
        for title, value in capacity(options, folder, shards):
            figures[str(shards)][title].append(value)
    return figures, f"Rounds: {options.rounds} of {options.seconds:g} s; the last two rows are one run."


def hold_connections(address: tuple[str, int], source: str, count: int, parent: Connection) -> None:
    """Runs in its own process, because one process may not open enough sockets."""
    clients = [connect(address, source) for _ in range(count)]
    for number, client in enumerate(clients):
        exchange(client, b"SUB everyone 1\r\nSUB _INBOX.%s.%d.* 2\r\n" % (source.encode(), number))
    parent.send(count)
    parent.recv()
    parent.send(sum(exchange(client, b"").count(b"MSG everyone") for client in clients))


def measure_connections(options: argparse.Namespace, folder: Path) -> tuple[dict[str, Figures], str]:
    """With io_uring the open-file limit applies to each shard, so a low limit needs more shards."""
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    shards = -(-CONNECTIONS // int(0.9 * limit))
    # One source address has about 28 000 ports, and is slow to find the last ones.
    processes = max(shards, 10)
    with serving(options, folder, CORES[:1], shards) as server, ExitStack() as stack:
        idle, cpu, pipes = server.resident_bytes(), server.cpu_seconds(), []
        for number in range(processes):
            own, other = multiprocessing.Pipe()
            count = len(range(number, CONNECTIONS, processes))
            arguments = (server.address, f"127.0.1.{number + 1}", count, other)
            process = multiprocessing.Process(target=hold_connections, args=arguments)
            process.start()
            stack.callback(process.kill)
            other.close()
            pipes.append(own)
        try:
            connected = sum(pipe.recv() for pipe in pipes)
            figures = {
                "connections": connected,
                "CPU to connect and subscribe twice, µs": 1e6 * (server.cpu_seconds() - cpu) / connected,
                "resident bytes per connection": (server.resident_bytes() - idle) / connected,
            }
            with connect(server.address) as publisher:
                exchange(publisher, b"PUB everyone 0\r\n\r\n")
            time.sleep(3)
            for pipe in pipes:
                pipe.send(None)
            figures["receivers of one message to all"] = sum(pipe.recv() for pipe in pipes)
        except EOFError:
            raise ValueError("a client process failed") from None
    column = {title: [value] for title, value in figures.items()}
    return {"ringbolt": column}, f"One run; shards: {shards}, on one core; open-file limit: {limit:,}."


def measure(options: argparse.Namespace, section: str, folder: Path) -> bool:
    """Writes figures.json."""
    run = {"shards": measure_shards, "many-connections": measure_connections}
    figures, note = run[section](options, folder.resolve())
    (folder / "figures.json").write_text(json.dumps({"figures": figures, "notes": [note]}))
    return True
