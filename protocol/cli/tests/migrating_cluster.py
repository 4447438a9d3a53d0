"""Migrates streams with unacknowledged messages from a nats-server cluster.

Usage: migrating_cluster.py NATS_SERVER RINGBOLT TARGET
"""

import asyncio
import contextlib
import json
import os
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from typing import Any

import nats
from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.js.errors import NoStreamResponseError, ServiceUnavailableError

NATS_SERVER, COMMAND, TARGET = sys.argv[1:]
PATIENCE = 60
# No other test process uses this loopback address.
HOST = f"127.{os.getpid() >> 8 & 255}.{os.getpid() & 255}.251"
SOURCE = f"{HOST}:4222"


async def api(client: Client, subject: str, **body: object) -> Any:
    """Repeat the call until the cluster has the leaders for it."""
    async with asyncio.timeout(PATIENCE):
        while True:
            with contextlib.suppress(
                nats.errors.TimeoutError, nats.errors.NoRespondersError
            ):
                reply = await client.request(
                    f"$JS.API.{subject}", json.dumps(body).encode(), 2
                )
                if "error" not in json.loads(reply.data):
                    return json.loads(reply.data)
            await asyncio.sleep(0.1)


async def fetch(client: Client, stream: str, consumer: str, count: int) -> list[Msg]:
    subscription = await client.jetstream(timeout=PATIENCE).pull_subscribe_bind(
        consumer, stream
    )
    messages: list[Msg] = []
    async with asyncio.timeout(PATIENCE):
        while len(messages) < count:
            try:
                messages += await subscription.fetch(1, PATIENCE)
            except ServiceUnavailableError:
                # A new consumer's leader has not announced itself to this node yet.
                await asyncio.sleep(0.1)
    return messages


async def create(client: Client, stream: str, keys: str, **config: object) -> None:
    await api(
        client,
        f"STREAM.CREATE.{stream}",
        name=stream,
        subjects=[f"{stream}.*"],
        num_replicas=3,
        **config,
    )
    async with asyncio.timeout(PATIENCE):
        while keys:
            try:
                await client.jetstream(timeout=PATIENCE).publish(f"{stream}.{keys[0]}")
                keys = keys[1:]
            except NoStreamResponseError:
                # A new stream's leader has not announced itself to this node yet.
                await asyncio.sleep(0.1)


async def consume(
    client: Client, stream: str, name: str, count: int, skipped: int, **config: object
) -> Msg:
    """Take `count` messages, and acknowledge all but the one at index `skipped`, which is returned."""
    config |= {"durable_name": name, "ack_policy": "explicit", "ack_wait": 3600 * 10**9}
    await api(
        client, f"CONSUMER.CREATE.{stream}.{name}", stream_name=stream, config=config
    )
    messages = await fetch(client, stream, name, count)
    unacknowledged = messages.pop(skipped)
    for message in messages:
        await message.ack_sync(PATIENCE)
    await await_info(client, f"CONSUMER.INFO.{stream}.{name}", "num_ack_pending", 1)
    return unacknowledged


async def await_info(client: Client, subject: str, key: str, value: int) -> None:
    async with asyncio.timeout(PATIENCE):
        while True:
            info = await api(client, subject)
            if info.get("state", info)[key] == value:
                return
            await asyncio.sleep(0.02)


async def assert_backlog(
    client: Client, stream: str, consumer: str, expected: list[int]
) -> None:
    assert (await api(client, f"CONSUMER.INFO.{stream}.{consumer}"))[
        "num_pending"
    ] == len(expected)
    messages = await fetch(client, stream, consumer, len(expected))
    assert [message.metadata.sequence.stream for message in messages] == expected


def migrate(status: int, stream: str, *flags: str) -> tuple[str, Any]:
    """Return the error output and the stream's row."""
    command = [
        COMMAND,
        "migrate",
        "--json",
        SOURCE,
        TARGET,
        "--replicas",
        "1",
        "--stream",
        stream,
        *flags,
    ]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == status, done.stderr
    return done.stderr, json.loads(done.stdout or "null")


async def redeliveries_need_consent(source: Client, target: Client) -> None:
    # A memory stream loses its acks in all versions.
    await create(source, "ORDERS", "aaaaa", storage="memory")
    await consume(source, "ORDERS", "worker", 4, skipped=1)
    count = "consumer worker will deliver 3 messages again (1 unacknowledged, 2 acknowledged or skipped)"
    for flags in [[], ["--replace"]]:
        text, _ = migrate(1, "ORDERS", *flags)
        assert count in text and "3 messages will be delivered again" in text, text
        assert "--redeliver" in text and "--replace" not in text, text
    text, row = migrate(0, "ORDERS", "--redeliver")
    assert count in text and (row["redelivered"], row["copied"]) == (3, False), (
        text,
        row,
    )
    await assert_backlog(target, "ORDERS", "worker", [2, 3, 4, 5])
    # The flag accepts no other difference.
    assert "consumer worker may have been used" in migrate(1, "ORDERS", "--redeliver")[0]


