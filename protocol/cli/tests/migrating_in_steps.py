"""Migrates in several runs, between servers that it starts in the current directory.

Usage: migrating_in_steps.py NATS_SERVER RINGBOLT_SERVER RINGBOLT SCENARIO [MEGABYTES]
"""

import asyncio
import base64
import contextlib
import itertools
import json
import os
import random
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import nats
from nats.aio.client import Client

NATS_SERVER, SERVER, COMMAND, SCENARIO, *SIZE = sys.argv[1:]
RINGBOLT = [SERVER, "nats", "--shards", "1"]
PATIENCE = 120
# No other test process uses this loopback address.
HOST = f"127.{os.getpid() >> 8 & 255}.{os.getpid() & 255}.252"
SOURCE, TARGET = f"{HOST}:4222", f"{HOST}:4322"
STACK = contextlib.ExitStack()


def start(program: list[str], port: int, *flags: str, host: str = HOST) -> subprocess.Popen[bytes]:
    command = [*program, "-a", host, "-p", str(port), "-js", "-sd", f"store{port}", *flags]
    with Path(f"{port}.log").open("ab") as log:
        process = STACK.enter_context(subprocess.Popen(command, stderr=log))
    STACK.callback(process.kill)
    return process


async def connect(address: str) -> Client:
    async def ignore(_: Exception) -> None:
        pass

    return await nats.connect(address, error_cb=ignore, reconnect_time_wait=0.1, max_reconnect_attempts=1200)


async def call(client: Client, subject: str, **body: object) -> Any:
    return json.loads((await client.request(f"$JS.API.{subject}", json.dumps(body).encode(), PATIENCE)).data)


async def api(client: Client, subject: str, **body: object) -> Any:
    """Repeat the call until the servers are ready for it."""
    reply = None
    deadline = time.monotonic() + PATIENCE
    while time.monotonic() < deadline:
        with contextlib.suppress(nats.errors.TimeoutError, nats.errors.NoRespondersError):
            reply = await client.request(f"$JS.API.{subject}", json.dumps(body).encode(), 5)
            if "error" not in json.loads(reply.data):
                return json.loads(reply.data)
        await asyncio.sleep(0.1)
    raise AssertionError((subject, reply))


async def create(client: Client, name: str, **config: object) -> None:
    await api(client, f"STREAM.CREATE.{name}", name=name, **config)


async def define(client: Client, stream: str, name: str) -> None:
    config = {"durable_name": name, "ack_policy": "explicit", "ack_wait": 3600 * 10**9}
    await api(client, f"CONSUMER.CREATE.{stream}.{name}", stream_name=stream, config=config)


async def state(client: Client, stream: str) -> Any:
    return (await api(client, f"STREAM.INFO.{stream}"))["state"]


async def await_state(client: Client, stream: str, key: str, value: int) -> None:
    async with asyncio.timeout(PATIENCE):
        while (await state(client, stream))[key] != value:
            await asyncio.sleep(0.02)


async def publish(client: Client, *subjects: str) -> None:
    for subject in subjects:
        await client.jetstream(timeout=PATIENCE).publish(subject, subject.encode())


async def take(client: Client, stream: str, count: int, name: str = "worker") -> list[int]:
    subscription = await client.jetstream(timeout=PATIENCE).pull_subscribe_bind(name, stream)
    messages = [(await subscription.fetch(1, PATIENCE))[0] for _ in range(count)]
    for message in messages:
        await message.ack_sync(PATIENCE)
    return [message.metadata.sequence.stream for message in messages]


async def contents(client: Client, stream: str) -> list[Any]:
    messages = [{"seq": 0}]
    while True:
        reply = await call(client, f"STREAM.MSG.GET.{stream}", seq=messages[-1]["seq"] + 1, next_by_subj=">")
        if "error" in reply:
            assert reply["error"]["err_code"] == 10037, reply
            return messages
        messages.append(reply["message"])


async def migrate(*flags: str, status: int = 0, words: str = "", urls: tuple[str, ...] = ()) -> Any:
    """Return the rows by stream."""
    command = [COMMAND, "migrate", "--json", "--timeout=60s", *(urls or (SOURCE, TARGET)), *flags]
    done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, check=False)
    assert done.returncode == status and words in done.stderr, (flags, done.stderr)
    return {row["stream"]: row for row in map(json.loads, done.stdout.splitlines())}


def column(rows: Any, name: str) -> dict[str, int]:
    return {stream: row[name] for stream, row in rows.items() if row[name]}


