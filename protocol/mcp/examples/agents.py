"""Agents that register, take tasks by priority, and lose none when a worker crashes.

Needs a running ringbolt-server and `pip install nats-py`.
"""

import argparse
import asyncio
import contextlib
import json
import os
import signal
import sys

import nats
from nats.aio.msg import Msg

TASKS = [
    ("outage timeline", "critical"),
    ("old archive", "background"),
    ("meeting notes", "normal"),
    ("weekly report", "normal"),
    ("customer complaint", "high"),
]
TIMEOUT = 60


async def summarize(text: str) -> str:
    """Stands in for a call to a model."""
    await asyncio.sleep(0.2)
    return f"summary of {text}"


async def work(server: str, name: str, crash_on: str | None) -> None:
    bus = await nats.connect(server, name=name, allow_reconnect=False)

    async def answer(call: Msg) -> None:
        await call.respond((await summarize(call.data.decode())).encode())

    # With one task in flight, the others wait in the server, where urgent ones overtake.
    tasks = await bus.subscribe("tasks.summarize", queue="summarizers;ack;inflight=1")
    await bus.subscribe(f"$REG.agent.{name}.>", cb=answer)
    registration = {"name": name, "inbox": name, "caps": ["summarize"]}
    await bus.request("$REG.register", json.dumps(registration).encode(), timeout=TIMEOUT)
    async for task in tasks.messages:
        text, headers = task.data.decode(), task.headers or {}
        summary = await summarize(text)
        if text == crash_on:
            os.kill(os.getpid(), signal.SIGKILL)
        if reply := headers.get("Ringbolt-Reply"):
            attempt = headers.get("Ringbolt-Deliveries", "1")
            await bus.publish(reply, f"{name}: {summary} (attempt {attempt})".encode())
        # The acknowledgement comes last, so a crash can repeat a task but not lose it.
        await task.ack_sync(timeout=TIMEOUT)


async def coordinate(server: str) -> None:
    async with await nats.connect(server, name="coordinator") as bus, contextlib.AsyncExitStack() as workers:
        events, results = await bus.subscribe("$EVENTS.agent.*"), await bus.subscribe(bus.new_inbox())
        await bus.flush()

        async def await_event(name: str) -> None:
            while (event := json.loads((await events.next_msg(TIMEOUT)).data))["agent"]["name"] != name:
                pass
            print(name, "is", event["event"])

        async def start(name: str, *flags: str) -> None:
            process = await asyncio.create_subprocess_exec(
                sys.executable, __file__, server, "--worker", name, *flags
            )
            workers.push_async_callback(stop, process)
            await await_event(name)

        async def collect(count: int) -> None:
            for _ in range(count):
                print((await results.next_msg(TIMEOUT)).data.decode())

        await start("worker-1", "--crash-on", "weekly report")
        for text, priority in TASKS:
            await bus.publish(
                "tasks.summarize", text.encode(), results.subject, {"Ringbolt-Priority": priority}
            )
        await collect(3)
        await await_event("worker-1")
        await start("worker-2")
        await collect(2)
        reply = await bus.request("$REG.call.summarize", b"this example", timeout=TIMEOUT)
        print("call:", reply.data.decode())


async def stop(process: asyncio.subprocess.Process) -> None:
    with contextlib.suppress(ProcessLookupError):
        process.terminate()
    await process.wait()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("server", nargs="?", default="nats://127.0.0.1:4222")
    parser.add_argument("--worker", metavar="NAME", help="run one worker until it is stopped")
    parser.add_argument("--crash-on", metavar="TASK", help="make that worker die during this task")
    given = parser.parse_args()
    if given.crash_on and not given.worker:
        parser.error("--crash-on needs --worker")
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(
            work(given.server, given.worker, given.crash_on) if given.worker else coordinate(given.server)
        )
