"""nats-py against the server at the address given, with the files that clients.rs has written."""

import asyncio
import json
import sys

import nats


async def connect(**options):
    ended = asyncio.Event()

    async def end():
        ended.set()

    return await nats.connect(sys.argv[1], allow_reconnect=False, closed_cb=end, **options), ended


async def is_refused(**options):
    try:
        await connect(**options)
    except nats.errors.Error as error:
        return "Authorization Violation" in str(error)


async def main():
    brief, expired = await connect(user_credentials="brief.creds")
    system, _ = await connect(user_credentials="sys.creds")
    assert await is_refused(user_credentials="new.creds")
    for creds, update in [("old.creds", "rotated.jwt"), ("new.creds", "revoked.jwt")]:
        client, ended = await connect(user_credentials=creds)
        own = await client.subscribe("a")
        await client.publish("a", b"x")
        assert (await own.next_msg(5)).data == b"x"
        await system.publish("$SYS.REQ.CLAIMS.UPDATE", open(update, "rb").read())
        await asyncio.wait_for(ended.wait(), 30)
        assert await is_refused(user_credentials=creds)
    assert "revoked" in str(client.last_error)
    client, _ = await connect(user="ann", password="right")
    assert json.loads((await client.request("$SYS.REQ.USER.INFO", timeout=5)).data)["data"]["user"] == "Ann"
    assert await is_refused(user="ann", password="wrong")
    await asyncio.wait_for(expired.wait(), 30)
    assert "expired" in str(brief.last_error)


print("ready", flush=True)
sys.stdin.read()
asyncio.run(main())