async def changes() -> None:
    start([NATS_SERVER], 4222)
    server = start(RINGBOLT, 4322)
    source, target = await connect(SOURCE), await connect(TARGET)
    await create(source, "LOG", subjects=["log.*"], max_age=3600 * 10**9)
    await create(source, "JOBS", subjects=["jobs"], retention="workqueue")
    await create(source, "SPARSE", subjects=["sparse.*"], max_msgs_per_subject=1)
    await create(source, "COPY", sources=[{"name": "LOG"}])
    await create(source, "MIRROR", mirror={"name": "LOG"})
    await create(source, "GONE")
    for stream, name in [("LOG", "worker"), ("LOG", "retired"), ("JOBS", "worker")]:
        await define(source, stream, name)
    bucket = await source.jetstream(timeout=PATIENCE).create_key_value(bucket="keys", history=2)
    for key in ["kept", "changed", "deleted", "purged"]:
        await bucket.put(key, b"1")
    await publish(source, *["log.a", "log.b"] * 20, *["jobs"] * 5, "sparse.kept", "sparse.hot")
    for name in ["COPY", "MIRROR"]:
        await await_state(source, name, "last_seq", 40)
    await take(source, "LOG", 2)
    moved = {"LOG": 40, "COPY": 40, "MIRROR": 40, "JOBS": 5, "SPARSE": 2, "KV_keys": 4}
    rows = await migrate("--catch-up", words="Behind by 0 messages")
    assert column(rows, "moved") == column(rows, "compared") == moved, rows
    assert b"being restored" in (await target.request("log.a", b"", PATIENCE)).data
    assert not column(await migrate("--catch-up"), "moved")

    server.kill()
    server.wait()
    start(RINGBOLT, 4322)
    await publish(source, "log.a", "jobs", "jobs", *["sparse.hot"] * 600)
    for name in ["COPY", "MIRROR"]:
        await await_state(source, name, "last_seq", 41)
    await migrate("--verify-only", "--stream", "JOBS", status=1, words="2 messages behind")
    await api(source, "STREAM.MSG.DELETE.LOG", seq=21)
    await api(source, "STREAM.PURGE.LOG", filter="log.b")
    await api(source, "STREAM.PURGE.LOG", seq=4)
    await api(source, "STREAM.PURGE.COPY")
    await api(source, "CONSUMER.DELETE.LOG.retired")
    await define(source, "LOG", "hired")
    assert await take(source, "LOG", 1) == [5]
    await take(source, "JOBS", 3)
    await await_state(source, "JOBS", "messages", 4)
    for value in [b"2", b"3"]:
        await bucket.put("changed", value)
    await bucket.delete("deleted")
    await bucket.purge("purged")
    await api(source, "STREAM.DELETE.GONE")
    await api(source, "STREAM.UPDATE.JOBS", name="JOBS", subjects=["jobs", "chores"], retention="workqueue")
    await api(target, "INFO")
    rows = await migrate("--catch-up", status=1, words="GONE: the source no longer has this stream")
    assert column(rows, "moved") == {"LOG": 1, "MIRROR": 1, "JOBS": 2, "SPARSE": 1, "KV_keys": 4}, rows
    rows = await migrate("--replace", words="Streams verified: 6")
    assert not column(rows, "moved") and rows["LOG"]["compared"] == rows["MIRROR"]["compared"] == 1, rows

    # A finished copy is continued too.
    await publish(source, "log.c")
    for name in ["COPY", "MIRROR"]:
        await await_state(source, name, "last_seq", 42)
    await api(source, "STREAM.MSG.DELETE.LOG", seq=9)
    assert await take(source, "LOG", 1) == [7]
    await migrate(status=1, words="not verified: COPY, MIRROR, LOG")
    rows = await migrate("--stream=COPY", "--stream=MIRROR", "--stream=LOG")
    assert column(rows, "moved") == {"LOG": 1, "COPY": 1, "MIRROR": 1}
    assert (await migrate("--verify-only"))["MIRROR"]["compared"] == 42
    assert sorted((await api(target, "STREAM.NAMES"))["streams"]) == sorted(moved)
    for name in moved:
        assert await contents(source, name) == await contents(target, name), name
    assert sorted((await api(target, "CONSUMER.NAMES.LOG"))["consumers"]) == ["hired", "worker"]
    assert [await take(target, "LOG", 1, name) for name in ["worker", "hired"]] == [[11], [5]]
    await publish(target, "chores", "log.d")
    assert await take(target, "JOBS", 5) == [4, 5, 6, 7, 8]
    for name in ["COPY", "MIRROR"]:
        await await_state(target, name, "last_seq", 43)
        assert (await contents(target, name))[-1]["subject"] == "log.d"
    # An application may create its stream again with the same settings.
    log = {"name": "LOG", "subjects": ["log.*"], "max_age": 3600 * 10**9}
    assert "error" not in await call(target, "STREAM.CREATE.LOG", **log)

    start([NATS_SERVER], 4422)
    empty, urls = await connect(f"{HOST}:4422"), (TARGET, f"{HOST}:4422")
    if empty.connected_server_version.minor < 15:
        await migrate("--back", urls=urls, status=2, words="2.15 or later")
        return
    await migrate("--back", "--stream=LOG", urls=(TARGET, SOURCE), status=1, words="delete the target's")
    await migrate("--back", urls=urls, words="Streams verified: 6")
    assert await take(empty, "LOG", 1) == [13]
    await publish(empty, "log.e")
    for name in ["LOG", "COPY", "MIRROR"]:
        await await_state(empty, name, "last_seq", 44)
        assert (await contents(empty, name))[:-1] == await contents(target, name)


