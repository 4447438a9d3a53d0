#!/usr/bin/env python3
"""Request latency on a shared host: default settings, blocking clients and one CPU-bound process.

No process is pinned. Prints the medians of interleaved rounds as a Markdown table.
"""

import argparse
import multiprocessing
import os
import socket
import statistics
import subprocess
import time

WARMUP_SECONDS = 1.5
PAYLOAD = b"x" * 64


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])


def read_until(client: socket.socket, marker: bytes) -> None:
    received = b""
    while marker not in received:
        chunk = client.recv(4096)
        if not chunk:
            raise ConnectionError("the server closed the connection")
        received += chunk


def subscribe(port: int, subject: bytes) -> socket.socket:
    for _ in range(500):
        try:
            client = socket.create_connection(("127.0.0.1", port))
        except ConnectionRefusedError:
            time.sleep(0.02)
            continue
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        client.sendall(b'CONNECT {"verbose":false}\r\nSUB %s 1\r\nPING\r\n' % subject)
        read_until(client, b"PONG")
        return client
    raise ConnectionError("the server did not start")


def respond(client: socket.socket) -> None:
    while True:
        read_until(client, PAYLOAD)
        client.sendall(b"PUB inbox %d\r\n%s\r\n" % (len(PAYLOAD), PAYLOAD))


def spin() -> None:
    while True:
        pass


def measure(command: list[str], seconds: float) -> list[float]:
    """Returns p50, p99 and p99.9 in microseconds, and requests per second."""
    port = free_port()
    server = subprocess.Popen([*command, "-a", "127.0.0.1", "-p", str(port)], stderr=subprocess.DEVNULL)
    try:
        client = subscribe(port, b"inbox")
        multiprocessing.Process(target=respond, args=(subscribe(port, b"service"),)).start()
        multiprocessing.Process(target=spin).start()
        start, micros = time.perf_counter() + WARMUP_SECONDS, []
        while (sent := time.perf_counter()) < start + seconds:
            client.sendall(b"PUB service inbox %d\r\n%s\r\n" % (len(PAYLOAD), PAYLOAD))
            read_until(client, PAYLOAD)
            if sent >= start:
                micros.append((time.perf_counter() - sent) * 1e6)
    finally:
        for child in multiprocessing.active_children():
            child.kill()
            child.join()
        server.kill()
        server.wait()
    quantiles = statistics.quantiles(micros, n=1000)
    return [quantiles[499], quantiles[989], quantiles[998], len(micros) / seconds]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", default="target/dist/ringbolt-server")
    parser.add_argument("--nats-server", default=os.environ.get("RINGBOLT_NATS_SERVER", "nats-server"))
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=3)
    options = parser.parse_args()
    cores = ",".join(map(str, sorted(os.sched_getaffinity(0))))
    systems = {
        "nats-server": [options.nats_server],
        "ringbolt": [options.server, "nats"],
        "ringbolt, pins fixed by `--cores`": [options.server, "nats", "--cores", cores],
    }
    results: dict[str, list[list[float]]] = {name: [] for name in systems}
    for _ in range(options.rounds):
        for name, command in systems.items():
            results[name].append(measure(command, options.seconds))
    print("| Server | p50, µs | p99, µs | p99.9, µs | Requests/s |\n|---|---|---|---|---|")
    for name, rounds in results.items():
        medians = (f"{statistics.median(column):.0f}" for column in zip(*rounds, strict=True))
        print(f"| {name} | {' | '.join(medians)} |")


if __name__ == "__main__":
    main()
