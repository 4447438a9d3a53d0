"""Object stores, TTL per key, domains and pipelined publishing."""

import asyncio
import io
import random
from contextlib import suppress

import nats
import pytest
import ringbolt
from conftest import Server, temporary_server, wait_until
from ringbolt import Client, aio

DATA = random.Random(1).randbytes(1_200_000)


class BrokenFile(io.BytesIO):
    def read(self, size: int | None = -1) -> bytes:
        if self.tell():
            raise OSError("the disk is gone")
        return super().read(size)


def test_objects_survive_a_restart(unstarted: Server) -> None:
    unstarted.start(shards=2)
    with ringbolt.connect(unstarted.unix, reconnect_delay_max=0.05, request_timeout=60) as client:
        store = client.objects.create("files", max_age=3600)
        changes = store.watch()
        info = store.put("a b/é", io.BytesIO(DATA), headers={"Kind": "raw"}, metadata={"k": "v"})
        assert (info["size"], info["headers"], info["metadata"]) == (len(DATA), {"Kind": ["raw"]}, {"k": "v"})
        assert changes.next(30)["digest"] == info["digest"]
        store.put("empty", b"")
        store.link("alias", info)
        client.flush()
        unstarted.kill()
        unstarted.start(shards=2)
        store = client.objects.open("files")
        assert b"".join(store.download("alias")) == DATA and store.get("empty") == b""
        assert store.delete("empty") and not store.delete("empty")
        assert store.get("empty") is None and store.info("empty") is None
        with pytest.raises(ringbolt.NotFoundError, match="'empty'"):
            store.download("empty")
        assert {info["name"] for info in store.list_objects()} == {"a b/é", "alias"}
        assert store.status()["config"]["max_age"] == 3600 and client.objects.list_stores() == ["files"]
        store.seal()
        with pytest.raises(ringbolt.ApiError, match="sealed"):
            store.put("late", "x")
        store.destroy()
        assert client.objects.list_stores() == []


def test_failed_upload_keeps_the_old_object_and_leaves_no_chunks(client: Client) -> None:
    store = client.objects.create("files")
    store.put("a", "old")
    with pytest.raises(OSError, match="disk"):
        store.put("a", BrokenFile(DATA))
    with pytest.raises(KeyError), store.upload("a") as upload:
        upload.write(DATA)
        raise KeyError
    # A program that swallows the error must not store half of the file.
    with pytest.raises(ringbolt.ClosedError), store.upload("a") as upload, pytest.raises(OSError):
        upload.write(BrokenFile(DATA))
    with pytest.raises(ringbolt.InvalidError, match="colour"):
        store.put("a", "new", colour="red")  # type: ignore[call-arg]
    assert store.get("a") == b"old"
    wait_until(lambda: store.status()["state"]["messages"] == 2)


def test_asyncio_shares_objects_with_nats_py(server: Server) -> None:
    async def main() -> None:
        async with await aio.connect(server.unix) as client, await nats.connect(server.nats) as peer:
            ours = await client.objects.create("files")
            theirs = await peer.jetstream(timeout=30).object_store("files")
            async with await ours.upload("a") as upload:
                await upload.write(memoryview(DATA).cast("I"))
                await upload.write(memoryview(b"e.n.d")[::2])
            assert (await theirs.get("a")).data == DATA + b"end"
            await theirs.put("b", DATA)
            assert await ours.get("b") == DATA

    asyncio.run(main())


@pytest.mark.both_wheels
def test_keys_expire_separately(client: Client) -> None:
    bucket = client.kv.create("leases", limit_marker_ttl=60)
    changes = bucket.watch("put")
    bucket.put("kept", "x")
    bucket.put("put", "x", ttl=1)
    bucket.create("created", "x", ttl=1)
    bucket.update("updated", "y", bucket.put("updated", "x"), ttl=1)
    bucket.purge("purged", ttl=1)
    wait_until(lambda: bucket.keys() == ["kept"] and bucket.entry("purged") is None)
    assert any(entry.operation == "purge" for entry in changes)
    for ttl in 0, -1, 1.5, float("nan"), float("inf"):
        with pytest.raises(ringbolt.InvalidError):
            bucket.put("kept", "y", ttl=ttl)
    with pytest.raises(ringbolt.Error, match="TTL"):
        client.kv.create("plain").put("a", "x", ttl=1)


