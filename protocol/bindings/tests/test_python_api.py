"""The Python API, through the blocking client. It is generated from the asyncio client."""

import pickle
import re
import sys
import time
from array import array
from pathlib import Path
from typing import Any

import pytest
import ringbolt
from conftest import (
    IS_PORTABLE,
    ROOT,
    TRANSPORTS,
    Server,
    guide_examples,
    run,
    wait_until,
)
from ringbolt import Client


def test_package_is_installed_with_its_types() -> None:
    package = Path(ringbolt.__file__).parent
    assert not package.is_relative_to(ROOT)
    assert {"py.typed", "_native.pyi", "_native.abi3.so"} <= {path.name for path in package.iterdir()}
    assert not (package / "_portable").exists()


def test_examples(server: Server) -> None:
    examples = (ROOT / "protocol/python/examples").glob("*.py")
    outputs = {path.stem: run(sys.executable, path, server.address) for path in examples}
    assert outputs == {"orders": "shipped order 1: rope\n", "agents": "idle translated hello\n"}


def test_guide(server: Server) -> None:
    for program, output in guide_examples("python.md", "python", server):
        assert run(sys.executable, "-c", program) == output


def test_options_are_the_same_in_rust_python_and_the_reference() -> None:
    source = (ROOT / "protocol/bindings/src/options.rs").read_text()
    page = (ROOT / "docs/reference/clients.md").read_text()
    section = page[page.index("## Connection options") : page.index("## Server version")]
    rows = re.findall(r"(?m)^\| `[^|]*", section)
    names = set(ringbolt.types.ConnectOptions.__annotations__)
    assert names == set(re.findall(r'"(\w+)" =>', source)) == set(re.findall(r"\w+", "".join(rows)))


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_transport_keeps_order_under_backpressure(unstarted: Server, transport: str) -> None:
    address, options = unstarted.start_with_transport(transport)
    options["send_buffer_bytes"] = 16384
    payloads = [b"%64d" % number for number in range(3000)] + [bytes(500_000)]
    with ringbolt.connect(address, **options) as client:
        assert client.server_info["transport"] == transport
        subscription = client.subscribe("a")
        client.publish_batch("a", iter(payloads))
        client.drain()
    assert [message.data for message in subscription.next_many(1000)] == payloads[:1000]
    assert [message.data for message in subscription] == payloads[1000:]


@pytest.mark.both_wheels
def test_message_keeps_its_options(client: Client) -> None:
    subscription, deadline, tags = client.subscribe("a.*"), time.time() + 600, [("Tag", "ü"), ("Tag", "b")]
    client.publish("a.é", headers=tags, reply="back", priority="low", compression="zstd")
    message = subscription.next()
    assert (message.subject, message.reply, message.data) == ("a.é", "back", b"")
    assert (message.headers, message.header_list) == ({"Tag": "ü"}, tags)
    assert (message.priority, message.compression, message.deadline) == ("low", "zstd", None)
    stamp = 0 if IS_PORTABLE else 9
    client.publish("a.b", deadline=deadline, correlation_id=7, timestamp_ns=stamp)
    message = subscription.next()
    assert message.deadline == pytest.approx(deadline, abs=0.001)
    assert (message.correlation_id, message.timestamp_ns) == (7, stamp)
    client.publish_batch("a.b", ["ü", bytearray(b"\0"), memoryview(b"abc")[::2], memoryview(array("H", [0]))])
    assert [subscription.next().data for _ in range(4)] == ["ü".encode(), b"\0", b"ac", b"\0\0"]