async def refusals() -> None:
    start([NATS_SERVER], 4222)
    start(RINGBOLT, 4322)
    source, target = await connect(SOURCE), await connect(TARGET)
    for name in ["AGAIN", "WRITTEN", "WORKED", "TRIMMED", "FOREIGN"]:
        await create(source, name, retention="workqueue")
        await define(source, name, "worker")
        await publish(source, name, name)

    # The new stream has more messages, and none at a sequence of the copy.
    await migrate("--catch-up", "--stream", "AGAIN")
    await api(source, "STREAM.DELETE.AGAIN")
    await create(source, "AGAIN")
    await publish(source, *["AGAIN"] * 3)
    await api(source, "STREAM.PURGE.AGAIN", keep=1)
    await migrate("--stream", "AGAIN", status=1, words="not the one that was copied")
    await migrate("--stream", "AGAIN", "--replace")

    await create(target, "FOREIGN", retention="workqueue")
    await publish(target, "FOREIGN")
    await migrate("--catch-up", status=1, words="clients may have used it")
    await migrate("--replace", "--stream=FOREIGN", status=1, words="FOREIGN: target: it has messages of its own")
    await migrate("--stream=WRITTEN", "--stream=WORKED", "--stream=TRIMMED")
    await publish(target, "WRITTEN")
    await take(target, "WORKED", 1)
    await api(target, "STREAM.MSG.DELETE.TRIMMED", seq=2)
    await publish(source, "WRITTEN", "WRITTEN", "WORKED", "TRIMMED")
    await await_state(target, "WORKED", "messages", 1)
    for name in ["WRITTEN", "WORKED"]:
        before = await contents(target, name)
        await migrate("--stream", name, status=1, words="cannot catch up")
        assert await contents(target, name) == before
    await migrate("--stream", "TRIMMED", status=1, words="the copy has lost messages")
    assert (await state(target, "TRIMMED"))["last_seq"] == 2
    await migrate("--stream", "WORKED", "--replace", status=1, words="consumer worker may have been used")
    assert (await state(target, "WORKED"))["messages"] == 1
    await migrate("--stream", "TRIMMED", "--replace")
    assert await contents(source, "TRIMMED") == await contents(target, "TRIMMED")

    # The server itself lets no restore into a stream that is in use.
    for name in ["WRITTEN", "FOREIGN"]:
        config = {"name": name, "retention": "workqueue"}
        staged = {"step": "resume", "origin": 1, "verified": 0}
        reply = await call(target, f"STREAM.RESTORE.{name}", config=config, staged=staged)
        assert "cannot resume" in reply["error"]["description"], reply
        await publish(target, name)

    # The right to restore is not enough to change a finished copy.
    config = {"name": "AGAIN"}
    assert "cannot resume" in str(await call(target, "STREAM.RESTORE.AGAIN", config=config, staged=staged))
    await api(target, "STREAM.UPDATE.AGAIN", name="AGAIN", metadata={"ringbolt.resumable": "true"})

    # A failed transfer keeps what earlier ones have stored.
    chunks = (await api(target, "STREAM.RESTORE.AGAIN", config=config, staged=staged))["deliver_subject"]
    await target.request(chunks, b"this is not a snapshot", PATIENCE)
    assert b"restore failed" in (await target.request(chunks, b"", PATIENCE)).data
    await define(source, "AGAIN", "worker")
    assert not column(await migrate("--stream", "AGAIN"), "moved")

    # Only a snapshot says which of the delivered messages are acknowledged.
    await publish(source, "AGAIN")
    await (await source.jetstream().pull_subscribe_bind("worker", "AGAIN")).fetch(1, PATIENCE)
    await take(source, "AGAIN", 1)
    await migrate("--stream", "AGAIN", status=1, words="2 messages will be delivered again")
    assert (await migrate("--stream", "AGAIN", "--replace"))["AGAIN"]["redelivered"] == 0


