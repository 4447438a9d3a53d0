"""Why a task waits, declining a job, and the jobs of a worker that Ctrl-C ends."""

import asyncio
import signal
import sys
import time
from contextlib import ExitStack
from functools import partial
from typing import Any

import pytest
import ringbolt
from conftest import Server, run, wait_until
from ringbolt import Client, Decline, Job, TimedOutError, aio
from ringbolt.testing import FakeTask
from scenario import finish, get
from test_python_lifetime import started

pytestmark = pytest.mark.both_wheels

FLAVORS = pytest.mark.parametrize("flavor", ["blocking", "aio"])
NO_WORKER = "is not running: no worker serves its capability"


def decline(_: Job) -> None:
    raise Decline


def timeout_of(wait: partial[Any]) -> str:
    with pytest.raises(TimedOutError) as raised:
        wait()
    return str(raised.value)


def test_status_names_the_cause(client: Client) -> None:
    with client.tasks.work("summarize", lambda job: job.data):
        client.tasks.configure("summarize", pause=3600)
        paused = client.tasks.submit("summarize", id="paused")
        wait_until(lambda: getattr(paused.status().waits_for, "cause", None) == "pause")
        cause = paused.status().waits_for
        assert (cause.text, cause.scope, cause.similar) == ("its capability is paused", "capability", None)
        assert cause.until == pytest.approx(time.time() + 3600, abs=600)
        assert str(cause) == time.strftime(
            f"{cause.text}, until %Y-%m-%dT%H:%M:%SZ", time.gmtime(cause.until)
        )
        assert [status.waits_for.cause for status in client.tasks.list_tasks()] == ["pause"]

        misspelt = client.tasks.get(client.tasks.submit("summarise").id)
        wait_until(lambda: getattr(misspelt.status().waits_for, "similar", None) == "summarize")
        assert paused.cancel().waits_for is None


@FLAVORS
def test_timeouts_name_the_cause(server: Server, client: Client, flavor: str) -> None:
    async def main() -> None:
        own = await get((aio if flavor == "aio" else ringbolt).connect(server.address))
        task = await get(own.tasks.submit("summarise", id="t"))
        call = partial(own.tasks.call, "summarise")
        for wait in (task.result, task.question, task.wait_for_signal, call, partial(call, id="t")):
            # On a stalled host, the status may come too late.
            for _ in range(20):
                with pytest.raises(TimedOutError) as raised:
                    await get(wait(timeout=0.2))
                if "summarize" in str(raised.value):
                    break
            assert str(raised.value).endswith(f"{NO_WORKER}, but one serves summarize")
        assert str(raised.value).startswith("timed out: task 't' ")
        with pytest.raises(TimedOutError, match="^timed out$"):
            await get(task.result(0))
        await get(own.close())

    with client.tasks.work("summarize", print):
        asyncio.run(main()) if flavor == "aio" else finish(main())


def test_rights_limit_the_cause_and_refusals_name_the_subject(unstarted: Server) -> None:
    rights = {"scoped": '"$TASKAPI.*.Summarise"', "caller": '"$TASKAPI.call.Summarise", "$TASKAPI.wait.*"'}
    users = [
        f'{{user: {name}, password: p, permissions: {{publish: [{subjects}], subscribe: ["_INBOX.>"]}}}}'
        for name, subjects in rights.items()
    ]
    unstarted.start_with_access(f"users: [{{user: admin, password: p}}, {', '.join(users)}]")
    connect = partial(ringbolt.connect, unstarted.address, password="p")
    with (
        connect(user="admin") as admin,
        admin.tasks.work("Summarize", print),
        connect(user="scoped") as scoped,
        connect(user="caller") as caller,
    ):
        task = scoped.tasks.submit("Summarise", id="t")
        wait_until(lambda: timeout_of(partial(task.result, 0.1)) == f"timed out: task 't' {NO_WORKER}")
        assert timeout_of(partial(caller.tasks.call, "Summarise", timeout=0.1)) == "timed out"
        # The refused reads must not fail a later call, or the close.
        scoped.flush()
        caller.flush()

        advice = "; if the user's rights are for one capability, name it, as with capability="
        for refused, text in (
            (partial(scoped.tasks.get, "t"), f"publish to $TASKAPI.get{advice}"),
            (partial(scoped.tasks.get, "t", capability="Other"), "publish to $TASKAPI.get.Other"),
            (partial(scoped.tasks.work, "Summarise", print), "subscribe to $TASK.job.Summarise"),
        ):
            with pytest.raises(ringbolt.RefusedError) as raised:
                refused()
            assert (str(raised.value), raised.value.code) == (
                f"refused: this user may not {text}",
                "NotPermitted",
            )


