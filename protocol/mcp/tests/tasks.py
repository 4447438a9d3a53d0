"""Uses the tools for tasks, with a nats-py worker. official_client.rs starts the server and this script."""

import asyncio
import sys

import nats
from mcp import Client
from nats.aio.client import Client as Bus
from nats.aio.msg import Msg
from support import PATIENCE, call, connect, fails, whole

PROGRAM, NATS, NATIVE = sys.argv[1:]


async def shout(job: Msg) -> None:
    await job.respond(job.data.upper() if job.data else b"+TERM no input")


async def output_and_signals(bus: Bus, mcp: Client) -> None:
    await call(mcp, "task_submit", capability="ask", id="c", tenant="t")
    jobs = await bus.subscribe("$TASK.job.ask", queue="task-ask;ack;durable;task")

    async def step(chunks: list[str], outcome: dict[str, str]) -> None:
        job = await jobs.next_msg(PATIENCE)
        assert job.headers
        headers = {"Task-Id": "c", "Task-Run": job.headers["Task-Run"], "Task-Chunk": "0"}
        headers["Task-Lengths"] = ",".join(str(len(chunk)) for chunk in chunks)
        await bus.request("$TASKAPI.write.ask", "".join(chunks).encode(), PATIENCE, headers=headers)
        await bus.request(job.reply, b"", PATIENCE, headers={"Ringbolt-Ack": "result", **outcome})

    assert (await call(mcp, "task_output", id="c"))["payload"] == ""
    asking = {"Task-Suspend": "true", "Task-Signal": "approval", "Task-Note": "Pay%3F"}
    await step(["a" * 9000, "b" * 9000, "c"], asking)
    waiting = (await call(mcp, "task_get", id="c", seconds=600))["waiting"]
    [listed] = (await call(mcp, "task_get", state="asking", tenant="t"))["tasks"]
    assert waiting["signal"] == "approval" and listed["waiting"] == waiting
    await fails("`answer`", mcp, "task_signal", id="c", name="approval", payload="yes")
    await call(mcp, "task_answer", id="c", question=waiting["question"], payload="yes")
    await fails("not taken", mcp, "task_answer", id="c", question=waiting["question"], payload="yes")
    assert (await call(mcp, "task_signal", id="c", name="hint"))["signals"] == ["hint"]
    await step(["\x1b"], {})
    parts = [await call(mcp, "task_output", id="c")]
    while "state" not in parts[-1]:
        parts.append(await call(mcp, "task_output", id="c", cursor=parts[-1]["cursor"], seconds=PATIENCE))
    assert [part["payload"] for part in parts] == ["a" * 9000, "b" * 9000 + "c", "\\u{1b}"]
    assert [part.get("start", {}).get("step") for part in parts] == [1, None, 2]


async def characters_between_parts(bus: Bus, mcp: Client) -> None:
    """Each chunk fills a part, and all but the last end within a character."""
    jobs = await bus.subscribe("$TASK.job.shout.loud", queue="task-shout~loud;ack;durable;task")
    euro, filler = "€".encode(), b"x" * 9000
    for id, odd in ("text", "\ufffd".encode()), ("binary", b"\xff"):
        chunks = [filler + euro[:1], euro[1:] + odd + filler + euro[:2], euro[2:] + filler]
        await bus.request("$TASKAPI.submit.shout.loud", b"", PATIENCE, headers={"Task-Id": id})
        job = await jobs.next_msg(PATIENCE)
        assert job.headers
        headers = {"Task-Id": id, "Task-Run": job.headers["Task-Run"], "Task-Chunk": "0"}
        headers["Task-Lengths"] = ",".join(str(len(chunk)) for chunk in chunks)
        await bus.request("$TASKAPI.write.shout.loud", b"".join(chunks), PATIENCE, headers=headers)
        await bus.request(job.reply, b"+ACK", PATIENCE)
        parts = [await call(mcp, "task_output", id=id)]
        while "state" not in parts[-1]:
            parts.append(await call(mcp, "task_output", id=id, cursor=parts[-1]["cursor"], seconds=PATIENCE))
        assert b"".join([await whole(mcp, part) for part in parts]) == b"".join(chunks)
        assert id == "binary" or all("payload" in part for part in parts)


async def arguments_as_models_write_them(mcp: Client) -> None:
    await call(mcp, "task_submit", capability="ask", deadline_seconds=600.0, headers=None, payload=None)
    for name, value in [("seconds", 1.5), ("seconds", -1), ("headers", []), ("priority", "top"), ("id", 7)]:
        await fails(f": {name}: ", mcp, "task_submit", capability="ask", **{name: value})
    await fails(": capability: ", mcp, "task_submit", capability=7, id="x")
    await fails("missing field `capability`", mcp, "task_submit", capability=None)
    await fails(": headers: ", mcp, "agent_call", capability="ask", headers={"a": 1}, payload="x")