async def start_both(*flags: str) -> tuple[Client, Client]:
    start([NATS_SERVER], 4222)
    start(RINGBOLT, 4322, *flags)
    return await connect(SOURCE), await connect(TARGET)


async def switched() -> None:
    """A run after the switch leaves the copy open and unchanged."""
    source, target = await start_both()
    names = ["LATE", "RETIRED", "WATCHED", "EDITED"]
    for name in names:
        await create(source, name)
        await define(source, name, "worker")
        await publish(source, name)
    await migrate()
    await publish(source, *names)
    await take(target, "RETIRED", 1)
    await api(target, "CONSUMER.DELETE.RETIRED.worker")
    await target.jetstream(timeout=PATIENCE).subscribe("WATCHED", ordered_consumer=True)
    await api(target, "STREAM.UPDATE.EDITED", name="EDITED", max_msgs_per_subject=7)
    await migrate("--catch-up", "--stream=LATE", status=1, words="is open")
    for name in names[1:]:
        await migrate("--stream", name, status=1, words="cannot catch up")
    assert [(await state(target, name))["last_seq"] for name in names] == [1] * 4
    await publish(target, *names)


async def drained() -> None:
    """Jobs that were worked after the switch do not return, and neither does a deleted stream."""
    source, target = await start_both()
    await create(source, "JOBS", retention="workqueue")
    await create(source, "DELETED")
    await define(source, "JOBS", "worker")
    await publish(source, "JOBS")
    await migrate()
    await publish(target, "JOBS")
    await take(target, "JOBS", 2)
    await await_state(target, "JOBS", "messages", 0)
    await api(target, "STREAM.DELETE.DELETED")
    await migrate("--replace", "--stream=JOBS", status=1, words="messages of its own")
    for flags in [(), ("--replace",)]:
        await migrate(*flags, status=1, words="not verified: DELETED, JOBS")
    assert (await api(target, "STREAM.NAMES"))["streams"] == ["JOBS"]
    assert (await state(target, "JOBS"))["messages"] == 0


async def only_read() -> None:
    """A run over all streams undoes nothing, although no client has written since the switch."""
    source, target = await start_both()
    names = ["LATE", "READ", "TRIMMED"]
    for name in [*names, "DELETED"]:
        await create(source, name)
        await define(source, name, "worker")
        await publish(source, name, name)
    await migrate()
    await publish(source, "LATE", "TRIMMED")
    await take(target, "READ", 1)
    await api(target, "STREAM.PURGE.TRIMMED")
    await api(target, "STREAM.DELETE.DELETED")
    for flags in [(), ("--replace",), ("--catch-up",)]:
        await migrate(*flags, status=1, words="DELETED, LATE, READ, TRIMMED")
        assert sorted((await api(target, "STREAM.NAMES"))["streams"]) == names
        assert [(await state(target, name))["last_seq"] for name in names] == [2] * 3
    assert await take(target, "READ", 1) == [2]
    assert column(await migrate("--stream=LATE", "--stream=DELETED"), "moved") == {"LATE": 1, "DELETED": 2}


