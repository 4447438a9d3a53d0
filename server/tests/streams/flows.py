"""nats-py against the server at the address given: streams, a bucket, an object store."""

import asyncio
import os
import sys

import nats
from nats.js import api, errors

REPLICAS = int(sys.argv[2])


async def refused(error, call):
    try:
        await call
    except error:
        return
    raise AssertionError(f"no {error}")


async def streams(js):
    await js.add_stream(name="S", subjects=["s.*"], num_replicas=REPLICAS)
    for n in range(1, 6):
        assert (await js.publish("s.a", b"%d" % n, headers={"Nats-Msg-Id": str(n)})).seq == n
    assert (await js.publish("s.a", headers={"Nats-Msg-Id": "1"})).duplicate
    await refused(errors.BadRequestError, js.publish("s.a", stream="T"))
    await refused(errors.NoStreamResponseError, js.publish("nowhere"))
    pull = await js.pull_subscribe("s.a", "pull")
    first, second, third = await pull.fetch(3)
    await first.term()
    await second.nak()
    await third.ack_sync()
    rest = await pull.fetch(3)
    assert [(m.data, m.metadata.num_delivered) for m in rest] == [(b"2", 2), (b"4", 1), (b"5", 1)]
    for message in rest:
        await message.ack_sync()
    await refused(asyncio.TimeoutError, pull.fetch(1, timeout=0.2))
    assert (await pull.consumer_info()).ack_floor.stream_seq == 5
    for options in [{"durable": "push"}, {"queue": "group"}, {"ordered_consumer": True}]:
        push = await js.subscribe("s.a", **options)
        assert b"".join([(await push.next_msg(10)).data for _ in range(5)]) == b"12345"
    assert len(await js.consumers_info("S")) == 4
    await js.delete_msg("S", 2)
    await refused(errors.NotFoundError, js.get_msg("S", 2))
    info = await js.update_stream(name="S", subjects=["s.*"], max_msgs=3, num_replicas=REPLICAS)
    assert info.state.first_seq == 3
    if REPLICAS > 1:
        for cluster in [info.cluster, (await pull.consumer_info()).cluster]:
            assert len({cluster.leader, *(replica.name for replica in cluster.replicas)}) == REPLICAS
    await js.purge_stream("S", keep=1)
    assert (await js.get_last_msg("S", "s.a")).data == b"5"
    await js.delete_stream("S")
    await refused(errors.NotFoundError, js.stream_info("S"))


async def transformed(js):
    transform = api.SubjectTransform(src="z.*", dest="{{partition(1,1)}}.{{split(1,-)}}")
    info = await js.add_stream(
        name="Z", subjects=["z.*"], compression="s2", subject_transform=transform, num_replicas=REPLICAS
    )
    await js.publish("z.a-b", b"x" * 1000)
    message = await js.get_msg("Z", 1)
    assert (info.config.compression, message.subject, message.data) == ("s2", "0.a.b", b"x" * 1000)
    await js.delete_stream("Z")


async def bucket(js):
    kv = await js.create_key_value(bucket="B", history=3, limit_marker_ttl=1, replicas=REPLICAS)
    assert await kv.create("a", b"1") == 1
    await refused(errors.KeyWrongLastSequenceError, kv.create("a", b"x"))
    for n in range(2, 5):
        assert await kv.update("a", b"%d" % n, last=n - 1) == n
    await refused(errors.KeyWrongLastSequenceError, kv.update("a", b"x", last=1))
    assert [entry.value for entry in await kv.history("a")] == [b"2", b"3", b"4"]
    assert (await kv.get("a", revision=3)).value == b"3"
    # This fails if a consumer's info overtakes its first message.
    for _ in range(20 if REPLICAS > 1 else 1):
        assert await kv.keys() == ["a"]
    watch = await kv.watchall()

    async def change():
        return await watch.updates(10) or await change()

    assert (await change()).value == b"4"
    await kv.delete("a")
    assert (await change()).operation == "DEL"
    await refused(errors.KeyNotFoundError, kv.get("a"))
    await kv.purge("a")
    assert (await change()).operation == "PURGE"
    assert (await kv.status()).values == 1
    await kv.create("brief", b"x", msg_ttl=1)
    assert (await change()).value == b"x"
    assert (await change()).operation == "PURGE"
    await js.delete_key_value("B")


async def objects(js):
    store, data = await js.create_object_store("O", replicas=REPLICAS), os.urandom(3_000_000)
    await store.put("large", b"replaced")
    assert (await store.put("large", data)).chunks == 23
    assert (await store.get("large")).data == data
    await store.put("small", b"x", meta=api.ObjectMeta(description="d"))
    assert [info.name for info in await store.list()] == ["large", "small"]
    await store.delete("large")
    await refused(errors.ObjectNotFoundError, store.get("large"))
    await store.seal()
    status = await store.status()
    assert status.sealed and status.size < 2000
    await js.delete_object_store("O")


async def main():
    client = await nats.connect(sys.argv[1], allow_reconnect=False)
    for flow in [streams, transformed, bucket, objects]:
        await asyncio.wait_for(flow(client.jetstream()), 30)
    assert (await client.jetstream().account_info()).streams == 0
    await client.close()


asyncio.run(main())