async def trace_of_the_host(bus: Bus) -> None:
    jobs = await bus.subscribe("$TASK.job.traced", queue="task-traced;ack;durable;task")
    host = {"traceparent": f"00-{'a' * 32}-{'b' * 16}-01", "tracestate": "host=1"}
    model = {"traceparent": f"00-{'c' * 32}-{'d' * 16}-01"}
    async with connect(PROGRAM, NATIVE, "--allow-call=traced") as mcp:
        for given, expected in ({}, host), (model, model):
            await mcp.call_tool("task_submit", {"capability": "traced", "headers": given}, meta=host)
            job = await jobs.next_msg(PATIENCE)
            assert {name: text for name, text in job.headers.items() if name in host} == expected
            await job.respond(b"+ACK")


async def deletion(mcp: Client) -> None:
    await fails("not allowed", mcp, "task_delete", id="a")
    assert await call(mcp, "task_delete", id="a", capability="deploy") == {"deleted": 0}
    await fails("is empty", mcp, "task_delete", id="", capability="deploy", cancel=True)
    for name in "id", "tenant", "parent", "error":
        await fails("is empty", mcp, "task_get", capability="deploy", **{name: ""})
    await fails("412", mcp, "task_delete", id="b")
    assert await call(mcp, "task_delete", id="b", cancel=True) == {"deleted": 1}
    erased = await call(mcp, "task_delete", id="b", capability="deploy", erase=True)
    assert erased == {"deleted": 0, "unreachable": []}
    assert (await call(mcp, "task_get", id="a"))["payload"] == "AHOY"


async def main() -> None:
    async with (
        asyncio.timeout(4 * PATIENCE),
        await nats.connect(NATS, connect_timeout=PATIENCE) as bus,
        connect(PROGRAM, NATIVE) as reader,
        connect(PROGRAM, NATIVE, "--allow-call=shout") as writer,
        connect(PROGRAM, NATIVE, "--allow-call=deploy") as deployer,
        connect(PROGRAM, NATIVE, "--allow-call=ask", "--allow-signal=ask") as approver,
        connect(PROGRAM, NATIVE, "--allow-delete=deploy") as deleter,
    ):
        assert {tool.name for tool in (await reader.list_tools()).tools if "task" in tool.name} == {
            "task_get",
            "task_output",
        }
        assert (await call(reader, "task_get"))["tasks"] == []
        await fails("not allowed", writer, "task_submit", capability="deploy")
        await fails("from 1 to 600", writer, "task_submit", capability="shout", id="a", seconds=601)
        await fails("no task", reader, "task_get", id="a")

        waiting = await call(writer, "task_submit", capability="shout", payload="ahoy", id="a", seconds=1)
        assert (waiting["state"], waiting["waits_for"]["cause"]) == ("submitted", "no_worker")
        await bus.subscribe("$TASK.job.shout", queue="task-shout;ack;durable;task", cb=shout)
        assert (await call(reader, "task_get", id="a", seconds=PATIENCE))["payload"] == "AHOY"
        assert (await call(writer, "task_cancel", id="a"))["state"] == "completed"
        failed = await call(writer, "task_submit", capability="shout", seconds=PATIENCE)
        assert (failed["state"], failed["reason"], failed["error"]) == ("failed", "rejected", "no input")

        await call(
            deployer, "task_submit", capability="deploy", id="b", priority="high", deadline_seconds=600
        )
        await fails("not allowed", writer, "task_cancel", id="b")
        assert (await call(deployer, "task_cancel", id="b"))["state"] == "canceled"
        listed = (await call(reader, "task_get"))["tasks"]
        assert [task["state"] for task in listed] == ["canceled", "failed", "completed"]
        assert failed["errors"][0]["cause"] == "rejected" and not failed["existed"]
        assert (await call(writer, "task_submit", capability="shout", payload="ahoy", id="a"))["existed"]
        await fails("another input", writer, "task_submit", capability="shout", payload="avast", id="a")
        assert len((await call(reader, "task_get", state="failed", capability="shout"))["tasks"]) == 1
        await fails("not allowed", writer, "task_retry", id="b")
        await fails("no task", writer, "task_retry", id="b", capability="shout")
        assert (await call(deployer, "task_retry", id="b"))["generation"] == 2

        await fails("must not start", writer, "task_submit", capability="shout", headers={"Task-Id": "b"})
        options = {"headers": {"traceparent": "t"}, "attempt_timeout_seconds": 99}
        await call(deployer, "task_submit", capability="deploy", **options)
        jobs = await bus.subscribe("$TASK.job.deploy", queue="task-deploy;ack;durable;task;slots=2")
        headers = [(await jobs.next_msg(PATIENCE)).headers for _ in range(2)]
        assert ("t", "99000ms") in [(own.get("traceparent"), own.get("Task-Timeout")) for own in headers]

        offered = {tool.name for tool in (await deployer.list_tools()).tools}
        assert not offered & {"task_signal", "task_answer", "task_delete"}
        await fails("not allowed", approver, "task_signal", id="b", name="approval")
        await output_and_signals(bus, approver)
        await characters_between_parts(bus, reader)
        await arguments_as_models_write_them(approver)
        async with connect(PROGRAM, NATIVE, "--allow-call=asc") as typist:
            misspelt = await call(typist, "task_submit", capability="asc", seconds=1)
            assert misspelt["waits_for"]["similar"] == "ask"
        await deletion(deleter)
        await trace_of_the_host(bus)


asyncio.run(main())
