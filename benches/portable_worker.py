"""Compares a worker of the portable wheel with one that makes the same requests in plain nats-py.

Each round queues tasks, and times one worker until the server has confirmed all results. Each result is then
read and compared. The server and this process are pinned to different cores. Build and install them first:

    cargo build --profile dist && pip install "$(python3 protocol/python/build_portable.py target)"
"""

import argparse
import asyncio
import json
import os
import subprocess
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median

import nats
from nats.aio.msg import Msg
from ringbolt import aio

WINDOW = 500
Case = Callable[[str, int, int], Awaitable[None]]


async def plain(address: str, count: int, slots: int) -> None:
    """Sends only the results: it neither extends nor retries."""
    done = asyncio.Event()

    async def answer(job: Msg) -> None:
        nonlocal count
        await client.request(job.reply, job.data, timeout=60, headers={"Ringbolt-Ack": "result"})
        count -= 1
        if count == 0:
            done.set()

    async def receive(job: Msg) -> None:
        running.create_task(answer(job))

    async with await nats.connect(address) as client, asyncio.TaskGroup() as running:
        await client.subscribe("$TASK.job.echo", f"task-echo;ack;durable;task=echo;slots={slots}", receive)
        await done.wait()


async def portable(address: str, count: int, slots: int) -> None:
    done = asyncio.Event()

    async def answer(job: aio.Job) -> bytes:
        nonlocal count
        count -= 1
        if count == 0:
            done.set()
        return job.data

    async with await aio.connect(address) as bus, await bus.tasks.work("echo", answer, concurrency=slots):
        await done.wait()


async def measure(case: Case, address: str, count: int, slots: int) -> tuple[float, float]:
    """Returns the elapsed time and the worker's CPU time."""
    windows = [
        [b"%064d" % number for number in range(count)[start : start + WINDOW]]
        for start in range(0, count, WINDOW)
    ]
    async with await aio.connect(address, request_timeout=60) as bus:
        queued = [
            await asyncio.gather(*(bus.tasks.submit("echo", data) for data in window)) for window in windows
        ]
        start, start_cpu = time.perf_counter(), time.process_time()
        await case(address, count, slots)
        times = time.perf_counter() - start, time.process_time() - start_cpu
        for window, tasks in zip(windows, queued, strict=True):
            assert await asyncio.gather(*(task.result(60) for task in tasks)) == window
    return times


@contextmanager
def start_server(program: Path, core: int) -> Iterator[str]:
    with tempfile.TemporaryDirectory() as directory:
        ports = Path(directory, "ports")
        flags = [f"--{name}=127.0.0.1:0" for name in ("native", "nats", "admin")]
        flags += [f"--cores={core}", "--streams-directory=data", "--ports-file=ports", "--log=error"]
        with subprocess.Popen([program.resolve(), *flags], cwd=directory) as server:
            try:
                while server.poll() is None and not (ports.exists() and "}" in ports.read_text()):
                    time.sleep(0.01)
                yield json.loads(ports.read_text())["nats"]
            finally:
                server.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--server", type=Path, default=Path("target/dist/ringbolt-server"))
    parser.add_argument("--tasks", type=int, default=20_000, help="per case and round (%(default)s)")
    parser.add_argument("--slots", type=int, default=256, help="jobs in flight (%(default)s)")
    parser.add_argument("--rounds", type=int, default=5)
    flags = parser.parse_args()
    if min(flags.tasks, flags.slots, flags.rounds) < 1:
        parser.error("all numbers must be greater than 0")

    cases: dict[str, Case] = {"nats-py": plain, "portable wheel": portable}
    cores = sorted(os.sched_getaffinity(0))
    with start_server(flags.server, cores[0]) as address:
        os.sched_setaffinity(0, cores[-1:])
        rounds = [
            {
                name: asyncio.run(measure(case, address, flags.tasks, flags.slots))
                for name, case in cases.items()
            }
            for _ in range(flags.rounds)
        ]

    print("| worker | tasks/s | CPU µs per task | ratio to nats-py (range) |\n|---|---:|---:|---:|")
    for name in cases:
        rate = flags.tasks / median(times[name][0] for times in rounds)
        cost = 1e6 * median(times[name][1] for times in rounds) / flags.tasks
        ratios = [times["nats-py"][0] / times[name][0] for times in rounds]
        spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
        print(f"| {name} | {rate:,.0f} | {cost:.0f} | {median(ratios):.2f} ({spread}) |")


if __name__ == "__main__":
    main()
