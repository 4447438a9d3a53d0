"""The declared types cover what the server accepts and returns."""

import re
import sys
from pathlib import Path
from typing import get_args, get_type_hints, is_typeddict

import pytest
import ringbolt
from conftest import ROOT, Server, run
from ringbolt import Client, types

PROGRAM = """
import pydantic
import ringbolt
from ringbolt import aio
from ringbolt.testing import FakeTask

async def handle(job: aio.Job) -> dict[str, int] | ringbolt.Suspension:
    await job.spawn("a", pydantic.BaseModel(), delay=1)
    await job.spawn("a", {1})  # type: ignore[arg-type]
    return job.suspend(job.received, children=True)

def blocking(client: ringbolt.Client) -> float | None:
    info = client.streams.create("M", mirror={"name": "S"}, republish={"dest": "b"}, allow_msg_ttl=True)
    print(info["mirror"]["lag"] + info["state"]["num_subjects"], info["cluster"]["leader"])
    client.streams.create("M", mirror="S")  # type: ignore[arg-type]
    with open("a", "rb") as file:
        client.objects.open("o").put("a", file)
    return client.registry.list_agents()[0]["ttl"]

async def concurrent(client: aio.Client) -> int:
    await client.tasks.work("a", handle, interrupt=True)
    await FakeTask({"a": 1}, tenant="t").run_async(handle)
    FakeTask().run(handle)  # type: ignore[arg-type]
    await client.streams.create_consumer("S", max_waiting=1, priority_policy="overflow")
    return (await client.streams.consumer_info("S", "c"))["num_waiting"]
"""


def undeclared(value: object, declared: object) -> set[str]:
    """The keys, at any depth, that the type lacks."""
    record = next(filter(is_typeddict, [declared, *get_args(declared)]), None)
    if isinstance(value, list):
        return {key for item in value for key in undeclared(item, record)}
    if record is None or not isinstance(value, dict):
        return set()
    hints = get_type_hints(record)
    return (value.keys() - hints).union(*(undeclared(item, hints.get(key)) for key, item in value.items()))


def test_program_passes_mypy(tmp_path: Path) -> None:
    assert "Success" in run(sys.executable, "-m", "mypy", "--strict", "--cache-dir", tmp_path, "-c", PROGRAM)


@pytest.mark.parametrize(
    ("file", "struct", "declared"),
    [
        ("stream", "StreamConfig", "NamedStreamConfig"),
        ("consumer", "ConsumerConfig", "ConsumerConfig"),
        ("source", "Source", "StreamSource"),
    ],
)
def test_every_setting_is_declared(file: str, struct: str, declared: str) -> None:
    source = (ROOT / f"server/streams/src/config/{file}.rs").read_text()
    body = source.split(f"pub struct {struct} {{")[1].split("\n}")[0]
    assert set(re.findall(r"(?m)^    (?:pub\S* )?(\w+):", body)) == set(get_type_hints(getattr(types, declared)))


def test_every_returned_key_is_declared(cluster: list[Server]) -> None:
    with ringbolt.connect(cluster[0].unix, request_timeout=60) as client:
        streams = client.streams
        infos = [
            streams.create("S", num_replicas=3),
            streams.create("M", mirror={"name": "S"}),
            streams.create("C", sources=[{"name": "S", "filter_subject": "S"}]),
        ]
        streams.publish("S")
        assert not undeclared([*infos, *map(streams.info, "SMC")], types.StreamInfo)
        streams.create_consumer(
            "S",
            name="c",
            priority_policy="pinned_client",
            priority_groups=["g"],
            pause_until="2099-01-01T00:00:00Z",
        )
        assert not undeclared(streams.consumer_info("S", "c"), types.ConsumerInfo)
        with client.registry.register("a", ttl=60):
            assert client.registry.list_agents()[0]["ttl"] == 60
            assert not undeclared(client.registry.find(), types.Found)
        store = client.objects.create("o")
        assert not undeclared(store.link("b", store.put("a", "x")), types.ObjectInfo)


def test_status_message_differs_from_an_empty_answer(client: Client) -> None:
    replies = client.subscribe("replies")
    client.publish("$REG.call.none", reply="replies")
    status = replies.next(30)
    assert status.status == 503 and "status 503" in repr(status)
    client.publish("replies", headers={"Status": "503"})
    answer = replies.next(30)
    assert (answer.status, answer.status_text) == (None, None)
    client.streams.create("S")
    client.streams.create_consumer("S", durable_name="c")
    client.publish("$JS.API.CONSUMER.MSG.NEXT.S.c", '{"no_wait": true}', reply="replies")
    empty = replies.next(30)
    assert (empty.status, empty.status_text) == (404, "No Messages")