@pytest.mark.both_wheels
def test_bad_arguments_send_nothing(client: Client) -> None:
    everything = client.subscribe("*")
    cases: list[tuple[Any, dict[str, Any], type[Exception], str]] = [
        (client.publish, {"data": 5}, TypeError, "not '?int"),
        (client.publish, {"header": {}}, TypeError, "header"),
        (client.publish, {"headers": {"a": "b\r\nc: d"}}, ValueError, "line break"),
        (client.publish, {"priority": "urgent"}, ValueError, "critical"),
        (client.publish, {"deadline": 5}, ValueError, "time.time"),
        (client.publish_batch, {"payloads": "text"}, TypeError, "one payload"),
        (client.request, {"timeout": float("nan")}, ValueError, "timeout"),
        (client.subscribe, {"slow_consumer": "drop"}, ValueError, "drop-oldest"),
        (client.streams.create, {"max_age": "1h"}, ValueError, "max_age"),
        (client.kv.create, {"histroy": 2}, ValueError, "histroy"),
        (client.kv.create, {"history": 65}, ValueError, "history"),
        (client.registry.register, {"handler": "text"}, TypeError, "callable"),
        (client.registry.register, {"handler": print, "concurrency": 0}, ValueError, "concurrency"),
        (client.registry.register, {"concurrency": 2}, ValueError, "needs a handler"),
    ]
    if not IS_PORTABLE:
        cases.append((client.publish, {"headers": iter([("a", "b")])}, TypeError, "Sequence"))
        cases.append((client.streams.read, {"durable_name": "d"}, ValueError, "takes only"))
    for method, arguments, error, text in cases:
        with pytest.raises(error, match=text):
            method("a", **arguments)
    client.publish("last")
    assert everything.next().subject == "last"


def test_bad_options_are_named(server: Server) -> None:
    options: dict[str, Any] = {"nmae": None, "spin": -1, "batching": "no", "name": [], "max_reconnects": 1.5}
    for name, value in options.items():
        with pytest.raises((TypeError, ValueError), match=name):
            ringbolt.connect(server.address, **{name: value})


@pytest.mark.both_wheels
def test_refusal_fails_the_flush_and_names_the_publish(unstarted: Server) -> None:
    unstarted.start_with_access('users: [{user: a, password: b, permissions: {publish: "open"}}]')
    with pytest.raises(ringbolt.UnauthorizedError):
        ringbolt.connect(unstarted.address, user="a", password="wrong")
    with ringbolt.connect(unstarted.address, user="a", password="b", token=None) as client:
        number = client.publish("closed")
        with pytest.raises(ringbolt.RefusedError) as refusal:
            client.flush()
        assert pickle.loads(pickle.dumps(refusal.value)).code == "NotPermitted"
        client.publish("open")
        client.flush()
        if not IS_PORTABLE:
            assert client.next_event().kind == "connected"
            event = client.next_event()
            assert (event.kind, list(event.publishes)) == ("refused", [number])


@pytest.mark.parametrize("form", ["{}", "{}\n", "\ufeff{}\r\n"])
def test_token_file_is_read_again_at_a_reconnect(unstarted: Server, tmp_path: Path, form: str) -> None:
    unstarted.start_with_access("token: first")
    (tmp_path / "token").write_bytes(form.format("first").encode())
    with ringbolt.connect(unstarted.unix, token_file=tmp_path / "token", reconnect_delay_max=0.02) as client:
        (tmp_path / "token").write_bytes(form.format("second").encode())
        unstarted.kill()
        unstarted.start_with_access("token: second")
        assert [client.next_event().kind for _ in range(3)] == ["connected", "disconnected", "connected"]


@pytest.mark.both_wheels
def test_nkey_logs_in_from_text_or_a_file(unstarted: Server, tmp_path: Path) -> None:
    # The key of 32 zero bytes.
    seed = "SUAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAEQ"
    unstarted.start_with_access("users: [{nkey: UA5WUJ54Z23KILLCUOUNAKTPBVZWKMQVO4O6EQ5GHLAERIMLLHNCTYM5}]")
    (tmp_path / "seed").write_text(seed)
    ringbolt.connect(unstarted.address, nkey=seed).close()
    ringbolt.connect(unstarted.address, credentials=seed).close()
    ringbolt.connect(unstarted.address, credentials_file=tmp_path / "seed").close()
    with pytest.raises(ringbolt.UnauthorizedError):
        ringbolt.connect(unstarted.address)


