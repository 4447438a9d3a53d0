"""Uses every tool through the official MCP client. official_client.rs starts the server and this script."""

import asyncio
import json
import socket
import sys
import urllib.request
from typing import Any, Literal

import nats
from mcp import Client, StdioServerParameters
from nats.aio.client import Client as Bus
from nats.aio.msg import Msg
from nats.errors import NoRespondersError
from nats.js.api import RetentionPolicy
from support import PATIENCE, call, fails, until

PROGRAM, NATS, NATIVE, ADMIN, TOKEN_FILE = sys.argv[1:]
WRITERS = {
    "agent_call",
    "agent_prompt",
    "request",
    "publish",
    "dead_letter_replay",
    "task_submit",
    "task_cancel",
    "task_retry",
}


def start(mode: Literal["auto", "legacy"], *flags: str) -> Client:
    arguments = ["--server", NATIVE, "--admin", ADMIN, f"--timeout={PATIENCE}s", *flags]
    return Client(StdioServerParameters(command=PROGRAM, args=arguments), mode=mode)


async def writes_need_a_flag(reader: Client, writer: Client) -> None:
    some, every = (await reader.list_tools()).tools, (await writer.list_tools()).tools
    assert len(every) <= 21 and {tool.name for tool in some} == {tool.name for tool in every} - WRITERS
    for tool in every:
        assert tool.description and tool.annotations
        assert tool.annotations.read_only_hint == (tool.name not in WRITERS)
    [refusal] = await asyncio.gather(reader.call_tool("publish", {"subject": "a"}), return_exceptions=True)
    assert "not found" in str(refusal)
    await fails("not allowed", writer, "publish", subject="orders.eu")
    await fails("not allowed", writer, "request", subject="$JS.API.STREAM.DELETE.ORDERS")
    await fails("not allowed", writer, "agent_call", capability="deploy")
    await fails("not allowed", writer, "publish", subject="notes.rollup", headers={"Nats-Rollup": "all"})
    await fails("wildcard", writer, "publish", subject="notes.*")
    await fails("unknown field", writer, "publish", subject="notes.a", paylod="x")
    await fails("must start with", reader, "messages_sample", subject="$REG.>")
    await fails("from 1 to 100", reader, "agents_find", limit=101)
    await fails("must be one of", reader, "bus_inspect", table="../dead-letters")


async def result_goes_only_to_an_allowed_subject(mcp: Client, bus: Bus) -> None:
    for name in "Ringbolt-Result", "ringbolt-result":
        for subject in "$KV.settings.a", " $KV.settings.a":
            headers = {name: subject}
            await fails("not allowed", mcp, "publish", subject="notes.job", headers=headers)
            await fails("not allowed", mcp, "request", subject="notes.job", headers=headers)
            await fails("not allowed", mcp, "agent_call", capability="translate", headers=headers)
    await fails("not allowed", mcp, "publish", subject="notes.job", headers={"A": "\vRingbolt-Result: $KV.a"})
    jobs, results = await bus.subscribe("notes.job", queue="c;ack"), await bus.subscribe("notes.done")
    await bus.flush(PATIENCE)
    headers = {"Ringbolt-Result": "notes.done", "Ringbolt-Reply": "$KV.a.b", "Ringbolt-Subject": "$KV.a.b"}
    await call(mcp, "publish", subject="notes.job", headers=headers)
    job = await jobs.next_msg(PATIENCE)
    assert "$KV" not in str(job.headers)
    await job.respond(b"done")
    assert (await results.next_msg(PATIENCE)).data == b"done"


