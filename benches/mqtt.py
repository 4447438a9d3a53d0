"""The section `mqtt` of benches/measure: ringbolt beside Mosquitto and nats-server, each on one core.

`python3 benches/mqtt.py target/dist` compares only the creation of sessions with Mosquitto, in about a minute.
"""

import argparse
import json
import re
import resource
import selectors
import shutil
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from shards import CORES, Figures, Server

SYSTEMS = ["Mosquitto", "nats-server", "ringbolt", "ringbolt, 2 shards"]
PAIR = "-p 1 -s 1 --payload 128 --closed"
WORKLOADS = {
    "QoS 0": f"--dialect mqtt {PAIR} --window 4096",
    "QoS 1, clean sessions": f"--dialect mqtt-qos1 {PAIR} --window 1000",
    "QoS 1, persistent sessions": f"--dialect mqtt-sessions {PAIR} --window 1000",
}
IDLE_CLIENTS = 10_000
SESSIONS = 15_000
PATIENCE_SECONDS = 60
MOSQUITTO = "allow_anonymous true\nmax_queued_messages 0\nmax_inflight_messages 1000\nset_tcp_nodelay true\nlog_dest none"


def command_of(options: argparse.Namespace, system: str, folder: Path, port: int) -> list[str]:
    file = folder / "conf"
    if system == "Mosquitto":
        file.write_text(f"listener {port} 127.0.0.1\n{MOSQUITTO}\n")
        return [shutil.which("mosquitto") or "/usr/sbin/mosquitto", "-c", str(file)]
    text = f'server_name: a\nlisten: "127.0.0.1:-1"\nlog_file: "{folder}/log"\n'
    file.write_text(f'{text}jetstream {{ store_dir: "{folder}/store" }}\nmqtt {{ listen: "127.0.0.1:{port}" }}\n')
    if system == "nats-server":
        return [options.nats_server, "-c", str(file)]
    program = str(options.binaries.resolve() / "ringbolt-server")
    shards = "2" if system.endswith("shards") else "1"
    return [program, "nats", "-c", str(file), "--wait=efficient", f"--shards={shards}", "--oversubscribe=yes"]


@contextmanager
def serving(options: argparse.Namespace, system: str, folder: Path) -> Iterator[Server]:
    folder.mkdir(parents=True, exist_ok=True)
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = free.getsockname()
    command = ["taskset", "-c", str(CORES[0]), *command_of(options, system, folder, address[1])]
    with subprocess.Popen(command) as process:
        try:
            while True:
                with socket.socket() as probe:
                    if probe.connect_ex(address) == 0:
                        break
                if process.poll() is not None:
                    raise ValueError(f"{system} did not start: see {folder}")
                time.sleep(0.02)
            yield Server(process.pid, address)
        finally:
            process.kill()
    shutil.rmtree(folder / "store", ignore_errors=True)


def generate(options: argparse.Namespace, server: Server, flags: str) -> str:
    """Returns the generator's report, or nothing if the run failed."""
    command = [str(options.binaries.resolve() / "ringbolt-loadgen"), *flags.split()]
    command += ["--address", "{}:{}".format(*server.address), "--server-pid", str(server.pid)]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    return "" if result.returncode else result.stdout


def number_in(report: str, pattern: str) -> list[float]:
    return [float("".join(digits.split())) for digits in re.findall(pattern, report)[:1]]


def packet(first: int, body: bytes) -> bytes:
    return bytes([first, len(body)]) + body


def field(text: str) -> bytes:
    return struct.pack(">H", len(text)) + text.encode()