@pytest.mark.both_wheels
def test_overflow_is_reported_with_its_count(server: Server) -> None:
    with ringbolt.connect(server.address, receive_buffer_bytes=4096) as client:
        subscription = client.subscribe("a")
        client.publish_batch("a", [bytes(1000)] * 2000)
        # A reply follows the messages on the connection.
        client.registry.list_agents()
        kept = len(subscription.next_many(2000))
        with pytest.raises(ringbolt.SlowConsumerError) as gap:
            subscription.next()
        assert kept + gap.value.dropped == 2000
        client.publish("a", "more")
        assert subscription.next().data == b"more"


def test_ack_group_delivers_again_after_a_nak(client: Client) -> None:
    jobs = client.subscribe("jobs", "workers;ack")
    client.publish("jobs", "one")
    client.nak(jobs.next(), 0.001)
    client.ack(job := jobs.next())
    assert job.data == b"one"


def test_stream_management_uses_seconds(client: Client) -> None:
    streams = client.streams
    streams.create("S", subjects=["s.*"], max_age=3600.5, metadata={"max_age": "text"})
    config = streams.update("S", max_msgs=10)["config"]
    assert (config["subjects"], config["max_age"], config["max_msgs"]) == (["s.*"], 3600.5, 10)
    assert streams.api("STREAM.INFO.S")["config"]["max_age"] == 3600_500_000_000
    acks = [streams.publish("s.a", key, headers={"Nats-Msg-Id": key}) for key in "aab"]
    assert [(ack.sequence, ack.duplicate) for ack in acks] == [(1, False), (1, True), (2, False)]
    assert (last := streams.last_message("S", "s.a")) and last.data == b"b"
    streams.delete_message("S", 1)
    assert streams.get_message("S", 1) is None
    assert (streams.purge("S", "s.b"), streams.purge("S")) == (0, 1)
    assert [info["config"]["name"] for info in streams.list_streams()] == ["S"]
    with pytest.raises(ringbolt.ApiError, match="max_mesgs"):
        streams.create("T", max_mesgs=1)  # type: ignore[call-arg]
    streams.delete("S")
    with pytest.raises(ringbolt.NotFoundError):
        streams.info("S")


def test_consumer_loses_nothing_to_a_timeout(client: Client) -> None:
    streams = client.streams
    streams.create("S")
    consumer = streams.open_consumer("S", streams.create_consumer("S", durable_name="C", ack_wait=600).name)
    with pytest.raises(TimeoutError):
        consumer.next(0.01)
    for data in "ab":
        streams.publish("S", data)
    first, second = consumer.fetch(2, 30)
    client.term(first)
    client.in_progress(second)
    client.nak(second)
    client.ack_sync(again := consumer.next())
    assert (first.data, again.data, again.sequence, again.deliveries) == (b"a", b"b", 2, 2)
    assert streams.consumer_info("S", "C")["num_ack_pending"] == 0
    streams.delete_consumer("S", "C")
    assert streams.list_consumers("S") == []


def test_reader_recovers_from_a_restart_while_polled(server: Server, client: Client) -> None:
    client.streams.create("S")
    client.streams.publish("S", "before")
    reader = client.streams.read("S")
    assert (reader.pending, reader.next().data, reader.pending) == (1, b"before", 0)
    server.kill()
    server.start()
    client.streams.publish("S", "after", headers={"Nats-Msg-Id": "2"})

    def has_arrived() -> bool:
        try:
            assert reader.next(0).data == b"after"
        except TimeoutError:
            return False
        return True

    wait_until(has_arrived)


