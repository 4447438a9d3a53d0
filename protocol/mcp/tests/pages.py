"""Reads long payloads in pages. official_client.rs starts the server and this script."""

import asyncio
import sys

import nats
from mcp import Client
from nats.aio.client import Client as Bus
from nats.aio.msg import Msg
from support import PATIENCE, call, connect, fails, whole

PROGRAM, NATS, NATIVE = sys.argv[1:]
TEXT = "".join(f'{number} "€"\n' for number in range(4000)).encode()


async def replies_are_paged_without_a_second_call(mcp: Client, bus: Bus) -> None:
    calls: list[Msg] = []

    async def answer(request: Msg) -> None:
        calls.append(request)
        await bus.publish(request.reply, TEXT)

    await bus.subscribe("report", cb=answer)
    await bus.subscribe("$REG.agent.writer.>", cb=answer)
    await bus.request("$REG.register", b'{"name":"writer","inbox":"writer","caps":["write"]}', PATIENCE)
    first = await call(mcp, "request", subject="report")
    assert first["truncated"] and first["payload_bytes"] == len(TEXT)
    assert await whole(mcp, await call(mcp, "agent_call", capability="write")) == TEXT
    assert await whole(mcp, first) == TEXT

    await call(mcp, "task_submit", capability="write", id="a")
    await bus.subscribe("$TASK.job.write", queue="task-write;ack;durable;task", cb=answer)
    assert await whole(mcp, await call(mcp, "task_get", id="a", seconds=PATIENCE)) == TEXT
    assert len(calls) == 3

    await fails("beyond", mcp, "answer_read", answer_id=first["answer_id"], offset=2**64 - 1)
    await fails("inside a character", mcp, "answer_read", answer_id=first["answer_id"], offset=4)
    async with connect(PROGRAM, NATIVE) as restarted:
        await call(restarted, "task_get", id="a")
        await fails("not kept", restarted, "answer_read", answer_id=first["answer_id"])


async def pages_lose_nothing_to_escapes_headers_or_later_writes(mcp: Client, bus: Bus) -> None:
    streams = bus.jetstream(timeout=PATIENCE)
    bucket = await streams.create_key_value(bucket="notes")
    for value in b"", TEXT, b'"' * 9000, b"\x1b" * 9000, bytes(30_000) + b"\xff":
        await bucket.put("note", value)
        first = await call(mcp, "kv_get", bucket="notes", key="note")
        await bucket.put("note", b"changed")
        assert await whole(mcp, first) == value.replace(b"\x1b", rb"\u{1b}")
    assert "answer_id" not in await call(mcp, "kv_get", bucket="notes", key="note")

    await streams.add_stream(name="MAIL")
    for count in 1, 300, 2000:
        await streams.publish("MAIL", TEXT, headers={f"H{n}": "x" * 9 for n in range(count)})
        [message] = (await call(mcp, "stream_read", stream="MAIL", start=-1, limit=1))["messages"]
        assert await whole(mcp, message) == TEXT


async def least_recently_read_answer_is_dropped(mcp: Client, bus: Bus) -> None:
    bucket = await bus.jetstream(timeout=PATIENCE).key_value("notes")

    async def keep() -> object:
        return (await call(mcp, "kv_get", bucket="notes", key="large"))["answer_id"]

    for size, capacity in (1_000_000, 67), (11_000, 256):
        await bucket.put("large", b"x" * size)
        read, unread, third, *_ = [await keep() for _ in range(capacity)]
        await call(mcp, "answer_read", answer_id=read)
        await keep()
        await fails("not kept", mcp, "answer_read", answer_id=unread)
        for kept in read, third:
            await call(mcp, "answer_read", answer_id=kept)


async def main() -> None:
    async with (
        asyncio.timeout(4 * PATIENCE),
        await nats.connect(NATS, connect_timeout=PATIENCE) as bus,
        connect(PROGRAM, NATIVE, "--allow-call=write", "--allow-request=report") as mcp,
    ):
        await replies_are_paged_without_a_second_call(mcp, bus)
        await pages_lose_nothing_to_escapes_headers_or_later_writes(mcp, bus)
        await least_recently_read_answer_is_dropped(mcp, bus)


asyncio.run(main())
