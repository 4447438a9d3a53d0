"""Typed messages, envelopes and transfers, checked against the fixtures of the Rust crate."""

import asyncio
import io
import json
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import nkeys  # type: ignore[import-untyped]
import pytest
import ringbolt
from conftest import ROOT, Server
from ringbolt import Client, aio
from ringbolt.messages import (
    Batch,
    Codec,
    Coordination,
    Heartbeat,
    Json,
    Task,
    TaskResult,
    Unknown,
    to_json,
)

DATA = random.Random(1).randbytes(1_200_000)
V1 = Batch(
    [
        Task(id="t1", kind="résumé", input=b"\0\xff", capabilities=["ocr", "pdf"], deadline_unix_millis=0),
        TaskResult(task_id="t1", status="failed", output=b"\1", error="no text", duration_micros=250),
        Coordination(sender="a", action="vote", topic="leader", round=3, participants=["a", "b"], data=b"\2"),
        Heartbeat(agent="a", sequence=2**64 - 1, load=0.5, active_tasks=2, sent_unix_millis=9),
        Json({"a": [1, None]}),
    ]
)


def fixture(name: str) -> bytes:
    return (ROOT / "protocol/messages/tests/fixtures" / name).read_bytes()


def seed(number: int) -> str:
    return str(nkeys.encode_seed(bytes([number] * 32), nkeys.PREFIX_BYTE_USER).decode())


def key(number: int) -> str:
    return str(Codec(sign_with=seed(number)).public_key)


@pytest.mark.parametrize(
    "name", ["v1.bin", "v1.json", "plain.envelope", "lz4.envelope", "zstd.envelope", "signed.envelope"]
)
def test_fixture_is_decoded(name: str) -> None:
    assert Codec().decode("tasks", fixture(name)) == V1


def test_fixtures_are_reproduced() -> None:
    assert json.loads(to_json(V1)) == json.loads(fixture("v1.json"))
    assert Codec().decode("a", Codec().encode("a", V1)) == V1
    for name, signer in ("plain", None), ("signed", f"{seed(1)}\r\n"):
        codec = Codec(compression="none", sign_with=signer)
        assert codec.seal("tasks", fixture("v1.bin")) == fixture(f"{name}.envelope")


def test_other_schemas_are_decoded() -> None:
    newer = Codec().decode("a", fixture("newer.bin"))
    assert isinstance(newer, Batch) and Unknown() in newer.messages
    assert isinstance(Codec().decode("a", fixture("older.bin")), Task)


def test_json_integers_keep_their_value() -> None:
    message = Json([2**64 - 1, -(2**63), "9" * 30])
    assert Codec().decode("a", Codec().encode("a", message)) == message


@pytest.mark.parametrize(
    ("message", "text"),
    [
        ({"id": "7"}, "not dict"),
        (Task(id=7), "field id"),  # type: ignore[arg-type]
        (Task(capabilities="ocr"), "field capabilities"),  # type: ignore[arg-type]
        (TaskResult(status="ok"), "one of succeeded"),  # type: ignore[arg-type]
        (Heartbeat(sequence=-1), "field sequence"),
        (Heartbeat(load=1e300), "finite"),
        (Json(2**64), "64 bits"),
        (Json(float("nan")), "float"),
        (Batch([V1]), "cannot contain a batch"),  # type: ignore[list-item]
        (Unknown(), "forward the original"),
    ],
)
def test_bad_message_is_rejected(message: Any, text: str) -> None:
    with pytest.raises((TypeError, ValueError), match=text):
        Codec().encode("a", message)


def test_compression_is_chosen_checked_and_bounded() -> None:
    for data, method in (DATA, "none"), (bytes(1000), "lz4"), (bytes(100_000), "zstd"):
        sealed = Codec().seal("a", data)
        opened = Codec().open("a", sealed)
        assert (opened.data, opened.compression, opened.signer) == (data, method, None)
        with pytest.raises(ringbolt.TooLargeError):
            Codec(bytes_max=len(data) - 1).open("a", sealed)
        with pytest.raises(ringbolt.ChecksumError):
            Codec().open("a", sealed[:-1])
    assert Codec().open("a", Codec(compression="zstd").seal("a", bytes(1000))).compression == "zstd"


