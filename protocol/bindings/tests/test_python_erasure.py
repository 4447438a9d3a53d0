"""Erasure, prefixes of ids, and what an outcome says about its run and its cause."""

import asyncio
import json
import pickle
import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress

import pytest
import ringbolt
from conftest import Server, wait_until
from ringbolt import Client, Job, RejectTask, RetryTask, TaskFailedError, aio
from ringbolt.testing import FakeTask

pytestmark = pytest.mark.both_wheels

# A page of a server that ignores the prefix.
PAGE = {"tasks": [{"id": id, "capability": "work", "state": "failed"} for id in ("a:2", "other", "a:1")]}
ERASED = {"deleted": 1, "unreachable": ["n2"]}


class Listener:
    """A plain NATS client. On a server without streams, it can answer the requests about tasks."""

    def __init__(self, server: Server, subject: str) -> None:
        host, port = server.nats.split(":")
        with socket.create_connection((host, int(port)), 60) as connection:
            self._file = connection.makefile("rwb")
        self._send(f'CONNECT {{"headers": true, "verbose": false}}\r\nSUB {subject} 1\r\nPING\r\n')
        self._until(b"PONG")

    def next(self, body: object = None, head: str = "") -> dict[str, str]:
        """Returns the headers of the next message, and answers it if there is a body."""
        *_, reply, header_bytes, total = self._until(b"HMSG").decode().split()
        block = self._file.read(int(total))[: int(header_bytes)].decode()
        if body is not None:
            head, text = f"NATS/1.0{head}\r\n\r\n", json.dumps(body)
            self._send(f"HPUB {reply} {len(head)} {len(head + text)}\r\n{head}{text}\r\n")
        return dict(line.split(": ", 1) for line in block.splitlines() if "Task-" in line)

    def refuse(self, status: int, description: str) -> dict[str, str]:
        return self.next({"error": {"code": status, "description": description}}, f" {status} Scripted")

    def close(self) -> None:
        self._file.close()

    def _send(self, text: str) -> None:
        self._file.write(text.encode())
        self._file.flush()

    def _until(self, start: bytes) -> bytes:
        return next(line for line in self._file if line.startswith(start))


@contextmanager
def scripted(server: Server) -> Iterator[tuple[ringbolt.Tasks, Listener, ThreadPoolExecutor]]:
    server.start(streams="")
    with (
        ThreadPoolExecutor() as pool,
        ringbolt.connect(server.address) as client,
        closing(Listener(server, "$TASKAPI.>")) as hub,
    ):
        yield client.tasks, hub, pool


def test_one_person_of_a_tenant_is_found_and_erased(client: Client) -> None:
    tasks = client.tasks
    submitted = [tasks.submit("work", id=id, tenant="t") for id in ("å b:1", "å b:2", "å bo:1", "x å b:1")]
    assert [task.id for task in tasks.list_tasks(id_prefix="å b:")] == ["å b:1", "å b:2"]
    for prefix in ("", None):
        with pytest.raises(ringbolt.InvalidError):
            tasks.delete_all(tenant="t", id_prefix=prefix, cancel=True)
    with pytest.raises((TypeError, ringbolt.InvalidError), match="erase"):
        tasks.delete_tenant("t", erase="no")
    assert len(tasks.delete_all(id_prefix="å b:", erase=True).refused) == 2
    for count in (2, 0):
        changes = tasks.delete_all(id_prefix="å b:", cancel=True, erase=True)
        assert (len(changes.changed), changes.unreachable) == (count, [])
    assert submitted[2].delete(cancel=True, erase=True) == 1
    deleted = tasks.delete_tenant("t", cancel=True, erase=True)
    assert (json.dumps(deleted), f"{deleted}", deleted.unreachable) == ("1", "1", [])


@pytest.mark.parametrize("case", ["deleted", "refused", "empty"])
def test_selection_is_erased_once(unstarted: Server, case: str) -> None:
    with scripted(unstarted) as (tasks, hub, pool):
        call = pool.submit(tasks.delete_all, id_prefix="a:", erase=True)
        assert hub.next({} if case == "empty" else PAGE)["Nats-Task-Id-Prefix"] == "a%3A"
        refused = [{"id": "a:1", "code": 412, "description": "unfinished"}] * (case == "refused")
        assert hub.next({**ERASED, "refused": refused})["Task-Erase"] == "true"
        changes = call.result(60)
        assert (list(changes.refused), changes.unreachable) == (["a:1"] * (case == "refused"), ["n2"])
        tenant = pool.submit(tasks.delete_tenant, "t", erase=True)
        hub.next(ERASED)
        assert pickle.loads(pickle.dumps(tenant.result(60))).unreachable == ["n2"]


def test_selection_fails_if_the_server_refuses_to_erase(unstarted: Server) -> None:
    with scripted(unstarted) as (tasks, hub, pool):
        selection = pool.submit(tasks.delete_all, tenant="t", erase=True)
        hub.next(PAGE)
        assert hub.refuse(501, "cannot erase")["Task-Erase"] == "true"
        with pytest.raises(ringbolt.ApiError, match=r"cannot erase \(status 501\)"):
            selection.result(60)


def test_selection_that_exceeds_one_list_is_deleted_whole(unstarted: Server) -> None:
    unstarted.start("--payload-bytes-max=4KiB")
    with ringbolt.connect(unstarted.address) as client:
        for _ in range(40):
            client.tasks.submit("a")
        assert len(client.tasks.delete_all(capability="a", cancel=True).changed) == 40
        assert client.tasks.list_tasks() == []


def test_selection_that_would_split_a_waiting_family_is_refused(unstarted: Server) -> None:
    def order(job: Job) -> object:
        for _ in range(16):
            job.spawn("part")
        return job.suspend(children=True)

    unstarted.start("--payload-bytes-max=4KiB")
    with ringbolt.connect(unstarted.address) as client, client.tasks.work("order", order):
        client.tasks.submit("order", id="a", tenant="t")
        wait_until(lambda: client.tasks.list_tasks(state="suspended"))
        with pytest.raises(ringbolt.InvalidError, match=r"17 unfinished .* 16 .* cancel the selection first"):
            client.tasks.delete_all(tenant="t", cancel=True)
        assert len(client.tasks.list_tasks(state="submitted", capability="part")) == 16
        client.tasks.cancel_all(tenant="t")
        assert len(client.tasks.delete_all(tenant="t", cancel=True).changed) == 17
        assert client.tasks.list_tasks() == []


def test_submission_is_repeated_under_its_id_after_status_503(unstarted: Server) -> None:
    with scripted(unstarted) as (tasks, hub, pool):
        for send in tasks.submit, tasks.call:
            call = pool.submit(send, "work")
            first = hub.refuse(503, "the submission may be older than a deletion")
            assert hub.next("", "\r\nTask-State: completed")["Task-Id"] == first["Task-Id"]
            call.result(60)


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
        seen = [outcomes.next() for _ in range(33)]
    assert all(headers["Nats-Task-Run"] for headers in seen)
    assert [headers.get("Nats-Task-Cause") for headers in seen] == [None] * 32 + ["*"]
