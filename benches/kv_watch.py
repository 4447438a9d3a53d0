"""Prints the milliseconds from a step-down of a bucket's leader until nats-py's `watch` sees the next put.

Usage: kv_watch.py ADDRESS
"""

import asyncio
import json
import sys
import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

import nats

T = TypeVar("T")
PATIENCE = 60


async def retry(call: Callable[[], Awaitable[T | None]]) -> T:
    while True:
        try:
            if result := await call():
                return result
        except (nats.errors.Error, TimeoutError):
            pass
        await asyncio.sleep(0.01)


async def measure(address: str) -> float:
    async with await nats.connect(address) as client:
        streams, impatient = client.jetstream(timeout=1), client.jetstream(timeout=0.1)
        await retry(lambda: streams.create_key_value(bucket="W", replicas=3))
        bucket, writer = await streams.key_value("W"), await retry(lambda: impatient.key_value("W"))
        watcher = await bucket.watch("key")

        async def deliver(value: bytes) -> None:
            await retry(lambda: writer.put("key", value))
            async for entry in watcher:
                if entry and entry.value == value:
                    return

        async def leader_other_than(old: str | None) -> str | None:
            cluster = (await impatient.stream_info("KV_W")).cluster
            return cluster.leader if cluster and cluster.leader != old else None

        await deliver(b"before")
        old = await retry(lambda: leader_other_than(None))
        # A follower that has just joined cannot take over yet.
        await asyncio.sleep(0.5)
        started = time.monotonic()
        answer = json.loads((await client.request("$JS.API.STREAM.LEADER.STEPDOWN.KV_W", timeout=5)).data)
        if "error" in answer:
            sys.exit(f"the step-down failed: {answer['error']}")
        # The old leader could still deliver an earlier put.
        await retry(lambda: leader_other_than(old))
        await deliver(b"after")
        return 1000 * (time.monotonic() - started)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    try:
        print(asyncio.run(asyncio.wait_for(measure(sys.argv[1]), PATIENCE)))
    except TimeoutError:
        sys.exit(f"the watch did not see the put within {PATIENCE} s")
