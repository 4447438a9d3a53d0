"""Handlers as programs write them: with task groups, odd exceptions, thread-local state and any result."""

import asyncio
import contextvars
import ctypes
import dataclasses
import threading
import time

import pytest
import ringbolt
from conftest import Server, wait_until
from ringbolt import Client, Decline, RateLimited, RejectTask, aio
from ringbolt.testing import FakeTask

pytestmark = pytest.mark.both_wheels


def caused(error: Exception, cause: Exception) -> Exception:
    error.__cause__ = cause
    return error


@pytest.mark.parametrize("verdict", [RateLimited(0.01), Decline(), RejectTask("no")], ids=repr)
def test_verdict_works_through_task_groups_and_causes(server: Server, verdict: Exception) -> None:
    attempts = []

    async def tool() -> None:
        raise RuntimeError("the tool has failed") from verdict

    async def handle(job: aio.Job) -> None:
        attempts.append(job.attempt)
        if len(attempts) == 1:
            async with asyncio.TaskGroup() as group:
                group.create_task(tool())

    async def main() -> None:
        async with await aio.connect(server.address) as bus, await bus.tasks.work("a", handle, attempts=1):
            if isinstance(verdict, RejectTask):
                with pytest.raises(ringbolt.TaskFailedError) as failure:
                    await bus.tasks.call("a")
                assert (failure.value.reason, failure.value.error) == ("rejected", "no")
            else:
                await bus.tasks.call("a")
                assert len(attempts) == 2

    asyncio.run(main())


@pytest.mark.parametrize(
    ("error", "outcome"),
    [
        (ExceptionGroup("", [ValueError(), Decline(), RateLimited(1)]), "paused"),
        (ExceptionGroup("", [RateLimited(1), ExceptionGroup("", [RejectTask()])]), "rejected"),
        (caused(RateLimited(1), RejectTask()), "paused"),
        (caused(ValueError(), Decline()), "declined"),
    ],
)
def test_outer_verdict_wins_and_then_the_strongest(error: Exception, outcome: str) -> None:
    def handle(_: ringbolt.Job) -> None:
        raise error

    run = FakeTask().run(handle)
    assert (run.outcome, run.error) == (outcome, None if outcome == "declined" else error)


class Mute(Exception):
    def __str__(self) -> str:
        raise ValueError


class Uninitialized(RateLimited):
    def __init__(self) -> None:
        pass


@dataclasses.dataclass
class Incomparable(Exception):
    def __eq__(self, other: object) -> bool:
        raise ValueError


@pytest.mark.parametrize(
    "error", [Mute(), Uninitialized(), caused(Incomparable(), Incomparable())], ids=["str", "init", "eq"]
)
def test_odd_exception_fails_its_attempt(client: Client, error: Exception) -> None:
    def handle(_: ringbolt.Job) -> None:
        raise error

    with client.tasks.work("a", handle, attempts=1), pytest.raises(ringbolt.TaskFailedError) as failure:
        client.tasks.call("a", timeout=15)
    assert type(error).__name__ in failure.value.error


def test_blocking_worker_has_one_thread_per_slot(client: Client) -> None:
    threads: set[threading.Thread] = set()
    user = contextvars.ContextVar("user", default="nobody")
    both = threading.Barrier(2)

    def handle(job: ringbolt.Job) -> str:
        threads.add(threading.current_thread())
        both.wait(30)
        inherited = user.get()
        user.set(job.id)
        return inherited

    tasks = [client.tasks.submit("a") for _ in range(40)]
    with client.tasks.work("a", handle, concurrency=2):
        assert {task.result() for task in tasks} == {b"nobody"}
    assert len(threads) == 2
    wait_until(lambda: not any(thread.is_alive() for thread in threads))


def test_blocking_worker_starts_no_job_that_was_canceled_before_its_thread_was_free(client: Client) -> None:
    runs = []
    may_go_on = threading.Event()

    class Lingering(str):
        """Keeps the slot's thread after the job has ended."""

        __slots__ = ()

        def __del__(self) -> None:
            may_go_on.wait(30)

    def handle(job: ringbolt.Job) -> str:
        runs.append(job.id)
        return Lingering()

    with client.tasks.work("a", handle):
        client.tasks.call("a", id="first")
        task = client.tasks.submit("a", id="canceled")
        wait_until(lambda: task.status().state == "working")
        task.cancel()
        # The notice to the worker has no confirmation.
        time.sleep(0.5)
        may_go_on.set()
        client.tasks.call("a", id="last")
    assert runs == ["first", "last"]


class Row(ctypes.Structure):
    _fields_ = (("number", ctypes.c_int64), ("name", ctypes.py_object))


class Order(ctypes.Structure):
    _fields_ = (("OrderId", ctypes.c_int64),)


def test_array_of_objects_is_rejected(client: Client) -> None:
    """These have the buffer formats of NumPy's arrays of objects and of records."""
    results = [(ctypes.py_object * 2)("a", "b"), Row(1, "a"), Order(7)]
    with client.tasks.work("a", lambda job: results[job.json()]):
        for index in 0, 1:
            with pytest.raises(ringbolt.TaskFailedError, match="rejected.*array of objects"):
                client.tasks.call("a", index)
            with pytest.raises(TypeError, match="array of objects"):
                client.request("a", results[index])
        assert client.tasks.call("a", 2) == bytes(results[2])


def test_json_of_another_language_returns_unchanged(client: Client) -> None:
    text = r'{"cut":"é\\\ud83d","id":18446744073709551617}'
    with client.tasks.work("echo", lambda job: job.json()):
        assert client.tasks.call("echo", text).decode() == text