async def finished_work_needs_no_consent(source: Client) -> None:
    await create(source, "JOBS", "aaaa", storage="memory", retention="workqueue")
    unacknowledged = await consume(source, "JOBS", "worker", 3, skipped=0)
    await await_info(source, "STREAM.INFO.JOBS", "messages", 2)
    assert "will deliver 1 message again" in migrate(1, "JOBS")[0]
    await unacknowledged.ack_sync(PATIENCE)
    await await_info(source, "STREAM.INFO.JOBS", "messages", 1)
    _, row = migrate(0, "JOBS")
    assert (row["redelivered"], row["moved"]) == (0, 0), row


async def superseded_values_stay_skipped(source: Client, target: Client) -> None:
    await create(source, "VALUES", "abcabc", storage="memory")
    lasts = {"deliver_policy": "last_per_subject", "filter_subject": "VALUES.*"}
    await consume(source, "VALUES", "worker", 3, skipped=1, **lasts)
    await source.jetstream(timeout=PATIENCE).publish("VALUES.c", b"")
    await (await fetch(source, "VALUES", "worker", 1))[0].ack_sync(PATIENCE)
    assert migrate(0, "VALUES", "--redeliver")[1]["redelivered"] == 3
    await assert_backlog(target, "VALUES", "worker", [5, 6, 7])


async def consumers_on_other_nodes_are_copied(source: Client, target: Client) -> None:
    await create(source, "FILES", "aaa")
    await consume(source, "FILES", "worker", 2, skipped=0, num_replicas=1)
    node = (await api(source, "CONSUMER.INFO.FILES.worker"))["cluster"]["leader"]
    while (await api(source, "STREAM.INFO.FILES"))["cluster"].get(
        "leader", node
    ) == node:
        await api(source, "STREAM.LEADER.STEPDOWN.FILES")
        await asyncio.sleep(0.5)
    assert "will deliver 2 messages again" in migrate(1, "FILES")[0]
    migrate(0, "FILES", "--redeliver")
    await assert_backlog(target, "FILES", "worker", [1, 2, 3])


async def lost_start_is_counted(source: Client, target: Client) -> None:
    await create(source, "LATEST", "aaa")
    config = {
        "durable_name": "idle",
        "ack_policy": "explicit",
        "deliver_policy": "last",
    }
    await api(
        source, "CONSUMER.CREATE.LATEST.idle", stream_name="LATEST", config=config
    )
    count = migrate(0, "LATEST", "--redeliver")[1]["redelivered"]
    # The consumer starts earlier if its node has yet to apply the last message.
    skipped = 3 - (await api(source, "CONSUMER.INFO.LATEST.idle"))["num_pending"]
    assert count <= skipped
    await assert_backlog(target, "LATEST", "idle", [1, 2, 3][skipped - count :])


@contextlib.contextmanager
def run_nodes(directory: str) -> Iterator[None]:
    routes = [f"nats://{HOST}:{6222 + node}" for node in range(3)]
    with contextlib.ExitStack() as stack:
        for node, route in enumerate(routes):
            start = [NATS_SERVER, "-a", HOST, "-p", str(4222 + node), "-n", f"n{node}"]
            start += ["-js", "-sd", f"{directory}/n{node}", "--cluster_name", "test"]
            start += ["--cluster", route, "--routes", ",".join(routes)]
            process = subprocess.Popen(start, stderr=subprocess.DEVNULL)
            stack.callback(stack.enter_context(process).kill)
        yield


async def has_three_peers(client: Client) -> bool:
    probe = api(client, "STREAM.CREATE.PROBE", name="PROBE", num_replicas=3)
    try:
        await asyncio.wait_for(probe, PATIENCE / 3)
    except TimeoutError:
        return False
    return True


@contextlib.asynccontextmanager
async def source_cluster() -> AsyncIterator[Client]:
    """Start three nodes that can all hold replicas, and yield a client.

    On a busy host, about one nats-server 2.10 process in a hundred sends no Raft messages, although its
    routes are up. The leader never counts that node as a peer, so such a cluster is replaced.
    """

    async def ignore(_: Exception) -> None:
        pass

    for attempt in range(5):
        with run_nodes(f"cluster{attempt}"):
            async with await nats.connect(
                SOURCE,
                error_cb=ignore,
                reconnect_time_wait=0.1,
                max_reconnect_attempts=600,
            ) as client:
                if await has_three_peers(client):
                    yield client
                    return
    raise AssertionError("nats-server formed no cluster of three peers")


async def scenario() -> None:
    async with source_cluster() as source:
        target = await nats.connect(TARGET)
        await redeliveries_need_consent(source, target)
        await finished_work_needs_no_consent(source)
        await superseded_values_stay_skipped(source, target)
        await consumers_on_other_nodes_are_copied(source, target)
        await lost_start_is_counted(source, target)


asyncio.run(scenario())
