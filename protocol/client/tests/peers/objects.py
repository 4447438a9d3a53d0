"""Exchanges objects with tests/client/objects.rs through nats-py. The argument is the server's address."""

import asyncio
import sys

import nats
from nats.js.api import ObjectMeta

DATA = bytes(index % 251 for index in range(300_000))


async def main() -> None:
    async with await nats.connect(sys.argv[1], connect_timeout=60) as connection:
        store = await connection.jetstream(timeout=60).object_store("files")
        for name in ("ours ???>", "link"):
            found = await store.get(name)
            assert (found.data, found.info.description) == (DATA, "text")
        assert len(await store.list()) == 2
        await store.delete("ours ???>")
        meta = ObjectMeta(name="theirs ???>", description="text", headers={"Kind": "test"})
        await store.put("theirs ???>", DATA, meta)
        await store.put("empty", b"")


asyncio.run(main())
