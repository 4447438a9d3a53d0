"""Mutated requests get a result or an error of the protocol. None causes an internal error or a log line."""

import json
import os
import random
import time

import httpx
import pytest
from a2a_support import message, request, serving
from conftest import Server
from ringbolt import Client, Job

pytestmark = pytest.mark.both_wheels

METHODS = ["SendMessage", "SendStreamingMessage"] * 2 + [
    "GetTask",
    "ListTasks",
    "CancelTask",
    "SubscribeToTask",
    "GetExtendedAgentCard",
    "CreateTaskPushNotificationConfig",
]
SCALARS = [None, True, 0, 1, -1, 99, 0.5, 2**31, 2**64, 10**400, 1e308, float("nan")]
PIECES = [
    "a",
    ".",
    " ",
    "*",
    "%",
    "\0",
    "\r\n",
    "é",
    "\ud800",
    "\U0001f600",
    "[1]",
    '["\\ud800"]',
    "NaN",
    "x" * 200,
    "x" * 70_000,
]
NAMES = ["text", "data", "raw", "url", "metadata", "tenant", "taskId", "pageToken", "extensions", ""]


def random_value(rng: random.Random) -> object:
    value = rng.choice([rng.choice(SCALARS), "".join(rng.choices(PIECES, k=rng.randrange(3))), [], {}])
    is_list = rng.random() < 0.3
    for _ in range(rng.choice([0, 0, 0, 1, 2, rng.randrange(40)])):
        value = [value] if is_list else {rng.choice(NAMES): value}
    return value


def mutate(rng: random.Random, value: object) -> object:
    if isinstance(value, str) and rng.random() < 0.5:
        return value + rng.choice(PIECES)
    if not value or not isinstance(value, list | dict) or rng.random() < 0.1:
        return random_value(rng)
    if isinstance(value, list):
        return [mutate(rng, value[0]), *value[rng.randrange(2) :]]
    name = rng.choice(
        [*value, rng.choice(NAMES), *[name for name in value if name in ("params", "message", "parts")] * 8]
    )
    rest = {other: item for other, item in value.items() if other != name}
    return rest if rng.random() < 0.1 else rest | {name: mutate(rng, value.get(name))}


def random_body(rng: random.Random, task: str) -> bytes:
    part = rng.choice(["a", {"data": random_value(rng)}, {"raw": "/w=="}, {"url": "urn:a"}])
    target = rng.choice([{"taskId": task}, {"contextId": "c"}])
    if rng.random() < 0.3:
        target["metadata"] = {"ringbolt.question": "2-00000000"}
    method = rng.choice(METHODS)
    params = {"id": task, "historyLength": 1}
    if method.startswith("Send"):
        params = {
            "message": message(part, messageId=str(rng.random()), **target),
            "configuration": {"historyLength": 1},
        }
    elif method == "ListTasks":
        params = {
            "pageSize": 2,
            "status": 5,
            "includeArtifacts": True,
            "statusTimestampAfter": "2020-01-01T00:00:00Z",
        }
    document = request(method, **params)
    for _ in range(rng.randrange(4)):
        document = mutate(rng, document)
    body = bytearray(json.dumps(document).encode())
    if rng.random() < 0.1:
        body[rng.randrange(len(body))] = rng.randrange(256)
    return bytes(body)


def read_answers(response: httpx.Response) -> list[dict]:
    """Stops at a question, where a subscription would stay open."""
    body = b""
    for piece in response.iter_bytes():
        body += piece
        if body.endswith(b"\r\n\r\n") and b'"statusUpdate"' in body and b"_INPUT_REQUIRED" in body:
            break
    lines = [line for line in body.splitlines() if line.startswith((b"data:", b"{"))]
    return [json.loads(line.removeprefix(b"data:")) for line in lines]


def test_fuzzed_requests(server: Server, client: Client) -> None:
    def handle(job: Job) -> object:
        job.write(job.data)
        return job.suspend(signal="*") if job.data == b"ask" else job.data

    first = seed = int(os.environ.get("RINGBOLT_FIRST_SEED", "0"))
    # The two wheels share the time.
    end = time.monotonic() + float(os.environ.get("RINGBOLT_FUZZ_SECONDS", "0")) / 2
    results = 0
    with client.tasks.work("work", handle), serving(server) as agent:
        while seed < first + 200 or time.monotonic() < end:
            if (seed - first) % 20 == 0:
                task = agent.send(message("ask"))["id"]
            with agent.http.stream("POST", "/", content=random_body(random.Random(seed), task)) as response:
                answers = read_answers(response)
            assert response.status_code == 200 and answers, seed
            for answer in answers:
                assert "result" in answer or answer["error"]["code"] != -32603, (seed, answer)
                results += "result" in answer
            seed += 1
    print(seed - first, "requests")
    assert results > 20