async def slow_consumer_is_found(mcp: Client, bus: Bus) -> None:
    host, port = NATS.split(":")
    with socket.create_connection((host, int(port)), PATIENCE) as slow:
        slow.sendall(b'CONNECT {"name":"dashboard","verbose":false}\r\nSUB prices.> 1\r\nPING\r\n')
        assert b"PONG\r\n" in slow.makefile("rb")
        for _ in range(200):
            await bus.publish("prices.eur", bytes(100_000))
        await bus.flush(PATIENCE)
        await until(lambda status: "connections" in status["tables_with_alerts"], mcp, "bus_status")
        first, *others = (await call(mcp, "bus_inspect", table="connections"))["rows"]
        assert (first["name"], first["subjects"], first["alert"]) == ("dashboard", "prices.>", True)
        assert first["pending_bytes"] > 1_000_000 and others and not any("alert" in row for row in others)


async def dead_letters_are_explained_and_replayed(reader: Client, writer: Client, bus: Bus) -> None:
    for subject, group in ("jobs.resize", "a;ack"), ("billing", "b;ack;durable"):
        jobs = await bus.subscribe(subject, queue=group)
        await bus.publish(subject, b"chart.tiff")
        await bus.publish((await jobs.next_msg(PATIENCE)).reply, b"+TERM unsupported format")
        counts = await until(lambda found: found["groups"], reader, "dead_letters", filter=subject)
        assert [(one["reason"], one["count"]) for one in counts["groups"]] == [("rejected", 1)]
        assert "token" in counts["letters_unavailable"] and "unsupported" not in str(counts)
        [listed] = (await call(writer, "dead_letters", filter=subject))["letters"]
        letter = await call(writer, "dead_letters", id=listed["id"])
        assert letter["payload"] == "chart.tiff" and "rejected" in letter["explanation"]
        if subject == "billing":
            await fails("not allowed", writer, "dead_letter_replay", id=letter["id"])
        else:
            assert letter["error"] == "unsupported format"
            await call(writer, "dead_letter_replay", id=letter["id"])
            assert (await jobs.next_msg(PATIENCE)).data == b"chart.tiff"


async def stuck_queue_is_explained(mcp: Client, bus: Bus) -> None:
    jobs = await bus.subscribe("scans", queue="scanners;ack;inflight=1;wait=100ms;max=100")
    for _ in range(500):
        await bus.publish("scans", b"page")
    await jobs.next_msg(PATIENCE)
    await jobs.unsubscribe()
    [queue] = (await until(lambda found: found["rows"], mcp, "queues", filter="stuck"))["rows"]
    assert (queue["name"], queue["state"], queue["waiting"]) == ("scanners", "stuck: no members", 500)
    assert queue["alert"] and queue["oldest_seconds"] >= 10 and "Start one" in queue["explanation"]
    assert "queues" in (await call(mcp, "bus_status"))["tables_with_alerts"]
    await fails("must be one of", mcp, "queues", sort="size")


async def agent_is_called_by_capability(mcp: Client, bus: Bus) -> None:
    async def answer(task: Msg) -> None:
        if task.data == b"throw":
            await bus.publish(task.reply, headers={"Nats-Service-Error": "out of order"})
            return
        await task.respond(f"{task.subject.split('.')[2]}: {task.data.decode()}".encode())

    await fails("no healthy agent", mcp, "agent_call", capability="translate")
    worker = {"name": "worker", "caps": ["translate"], "meta": {"task_worker": True}}
    registered = await bus.request("$REG.register", json.dumps(worker).encode(), PATIENCE)
    await fails("submit a task", mcp, "agent_call", capability="translate")
    await bus.request(f"$REG.leave.{json.loads(registered.data)['id']}", b"", PATIENCE)
    await bus.subscribe("$REG.agent.>", cb=answer)
    for name, capability, load in (("busy", "translate", 9), ("idle", "translate", 1), ("other", "ocr", 0)):
        registration = {"name": name, "inbox": name, "caps": [capability], "load": load}
        await bus.request("$REG.register", json.dumps(registration).encode(), PATIENCE)
    found = await call(mcp, "agents_find", capabilities=["translate"])
    assert [agent["name"] for agent in found["agents"]] == ["idle", "busy"]
    assert (await call(mcp, "agent_call", capability="translate", payload="hi"))["payload"] == "idle: hi"
    await fails("reported an error: out of order", mcp, "agent_call", capability="translate", payload="throw")