def test_inspection_has_the_question_its_time_and_its_user(unstarted: Server) -> None:
    def ask(job: Job) -> ringbolt.Suspension:
        return job.suspend(signal="approval", note=f"Step {job.step}?")

    unstarted.start_with_access("users: [{user: ann, password: p}]")
    with ringbolt.connect(unstarted.address, user="ann", password="p") as client, client.tasks.work("a", ask):
        task = client.tasks.submit("a")
        asked = task.wait_for_signal(60)
        assert asked.submitted <= asked.waiting.since <= time.time()
        task.answer(asked.waiting.question, True)
        [taken] = task.inspect().taken
        assert (taken.question, taken.user) == ("Step 1?", "ann")
        assert asked.waiting.since <= taken.time <= time.time()


def test_declined_jobs_reach_the_worker_that_takes_them(server: Server, client: Client) -> None:
    with ExitStack() as stack:
        for _ in range(5):
            old = stack.enter_context(ringbolt.connect(server.address))
            stack.enter_context(old.tasks.work("a", decline, attempts=1))
        tasks = [client.tasks.submit("a") for _ in range(12)]
        wait_until(lambda: getattr(tasks[0].status().waits_for, "cause", None) == "declined")
        with client.tasks.work("a", lambda job: str(job.attempt)):
            assert [(task.result(60), task.status().errors) for task in tasks] == [(b"1", ())] * 12


def test_declined_fake_task_has_no_error() -> None:
    task = FakeTask(attempts=1)
    declined = task.run(decline)
    assert (declined.outcome, declined.error, declined.reason, task.status().errors) == (
        "declined",
        None,
        None,
        (),
    )
    assert task.run(lambda job: job.attempt).json() == 1


HANDLER = """
import asyncio
from ringbolt import aio

async def handle(job):
    try:
        print("ready")
        await asyncio.sleep(1000)
    finally:
        await asyncio.sleep(CLEANUP)
        print("stopped")

async def main():
    client = await aio.connect(sys.argv[1])
    worker = await client.tasks.work("w", handle, attempts=1)
"""
ENDINGS = {
    "unclosed": "await worker.wait()",
    "with client": "async with client: await worker.wait()",
    "finally": "try: await worker.wait()\n    finally: await client.close()",
    "twice": """async with client, worker:
        try: await worker.wait()
        finally: print("waiting")
""",
}


@pytest.mark.parametrize(
    ("form", "seconds"), [*((form, 0.2) for form in ENDINGS), ("finally", 8), ("unclosed", 8)]
)
def test_ctrl_c_hands_the_job_back_before_the_client_closes(
    server: Server, client: Client, form: str, seconds: float
) -> None:
    task = client.tasks.submit("w")
    code = f"CLEANUP = {seconds}{HANDLER}    {ENDINGS[form]}\nasyncio.run(main())"
    with started(code, server.address) as process:
        process.send_signal(signal.SIGINT)
        if form == "twice":
            assert process.stdout.readline() == "waiting\n"
            wait_until(lambda: not client.registry.find(all=["w"])["agents"])
            process.send_signal(signal.SIGINT)
        output, errors = process.communicate(timeout=60)
        assert process.returncode == -signal.SIGINT, errors
        # The end of asyncio.run() may cancel a long cleanup.
        assert output == "stopped\n" or seconds > 5, errors
        assert "attempt" not in errors and "was destroyed" not in errors, errors
    with client.tasks.work("w", lambda job: str(job.attempt)):
        assert (task.result(60), task.status().errors) == (b"1", ())


BUSY = """
import asyncio, sys
from ringbolt import aio

async def main(count):
    async def handle(job):
        await job.write("a")
        handled.add(job.id)

    handled = set()
    client = await aio.connect(sys.argv[1])
    await client.tasks.work("w", handle, attempts=1, concurrency=16)
    while len(handled) < count:
        await asyncio.sleep(0)

for count in range(1, 40, 3):
    asyncio.run(main(count))
"""


def test_end_of_the_loop_fails_no_job_of_a_busy_worker(server: Server, client: Client) -> None:
    tasks = [client.tasks.submit("w") for _ in range(600)]
    run(sys.executable, "-c", BUSY, server.address)
    with client.tasks.work("w", lambda _: None, concurrency=16):
        assert {task.result(60) for task in tasks} == {b""}


def test_handler_that_is_cancelled_alone_uses_its_attempt(server: Server) -> None:
    async def handle(_: aio.Job) -> None:
        asyncio.current_task().cancel()
        await asyncio.sleep(1000)

    async def main() -> None:
        async with await aio.connect(server.address) as own, await own.tasks.work("w", handle, attempts=1):
            with pytest.raises(ringbolt.TaskFailedError, match="CancelledError"):
                await own.tasks.call("w", timeout=60)

    asyncio.run(main())
