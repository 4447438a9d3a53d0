"""Wipes one node of a cluster that holds far more data than memory, and checks that it catches up.

Each of the three nodes runs in a memory cgroup of its own, and none may be killed for memory. Needs root.
"""

import argparse
import asyncio
import random
import shutil
import signal
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path

import cgroup
from loopback import NUMBERS, Node, eventually, workspace

# Each stream holds 1 MB.
MESSAGES, MESSAGE_BYTES = 50, 20_000
# The number of streams that are written or read at a time.
CONCURRENCY = 8
CATCH_UP_SECONDS = 600


def payload(stream: str, sequence: int) -> bytes:
    return random.Random(f"{stream} {sequence}").randbytes(MESSAGE_BYTES)


async def for_each(streams: list[str], step: Callable[[str], Awaitable[None]]) -> None:
    remaining = iter(streams)

    async def work() -> None:
        for stream in remaining:
            await step(stream)

    await asyncio.gather(*(work() for _ in range(CONCURRENCY)))


async def fill(node: Node, stream: str) -> None:
    async def publish(sequence: int) -> int:
        headers = {"Nats-Msg-Id": str(sequence)}
        return (await node.client.jetstream().publish(stream, payload(stream, sequence), headers=headers)).seq

    await node.create(stream, num_replicas=3, storage="file")
    for sequence in range(1, MESSAGES + 1):
        assert await eventually(publish, sequence) == sequence, (
            f"{stream} stored message {sequence} elsewhere"
        )
    await eventually(node.replicas, stream)


async def verify(node: Node, stream: str) -> None:
    """Only a leader answers gets, so the replica must lead while it is read."""

    async def read() -> list[bytes | None]:
        await node.lead(stream)
        streams = node.client.jetstream()
        last = (await streams.stream_info(stream)).state.last_seq
        messages = [(await streams.get_msg(stream, sequence + 1)).data for sequence in range(last)]
        assert (await node.replicas(stream))["leader"] == node.name
        return messages

    expected = [payload(stream, sequence + 1) for sequence in range(MESSAGES)]
    assert await eventually(read) == expected, f"{node.name} has other messages in {stream}"


@asynccontextmanager
async def phase(title: str, groups: dict[Node, cgroup.Cgroup]) -> AsyncIterator[None]:
    """Prints the time and each node's peak memory. Fails as soon as a node is killed for memory or exits."""
    started, peaks = time.monotonic(), dict.fromkeys(groups, 0)

    def sample() -> None:
        for node, group in groups.items():
            peaks[node] = max(peaks[node], group.anonymous_bytes())
            has_exited = node.process and node.process.poll() is not None
            assert not group.oom_kills(), f"{node.name} was killed for lack of memory"
            assert not has_exited, f"{node.name} has exited"

    async def watch() -> None:
        while True:
            sample()
            await asyncio.sleep(0.02)

    try:
        async with asyncio.TaskGroup() as tasks:
            watcher = tasks.create_task(watch())
            yield
            watcher.cancel()
        sample()
    finally:
        memory = ", ".join(f"{node.name} {peak / 2**20:.0f} MiB" for node, peak in peaks.items())
        print(f"{title}: {time.monotonic() - started:.1f} s; peak anonymous memory: {memory}", flush=True)


async def run(groups: dict[Node, cgroup.Cgroup], streams: list[str]) -> None:
    first, _, wiped = groups
    async with phase(f"filling {len(streams)} streams", groups):
        await asyncio.gather(*(node.start() for node in groups))
        await for_each(streams, lambda stream: fill(first, stream))
    await wiped.stop(signal.SIGKILL)
    wiped.process = None
    shutil.rmtree(wiped.name)
    async with phase(f"catching up {wiped.name}", groups):
        await wiped.start()
        await eventually(wiped.is_healthy, seconds=CATCH_UP_SECONDS)
        replicas = await wiped.metric("cluster_replicas")
        assert replicas >= len(streams), f"{wiped.name} is healthy with only {replicas:g} replicas"
    async with phase(f"reading the replicas of {wiped.name}", groups):
        await for_each(streams, lambda stream: verify(wiped, stream))
    for node in groups:
        await node.stop(signal.SIGTERM)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("server", type=Path, help="ringbolt-server")
    parser.add_argument("--streams", type=int, default=1000, help="streams of 1 MB; default: 1000")
    parser.add_argument("--memory", type=int, default=128, help="limit of each node in MiB; default: 128")
    parser.add_argument(
        "--directory",
        type=Path,
        help="for the stores, on a disk: files in tmpfs count as memory; default: the temporary directory",
    )
    options = parser.parse_args()
    if options.streams < 1 or options.memory < 1:
        parser.error("--streams and --memory must be positive")
    server = options.server.resolve(strict=True)
    with ExitStack() as cleanup:
        try:
            limits = [cleanup.enter_context(cgroup.limited(f"n{n}", options.memory << 20)) for n in NUMBERS]
        except OSError as error:
            raise SystemExit(f"catch-up: needs root and a memory cgroup: {error}") from error
        groups = {Node(server, n, wrapper=group.wrapper): group for n, group in zip(NUMBERS, limits)}
        with workspace(list(groups), "ringbolt-catch-up-", options.directory):
            asyncio.run(run(groups, [f"S{number}" for number in range(options.streams)]))
    print("PASS")


if __name__ == "__main__":
    main()
