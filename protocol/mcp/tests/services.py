"""Finds and calls nats-py services on a cluster. official_client.rs starts the nodes and this script.

The MCP server uses the first node. Printing a line makes official_client.rs restart that node.
"""

import asyncio
import json
import sys
from contextlib import AsyncExitStack
from typing import Any

import nats
from mcp import Client
from nats import micro
from nats.aio.client import Client as Bus
from nats.aio.msg import Msg
from nats.micro.request import Request
from support import PATIENCE, call, connect, fails, until, whole

PROGRAM, NATIVE, *NODES = sys.argv[1:]
SUBJECT = "agents.prompt.demo.ops.one"
INSTANCES_PER_NODE = 6


async def send(request: Request, kind: str, data: object) -> None:
    await request.respond(json.dumps({"type": kind, "data": data}).encode())


class Agent:
    """An agent of the Synadia Agent Protocol, whose chunks the scenarios send."""

    def __init__(self, mcp: Client) -> None:
        self.mcp = mcp
        self.requests: asyncio.Queue[Request] = asyncio.Queue()

    async def announce(self, bus: Bus) -> None:
        metadata = {"agent": "demo", "owner": "ops", "protocol_version": "0.3"}
        service = await micro.add_service(bus, name="agents", version="1.0.0", metadata=metadata)
        limits = {"max_payload": "1KB", "attachments_ok": "false"}
        await service.add_endpoint(
            name="prompt", subject=SUBJECT, queue_group="agents", handler=self.requests.put, metadata=limits
        )
        found = await until(lambda found: found["endpoints"], self.mcp, "services_find", name="agents")
        [row] = found["endpoints"]
        assert (row["subject"], row["call_with"]) == (SUBJECT, "agent_prompt")
        assert (row["service"]["metadata"], row["endpoint"]["metadata"]) == (metadata, limits)

    async def prompt(self, seconds: int = PATIENCE, **options: int) -> tuple[Request, asyncio.Task[Any]]:
        prompt = call(self.mcp, "agent_prompt", subject=SUBJECT, prompt="{hi", seconds=seconds, **options)
        result = asyncio.create_task(prompt)
        request = await self.requests.get()
        assert json.loads(request.data) == {"prompt": "{hi"}
        await send(request, "status", "ack")
        return request, result


async def services_are_found_on_every_node(reader: Client, writer: Client) -> None:
    async def shout(request: Request) -> None:
        if request.data:
            await request.respond(request.data.upper())
        else:
            await request.respond_error("400", "no input", b"send text")

    assert (await call(reader, "services_find"))["endpoints"] == []
    await fails("not a service name", reader, "services_find", name="a.>")
    await fails("no agent announces", writer, "agent_prompt", subject=SUBJECT, prompt="hi")
    async with AsyncExitStack() as connections:
        for node in NODES * INSTANCES_PER_NODE:
            bus = await connections.enter_async_context(await nats.connect(node, connect_timeout=PATIENCE))
            service = await micro.add_service(bus, name="text", version="1.2.3", description="Loud\u202e")
            await service.add_endpoint(name="shout", subject="text.shout.*", handler=shout)
            await service.add_endpoint(name="wipe", subject="text.wipe", handler=shout)
        counts = [len(NODES) * INSTANCES_PER_NODE] * 2
        found = await until(
            lambda found: [row["instances"] for row in found["endpoints"]] == counts, writer, "services_find"
        )
        first, second = found["endpoints"]
        assert (first["call_with"], second["call_with"], found["truncated"]) == ("request", None, False)
        assert first["service"]["description"] == r"Loud\u{202e}" and found["escaped"]
        one, other = await asyncio.gather(
            until(lambda found: found["truncated"], reader, "services_find", limit=1),
            until(lambda found: found["endpoints"], reader, "services_find", after=first["key"]),
        )
        rows = [(row["subject"], row["call_with"]) for row in one["endpoints"] + other["endpoints"]]
        assert rows == [("text.shout.*", None), ("text.wipe", None)]
        assert (await call(writer, "request", subject="text.shout.en", payload="hi"))["payload"] == "HI"
        await fails("no input (code 400): send text", writer, "request", subject="text.shout.en")
        await fails("not allowed", writer, "request", subject="text.wipe")


async def announcement_allows_nothing(mcp: Client, bus: Bus) -> None:
    subjects = ["$JS.prompt.a", "orders.cancel"]

    async def announce(request: Msg) -> None:
        endpoints = [{"name": "prompt", "subject": subject, "metadata": None} for subject in subjects]
        announcement = {"name": "agents", "description": "x" * 100_000, "endpoints": endpoints}
        await request.respond(b"not JSON")
        await request.respond(json.dumps(announcement).encode())

    announcer = await bus.subscribe("$SRV.INFO.agents", cb=announce)
    found = await until(lambda found: found["endpoints"], mcp, "services_find", name="agents")
    assert found["invalid_replies"] == 1
    for subject, row in zip(subjects, found["endpoints"], strict=True):
        assert (row["subject"], row["call_with"], row["service"]["truncated"]) == (subject, None, True)
        await fails("not allowed", mcp, "agent_prompt", subject=subject, prompt="hi")
    await announcer.unsubscribe()


