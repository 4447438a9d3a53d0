"""Registers two agents with asyncio, and calls the less loaded one.

Usage: python agents.py [ADDRESS]
"""

import asyncio
import sys

from ringbolt import aio


async def serve(client: aio.Client, agent: aio.Agent, name: str) -> None:
    async for call in agent:
        await client.respond(call, f"{name} translated {call.data.decode()}")


async def main() -> None:
    # Closing the client ends the agents' loops, and with them the task group.
    async with asyncio.TaskGroup() as tasks, await aio.connect(sys.argv[1:] or "127.0.0.1:7700") as client:
        for name, load in ("busy", 0.9), ("idle", 0.1):
            agent = await client.registry.register(name, caps=["translate"], load=load)
            tasks.create_task(serve(client, agent, name))
        reply = await client.registry.call("translate", "hello")
        print(reply.data.decode())


asyncio.run(main())
