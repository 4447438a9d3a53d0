"""The fake job. test_python_scenarios.py checks that it follows the server's rules."""

import ast
import asyncio
from pathlib import Path

import pytest
import ringbolt
from ringbolt import Job, aio
from ringbolt.testing import FakeTask

pytestmark = pytest.mark.both_wheels


def test_backend_has_every_method_of_a_job() -> None:
    from ringbolt.testing._backend import Backend

    stub = ast.parse(Path(ringbolt.__file__).with_name("_native.pyi").read_text())
    [job] = [node for node in stub.body if getattr(node, "name", "") == "Job"]
    # Only a worker that closes hands a job back.
    assert {method.name for method in job.body} - set(dir(Backend)) == {"hand_back"}


def test_run_records_what_the_handler_does_and_the_state_is_encoded() -> None:
    def handle(job: Job) -> object:
        if job.woken:
            return [job.state_json(), *(child.state for child in job.children())]
        job.progress("half")
        job.write({"key": job.key})
        job.checkpoint(job.json())
        job.spawn("part", 1, delay=5)
        job.spawn("part", 2, name="second")
        return job.suspend({1: (2,)}, children=True)

    task = FakeTask([7], id="t", key="k", tenant="acme", headers={"traceparent": "p", "Other": "o"})
    run = task.run(handle)
    assert (run.outcome, run.progress, run.writes) == ("suspended", [b"half"], [b'{"key":"k"}'])
    first, second = run.spawns
    assert (run.checkpoints, first.json(), first.options.delay, second.id) == ([b"[7]"], 1, 5, "t-1-second")
    assert (first.capability, first.tenant, first.headers) == ("part", "acme", {"traceparent": "p"})
    first.complete()
    with pytest.raises(ringbolt.InvalidError, match="woken"):
        task.run(handle)
    second.fail("no")
    assert task.run(handle).json() == [{"1": [2]}, "completed", "failed"]
    with pytest.raises(ringbolt.InvalidError, match="completed"):
        task.run(handle)


def test_answer_reaches_only_its_question_and_an_early_signal_waits() -> None:
    def handle(job: Job) -> object:
        return job.suspend(job.received and job.received.data, signal="vote")

    task = FakeTask()
    task.signal("vote", "early")
    task.run(handle)
    assert task.question() is None
    assert task.run(handle).suspension.state == b"early"
    question = task.question()
    with pytest.raises(ringbolt.InvalidError, match="time"):
        task.time_out()
    task.answer(question.token, True)
    task.run(handle)
    with pytest.raises(ringbolt.StaleAnswerError):
        task.answer(question, False)
    assert task.state_json() is True


def test_wait_with_a_note_takes_only_its_answer() -> None:
    task = FakeTask()
    task.signal("vote", "early")
    task.run(lambda job: job.suspend(signal="vote", note="Pay?"))
    with pytest.raises(ringbolt.ApiError, match="`answer`"):
        task.signal("vote", "plain")
    task.answer(task.question(), "no")
    task.run(lambda job: job.received.data)
    assert (task.result(), task.status().signals) == (b"no", ("vote",))


def test_answer_that_is_not_json_rejects_the_task_unless_the_handler_catches_that() -> None:
    def catch(job: Job) -> None:
        with pytest.raises(ringbolt.CodecError):
            job.received.json()
        job.state_json()

    async def parse(job: aio.Job) -> object:
        return job.received.json()

    for finish in (
        lambda task: task.run(lambda job: job.received.json()),
        lambda task: asyncio.run(task.run_async(parse)),
    ):
        task = FakeTask()
        task.run(lambda job: job.suspend("no JSON either", signal="vote"))
        task.signal("vote", "yes")
        assert task.run(catch).outcome == "failed"
        run = finish(task)
        assert (run.outcome, type(run.error)) == ("rejected", ringbolt.CodecError)
        assert run.reason.startswith("the signal is not JSON")


def test_each_run_lists_a_child_once() -> None:
    def handle(job: Job) -> None:
        for number in range(2):
            job.spawn("part", number, name="same")
        raise ringbolt.RetryTask

    task = FakeTask()
    assert task.run(handle).spawns == task.run(handle).spawns == task.children
    assert [child.json() for child in task.children] == [0]


def raising(error: BaseException) -> None:
    raise error


@pytest.mark.parametrize(
    ("handler", "outcome", "reason", "attempt"),
    [
        (lambda job: 1 / 0, "failed", "ZeroDivisionError", 2),
        (lambda job: raising(ringbolt.RateLimited(60, tenant_only=True)), "paused", "rate limited", 1),
        (lambda job: job.suspend(), "rejected", "must wait", None),
        (lambda job: job.suspend(object(), signal="a"), "rejected", "cannot suspend", None),
        (lambda job: job.suspend(until="soon"), "rejected", "cannot suspend", None),
        (lambda job: job.suspend(signal="a") and None, "rejected", "must return", None),
        (lambda job: job.checkpoint(bytes(1_200_000)), "rejected", "checkpoint", None),
        (lambda job: bytes(1_200_000), "rejected", "bytes", None),
        (lambda job: asyncio.sleep(0), "rejected", "ringbolt.aio", None),
        (lambda job: [job.spawn("a"), job.checkpoint(1), job.spawn("a")], "rejected", "name", None),
        (lambda job: job.spawn("two words"), "failed", "capability", 2),
        (lambda job: job.spawn("a").result(), "failed", "has not ended", 2),
    ],
)
def test_run_without_a_result_says_why(
    handler: object, outcome: str, reason: str, attempt: int | None
) -> None:
    task = FakeTask()
    run = task.run(handler)
    assert run.outcome == outcome and reason in run.reason
    with pytest.raises(ringbolt.InvalidError, match=outcome) as failure:
        run.json()
    assert failure.value.__cause__ is run.error is not None
    if attempt:
        assert task.run(lambda job: job.attempt).json() == attempt
    else:
        with pytest.raises(ringbolt.TaskFailedError, match=reason):
            task.result()


def test_failure_of_the_test_passes_through_the_handler() -> None:
    with pytest.raises(pytest.fail.Exception):
        FakeTask().run(lambda job: pytest.fail("unexpected"))


def test_running_handler_and_its_child_are_canceled() -> None:
    async def main() -> None:
        started = asyncio.Event()

        async def handle(job: aio.Job) -> None:
            await job.spawn("part")
            assert not await job.wait_canceled(0.001)
            started.set()
            assert await job.wait_canceled()
            await job.write("too late")

        task = FakeTask()
        running = asyncio.create_task(task.run_async(handle))
        await started.wait()
        task.cancel()
        run = await running
        assert (run.outcome, type(run.error), run.writes) == ("canceled", ringbolt.TaskCanceledError, [])
        assert task.children[0].status().state == "canceled"

    asyncio.run(main())
