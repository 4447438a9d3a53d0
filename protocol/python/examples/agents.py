"""Registers two agents with asyncio, and calls the less loaded one.

Usage: python agents.py [ADDRESS]
"""

import asyncio
import sys

from ringbolt import Message, aio


async def start_agent(client: aio.Client, name: str, load: float) -> aio.Agent:
    async def translate(call: Message) -> str:
        return f"{name} translated {call.data.decode()}"

    return await client.registry.register(name, translate, caps=["translate"], load=load)


async def main() -> None:
    async with (
        await aio.connect(sys.argv[1:] or "127.0.0.1:7700") as client,
        await start_agent(client, "busy", 0.9),
        await start_agent(client, "idle", 0.1),
    ):
        reply = await client.registry.call("translate", "hello")
        print(reply.data.decode())


asyncio.run(main())