async def lost_source() -> None:
    """The copies open with their settings and consumers, also if the loss has interrupted a run."""
    old = start([NATS_SERVER], 4222)
    start(RINGBOLT, 4322)
    source, target = await connect(SOURCE), await connect(TARGET)
    await create(source, "LOG", max_msgs_per_subject=9, allow_msg_ttl=True, subject_delete_marker_ttl=10**10)
    await create(source, "MIRROR", mirror={"name": "LOG"})
    await create(source, "COPY", sources=[{"name": "LOG"}])
    for name in ["BULK", "ORPHAN"]:
        await create(source, name, retention="interest")
    for name in ["BULK", "ORPHAN", "LOG"]:
        await define(source, name, "worker")
        await publish(source, name, name)
        await take(source, name, 1)
    await migrate("--catch-up")
    await migrate("--source-lost", status=1, words="the source still has")

    # The copiers get ahead of their origin.
    await publish(source, "LOG")
    for name in ["COPY", "MIRROR"]:
        await await_state(source, name, "last_seq", 3)
    await migrate("--catch-up", "--stream=COPY", "--stream=MIRROR")
    # A transfer that fails on the target leaves no consumers.
    config, staged = {"name": "ORPHAN", "retention": "interest"}, {"step": "resume", "origin": 1, "verified": 0}
    chunks = (await api(target, "STREAM.RESTORE.ORPHAN", config=config, staged=staged))["deliver_subject"]
    for chunk in [b"this is not a snapshot", b""]:
        await target.request(chunks, chunk, PATIENCE)
    # The run has moved one portion when the source is lost.
    for _ in range(80):
        await source.jetstream(timeout=PATIENCE).publish("BULK", bytes(1_000_000))
    command = [COMMAND, "migrate", SOURCE, TARGET, "--catch-up", "--quick", "--timeout=10s", "--stream=BULK"]
    run = await asyncio.create_subprocess_exec(*command, stderr=subprocess.PIPE)
    await run.stderr.readuntil(b"copied up to sequence")
    old.kill()
    await run.communicate()
    assert run.returncode != 0

    start([NATS_SERVER], 4422, "--auth", "secret")
    await (await connect(f"nats://secret@{HOST}:4422")).close()
    await migrate("--source-lost", urls=(f"{HOST}:4422", TARGET), status=3, words="authorization")
    await migrate("--source-lost", "--stream=LOG", status=2, words="COPY copies LOG")
    rows = await migrate("--source-lost", words="ORPHAN: it has lost its consumers")
    assert rows["BULK"]["missing"] == 82 - (await state(target, "BULK"))["last_seq"], rows
    assert [await take(target, name, 1) for name in ["BULK", "LOG"]] == [[2], [2]]
    assert (await state(target, "ORPHAN"))["messages"] == 1
    config = (await api(target, "STREAM.INFO.LOG"))["config"]
    assert (config["max_msgs_per_subject"], config["subject_delete_marker_ttl"]) == (9, 10**10), config
    await publish(target, "LOG")
    for name in ["COPY", "MIRROR"]:
        await await_state(target, name, "last_seq", 4)
        assert (await contents(target, name))[-1]["time"] >= (await contents(target, "LOG"))[-1]["time"]
    await migrate("--source-lost", status=5, words="no closed copies")


async def verification() -> None:
    """Equal messages are not enough."""
    source, _ = await start_both()
    for name in ["DROPPED", "FILTERED", "LIMITED"]:
        await create(source, name)
        await define(source, name, "worker")
    await migrate()
    await api(source, "CONSUMER.DELETE.DROPPED.worker")
    config = {"durable_name": "worker", "ack_policy": "explicit", "ack_wait": 10**9}
    await api(source, "CONSUMER.CREATE.FILTERED.worker", stream_name="FILTERED", config=config)
    await api(source, "STREAM.UPDATE.LIMITED", name="LIMITED", max_msgs_per_subject=7)
    await migrate(status=1, words="not verified: DROPPED, FILTERED, LIMITED")
    await migrate("--replace", "--stream=DROPPED", "--stream=FILTERED", "--stream=LIMITED")


async def full_store() -> None:
    """The copy has room for the source's messages only once it has lost the same ones."""
    Path("small.conf").write_text("jetstream { max_file_store: 1MB }")
    source, target = await start_both("-c", "small.conf")
    await create(source, "BIG")
    for _ in range(3):
        await api(source, "STREAM.PURGE.BIG")
        for _ in range(10):
            await source.jetstream(timeout=PATIENCE).publish("BIG", bytes(100_000))
        await migrate("--catch-up")
    assert await contents(source, "BIG") == await contents(target, "BIG")


async def expiry() -> None:
    """The messages that expire during a run hide no deletion."""
    source, target = await start_both()
    await create(source, "AGED", max_age=60 * 10**9)
    began = time.monotonic()
    while time.monotonic() < began + 4:
        await publish(source, "AGED")
        await asyncio.sleep(0.002)
    await migrate("--catch-up")
    deleted = (await state(source, "AGED"))["last_seq"] - 1
    await api(source, "STREAM.MSG.DELETE.AGED", seq=deleted)
    await api(source, "STREAM.UPDATE.AGED", name="AGED", max_age=int((time.monotonic() - began) * 10**9))
    await migrate("--catch-up")
    assert "error" in await call(target, "STREAM.MSG.GET.AGED", seq=deleted)


MARKED = {"allow_msg_ttl": True, "subject_delete_marker_ttl": 3600 * 10**9, "max_msgs_per_subject": 1}


