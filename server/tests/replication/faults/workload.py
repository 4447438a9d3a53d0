"""nats-py clients that publish, consume and use a bucket, and record what the cluster confirmed."""

import asyncio
import itertools
import json
import random
import time
from collections import Counter
from contextlib import suppress
from typing import Any

import nats
from nats.aio.client import Client
from nats.js import errors

Json = dict[str, Any]
# The messages of a stream by sequence: subject and payload.
Contents = dict[int, tuple[str, str]]

STREAMS = ("LOG", "KV_B")
KEYS = "abcde"
# Longer than a request waits for a leader, so that refusals are seen.
TIMEOUT = 3
UNAVAILABLE = 10008
FAILURES = (nats.errors.Error, TimeoutError)


async def connect(host: str) -> Client:
    """The client stays with one node, so it also uses that node while it is in a minority."""

    async def ignore(_: Exception) -> None:
        pass

    return await nats.connect(host, max_reconnect_attempts=-1, reconnect_time_wait=0.1, error_cb=ignore)


async def api(client: Client, call: str, **request: Any) -> Json:
    payload = json.dumps(request).encode() if request else b""
    answer: Json = json.loads((await client.request(f"$JS.API.{call}", payload, TIMEOUT)).data)
    if "error" in answer:
        raise errors.APIError(**answer["error"])
    return answer


async def create(client: Client, replicas: int) -> bool:
    js = client.jetstream()
    await js.add_stream(name="LOG", subjects=["log"], num_replicas=replicas, duplicate_window=86400)
    await js.add_consumer("LOG", durable_name="reader", ack_wait=2)
    # This bucket keeps all revisions, which shows the fate of each write that got no answer.
    bucket: Json = {"subjects": ["$KV.B.>"], "max_msgs_per_subject": 10**9, "allow_direct": True}
    await js.add_stream(name="KV_B", num_replicas=replicas, **bucket)
    return True


async def is_consumed(client: Client) -> bool:
    info = await api(client, "CONSUMER.INFO.LOG.reader")
    return bool(info["num_pending"] == info["num_ack_pending"] == 0)


async def read_all(client: Client, stream: str) -> Contents:
    js, contents = client.jetstream(), Contents()
    info = await js.stream_info(stream)
    assert info.config.subjects
    subscription = await js.subscribe(info.config.subjects[0], stream=stream, ordered_consumer=True)
    try:
        while info.state.last_seq not in contents:
            message = await subscription.next_msg(10)
            contents[message.metadata.sequence.stream] = (message.subject, message.data.decode())
    finally:
        await subscription.unsubscribe()
    return contents


class Workload:
    def __init__(self, seed: int) -> None:
        self.dice, self.numbers = random.Random(seed), itertools.count()
        self.is_writing = True
        self.history: list[Json] = []
        self.published: dict[int, str] = {}
        self.delivered: dict[int, str] = {}
        # When the ack of each sequence was first confirmed.
        self.confirmed: dict[int, int] = {}
        # Successful calls by node and kind.
        self.progress: Counter[tuple[str, str]] = Counter()

    def stuck(self, nodes: list[str], before: Counter[tuple[str, str]]) -> list[tuple[str, str]]:
        """The nodes and kinds of call with fewer than five successes since `progress` was `before`."""
        wanted = itertools.product(nodes, ("publish", "consume", "get", "put", "update"))
        return [key for key in wanted if self.progress[key] < before[key] + 5]

    async def publish(self, node: str, client: Client) -> None:
        """Repeats each message under the same id until it is acknowledged."""
        js = client.jetstream(timeout=TIMEOUT)
        while self.is_writing:
            name, ack = f"{node}-{next(self.numbers)}", None
            text = f"{name} " * self.dice.choice([1, 10, 100, 1000])
            while not ack:
                await asyncio.sleep(0.03)
                with suppress(*FAILURES):
                    ack = await js.publish("log", text.encode(), headers={"Nats-Msg-Id": name})
            assert self.published.setdefault(ack.seq, text) == text, f"sequence {ack.seq} was given twice"
            self.progress[node, "publish"] += 1

    async def consume(self, node: str, client: Client) -> None:
        while True:
            start = time.monotonic_ns()
            try:
                # Each pull has a new inbox, so its delivery was made after `start`.
                pull = ("$JS.API.CONSUMER.MSG.NEXT.LOG.reader", b'{"batch":1,"expires":1000000000}')
                message = await client.request(*pull, TIMEOUT, old_style=True)
                if not message.reply:
                    raise TimeoutError
                sequence, text = message.metadata.sequence.stream, message.data.decode()
                assert self.confirmed.get(sequence, start) >= start, f"the ack of {sequence} was undone"
                assert self.delivered.setdefault(sequence, text) == text, f"message {sequence} changed"
                answer = await message.ack_sync(TIMEOUT)
                assert not answer.data and not answer.headers, answer
                self.confirmed.setdefault(sequence, time.monotonic_ns())
                self.progress[node, "consume"] += 1
            except FAILURES:
                await asyncio.sleep(0.05)

    async def use_bucket(self, node: str, bucket: nats.js.kv.KeyValue) -> None:
        seen = dict.fromkeys(KEYS, 0)
        while self.is_writing:
            await asyncio.sleep(self.dice.uniform(0, 0.08))
            key = self.dice.choice(KEYS)
            for action in self.dice.choice([["get"], ["put"], ["get", "update"], ["update"]]):
                call = await self.call(bucket, action, key, seen[key])
                seen[key] = call.get("revision", seen[key])
                self.progress[node, action] += "revision" in call

    async def call(self, bucket: nats.js.kv.KeyValue, action: str, key: str, last: int) -> Json:
        value = str(next(self.numbers))
        call: Json = {"key": key, "value": value, "outcome": "written", "start": time.monotonic_ns()}
        try:
            if action == "get":
                entry = await bucket.get(key)
                call.update(outcome="read", revision=entry.revision, value=(entry.value or b"").decode())
            elif action == "put":
                call["revision"] = await bucket.put(key, value.encode())
            else:
                call["expected"] = last
                call["revision"] = await bucket.update(key, value.encode(), last)
        except errors.KeyNotFoundError:
            call.update(outcome="read", revision=0, value="")
        except errors.KeyWrongLastSequenceError:
            call["outcome"] = "conflict"
        except FAILURES as error:
            call["outcome"] = "refused" if getattr(error, "err_code", 0) == UNAVAILABLE else "unknown"
        call["end"] = time.monotonic_ns()
        self.history.append(call)
        return call