async def call_fails_with_its_agent(mcp: Client, bus: Bus) -> None:
    async def lose_agent() -> None:
        await tasks.next_msg(PATIENCE)
        await agent.close()

    for caller in "mcp", "nats":
        agent = await nats.connect(NATS)
        tasks = await agent.subscribe(f"$REG.agent.{caller}.>")
        registration = {"name": caller, "inbox": caller, "caps": ["translate"]}
        await agent.request("$REG.register", json.dumps(registration).encode(), PATIENCE)
        loss = asyncio.create_task(lose_agent())
        if caller == "mcp":
            await fails("went away before it answered", mcp, "agent_call", capability="translate")
        else:
            request = bus.request("$REG.call.translate", b"", PATIENCE)
            [error] = await asyncio.gather(request, return_exceptions=True)
            assert isinstance(error, NoRespondersError)
        await loss


async def stream_is_read_in_bounded_pages(reader: Client, writer: Client, bus: Bus) -> None:
    streams = bus.jetstream(timeout=PATIENCE)
    await streams.add_stream(name="ORDERS", subjects=["orders.*"], retention=RetentionPolicy.WORK_QUEUE)
    await asyncio.gather(*(streams.publish("orders.eu", "€".encode() * 2000) for _ in range(30)))
    await streams.publish("orders.odd", bytes(100_000), headers={f"H{n}": "x" * 9 for n in range(2000)})
    await streams.publish("orders.raw", b"\xff")
    assert '"seq":33' in (await call(writer, "request", subject="orders.us", payload="last"))["payload"]
    seen: list[Any] = []
    while page := (await call(reader, "stream_read", stream="ORDERS", start=len(seen) + 1, limit=99))[
        "messages"
    ]:
        seen += page
    assert [message["sequence"] for message in seen] == list(range(1, 34))
    assert (seen[0]["payload"], seen[0]["truncated"], seen[31]["payload_base64"]) == ("€" * 341, True, "/w==")
    assert (await call(reader, "stream_read", stream="ORDERS", start=-1))["messages"] == seen[-1:]
    assert (await call(reader, "stream_read", stream="ORDERS", subject="*.raw"))["messages"] == [seen[31]]
    assert (await call(reader, "storage_list", prefix="ORD"))["streams"][0]["messages"] == 33
    await fails("not found", reader, "stream_read", stream="NONE")


async def bucket_is_read(mcp: Client, bus: Bus) -> None:
    bucket = await bus.jetstream(timeout=PATIENCE).create_key_value(bucket="settings")
    for key in "abc":
        await bucket.put(key, b"dark")
    await bucket.delete("c")
    assert (await call(mcp, "storage_list", bucket="settings", after="a"))["keys"] == ["b"]
    assert (await call(mcp, "kv_get", bucket="settings", key="a"))["payload"] == "dark"
    await fails("no key", mcp, "kv_get", bucket="settings", key="c")

    async def page(**wanted: object) -> tuple[object, object]:
        found = await call(mcp, "storage_list", bucket="settings", limit=2, **wanted)
        return found["total"], found["keys"]

    for key in "b3", "b1", "b2", "d":
        await bucket.put(key, b"")
    assert await page(prefix="b") == (4, ["b", "b1"])
    assert await page(prefix="b", after="b1") == (2, ["b2", "b3"])
    assert await page(prefix="b", after="c") == (0, [])
    await bus.jetstream().purge_stream("KV_settings", subject="$KV.settings.b2")
    assert await page(after="b1") == (2, ["b3", "d"])


async def invisible_characters_are_spelled_out(mcp: Client, bus: Bus) -> None:
    bucket = await bus.jetstream(timeout=PATIENCE).key_value("settings")
    readable = "é \U0001f469\u200d\U0001f680\n"
    await bucket.put("note", f"{readable}\U000e0041\u202e\x1b".encode())
    result = await call(mcp, "kv_get", bucket="settings", key="note")
    assert result["payload"] == readable + r"\u{e0041}\u{202e}\u{1b}" and result["escaped"], result
    await bucket.put("note", ("\U000e0041" * 2500).encode())
    assert (await call(mcp, "kv_get", bucket="settings", key="note"))["truncated"]