async def marked_subjects(client: Client, stream: str) -> list[str]:
    """Wait until all messages with a payload have expired, and return the subjects of the markers."""
    async with asyncio.timeout(PATIENCE):
        while True:
            messages = [one for one in (await contents(client, stream))[1:] if "hdrs" in one]
            if all(b"Nats-Marker-Reason: MaxAge" in base64.b64decode(one["hdrs"]) for one in messages):
                return sorted(one["subject"] for one in messages)
            await asyncio.sleep(0.5)


async def markers_without_source() -> None:
    old = start([NATS_SERVER], 4222)
    start(RINGBOLT, 4322)
    source, target = await connect(SOURCE), await connect(TARGET)
    await create(source, "TIMED", **MARKED)
    await create(source, "AGED", max_age=8 * 10**9, allow_msg_ttl=True, subject_delete_marker_ttl=8 * 10**9)
    for name, headers in [("TIMED", {"Nats-TTL": "8s"}), ("AGED", {"Note": "none"})]:
        await define(source, name, "worker")
        await source.jetstream(timeout=PATIENCE).publish(name, b"value", headers=headers)
        await take(source, name, 1)
    assert column(await migrate("--catch-up"), "moved") == {"TIMED": 1, "AGED": 1}
    old.kill()
    await asyncio.sleep(8)
    await migrate("--source-lost")
    for name in ["AGED", "TIMED"]:
        assert await marked_subjects(target, name) == [name]
        assert await take(target, name, 1) == [2]


async def markers() -> None:
    """Messages expire all through the last run: copied ones, new ones, and those of a snapshot."""
    source, target = await start_both()
    streams, subjects = source.jetstream(timeout=PATIENCE), {"COPIED": [], "NEW": [], "WHOLE": []}
    for name in subjects:
        await create(source, name, subjects=[f"{name}.*"], **MARKED)
        await publish(source, f"{name}.kept")

    async def fill(name: str, until: float) -> None:
        while time.monotonic() < until:
            for seconds in range(3, 9):
                subjects[name].append(f"{name}.{len(subjects[name])}")
                await streams.publish(subjects[name][-1], b"value", headers={"Nats-TTL": f"{seconds}s"})
            await asyncio.sleep(0.02)

    await fill("COPIED", time.monotonic() + 1)
    await migrate("--catch-up", "--stream=COPIED", "--stream=NEW")
    await asyncio.gather(*(fill(name, time.monotonic() + 1) for name in ["NEW", "WHOLE"]))
    await asyncio.sleep(2)
    await migrate()
    lost = {name: set(own) - set(await marked_subjects(target, name)) for name, own in subjects.items()}
    assert not any(lost.values()), lost


async def permissions() -> None:
    denied = {
        "all": 'publish: { deny: "$JS.API.>" }',
        "deaf": 'subscribe: { deny: "_INBOX.>" }',
        "snapshots": 'subscribe: { allow: "_INBOX.*.*" }',
        "one": 'publish: { deny: ["$JS.API.STREAM.MSG.GET.A", "$JS.SNAPSHOT.RESTORE.A.*"] }',
    }
    users = [f"{{ user: {name}, password: p, permissions: {{ {rule} }} }}" for name, rule in denied.items()]
    users.append("{ user: app, password: p }")
    Path("users.conf").write_text(f"no_auth_user: app\nauthorization {{ users: [{', '.join(users)}] }}")
    start([NATS_SERVER], 4222, "-c", "users.conf")
    start(RINGBOLT, 4322, "-c", "users.conf")
    source, _ = await connect(SOURCE), await connect(TARGET)
    for name in "AB":
        await create(source, name)
        await publish(source, name)

    async def refused(role: str, user: str, *flags: str) -> Any:
        urls = (f"{user}:p@{SOURCE}", TARGET) if role == "source" else (SOURCE, f"{user}:p@{TARGET}")
        # A timeout has the status 4.
        return await migrate(*flags, urls=urls, status=1, words=f"{role}: Permissions Violation")

    await refused("source", "snapshots")
    for role in ["source", "target"]:
        for user in ["all", "deaf"]:
            await refused(role, user)
        assert list(await refused(role, "one", "--catch-up")) == ["B"]
    # A source that refuses a request is not lost.
    await refused("source", "all", "--source-lost")
    await migrate(words="Streams verified: 2")


async def redeliveries() -> None:
    source, _ = await start_both()
    for name in ["DONE", "HELD"]:
        await create(source, name)
        await define(source, name, "worker")
        await publish(source, name, name)
    await (await source.jetstream().pull_subscribe_bind("worker", "HELD")).fetch(1, PATIENCE)
    await take(source, "HELD", 1)
    await migrate("--catch-up")
    rows = await migrate(status=1, words="not verified: HELD")
    assert {name: row["redelivered"] for name, row in rows.items()} == {"DONE": 0, "HELD": 2}, rows