def log_in_all(server: Server, is_first: bool) -> float | None:
    """Connects all sessions at once, and returns the seconds until the last has its answer.

    The first time, each subscribes to its own wildcard filter. Later the server must report each as present.
    """
    expected = b"\x20\x02\0\0\x90\x03\0\x01\x01" if is_first else b"\x20\x02\x01\0"
    started = time.monotonic()
    with ExitStack() as stack, selectors.DefaultSelector() as waiting:
        for number in range(SESSIONS):
            source = (f"127.0.{1 + is_first}.{1 + number // 5000}", 0)
            client = stack.enter_context(socket.create_connection(server.address, PATIENCE_SECONDS, source))
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            login = packet(0x10, field("MQTT") + b"\x04\0\0\0" + field(f"device-{number}"))
            client.sendall(login + is_first * packet(0x82, b"\0\x01" + field(f"devices/{number}/#") + b"\x01"))
            waiting.register(client, selectors.EVENT_READ, (client, bytearray()))
        while waiting.get_map():
            if time.monotonic() - started > PATIENCE_SECONDS:
                return None
            for key, _ in waiting.select(1):
                client, received = key.data
                received += (more := client.recv(64))
                if not more or not expected.startswith(received):
                    return None
                if received == expected:
                    waiting.unregister(client)
        return time.monotonic() - started


def measure_sessions(server: Server, figures: Figures) -> None:
    for title, is_first in (("are created", True), ("reconnect", False)):
        try:
            seconds = log_in_all(server, is_first)
        except OSError:
            seconds = None
        if seconds is None:
            return
        figures[f"{SESSIONS:,} persistent sessions {title}, s"].append(seconds)
        time.sleep(2)


def raise_file_limit() -> None:
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))


def measure(options: argparse.Namespace, folder: Path) -> bool:
    """Writes figures.json. Returns whether ringbolt completed every run."""
    raise_file_limit()
    folder = folder.resolve()
    figures: dict[str, Figures] = {system: defaultdict(list) for system in SYSTEMS}
    times = f"--warm-up {options.seconds * 400:.0f}ms --duration {options.seconds * 1000:.0f}ms"
    for number in range(options.rounds):
        for title, flags in WORKLOADS.items():
            for system in SYSTEMS[:: -1 if number % 2 else 1]:
                with serving(options, system, folder / system) as server:
                    report = generate(options, server, f"{flags} {times} --quiet --driver-cores {CORES[-1]}")
                figures[system][f"{title}: messages per second"] += number_in(report, r"delivered +([\d\s]+) msg/s")
                figures[system][f"{title}: CPU per message, ns"] += number_in(report, r"server +([\d\s]+) ns")
    for system in SYSTEMS:
        with serving(options, system, folder / system) as server:
            report = generate(options, server, f"crowd --dialect mqtt --clients {IDLE_CLIENTS} --hold 1s")
        figures[system]["resident bytes per idle connection"] += number_in(report, r"(\d+) bytes per client")
        with serving(options, system, folder / system) as server:
            measure_sessions(server, figures[system])
    note = f"Rounds: {options.rounds} of {options.seconds:g} s; the last three rows are one run."
    note += f" A dash is a run that failed or took more than {PATIENCE_SECONDS} s."
    (folder / "figures.json").write_text(json.dumps({"figures": figures, "notes": [note]}))
    counts = [sum(map(len, figures[system].values())) for system in SYSTEMS if system.startswith("ringbolt")]
    return bool(min(counts) == 2 * len(WORKLOADS) * options.rounds + 3)


def main() -> None:
    parser = argparse.ArgumentParser(description="Times new and resumed sessions on ringbolt and Mosquitto.")
    parser.add_argument("binaries", type=Path, help="the directory of ringbolt-server, which also gets the store")
    parser.add_argument("--rounds", type=int, default=3, help="runs per server (default: 3)")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    raise_file_limit()
    figures: dict[str, Figures] = {system: defaultdict(list) for system in ("Mosquitto", "ringbolt")}
    # A temporary directory may be in memory, where a sync costs nothing.
    with tempfile.TemporaryDirectory(dir=options.binaries.resolve()) as folder:
        for number in range(1, options.rounds + 1):
            for system, rows in figures.items():
                with serving(options, system, Path(folder) / system) as server:
                    measure_sessions(server, rows)
                if sum(map(len, rows.values())) < 2 * number:
                    sys.exit(f"{system} refused a session, or took more than {PATIENCE_SECONDS} s")
    for system, rows in figures.items():
        for title, runs in rows.items():
            print(f"{system:9} {title}: {statistics.median(runs):.2f} ({min(runs):.2f} to {max(runs):.2f})")


if __name__ == "__main__":
    main()
