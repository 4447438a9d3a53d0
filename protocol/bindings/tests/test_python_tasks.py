"""Tasks, in the blocking and the asyncio client."""

import asyncio
import threading
import time

import pytest
import ringbolt
from conftest import Server, wait_until
from ringbolt import Client, aio

pytestmark = pytest.mark.both_wheels


def test_task_is_run_and_found_again(client: Client) -> None:
    task = client.tasks.submit("shout", "ahoy", id="doc 7", key="k", priority="high", deadline=600)
    updates = task.progress()
    assert next(updates) == ringbolt.TaskUpdate("submitted", 0, None)
    with pytest.raises(TimeoutError):
        task.result(0.01)

    def shout(job: ringbolt.Job) -> bytes:
        assert job.deadline and 500 < job.deadline - time.time() <= 600
        job.progress(f"{job.id} {job.key} {job.attempt}")
        return job.data.upper()

    with client.tasks.work("shout", shout, name="crier"):
        seen = list(updates)
    assert ringbolt.TaskUpdate("working", 1, b"doc 7 k 1") in seen and seen[-1].state == "completed"
    again = client.tasks.submit("shout", "ahoy", id="doc 7")
    assert client.tasks.get("doc 7").result() == again.result() == b"AHOY"
    status = task.status()
    assert (status.capability, status.worker, status.result) == ("shout", "crier", b"AHOY")
    assert [status.id for status in client.tasks.list_tasks()] == ["doc 7"]
    with pytest.raises(ringbolt.NotFoundError):
        client.tasks.get("doc 8")


@pytest.mark.parametrize(
    ("outcome", "reason", "error"),
    [
        (ValueError("bad \udc80"), "exhausted", "ValueError: bad ?"),
        (ValueError("two\nlines"), "exhausted", "ValueError: two lines"),
        (ringbolt.RejectTask("no"), "rejected", "no"),
        ({1}, "rejected", "TypeError: a value of type set has no form in JSON"),
    ],
)
def test_failure_reaches_the_submitter(client: Client, outcome: bytes, reason: str, error: str) -> None:
    def handle(_: ringbolt.Job) -> bytes:
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    with (
        client.tasks.work("work", handle, attempts=2, backoff=0.01),
        pytest.raises(ringbolt.TaskFailedError) as failure,
    ):
        client.tasks.submit("work").result()
    assert (failure.value.reason, failure.value.error) == (reason, error)


def test_failed_task_keeps_its_tracebacks_and_is_retried(client: Client) -> None:
    prices: dict[bytes, str] = {}

    def look_up(job: ringbolt.Job) -> str:
        try:
            return f"{prices[job.data]} {job.headers} {job.timeout}"
        except KeyError as error:
            raise ringbolt.RetryTask("no price yet", delay=0.01) from error

    with client.tasks.work("work", look_up, attempts=2, backoff=(3600, 7200), attempt_timeout=99):
        with pytest.raises(ringbolt.TaskFailedError, match="no price yet"):
            client.tasks.call("work", "rope", id="a", headers={"traceparent": "t"})
        task = client.tasks.submit("work", "rope", id="a")
        assert (task.existed, task.existing_state) == (True, "failed")
        first, second = task.status().errors
        assert (first.attempt, second.attempt, second.cause, second.worker) == (1, 2, "failed", "work")
        assert "KeyError: b'rope'" in first.detail and "in look_up" in first.detail
        assert not client.tasks.submit("idle").existed
        assert [status.id for status in client.tasks.list_tasks(state="failed", capability="work")] == ["a"]
        prices[b"rope"] = "7"
        assert client.tasks.get("a", capability="work").retry().generation == 2
        assert task.result() == b"7 {'traceparent': 't'} 99.0"
    with pytest.raises(TimeoutError):
        client.tasks.call("idle", timeout=0.01)


def test_asyncio_handler_that_hangs_past_its_timeout_is_cancelled(server: Server) -> None:
    async def handle(job: aio.Job) -> None:
        if job.data == b"hang":
            await asyncio.Event().wait()

    async def main() -> None:
        async with (
            await aio.connect(server.stable, request_timeout=30) as bus,
            await bus.tasks.work("work", handle, attempts=1),
        ):
            with pytest.raises(ringbolt.TaskFailedError):
                await bus.tasks.call("work", "hang", attempt_timeout=0.2)
            assert await bus.tasks.call("work") == b""

    asyncio.run(main())


def test_handlers_run_on_threads_and_see_a_cancellation(client: Client) -> None:
    started, canceled = threading.Barrier(3, timeout=60), []

    def handle(job: ringbolt.Job) -> None:
        assert not job.wait_canceled(0)
        started.wait()
        canceled.append(job.wait_canceled(60))

    with client.tasks.work("work", handle, concurrency=2):
        tasks = [client.tasks.submit("work") for _ in range(2)]
        started.wait()
        wait_until(lambda: client.registry.list_agents()[0]["load"] == 1)
        assert [task.cancel().state for task in tasks] == ["canceled"] * 2
    assert canceled == [True, True]
    with pytest.raises(ringbolt.TaskCanceledError):
        tasks[0].result()


def test_asyncio_worker_finishes_its_jobs_when_it_closes(server: Server) -> None:
    async def main() -> None:
        started, go = asyncio.Barrier(3), asyncio.Event()

        async def handle(job: aio.Job) -> bytes:
            await started.wait()
            await go.wait()
            return job.data

        async with await aio.connect(server.stable, request_timeout=30) as bus:
            worker = await bus.tasks.work("work", handle, concurrency=2)
            tasks = [await bus.tasks.submit("work", text) for text in "ab"]
            await started.wait()
            closing = asyncio.create_task(worker.close())
            assert not (await asyncio.wait([closing], timeout=0.05))[0]
            go.set()
            await closing
            assert [(await task.status()).result for task in tasks] == [b"a", b"b"]
            assert [update.state async for update in tasks[0].progress()] == ["completed"]
            orphan = await bus.tasks.work("work", handle)
        with pytest.raises(ringbolt.ClosedError):
            await orphan.wait()

    asyncio.run(main())


def test_bad_arguments_are_refused(client: Client) -> None:
    client.tasks.setup(max_age=3600)
    with pytest.raises(ringbolt.InvalidError, match="deadline"):
        client.tasks.submit("work", deadline=time.time() + 5)
    with pytest.raises(ringbolt.InvalidError, match="capability"):
        client.tasks.submit("two words")
    with pytest.raises(ringbolt.InvalidError, match="concurrency"):
        client.tasks.work("work", lambda _: None, concurrency=0)