async def new_limit() -> None:
    """The copy's earlier consumers block no limit that the source's present ones obey."""
    source, _ = await start_both()
    await create(source, "S")
    await define(source, "S", "worker")
    await migrate("--catch-up")
    await api(source, "CONSUMER.DELETE.S.worker")
    await api(source, "STREAM.UPDATE.S", name="S", consumer_limits={"max_ack_pending": 5})
    await migrate()


async def stale_chunk() -> None:
    source, target = await start_both()
    await create(source, "S")
    await define(source, "S", "worker")
    await migrate("--catch-up")
    await target.publish("$JS.SNAPSHOT.RESTORE.S.earlier", b"late")
    for _ in range(20):
        assert (await state(target, "S"))["consumer_count"] == 1
        await asyncio.sleep(0.01)


async def tls() -> None:
    def secure(name: str) -> list[str]:
        subprocess.run([SERVER, "dev-certs", name], check=True, capture_output=True)
        files = f'cert_file: "{name}/server.pem", key_file: "{name}/server-key.pem", ca_file: "{name}/ca.pem"'
        Path(f"{name}.conf").write_text(f"tls {{ {files}, verify: true, timeout: 60 }}")
        return ["-c", f"{name}.conf", "--ports_file_dir", name]

    def client(name: str, prefix: str = "--") -> list[str]:
        files = {"ca": "ca.pem", "cert": "client.pem", "key": "client-key.pem"}
        return [f"{prefix}{flag}={name}/{file}" for flag, file in files.items()]

    async def address(name: str) -> str:
        async with asyncio.timeout(PATIENCE):
            while True:
                with contextlib.suppress(StopIteration, ValueError):
                    return str(json.loads(next(Path(name).glob("*.ports")).read_text())["nats"][0])
                await asyncio.sleep(0.05)

    # The certificates are for 127.0.0.1, so the system chooses these ports.
    start([NATS_SERVER], 4222)
    start([NATS_SERVER], -1, *secure("old"), "-sd", "store-old", host="127.0.0.1")
    start(RINGBOLT, -1, *secure("new"), host="127.0.0.1")
    await create(await connect(SOURCE), "S")
    old, new = [(await address(name)).replace("nats://", "tls://") for name in ["old", "new"]]
    assert "S" in await migrate(*client("new"), urls=(f"nats://{SOURCE}", new))
    # Only the two schemes together allow a plain connection.
    for urls in [(SOURCE, new), (f"nats://{SOURCE}", new.replace("tls://", "nats://"))]:
        await migrate(*client("new"), urls=urls, status=3, words="source")
    await migrate(*client("new"), urls=(old, new), status=3, words="source")
    await migrate(*client("new"), *client("old", "--source-"), urls=(old, new), status=5, words="no streams")


class Load:
    """Publishers and workers, which remember what the servers have confirmed."""

    def __init__(self) -> None:
        self.is_running = False
        self.published: dict[str, set[bytes]] = {"ORDERS": set(), "JOBS": set()}
        self.worked: dict[str, Counter[bytes]] = {"ORDERS": Counter(), "JOBS": Counter()}
        self.values: dict[str, bytes] = {}
        self.objects: dict[str, bytes] = {}

    async def write(self, client: Client, numbers: Iterator[int]) -> None:
        streams = client.jetstream(timeout=PATIENCE)
        bucket, store = await streams.key_value("keys"), await streams.object_store("files")
        while self.is_running:
            number = next(numbers)
            text = str(number).encode()
            for stream, published in self.published.items():
                await streams.publish(stream, text)
                published.add(text)
            key = f"key{number * number % 53}"
            self.values[key] = b"" if number % 7 == 0 else text
            await (bucket.put(key, text) if self.values[key] else bucket.delete(key))
            if number % 10 == 0:
                self.objects[f"file{number % 30}"] = text * 10_000
                await store.put(f"file{number % 30}", text * 10_000)
            await asyncio.sleep(0.05)

    async def work(self, client: Client, stream: str, is_draining: bool = False) -> None:
        """Stop between two messages, as the guide asks. Until it drains, it leaves a backlog."""
        subscription = await client.jetstream(timeout=PATIENCE).pull_subscribe_bind("worker", stream)
        while self.is_running or is_draining:
            if len(self.published[stream]) - self.worked[stream].total() > (0 if is_draining else 5):
                [message] = await subscription.fetch(1, PATIENCE)
                await message.ack_sync(PATIENCE)
                self.worked[stream][message.data] += 1
            elif is_draining:
                return
            else:
                await asyncio.sleep(0.05)

    async def check(self, client: Client) -> None:
        for stream, published in self.published.items():
            assert self.worked[stream].total() < len(published)
            await self.work(client, stream, is_draining=True)
            assert self.worked[stream] == Counter(published), stream
            info = await api(client, f"CONSUMER.INFO.{stream}.worker")
            assert info["num_pending"] == info["num_ack_pending"] == 0, info
        streams = client.jetstream(timeout=PATIENCE)
        bucket, store = await streams.key_value("keys"), await streams.object_store("files")
        assert set(await bucket.keys()) == {key for key, value in self.values.items() if value}
        for key, value in self.values.items():
            assert not value or (await bucket.get(key)).value == value
        for name, data in self.objects.items():
            assert (await store.get(name)).data == data


