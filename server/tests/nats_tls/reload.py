"""A client that stays, and others that come: says whose certificate each of them reads. Run by reload.rs: reload.py
PORT"""

import asyncio
import socket
import ssl
import sys

import nats

PORT = int(sys.argv[1])


def server_name():
    made = ssl.create_default_context(cafile="ca.pem")
    with socket.create_connection(("127.0.0.1", PORT)) as stream:
        stream.recv(65536)
        with made.wrap_socket(stream, server_hostname="localhost") as inside:
            return dict(pair for [pair] in inside.getpeercert()["subject"])["commonName"]


async def main():
    made = ssl.create_default_context(cafile="ca.pem")
    client = await nats.connect(
        f"tls://127.0.0.1:{PORT}", tls=made, tls_hostname="localhost", allow_reconnect=False
    )
    answers = await client.subscribe("a")
    for step in range(3):
        await client.publish("a", b"%d" % step)
        assert (await answers.next_msg(5)).data == b"%d" % step
        print(server_name(), flush=True)
        if step < 2:
            sys.stdin.readline()


asyncio.run(main())