def test_signature_covers_signer_and_subject() -> None:
    assert Codec(trust=[key(2), key(1)]).open("tasks", fixture("signed.envelope")).signer == key(1)
    cases = (2, "tasks", "signed.envelope"), (1, "other", "signed.envelope"), (1, "tasks", "v1.json")
    for trusted, subject, name in cases:
        with pytest.raises(ringbolt.SignatureError):
            Codec(trust=key(trusted)).decode(subject, fixture(name))
    mistakes: list[Any] = [{"trust": []}, {"trust": ""}, {"trust": seed(1)}, {"sign_with": key(1)}]
    for options in mistakes:
        with pytest.raises(ringbolt.InvalidError):
            Codec(**options)


def test_signed_transfer_survives_a_restart(unstarted: Server) -> None:
    def send() -> None:
        codec = Codec(sign_with=seed(1))
        with clients[0].transfers.offer("files", "a", size=len(DATA), codec=codec, window=2) as sender:
            sender.write(io.BytesIO(DATA))

    unstarted.start(shards=2)
    clients = [ringbolt.connect(unstarted.unix, reconnect_delay_max=0.05) for _ in range(2)]
    offers = clients[1].subscribe("files")
    with ThreadPoolExecutor() as pool:
        sending = pool.submit(send)
        with clients[1].transfers.accept(offers.next(30), codec=Codec(trust=key(1))) as receiver:
            assert (receiver.name, receiver.size, receiver.signer) == ("a", len(DATA), key(1))
            first = next(receiver)
            unstarted.kill()
            unstarted.start(shards=2)
            assert first + receiver.read() == DATA
        sending.result()
    for client in clients:
        with suppress(ringbolt.UncertainError):
            client.close()


@pytest.mark.parametrize("failure", [None, "sender", "receiver", "unread", "limit"])
def test_both_ends_of_an_asyncio_transfer_learn_its_outcome(server: Server, failure: str | None) -> None:
    async def send(client: aio.Client) -> None:
        async with await client.transfers.offer("files") as sender:
            await sender.write(DATA)
            if failure == "sender":
                raise OSError("no input")

    async def receive(client: aio.Client, offers: aio.Subscription) -> None:
        limit = 1000 if failure == "limit" else len(DATA)
        async with await client.transfers.accept(await offers.next(), bytes_max=limit) as receiver:
            assert failure == "unread" or await receiver.read() == DATA
            if failure == "receiver":
                raise OSError("no space")

    async def main() -> list[type | None]:
        async with await aio.connect(server.unix) as client:
            offers = await client.subscribe("files")
            results = await asyncio.gather(send(client), receive(client, offers), return_exceptions=True)
        if failure == "receiver":
            assert vars(results[0]) == {"reason": "OSError: no space"}
        return [type(result) if result else None for result in results]

    aborted = ringbolt.TransferAbortedError
    expected = {
        None: [None, None],
        "sender": [OSError, aborted],
        "receiver": [aborted, OSError],
        "unread": [aborted, ringbolt.CodecError],
        "limit": [aborted, ringbolt.TooLargeError],
    }
    assert asyncio.run(main()) == expected[failure]


def test_bad_offer_is_rejected(client: Client) -> None:
    with pytest.raises(ringbolt.NoRespondersError):
        client.transfers.offer("files")
    mistakes: list[tuple[str, Any]] = [("window", 0), ("chunk_bytes", -1), ("codec", "zstd"), ("colour", 1)]
    for name, value in mistakes:
        with pytest.raises((TypeError, ValueError), match=name):
            client.transfers.offer("files", **{name: value})