@pytest.mark.both_wheels
def test_bucket_watch_misses_nothing_across_a_restart(server: Server, client: Client) -> None:
    bucket = client.kv.create("b", history=2)
    keys = [f"k{number:04}" for number in range(600)]
    for key in keys[:3] + keys:
        bucket.put(key, "first")
    watch = bucket.watch()
    assert watch.pending == 600
    seen = [watch.next(60).key for _ in range(10)]
    server.kill()
    server.start()
    wait_until(lambda: client.is_connected)
    assert bucket.keys() == keys
    for value in "second", "third":
        bucket.put(keys[0], value)
    seen += [watch.next(60).key for _ in range(590)]
    assert seen == keys and [watch.next(60).value for _ in range(2)] == [b"second", b"third"]

    bucket.destroy()
    client.kv.create("b").put("new", "x")
    with pytest.raises(ringbolt.ApiError) as raised:
        while True:
            watch.next(60)
    # The watch may have looked for the bucket between the two calls.
    if raised.value.code == 404:
        with pytest.raises(ringbolt.ApiError) as raised:
            watch.next(60)
    assert (raised.value.code, watch.next(60).key) == (410, "new")


@pytest.mark.both_wheels
def test_domain_reaches_the_buckets_of_a_hub(unstarted: Server) -> None:
    def is_linked() -> bool:
        with suppress(ringbolt.NoRespondersError):
            return buckets.list_buckets() == []
        return False

    unstarted.start("--name=hub", "--streams-domain=hub", "--leaf=127.0.0.1:0")
    with temporary_server() as leaf:
        leaf.start("--name=edge", "--streams-domain=edge", f"--leaf-remote-urls={unstarted.ports['leaf']}")
        with ringbolt.connect(leaf.address) as client:
            buckets = client.kv.in_domain("hub")
            wait_until(is_linked)
            bucket = buckets.create("b")
            bucket.put("k", "v")
            assert (bucket.get("k"), bucket.keys(), client.kv.list_buckets()) == (b"v", ["k"], [])


def test_domain_reaches_the_storage_of_a_hub(unstarted: Server) -> None:
    async def main(leaf: Server) -> None:
        async with await aio.connect(leaf.unix) as client:
            streams = client.streams.in_domain("hub")
            while True:
                try:
                    await streams.create("S")
                    break
                except ringbolt.NoRespondersError:
                    await asyncio.sleep(0.05)
            store = await client.objects.in_domain("hub").create("o")
            await store.put("a", DATA)
            async with streams.pipeline() as pipeline:
                await pipeline.publish("S", "x")
            assert (await (await streams.create_consumer("S")).next(30)).data == b"x"
            assert await store.get("a") == DATA
            assert len(await streams.list_streams()) == 2 and await client.streams.list_streams() == []
            with pytest.raises(ringbolt.InvalidError):
                client.streams.in_domain("a.b")

    unstarted.start("--name=hub", "--streams-domain=hub", "--leaf=127.0.0.1:0")
    with temporary_server() as leaf:
        leaf.start("--name=edge", "--streams-domain=edge", f"--leaf-remote-urls={unstarted.ports['leaf']}")
        asyncio.run(main(leaf))


def test_pipeline_sends_a_window_before_any_acknowledgement(client: Client) -> None:
    requests, pipeline = client.subscribe("a"), client.streams.pipeline(3)
    for data in "123":
        pipeline.publish("a", data)
    for request in [requests.next(30) for _ in range(3)]:
        client.respond(request, b'{"stream": "S", "seq": %s}' % request.data)
    assert pipeline.flush() == 3


def test_pipelined_failures_are_raised(client: Client) -> None:
    client.streams.create("S", max_msgs=2, discard="new")
    pending = [client.streams.start_publish("S", headers={"Nats-Msg-Id": id}) for id in "aabc"]
    assert [(ack.result().sequence, ack.result().duplicate) for ack in pending[:3]] == [
        (1, False),
        (1, True),
        (2, False),
    ]
    with pytest.raises(ringbolt.ApiError, match="maximum messages"):
        pending[3].result()
    for subject, error in ("S", ringbolt.ApiError), ("none", ringbolt.NoRespondersError):
        with pytest.raises(error), client.streams.pipeline() as pipeline:
            pipeline.publish(subject)
    with pytest.raises(ringbolt.InvalidError, match="window"):
        client.streams.pipeline(0)


def test_replicated_data_survives_its_leader(cluster: list[Server]) -> None:
    with ringbolt.connect(cluster[0].unix, request_timeout=60) as client:
        client.streams.create("S", num_replicas=3)
        client.streams.publish("S", "0", headers={"Nats-Msg-Id": "0"})
        with client.streams.pipeline(16) as pipeline:
            for number in range(1, 100):
                pipeline.publish("S", str(number))
        store = client.objects.create("o", num_replicas=3)
        store.put("a", DATA)
        client.kv.create("b", num_replicas=3, limit_marker_ttl=1).create("k", "v", ttl=1)
        leader = int(store.status()["cluster"]["leader"].removeprefix("node"))
    cluster[leader].kill()
    with ringbolt.connect(cluster[leader - 1].unix, request_timeout=60) as client:
        assert client.objects.open("o").get("a") == DATA
        reader = client.streams.read("S")
        assert [int(reader.next(60).data) for _ in range(100)] == list(range(100))
        bucket = client.kv.open("b")
        wait_until(lambda: bucket.get("k") is None)
