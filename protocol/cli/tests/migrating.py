"""Fills a nats-server, migrates it, and checks the copy with nats-py.

Usage: migrating.py NATS_SERVER RINGBOLT TARGET [FLAG...]
"""

import asyncio
import json
import random
import re
import subprocess
import sys
from typing import Any

import nats
from nats.aio.client import Client

NATS_SERVER, COMMAND, TARGET, *FLAGS = sys.argv[1:]
PATIENCE = 60
BLOB = random.Random(1).randbytes(700_000)
STREAMS: dict[str, dict[str, Any]] = {
    "ORDERS": {"subjects": ["orders.*"], "first_seq": 1000},
    "JOBS": {"subjects": ["jobs.*"], "retention": "workqueue"},
    "EVENTS": {"subjects": ["events.*"], "retention": "interest", "compression": "s2"},
    "CACHE": {"subjects": ["cache.*"], "storage": "memory"},
    "PURGED": {"subjects": ["purged.*"]},
    "SEALED": {"subjects": ["sealed.*"]},
    "EMPTY": {},
    "INPUT": {"subjects": ["input.*"]},
    "DRAINED": {"retention": "workqueue", "sources": [{"name": "INPUT"}]},
    "FLUSHED": {
        "storage": "memory",
        "sources": [
            {"name": "INPUT", "filter_subject": "input.a"},
            {"name": "INPUT", "subject_transforms": [{"src": "input.c", "dest": "c"}]},
        ],
    },
    "FEED": {"retention": "interest"},
    "Z_FED": {"sources": [{"name": "FEED"}]},
    "Z_MIRROR": {"mirror": {"name": "ORDERS"}},
    "Z_SOURCE": {"sources": [{"name": "ORDERS"}]},
}


async def api(client: Client, subject: str, **body: object) -> Any:
    reply = json.loads((await client.request(f"$JS.API.{subject}", json.dumps(body).encode(), PATIENCE)).data)
    assert "error" not in reply or reply["error"]["err_code"] == 10037, (subject, reply)
    return reply


async def await_messages(client: Client, count: int, *streams: str) -> None:
    async with asyncio.timeout(PATIENCE):
        for stream in streams:
            while (await api(client, f"STREAM.INFO.{stream}"))["state"]["messages"] != count:
                await asyncio.sleep(0.02)


async def contents(client: Client, stream: str) -> list[Any]:
    messages = [{"seq": 0}]
    while True:
        reply = await api(client, f"STREAM.MSG.GET.{stream}", seq=messages[-1]["seq"] + 1, next_by_subj=">")
        if "error" in reply:
            return messages
        messages.append(reply["message"])


async def fill(client: Client) -> str:
    """Return the ack subject of a job that is left unacknowledged."""
    streams = client.jetstream(timeout=PATIENCE)
    for name, config in STREAMS.items():
        await api(client, f"STREAM.CREATE.{name}", name=name, **config)
    for name in ["JOBS", "EVENTS", "CACHE"]:
        await streams.add_consumer(name, durable_name="worker", ack_wait=3600)
    await streams.add_consumer("SEALED", durable_name="volatile", mem_storage=True)
    await streams.add_consumer("ORDERS", durable_name="worker", filter_subject="orders.1")
    for name in ["orders", "jobs", "events", "cache", "purged", "sealed"]:
        for number in range(20):
            headers = {"Nats-Msg-Id": str(number), "Note": "two  spaces"} if number % 2 else None
            await streams.publish(f"{name}.{number % 3}", BLOB[: 7 * number], headers=headers)
    await await_messages(client, 20, "Z_MIRROR", "Z_SOURCE")
    ahead = {"durable_name": "ahead", "deliver_policy": "by_start_sequence", "opt_start_seq": 2000}
    await api(client, "CONSUMER.CREATE.ORDERS.ahead", stream_name="ORDERS", config=ahead)
    await streams.delete_msg("ORDERS", 1005)
    await streams.purge_stream("PURGED")
    await api(client, "STREAM.UPDATE.SEALED", name="SEALED", sealed=True, **STREAMS["SEALED"])
    for name in ["ORDERS", "EVENTS", "CACHE", "JOBS"]:
        subscription = await streams.pull_subscribe_bind("worker", name)
        messages = [(await subscription.fetch(1, PATIENCE))[0] for _ in range(3)]
        for message in messages[:: 2 if name == "JOBS" else 1]:
            await message.ack_sync(PATIENCE)
    await await_messages(client, 18, "JOBS")
    await await_messages(client, 17, "EVENTS")
    bucket = await streams.create_key_value(bucket="settings", history=2)
    for key, value in [("gone", b"0"), ("colour", b"red"), ("colour", b"green"), ("colour", b"blue")]:
        await bucket.put(key, value)
    await bucket.delete("gone")
    await (await streams.create_object_store("files")).put("blob", BLOB)
    return messages[1].reply


async def take(client: Client, stream: str, count: int) -> list[int]:
    subscription = await client.jetstream(timeout=PATIENCE).pull_subscribe_bind("worker", stream)
    messages = [(await subscription.fetch(1, PATIENCE))[0] for _ in range(count)]
    for message in messages:
        await message.ack_sync(PATIENCE)
    return [message.metadata.sequence.stream for message in messages]