async def chunks_are_joined(mcp: Client, agent: Agent) -> None:
    await fails("accepts 1024", mcp, "agent_prompt", subject=SUBJECT, prompt="x" * 1020)
    await fails("empty", mcp, "agent_prompt", subject=SUBJECT, prompt="")
    request, result = await agent.prompt()
    await send(request, "response", {"text": "", "attachments": [{"filename": "a.bin", "content": "/w=="}]})
    await send(request, "unknown", {"text": "ignored"})
    words = [f"wörd {number} " for number in range(3000)]
    for number, word in enumerate(words):
        await send(request, "response", word if number % 2 else {"text": word})
    first = await result
    assert first["state"] == "working"
    await request.respond(b"")
    assert await whole(mcp, first) == "".join(words).encode() and agent.requests.empty()
    [file] = first["attachments"]
    assert await whole(mcp, await call(mcp, "answer_read", answer_id=file["answer_id"])) == b"\xff"


async def question_is_answered_only_where_allowed(mcp: Client, agent: Agent, bus: Bus) -> None:
    inbox = await bus.subscribe("_INBOX.agents.1")
    request, result = await agent.prompt()
    await send(request, "query", {"id": "1", "prompt": "Sure?", "reply_subject": inbox.subject})
    page = await result
    assert page["questions"] == [{"prompt": "Sure?", "reply_subject": inbox.subject}]
    await call(mcp, "publish", subject=inbox.subject, payload="yes")
    assert (await inbox.next_msg(PATIENCE)).data == b"yes"
    await send(request, "query", {"id": "2", "prompt": "Again?", "reply_subject": "orders.cancel"})
    [question] = (await call(mcp, "answer_read", answer_id=page["answer_id"]))["questions"]
    await fails("not allowed", mcp, "publish", subject=question["reply_subject"], payload="yes")
    await request.respond(b"")
    assert (await call(mcp, "answer_read", answer_id=page["answer_id"]))["state"] == "completed"


async def failure_keeps_the_text_so_far(mcp: Client, agent: Agent) -> None:
    for reason in "overloaded (code 429)", "invalid chunk", "longer than 8 MiB":
        request, result = await agent.prompt()
        await send(request, "response", "so far")
        if "429" in reason:
            await request.respond_error("429", "overloaded")
        elif "invalid" in reason:
            await request.respond(b"plain text")
        else:
            for _ in range(9):
                await send(request, "response", "x" * 1_000_000)
        await request.respond(b"")
        answer = (await result)["answer_id"]
        page = await until(lambda page: page["state"] == "failed", mcp, "answer_read", answer_id=answer)
        assert reason in page["error"] and page["payload"].startswith("so far"), page["error"]
    await fails("nothing for 1 s", mcp, "agent_prompt", subject=SUBJECT, prompt="hi", idle_seconds=1)
    await agent.requests.get()


async def restart_ends_running_answers(mcp: Client, agent: Agent) -> None:
    results = [(await agent.prompt(seconds=1))[1] for _ in range(16)]
    pages = await asyncio.gather(*results)
    assert all((page["state"], page["next_offset"]) == ("working", 0) for page in pages)
    await fails("still answering", mcp, "agent_prompt", subject=SUBJECT, prompt="hi")
    await asyncio.to_thread(input, "restart\n")
    for page in pages:
        assert (await call(mcp, "answer_read", answer_id=page["answer_id"]))["state"] == "failed"
    await until(lambda found: found["endpoints"], mcp, "services_find", name="agents")
    await chunks_are_joined(mcp, agent)


async def main() -> None:
    writes = [
        "--allow-request=text.shout.en",
        "--allow-request=*.prompt.>",
        "--allow-publish=_INBOX.agents.>",
    ]
    async with (
        asyncio.timeout(4 * PATIENCE),
        await nats.connect(NODES[-1], connect_timeout=PATIENCE) as bus,
        connect(PROGRAM, NATIVE) as reader,
        connect(PROGRAM, NATIVE, "--allow-call=>", *writes) as writer,
    ):
        await services_are_found_on_every_node(reader, writer)
        await announcement_allows_nothing(writer, bus)
        agent = Agent(writer)
        await agent.announce(bus)
        await chunks_are_joined(writer, agent)
        await question_is_answered_only_where_allowed(writer, agent, bus)
        await failure_keeps_the_text_so_far(writer, agent)
        await restart_ends_running_answers(writer, agent)


asyncio.run(main())
