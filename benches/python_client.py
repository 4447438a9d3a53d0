"""Compares the message rates of the ringbolt package and nats-py, against one ringbolt server.

One process publishes on one connection and receives on another. It sends a window of messages, reads them
all, and compares each payload. Cases alternate in each round, and the table shows medians. The server and
this process are pinned to different cores. Build and install them first:

    cargo build --profile dist && pip install ./protocol/python nats-py
"""

import argparse
import asyncio
import json
import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median

import nats
import ringbolt
from nats.aio.msg import Msg
from ringbolt import aio

SUBJECT = "bench.data"
Windows = list[list[bytes]]


async def nats_py(address: str, windows: Windows) -> float:
    """Uses a callback, which is faster in nats-py than next_msg() or the iterator."""
    received: list[bytes] = []
    is_complete, size = asyncio.Event(), len(windows[0])

    async def receive(message: Msg) -> None:
        received.append(message.data)
        if len(received) == size:
            is_complete.set()

    async with await nats.connect(address) as sender, await nats.connect(address) as receiver:
        await receiver.subscribe(SUBJECT, cb=receive)
        # The first PING can overtake the buffered SUB.
        await receiver.flush()
        await receiver.flush()
        start = time.perf_counter()
        for window in windows:
            for data in window:
                await sender.publish(SUBJECT, data)
            await is_complete.wait()
            assert received == window
            is_complete.clear()
            received.clear()
        return time.perf_counter() - start


async def with_asyncio(address: str, windows: Windows, batched: bool = False) -> float:
    async with await aio.connect(address) as sender, await aio.connect(address) as receiver:
        subscription = await receiver.subscribe(SUBJECT)
        start = time.perf_counter()
        for window in windows:
            received: list[bytes] = []
            if batched:
                await sender.publish_batch(SUBJECT, window)
                while len(received) < len(window):
                    received += [message.data for message in await subscription.next_many()]
            else:
                for data in window:
                    await sender.publish(SUBJECT, data)
                received = [(await subscription.next()).data for _ in window]
            assert received == window
        return time.perf_counter() - start


def blocking(address: str, windows: Windows) -> float:
    with ringbolt.connect(address) as sender, ringbolt.connect(address) as receiver:
        subscription = receiver.subscribe(SUBJECT)
        start = time.perf_counter()
        for window in windows:
            for data in window:
                sender.publish(SUBJECT, data)
            received = [subscription.next().data for _ in window]
            assert received == window
        return time.perf_counter() - start


@contextmanager
def start_server(program: Path) -> Iterator[tuple[str, str, str]]:
    """Yields the NATS, native and shared-memory addresses."""
    cores = sorted(os.sched_getaffinity(0))
    with tempfile.TemporaryDirectory() as directory:
        ports = Path(directory, "ports")
        flags = [f"--{name}=127.0.0.1:0" for name in ("native", "nats", "admin")]
        flags += [f"--cores={cores[0]}", "--native-unix=socket", "--ports-file=ports", "--log=error"]
        with subprocess.Popen([program.resolve(), *flags], cwd=directory) as server:
            try:
                os.sched_setaffinity(0, cores[-1:])
                while server.poll() is None and not (ports.exists() and "}" in ports.read_text()):
                    time.sleep(0.01)
                addresses = json.loads(ports.read_text())
                with ringbolt.connect(shm := f"shm://{directory}/socket") as client:
                    assert client.server_info["transport"] == "shm"
                yield addresses["nats"], addresses["native"], shm
            finally:
                server.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--server", type=Path, default=Path("target/dist/ringbolt-server"))
    parser.add_argument("--messages", type=int, default=500_000, help="per case and round (%(default)s)")
    parser.add_argument("--window", type=int, default=2000, help="messages in flight (%(default)s)")
    parser.add_argument("--payload", type=int, default=64, help="bytes (%(default)s)")
    parser.add_argument("--rounds", type=int, default=5)
    flags = parser.parse_args()
    if min(flags.messages, flags.window, flags.payload, flags.rounds) < 1:
        parser.error("all numbers must be greater than 0")
    window = [os.urandom(flags.payload) for _ in range(min(flags.window, flags.messages))]
    windows = [window] * (flags.messages // len(window))

    with start_server(flags.server) as (nats_address, tcp, shm):
        cases: dict[str, Callable[[], float]] = {
            "nats-py": lambda: asyncio.run(nats_py(nats_address, windows)),
            "asyncio": lambda: asyncio.run(with_asyncio(tcp, windows)),
            "blocking": lambda: blocking(tcp, windows),
            "asyncio, batches": lambda: asyncio.run(with_asyncio(tcp, windows, batched=True)),
            "asyncio, batches, shared memory": lambda: asyncio.run(with_asyncio(shm, windows, batched=True)),
        }
        rounds = [{name: case() for name, case in cases.items()} for _ in range(flags.rounds)]

    print("| client | messages/s | ratio to nats-py (range) |\n|---|---:|---:|")
    for name in cases:
        rate = len(window) * len(windows) / median(times[name] for times in rounds)
        ratios = [times["nats-py"] / times[name] for times in rounds]
        print(f"| {name} | {rate:,.0f} | {median(ratios):.1f} ({min(ratios):.1f} to {max(ratios):.1f}) |")


if __name__ == "__main__":
    main()
