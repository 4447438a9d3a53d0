"""Answers, inspection, deletion and the other rules that a product with customers needs."""

import asyncio
import threading
from contextlib import suppress

import pytest
import ringbolt
from conftest import Server, wait_until
from ringbolt import Client, Job, aio
from ringbolt.types import Blocked, TakenSignal

pytestmark = pytest.mark.both_wheels


def ask_once(job: Job) -> object:
    return job.received.data if job.received else job.suspend({"draft": 1}, signal="a vote", note="Größe?")


def ids(client: Client) -> list[str]:
    return sorted(task.id for task in client.tasks.list_tasks(100))


def test_list_of_asking_tasks_is_enough_to_answer(client: Client) -> None:
    late = client.tasks.submit("work", delay=3600)
    with client.tasks.work("work", ask_once):
        task = client.tasks.submit("work")
        question = task.question(60)
        [listed] = client.tasks.list_tasks(state="asking")
        assert (listed.id, listed.waiting.question, listed.waiting.note) == (
            task.id,
            question.token,
            "Größe?",
        )
        task.answer(listed.waiting.question, {"ok": True}, id="click")
        assert task.result_json(60) == {"ok": True}
    assert task.answer(question, {"ok": True}, id="click").state == "completed"
    with pytest.raises(ringbolt.StaleAnswerError) as refusal:
        task.answer(question)
    assert refusal.value.code == 412 and task.question() is None
    with pytest.raises(ringbolt.TimedOutError):
        late.question(0.05)


@pytest.mark.parametrize("keep", [False, True])
def test_inspection_outlasts_completion_only_if_kept(client: Client, keep: bool) -> None:
    assert client.tasks.configure("work", keep=keep).keep == keep
    with client.tasks.work("work", ask_once):
        task = client.tasks.submit(
            "work", [7], key="k 1", headers={"Authorization": "secret", "Region": "eu"}
        )
        question = task.question(60)
        waiting = task.inspect()
        task.answer(question, "yes")
        task.result(60)
    assert (waiting.input_json(), waiting.key, waiting.checkpoint_json()) == ([7], "k 1", {"draft": 1})
    assert waiting.headers == {"Authorization": "***", "Region": "eu"}
    assert waiting.status.waiting.question == question.token
    ended = client.tasks.get(task.id).inspect()
    kept = (b"[7]", (TakenSignal("a vote", 1, 2, b"yes"),)) if keep else (None, ())
    assert (ended.status.state, ended.input, ended.taken) == ("completed", *kept)


def test_status_names_the_holder_of_a_key(client: Client) -> None:
    with client.tasks.work("work", ask_once):
        client.tasks.submit("work", id="first", key="k 1").question(60)
        second = client.tasks.submit("work", key="k 1")
        wait_until(lambda: second.status().blocked)
        assert second.status().blocked == Blocked("k 1", "first", False)


def test_unfinished_family_is_deleted_only_with_cancel(client: Client) -> None:
    def handle(job: Job) -> object:
        job.spawn("part")
        return job.suspend(signal="never")

    with client.tasks.work("work", handle):
        task = client.tasks.submit("work", id="a")
        task.question(60)
    with pytest.raises(ringbolt.ApiError) as refusal:
        task.delete()
    assert refusal.value.code == 412 and len(ids(client)) == 2
    assert [task.delete(cancel=True), task.delete(), ids(client)] == [2, 0, []]
    assert not client.tasks.submit("work", id="a").existed


def test_parent_sees_only_the_state_of_a_deleted_child(client: Client) -> None:
    def handle(job: Job) -> object:
        if job.step == 1:
            job.spawn("part", name="only").result(60)
            return job.suspend(signal="go")
        [child] = job.children()
        with pytest.raises(ringbolt.NotFoundError):
            child.json()
        return [child.deleted, child.id, child.state, child.result]

    with client.tasks.work("work", handle, attempts=1), client.tasks.work("part", lambda _: "secret"):
        task = client.tasks.submit("work", id="a")
        question = task.question(60)
        assert client.tasks.get("a-1-only").delete(cancel=True) == 1
        task.answer(question)
        assert task.result_json(60) == [True, "", "completed", None]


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
    assert ids(client) == []


def test_selection_leaves_the_schedules_that_go_with_their_tenant(client: Client) -> None:
    tasks = client.tasks
    for id, capability, tenant in ["awx", "bwx", "cvx", "dwy"]:
        tasks.submit(capability, id=id, tenant=f"{tenant} inc")
    tasks.schedule("w", name="yearly", cron="0 0 1 1 *", tenant="x inc")
    tasks.get("a").cancel()
    changes = tasks.delete_all(tenant="x inc", capability="w")
    assert (changes.changed, list(changes.refused), len(tasks.schedules())) == (["a"], ["b"], 1)
    assert tasks.delete_tenant("x inc", capability="w", cancel=True) == 1
    assert (ids(client), tasks.schedules()) == (["c", "d"], [])
    assert tasks.delete_tenant("x inc", cancel=True) == 1
    assert tasks.delete_all(state="submitted", cancel=True).changed == ["d"]


def test_selection_skips_a_child_whose_parent_has_moved_on(client: Client) -> None:
    def pay(job: Job) -> object:
        if job.data == b"card":
            raise ringbolt.RejectTask("HTTP 502")
        if job.woken:
            return "paid by bank"
        job.spawn("pay", "card", name="card")
        return job.suspend(children=True)

    with client.tasks.work("pay", pay):
        client.tasks.call("pay", id="order")
        with pytest.raises(ringbolt.TaskFailedError):
            client.tasks.call("pay", "card", id="alone")
    changes = client.tasks.retry_all(error="HTTP 502")
    assert (changes.changed, list(changes.skipped), changes.refused) == (["alone"], ["order-1-card"], {})
    assert "parent" in changes.skipped["order-1-card"]
    assert client.tasks.get("order-1-card", capability="pay").retry().generation == 2


def test_schedule_shows_that_it_skips_overlaps(client: Client) -> None:
    skipping = client.tasks.schedule("work", name="a", cron="@daily", overlap="skip")
    plain = client.tasks.schedule("work", name="b", cron="@daily")
    assert (skipping.overlap, plain.overlap) == ("skip", "allow")


def test_bad_arguments_delete_and_answer_nothing(client: Client) -> None:
    tasks = client.tasks
    task = tasks.submit("work", id="a")
    for call, error in [
        (lambda: task.delete(cancel="false"), "cancel"),
        (lambda: task.delete(cancel=True, timeout=-1), "timeout"),
        (lambda: tasks.delete_all(cancel=True), "select"),
        (lambda: tasks.delete_all(cancel=True, tenant=None), "select"),
        (lambda: tasks.delete_all(cancel=True, capability="work", tenant=None), "tenant"),
        (lambda: tasks.delete_all(cancel=True, capability="work", tenant=""), "tenant"),
        (lambda: tasks.delete_all(cancel=True, capability="work", parent=""), "empty"),
        (lambda: tasks.delete_all(cancel=True, capability="work", error=""), "empty"),
        (lambda: tasks.delete_all(cancel=True, capability="work", state=""), "(?i)state"),
        (lambda: tasks.delete_all(cancel=True, state="submitted", capability=""), "capability"),
        (lambda: tasks.get("", capability="work"), "empty"),
        (lambda: tasks.submit("work", key=""), "empty"),
        (lambda: tasks.delete_tenant("", cancel=True), "tenant"),
        (lambda: tasks.delete_tenant(None, cancel=True), "str"),
        (lambda: tasks.delete_tenant("x", capability=""), "capability"),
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