async def start_cluster(program: list[str], port: int) -> Client:
    routes = [f"nats://{HOST}:{port + 2000 + node}" for node in range(3)]
    for node, route in enumerate(routes):
        flags = ["--cluster_name", "test", "--cluster", route, "--routes", ",".join(routes)]
        start(program, port + node, "-n", f"n{node}", *flags)
    client = await connect(f"{HOST}:{port}")
    await create(client, "PROBE", num_replicas=3)
    await api(client, "STREAM.DELETE.PROBE")
    return client


async def kill_a_run(target: Client) -> int:
    """Return the sequence that the copy of BULK has reached."""
    run = await asyncio.create_subprocess_exec(COMMAND, "migrate", SOURCE, TARGET, "--catch-up")
    try:
        while (await state(target, "BULK"))["messages"] == 0:
            assert not run.returncode
            await asyncio.sleep(0.02)
    finally:
        with contextlib.suppress(ProcessLookupError):
            run.kill()
        await run.wait()
    return int((await state(target, "BULK"))["last_seq"])


async def load() -> None:
    source, target = await asyncio.gather(start_cluster([NATS_SERVER], 4222), start_cluster(RINGBOLT, 4322))
    streams, clients = source.jetstream(timeout=PATIENCE), Load()
    for name, retention in [("BULK", "limits"), ("ORDERS", "limits"), ("JOBS", "workqueue")]:
        await create(source, name, num_replicas=3, retention=retention)
        await define(source, name, "worker")
    await streams.create_key_value(bucket="keys", history=2, replicas=3)
    await streams.create_object_store("files", replicas=3)
    count = int(SIZE[0] if SIZE else 1) * 20
    for _ in range(count // 20):
        await asyncio.gather(*(streams.publish("BULK", random.randbytes(50_000)) for _ in range(20)))
    clients.is_running = True
    workers = (clients.work(source, stream) for stream in clients.worked)
    running = asyncio.gather(clients.write(source, itertools.count()), *workers)

    reached = await kill_a_run(target)
    began = time.monotonic()
    first = await migrate("--catch-up", words="Behind by")
    print(f"killed at {reached}; the next run took {time.monotonic() - began:.1f} s: {first}")
    assert first["BULK"]["moved"] <= count - reached, first
    for client in [source, target]:
        await api(client, "STREAM.LEADER.STEPDOWN.BULK")
        await api(client, "STREAM.MSG.GET.BULK", seq=1)
    print(await migrate("--catch-up"))
    wanted = len(clients.published["JOBS"]) + 20
    while len(clients.published["JOBS"]) < wanted and not running.done():
        await asyncio.sleep(0.05)
    clients.is_running = False
    await running
    await streams.publish("BULK", b"late")
    backlog = clients.published["JOBS"] - clients.worked["JOBS"].keys()
    await await_state(source, "JOBS", "messages", len(backlog))

    began = time.monotonic()
    last = await migrate(words="Streams verified: 5")
    print(f"the last run took {time.monotonic() - began:.1f} s: {last}")
    assert last["BULK"]["moved"] == last["BULK"]["compared"] == 1 and last["JOBS"]["moved"] > 0, last
    assert not column(last, "redelivered")
    assert (await api(target, "STREAM.INFO.BULK"))["config"]["num_replicas"] == 3
    await clients.check(target)
    print({stream: len(published) for stream, published in clients.published.items()})
    assert (await migrate("--verify-only", "--stream=BULK"))["BULK"]["compared"] == count + 1


with STACK:
    asyncio.run(globals()[SCENARIO]())
