"""A Python client for task_upgrade.py, of either version: peer.py SERVERS USER [CAPABILITY NAME]

With a capability it is a worker. Otherwise it reads orders as lines of JSON, and prints [NUMBER, ANSWER].
"""

import asyncio
import json
import signal
import sys
from typing import Any

import ringbolt
import ringbolt.aio


async def work(client: ringbolt.aio.Client, capability: str, name: str) -> None:
    async def handle(job: ringbolt.aio.Job) -> str:
        await asyncio.sleep(0.05)
        if job.data == b"bad":
            raise ringbolt.RejectTask("bad")
        return f"{name} {job.id} {job.data.decode()}"

    worker = await client.tasks.work(capability, handle, name=name, concurrency=4)
    async with asyncio.TaskGroup() as group:
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGINT, lambda: group.create_task(worker.close()))
        await worker.wait()


async def perform(client: ringbolt.aio.Client, order: Any) -> str:
    if order["verb"] == "submit":
        key = order["key"] or None
        return (await client.tasks.submit(order["capability"], order["data"], id=order["id"], key=key)).id
    task = await client.tasks.get(order["id"])
    return (await task.result()).decode() if order["verb"] == "result" else (await task.cancel()).state


async def answer(client: ringbolt.aio.Client, order: Any) -> None:
    try:
        text = await perform(client, order)
    except ringbolt.TaskFailedError:
        text = "failed"
    except ringbolt.TaskCanceledError:
        text = "canceled"
    except (ringbolt.TimedOutError, ringbolt.DisconnectedError, ringbolt.UncertainError) as error:
        text = f"unanswered: {error!r}"
    except ringbolt.Error as error:
        text = f"error: {error!r}"
    print(json.dumps([order["number"], text]), flush=True)


async def main(servers: str, user: str, *worker: str) -> None:
    async with await ringbolt.aio.connect(servers, user=user, password=user) as client:
        if worker:
            await work(client, *worker)
            return
        async with asyncio.TaskGroup() as group:
            while line := await asyncio.to_thread(sys.stdin.readline):
                group.create_task(answer(client, json.loads(line)))


asyncio.run(main(*sys.argv[1:]))
