"""The count that a deletion returns, and what an outcome says about its run and its cause."""

import asyncio
import json
import pickle
from collections.abc import Callable
from contextlib import closing, suppress

import pytest
import ringbolt
from conftest import Listener, Server, wait_until
from ringbolt import Client, Job, RejectTask, RetryTask, TaskFailedError, aio
from ringbolt.testing import FakeTask
from ringbolt.types import Deleted

pytestmark = pytest.mark.both_wheels


def test_count_of_a_deletion_passes_for_a_number() -> None:
    deleted = pickle.loads(pickle.dumps(Deleted(1, ["n2"])))
    assert (json.dumps(deleted), f"{deleted}", deleted.unreachable) == ("1", "1", ["n2"])


def pay_by_bank(children: list[ringbolt.TaskStatus]) -> None:
    try:
        children[0].json()
    except TaskFailedError as error:
        # The card's error is only the context of this one.
        raise RejectTask(str(error))


def pass_on(children: list[ringbolt.TaskStatus]) -> None:
    children[0].json()


def wrap(children: list[ringbolt.TaskStatus]) -> None:
    try:
        children[1].json()
    except TaskFailedError as error:
        raise ValueError("not in stock") from error


def name_all(children: list[ringbolt.TaskStatus]) -> None:
    raise RetryTask("all failed", children=children)


@pytest.mark.parametrize(
    ("end", "repeated"),
    [(pay_by_bank, []), (pass_on, ["card"]), (wrap, ["stock"]), (name_all, ["card", "stock"])],
)
def test_retry_repeats_only_the_children_that_have_ended_their_parent(
    client: Client, end: Callable[[list[ringbolt.TaskStatus]], None], repeated: list[str]
) -> None:
    def order(job: Job) -> object:
        if job.woken:
            return end(job.children()) if job.generation == 1 else None
        for name in ("card", "stock"):
            job.spawn("part", name=name)
        return job.suspend(children=True)

    def part(_job: Job) -> None:
        raise RejectTask("HTTP 502")

    ids = [f"é-1-{name}" for name in repeated]
    with client.tasks.work("order", order, attempts=1), client.tasks.work("part", part):
        task = client.tasks.submit("order", id="é")
        with pytest.raises(TaskFailedError):
            task.result(60)
        task.retry()
        task.result(60)
    assert [child.id for child in client.tasks.list_tasks(parent="é") if child.generation == 2] == ids

    fake = FakeTask(id="é")
    for child in fake.run(order).spawns:
        child.fail("HTTP 502")
    assert [child.id for child in fake.run(order).causes] == ids


def test_awaited_child_is_repeated_and_the_one_that_it_has_replaced_is_not(server: Server) -> None:
    runs = []

    async def order(job: aio.Job) -> object:
        with suppress(TaskFailedError):
            return await (await job.spawn("pay", "card")).result()
        return await (await job.spawn("pay", "bank")).result()

    async def pay(job: aio.Job) -> object:
        runs.append(job.data)
        if job.generation == 1:
            raise RejectTask("HTTP 502")
        return job.data

    async def main() -> None:
        async with (
            await aio.connect(server.address) as bus,
            await bus.tasks.work("order", order, attempts=1),
            await bus.tasks.work("pay", pay),
        ):
            task = await bus.tasks.submit("order")
            with pytest.raises(TaskFailedError):
                await task.result(60)
            await task.retry()
            assert await task.result(60) == b"bank"

    asyncio.run(main())
    assert runs == [b"card", b"bank", b"bank"]


def test_every_outcome_names_its_run_and_a_long_list_of_causes_is_the_last_wait(
    server: Server, client: Client
) -> None:
    def handle(job: Job) -> object:
        if job.data == b"part":
            raise RejectTask
        if job.woken:
            raise RetryTask(delay=3600, children=job.children())
        if job.data == b"whole":
            for number in range(30):
                job.spawn("work", "part", name=f"{number:0150}")
            return job.suspend(children=True)
        return None

    with closing(Listener(server, "$JS.ACK.>")) as outcomes, client.tasks.work("work", handle):
        client.tasks.call("work")
        task = client.tasks.submit("work", "whole")
        wait_until(lambda: task.status().errors)
        seen = [outcomes.next()[2] for _ in range(33)]
    assert all(headers["Nats-Task-Run"] for headers in seen)
    assert [headers.get("Nats-Task-Cause") for headers in seen] == [None] * 32 + ["*"]
