"""Asks task_submit to wait longer than hosts do. official_client.rs starts the server and this script."""

import asyncio
import sys

from support import call, connect

PROGRAM, NATIVE = sys.argv[1:]
# Hosts give up on a call after this time.
HOST_SECONDS = 60


async def main() -> None:
    async with connect(PROGRAM, NATIVE, "--allow-call=idle") as mcp, asyncio.timeout(HOST_SECONDS):
        waiting = await call(mcp, "task_submit", capability="idle", seconds=600)
        assert waiting["id"] and waiting["state"] == "submitted"


asyncio.run(main())
