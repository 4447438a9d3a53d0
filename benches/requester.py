"""One end of the round trips of round_trips.py, with nats-py or with a blocking socket.

    requester.py nats-py|sockets respond|ask HOST:PORT

`respond` prints a line once it echoes requests. `ask` reads lines of `BYTES PAUSE_SECONDS SECONDS`, and answers
each with a line of round trips in microseconds. requester.cjs and async-nats do the same.
"""

import asyncio
import sys
import time
from contextlib import closing

import nats
from nats.aio.msg import Msg
from systems import Connection, publish, split

SUBJECT = "echo"


def sockets(role: str, address: str) -> None:
    if role == "respond":
        responder = Connection(split(address), SUBJECT)
        print("ready", flush=True)
        while True:
            request = responder.receive()
            responder.send(publish(request.reply, request.payload.decode(), reply=""))
    with closing(Connection(split(address))) as requester:
        for line in sys.stdin:
            size, pause, seconds = map(float, line.split())
            payload, trips, end = b"x" * int(size), [], time.perf_counter() + seconds
            operation = publish(SUBJECT, payload.decode())
            while (began := time.perf_counter()) < end:
                requester.send(operation)
                reply = requester.receive()
                trips.append(1e6 * (time.perf_counter() - began))
                assert reply.payload == payload
                if pause:
                    time.sleep(pause)
            print(*trips, flush=True)


async def nats_py(role: str, address: str) -> None:
    async def echo(request: Msg) -> None:
        await request.respond(request.data)

    async with await nats.connect(address, allow_reconnect=False) as client:
        if role == "respond":
            await client.subscribe(SUBJECT, cb=echo)
            await client.request(SUBJECT, timeout=10)
            print("ready", flush=True)
            await asyncio.Event().wait()
        for line in sys.stdin:
            size, pause, seconds = map(float, line.split())
            payload, trips, end = b"x" * int(size), [], time.perf_counter() + seconds
            while (began := time.perf_counter()) < end:
                reply = await client.request(SUBJECT, payload, timeout=10)
                trips.append(1e6 * (time.perf_counter() - began))
                assert reply.data == payload
                if pause:
                    await asyncio.sleep(pause)
            print(*trips, flush=True)


if __name__ == "__main__":
    if sys.argv[1] == "sockets":
        sockets(*sys.argv[2:])
    else:
        asyncio.run(nats_py(*sys.argv[2:]))
