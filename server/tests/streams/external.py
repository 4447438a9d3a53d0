"""nats-py mirrors and sources the streams of another account. Arguments: the address and the replica count."""

import asyncio
import contextlib
import sys

import nats
from nats.js import api, errors


async def main(address: str, replicas: int) -> None:
    clients = [await nats.connect(address, user=user, password=user) for user in ("origin", "copy")]
    origin, copy = (client.jetstream(timeout=30) for client in clients)
    await origin.add_stream(name="S", subjects=["s.*"], num_replicas=replicas)
    await origin.add_stream(name="Q", retention=api.RetentionPolicy.WORK_QUEUE, num_replicas=replicas)
    await origin.publish("s.a", b"one", headers={"Colour": "green"})
    await origin.publish("Q", b"job")

    external = api.ExternalStream(api="far", deliver="copies")
    sources = [api.StreamSource(name=name, external=external) for name in "SQ"]
    await copy.add_stream(name="M", mirror=sources[0], mirror_direct=True, num_replicas=replicas)
    await copy.add_stream(name="T", sources=sources, num_replicas=replicas)
    await origin.publish("s.b", b"two")

    for stream, expected in [("M", [b"one", b"two"]), ("T", [b"job", b"one", b"two"])]:
        reader = await copy.subscribe(">", stream=stream, ordered_consumer=True)
        assert sorted([(await reader.next_msg(30)).data for _ in expected]) == expected
    while (await origin.stream_info("Q")).state.messages:
        await asyncio.sleep(0.05)

    # This account has no stream S, so the mirror answers, once it knows that it has caught up.
    last = None
    while last is None:
        await asyncio.sleep(0.05)
        with contextlib.suppress(nats.errors.NoRespondersError, errors.ServiceUnavailableError):
            last = await copy.get_last_msg("S", "s.b", direct=True)
    first = await copy.get_msg("S", 1, direct=True)
    assert (first.data, last.data, last.seq) == (b"one", b"two", 2)
    assert first.headers and (first.headers["Colour"], first.headers["Nats-Stream"]) == ("green", "M")


asyncio.run(asyncio.wait_for(main(sys.argv[1], int(sys.argv[2])), 60))