@pytest.mark.both_wheels
def test_bucket(client: Client) -> None:
    client.kv.create("b", history=5, max_age=600)
    bucket = client.kv.open("b")
    assert bucket.update("k", "", bucket.create("k", "1")) == 2
    with pytest.raises(ringbolt.WrongRevisionError):
        bucket.create("k", "3")
    assert (bucket.get("k"), bucket.get("absent"), bucket.keys()) == (b"", None, ["k"])
    watch = bucket.watch()
    assert watch.next() == bucket.entry("k")
    bucket.delete("k")
    assert (watch.next().operation, bucket.get("k")) == ("delete", None)
    assert [entry.revision for entry in bucket.history("k")] == [1, 2, 3]
    bucket.purge("k")
    assert (bucket.status()["state"]["messages"], client.kv.list_buckets()) == (1, ["b"])
    bucket.destroy()
    assert client.kv.list_buckets() == []


@pytest.mark.both_wheels
def test_registry(client: Client) -> None:
    watch = client.registry.watch()
    with client.registry.register("scanner", caps=["ocr"], ttl=600, meta={"dpi": 300}) as agent:
        [found] = client.registry.find(all=["ocr"])["agents"]
        assert (found["id"], found["meta"], agent.last_error) == (agent.id, {"dpi": 300}, None)
        assert watch.next()["event"] == "up"
        agent.report(0.5, healthy=False)
        assert watch.next()["event"] == "unhealthy"
        with pytest.raises(ringbolt.NoRespondersError):
            client.registry.call("ocr")
    assert (watch.next()["event"], client.registry.get(agent.id), list(agent)) == ("down", None, [])


def test_timed_out_consumer_leaves_no_pull_open(client: Client) -> None:
    client.streams.create("S")
    consumer = client.streams.create_consumer("S", durable_name="C")
    # A stalled server may end a pull late.
    for _ in range(30):
        with pytest.raises(TimeoutError):
            consumer.next(0.01)
        if dict(client.streams.consumer_info("S", "C"))["num_waiting"] == 0:
            break
    else:
        pytest.fail("the pull is still open")
    client.streams.publish("S", "job")
    assert client.streams.open_consumer("S", "C").next(30).deliveries == 1


def test_start_without_its_policy_names_the_policy(client: Client) -> None:
    with pytest.raises(ValueError, match=r'needs deliver_policy "by_start_sequence"$'):
        client.streams.read("S", opt_start_seq=2)


@pytest.mark.parametrize("group", ["w;ack;prefetch=1", "w;ack;durable;prefetch=1"])
def test_job_has_a_count_a_result_and_a_reason(client: Client, group: str) -> None:
    jobs, results = (client.subscribe("jobs", f"{group};max=2"), client.subscribe("results"))
    for _ in range(3):
        client.publish("jobs", headers={"Ringbolt-Result": "results"})
    client.respond(jobs.next(), "+TERM", headers={"A": "b"})
    assert ((result := results.next()).data, result.headers["A"]) == (b"+TERM", "b")
    client.term(jobs.next(), reason="bad input")
    assert results.next().headers["Ringbolt-Error"] == "bad input"
    for count in 1, 2:
        client.nak(job := jobs.next(), reason=f"try {count}")
        assert job.deliveries == count
    assert results.next().headers["Ringbolt-Error"] == "try 2"


@pytest.mark.both_wheels
def test_publishes_wait_for_a_reconnect_in_a_bounded_buffer(server: Server) -> None:
    with ringbolt.connect(server.stable, reconnect_delay_max=0.05, request_timeout=2) as client:
        members = [client.subscribe("a", "group"), client.subscribe("a")]
        server.kill()
        wait_until(lambda: not client.is_connected)
        queued = 0
        with pytest.raises(ringbolt.BufferFullError):
            while queued < 100:
                client.publish("a", b"%500000d" % queued)
                queued += 1
        server.start()
        for member in members:
            assert [int(member.next(60).data) for _ in range(queued)] == list(range(queued))
