"""The arguments of deletions and answers, and handlers that are closed, interrupted or of the wrong kind."""

import asyncio
import threading
from contextlib import suppress

import pytest
import ringbolt
from conftest import Server
from ringbolt import Client, Job, aio

pytestmark = pytest.mark.both_wheels


def test_inspection_decodes_json_and_has_the_token(client: Client) -> None:
    with client.tasks.work("work", lambda job: job.suspend({"draft": 1}, signal="vote")):
        task = client.tasks.submit("work", [7])
        question, seen = task.question(60), task.inspect()
    assert (seen.input_json(), seen.checkpoint_json()) == ([7], {"draft": 1})
    assert seen.status.waiting.question == question.token


def test_deletion_names_what_it_waits_for(client: Client) -> None:
    started, go = threading.Event(), threading.Event()

    def handle(_: Job) -> None:
        started.set()
        go.wait(60)

    with client.tasks.work("work", handle):
        task = client.tasks.submit("work", key="k")
        assert started.wait(60)
        try:
            with pytest.raises(ringbolt.UncertainError, match="not finished.*waiting"):
                task.delete(cancel=True, timeout=6)
        finally:
            go.set()
        task.delete(cancel=True)
    assert client.tasks.list_tasks() == []


def test_bad_arguments_delete_and_answer_nothing(client: Client) -> None:
    tasks = client.tasks
    task = tasks.submit("work", id="a")
    for call, error in [
        (lambda: task.delete(cancel="false"), "cancel"),
        (lambda: task.delete(cancel=True, timeout=-1), "timeout"),
        (lambda: tasks.delete_all(cancel=True, tenant=None), "select"),
        (lambda: tasks.delete_all(cancel=True, capability="work", tenant=None), "tenant"),
        (lambda: tasks.delete_all(cancel=True, capability="work", parent=""), "empty"),
        (lambda: tasks.delete_all(cancel=True, capability="work", error=""), "empty"),
        (lambda: tasks.delete_all(cancel=True, capability="work", state=""), "(?i)state"),
        (lambda: tasks.delete_all(cancel=True, capability="work", id_prefix=None), "id_prefix"),
        (lambda: tasks.delete_tenant("x", erase="no"), "erase"),
        (lambda: tasks.get("", capability="work"), "empty"),
        (lambda: tasks.submit("work", key=""), "empty"),
        (lambda: tasks.delete_tenant(None, cancel=True), "str"),
        (lambda: task.answer(None), "question"),
        (lambda: task.answer(""), "question"),
        (lambda: tasks.configure("work", keep="no"), "keep"),
        (lambda: tasks.schedule("work", name="a", cron="@daily", overlap="queue"), "queue"),
    ]:
        with pytest.raises((TypeError, ringbolt.InvalidError), match=error):
            call()
    assert (task.status().state, task.status().signals) == ("submitted", ())


@pytest.mark.parametrize("swallows", [False, True])
def test_close_interrupts_an_asyncio_handler_and_waits_for_its_cleanup(
    server: Server, caplog: pytest.LogCaptureFixture, swallows: bool
) -> None:
    async def main() -> None:
        started, cleaned = asyncio.Event(), asyncio.Event()

        async def hang(_: aio.Job) -> str:
            try:
                with suppress(*[asyncio.CancelledError] * swallows):
                    started.set()
                    await asyncio.Event().wait()
            finally:
                await asyncio.sleep(0.05)
                cleaned.set()
            return "half"

        async def count(job: aio.Job) -> int:
            return job.attempt

        async with await aio.connect(server.stable, request_timeout=30) as bus:
            worker = await bus.tasks.work("work", hang, attempts=1)
            task = await bus.tasks.submit("work")
            await started.wait()
            await worker.close(0)
            assert cleaned.is_set()
            async with await bus.tasks.work("work", count):
                assert await task.result_json(60) == 1

    asyncio.run(main())
    assert not caplog.records


def test_deploys_cost_no_attempt_wherever_they_find_a_job(client: Client) -> None:
    def hang(job: Job) -> str:
        job.checkpoint("begun")
        job.wait_canceled(60)
        return "half"

    tasks = [client.tasks.submit("work", key=str(number % 12)) for number in range(16)]
    for deploy in range(12):
        # The jobs are in transit, resuming or running.
        client.tasks.work("work", hang, concurrency=8, attempts=1, wait=3600).close(deploy % 3 / 100)
    with client.tasks.work("work", lambda job: job.attempt, concurrency=8):
        assert [task.result_json(60) for task in tasks] == [1] * 16
    assert not any(task.status().errors for task in tasks)


def test_checkpoint_does_not_cover_output_that_is_written_while_it_waits(server: Server) -> None:
    async def handle(job: aio.Job) -> None:
        if job.attempt == 1:
            await job.write("covered")
            await asyncio.gather(job.checkpoint("one"), job.checkpoint("two"), job.write("later"))
            raise ringbolt.RetryTask("again", 0.01)

    async def main() -> None:
        async with (
            await aio.connect(server.stable, request_timeout=30) as bus,
            await bus.tasks.work("work", handle),
        ):
            output = (await bus.tasks.submit("work")).output(timeout=60)
            assert [event.kept async for event in output if isinstance(event, ringbolt.OutputStart)] == [0, 1]

    asyncio.run(main())


def test_handler_of_the_wrong_kind_runs_once(server: Server, client: Client) -> None:
    async def echo(job: aio.Job) -> bytes:
        return job.data

    async def main() -> None:
        async with (
            await aio.connect(server.stable, request_timeout=30) as bus,
            await bus.tasks.work("plain", lambda job: job.data),
            await bus.tasks.work("wrapped", lambda job: echo(job)),
        ):
            assert await bus.tasks.call("wrapped", "a") == b"a"
            with pytest.raises(ringbolt.TaskFailedError, match=r"rejected.*async def"):
                await bus.tasks.call("plain")

    asyncio.run(main())
    with (
        client.tasks.work("work", echo),
        pytest.raises(ringbolt.TaskFailedError, match="rejected.*ringbolt.aio"),
    ):
        client.tasks.call("work")


def test_large_checkpoint_rejects_the_task_unless_the_handler_recovers(client: Client) -> None:
    def handle(job: Job) -> int:
        try:
            job.checkpoint(bytes(1_200_000))
        except ringbolt.InvalidError as error:
            if job.id == "wraps":
                raise ExceptionGroup("the graph has failed", [error]) from None
        job.checkpoint("small")
        if job.attempt == 1:
            raise ValueError("unrelated")
        return job.attempt

    with client.tasks.work("work", handle, backoff=0.01):
        assert client.tasks.call_json("work", id="recovers") == 2
        with pytest.raises(
            ringbolt.TaskFailedError, match=r"rejected\): cannot store the checkpoint: .*bytes"
        ):
            client.tasks.call("work", id="wraps")