async def drain(client: Client) -> None:
    """Reach positions that the remaining messages do not show."""
    streams = client.jetstream(timeout=PATIENCE)
    for key in "abcabccc":
        await streams.publish(f"input.{key}", b"")
    lasts = {"deliver_policy": "last_per_subject", "filter_subject": "input.*"}
    config = {"durable_name": "worker", "ack_policy": "explicit", **lasts}
    await api(client, "CONSUMER.CREATE.INPUT.worker", stream_name="INPUT", config=config)
    assert await take(client, "INPUT", 1) == [4]
    for key in "aa":
        await streams.publish(f"input.{key}", b"")
    await streams.add_consumer("DRAINED", durable_name="worker", ack_wait=3600)
    await take(client, "DRAINED", 10)
    await await_messages(client, 8, "FLUSHED")
    await streams.purge_stream("FLUSHED")
    await await_messages(client, 0, "DRAINED")


def migrate(status: int, words: str, *arguments: str) -> dict[str, int]:
    """Return the streams that were copied, with the number of messages that have moved."""
    done = subprocess.run(
        [COMMAND, "migrate", "--json", *arguments], capture_output=True, text=True, check=False
    )
    assert done.returncode == status and words in done.stderr, done.stderr
    return {row["stream"]: row["moved"] for row in map(json.loads, done.stdout.splitlines()) if row["copied"]}


async def use(client: Client, unacknowledged: str) -> None:
    streams = client.jetstream(timeout=PATIENCE)
    assert (await streams.publish("orders.1", b"", headers={"Nats-Msg-Id": "19"})).duplicate
    assert (await streams.publish("purged.1", b"")).seq == 21
    assert (await streams.publish("orders.1", b"")).seq == 1021
    await await_messages(client, 22, "Z_MIRROR", "Z_SOURCE")
    assert await take(client, "INPUT", 4) == [5, 8, 9, 10]
    await streams.publish("input.c", b"new")
    for name in ["DRAINED", "FLUSHED"]:
        await await_messages(client, 1, name)
        assert [message["data"] for message in (await contents(client, name))[1:]] == ["bmV3"]
    await streams.publish("FEED", b"")
    await await_messages(client, 1, "Z_FED")
    await await_messages(client, 0, "FEED")
    await client.request(unacknowledged, b"-NAK", PATIENCE)
    for name, expected in [("ORDERS", 1010), ("EVENTS", 4), ("CACHE", 4), ("JOBS", 2), ("JOBS", 4)]:
        [message] = await (await streams.pull_subscribe_bind("worker", name)).fetch(1, PATIENCE)
        assert message.metadata.sequence.stream == expected, (name, message.metadata)
    entry = await (await streams.key_value("settings")).get("colour")
    assert (entry.value, entry.revision) == (b"blue", 4)
    assert (await (await streams.object_store("files")).get("blob")).data == BLOB


async def scenario(address: str) -> None:
    url, names = f"app:p%40ss@{address}", {*STREAMS, "KV_settings", "OBJ_files"}
    source = await nats.connect(address, user="app", password="p@ss")
    target, both = await nats.connect(TARGET), [url, TARGET, *FLAGS]
    unacknowledged = await fill(source)
    await drain(source)
    migrate(3, "authorization", address, TARGET)
    migrate(2, "must be a ringbolt server", TARGET, url, "--replace")
    migrate(5, "no stream", *both, "--stream", "TYPO")
    migrate(1, "missing", address, TARGET, "--verify-only", "--user", "app", "--password", "p@ss")

    # An interrupted run leaves complete streams and an unfinished one.
    assert migrate(0, "", *both, "--stream", "JOBS") == {"JOBS": 18}
    await api(target, "STREAM.RESTORE.ORDERS", config={"name": "ORDERS"})
    assert migrate(1, "clients may have deleted it", *both).keys() == {"ORDERS"}
    named = [f"--stream={name}" for name in names]
    assert migrate(0, "Streams verified: 16", *both, *named).keys() == names - {"JOBS", "ORDERS"}

    await source.jetstream(timeout=PATIENCE).publish("orders.0", b"late")
    await await_messages(source, 21, "Z_MIRROR", "Z_SOURCE")
    migrate(1, "message 1020 is only on the source", *both, "--stream", "ORDERS", "--quick", "--verify-only")
    assert migrate(0, "", *both, *named) == {"ORDERS": 1, "Z_MIRROR": 1, "Z_SOURCE": 1}
    for name in names:
        assert await contents(source, name) == await contents(target, name), name

    await use(target, unacknowledged)
    migrate(1, "consumer worker may have been used on the target", *both, "--stream", "CACHE")
    migrate(1, "messages of its own", *both, "--stream", "ORDERS", "--replace")
    await source.jetstream(timeout=PATIENCE).publish("orders.1", b"other")
    migrate(1, "1021 differs in its timestamp, payload", *both, "--stream", "ORDERS", "--replace")
    await await_messages(target, 21, "ORDERS")


start = [NATS_SERVER, "-a", "127.0.0.1", "-p", "-1", "-js", "-sd", "nats", "--user", "app", "--pass", "p@ss"]
with subprocess.Popen(start, stderr=subprocess.PIPE, text=True) as server:
    try:
        found = (re.search(r"client connections on (\S+)", line) for line in server.stderr or [])
        asyncio.run(scenario(next(filter(None, found))[1]))
    finally:
        server.kill()