async def sampling_takes_nothing_from_workers(reader: Client, writer: Client, bus: Bus) -> None:
    worker = await bus.subscribe("notes.*", queue="workers")
    await bus.flush(PATIENCE)
    sample = asyncio.create_task(call(reader, "messages_sample", subject="notes.>", limit=1, seconds=30))
    while not sample.done():
        await call(writer, "publish", subject="notes.a", payload="x", headers={"A": "b"}, priority="high")
        assert (await worker.next_msg(PATIENCE)).data == b"x"
    [message] = sample.result()["messages"]
    assert (message["payload"], message["headers"]["A"], message["priority"]) == ("x", ["b"], "high")


async def sampling_takes_nothing_from_push_consumers(mcp: Client, bus: Bus) -> None:
    streams = bus.jetstream(timeout=PATIENCE)
    await streams.add_stream(name="MAIL")
    await streams.add_consumer("MAIL", durable_name="away", deliver_subject="push.away")
    copier = {"durable_name": "copier", "deliver_subject": "push.copier", "ack_policy": "flow_control"}
    request = json.dumps({"stream_name": "MAIL", "config": copier}).encode()
    created = await bus.request("$JS.API.CONSUMER.CREATE.MAIL.copier", request, PATIENCE)
    assert "error" not in json.loads(created.data), created.data
    await streams.publish("MAIL", b"x")
    for subject in [">", "push.away"]:
        await fails("push consumer away", mcp, "messages_sample", subject=subject)
    assert (await streams.consumer_info("MAIL", "away")).num_pending == 1


async def lost_connection_is_replaced(mcp: Client, token: str) -> None:
    own = {"table": "connections", "filter": "ringbolt-mcp"}
    headers = {"Authorization": f"Bearer {token}", "Ringbolt-Admin": "1"}
    for row in (await until(lambda found: found["total"] == 2, mcp, "bus_inspect", **own))["rows"]:
        kick = urllib.request.Request(f"http://{ADMIN}/kick?cid={row['cid']}", b"", headers)
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(kick).close()
    await until(lambda found: found["total"] == 0, mcp, "bus_inspect", **own)
    assert (await call(mcp, "agents_find"))["total"] == 3


async def main(token: str) -> None:
    writes = [
        "--allow-call=translate",
        "--allow-request=>",
        "--allow-publish=notes.*",
        "--allow-replay=jobs.*",
    ]
    async with (
        asyncio.timeout(4 * PATIENCE),
        await nats.connect(NATS, connect_timeout=PATIENCE) as bus,
        start("legacy") as reader,
        start("auto", "--admin-token-file", TOKEN_FILE, *writes) as writer,
    ):
        assert (reader.protocol_version, writer.protocol_version) == ("2025-11-25", "2026-07-28")
        await writes_need_a_flag(reader, writer)
        await result_goes_only_to_an_allowed_subject(writer, bus)
        await slow_consumer_is_found(reader, bus)
        await dead_letters_are_explained_and_replayed(reader, writer, bus)
        await stuck_queue_is_explained(reader, bus)
        await call_fails_with_its_agent(writer, bus)
        await agent_is_called_by_capability(writer, bus)
        await stream_is_read_in_bounded_pages(reader, writer, bus)
        await bucket_is_read(reader, bus)
        await invisible_characters_are_spelled_out(reader, bus)
        await sampling_takes_nothing_from_push_consumers(reader, bus)
        await sampling_takes_nothing_from_workers(reader, writer, bus)
        await lost_connection_is_replaced(reader, token)


with open(TOKEN_FILE, encoding="utf-8-sig") as file:
    asyncio.run(main(file.read().strip()))
