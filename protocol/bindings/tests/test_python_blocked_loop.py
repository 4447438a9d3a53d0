"""Asyncio handlers that make a synchronous call, which outlasts their lease and the server's pings."""

import asyncio
import signal
import subprocess
import sys
import time

import pytest
import ringbolt
from conftest import Server, wait_until
from ringbolt import Client, aio

pytestmark = pytest.mark.both_wheels

LEASE = 2


@pytest.mark.parametrize(("transport", "key", "lease"), [("tcp", None, 3600), ("tls", "k", LEASE)])
def test_blocked_handler_keeps_its_job(
    unstarted: Server, monkeypatch: pytest.MonkeyPatch, transport: str, key: str | None, lease: int
) -> None:
    monkeypatch.setenv("RINGBOLT_PING_INTERVAL", "1s")
    address, options = unstarted.start_with_transport(transport)
    runs = []

    async def handle(job: aio.Job) -> str:
        time.sleep(2.5 * LEASE)  # noqa: ASYNC251
        runs.append((job.attempt, job.canceled))
        return "answer"

    async def main() -> None:
        async with (
            await aio.connect(address, max_reconnects=0, **options) as bus,
            await bus.tasks.work("a", handle, wait=lease, attempts=1),
        ):
            task = await bus.tasks.submit("a", key=key)
            assert await task.result() == b"answer"
            assert (runs, (await task.status()).errors) == ([(1, False)], ())

    asyncio.run(main())


def test_job_that_arrives_at_a_blocked_worker_runs_once(server: Server, client: Client) -> None:
    async def handle(job: aio.Job) -> str:
        if job.id == "first":
            client.tasks.submit("a", id="second", key="k")
            time.sleep(2 * LEASE)  # noqa: ASYNC251
        return "answer"

    async def main() -> None:
        async with (
            await aio.connect(server.address) as bus,
            await bus.tasks.work("a", handle, concurrency=2, wait=LEASE, attempts=1),
        ):
            await bus.tasks.call("a", id="first")
            assert await (await bus.tasks.get("second")).result() == b"answer"

    asyncio.run(main())


@pytest.mark.parametrize("key", [None, "k"])
def test_blocked_worker_keeps_its_job_when_its_node_shuts_down(
    cluster: list[Server], key: str | None
) -> None:
    runs = []

    def take_over(job: ringbolt.Job) -> None:
        runs.append(job.id)

    async def handle(job: aio.Job) -> None:
        runs.append(job.id)
        if job.id == "running":
            # The loop has yet to read this job when its connection ends.
            unread = staying.tasks.submit("a", id="unread")
            wait_until(lambda: unread.status().state == "working")
            with staying.tasks.work("a", take_over, concurrency=2):
                cluster[0].process.terminate()
                cluster[0].process.wait(60)
                # Without a claim, the job would have gone to the other worker by now.
                time.sleep(7)  # noqa: ASYNC251
            raise ValueError(f"canceled: {job.canceled}")

    async def main() -> None:
        async with (
            await aio.connect(cluster[0].address) as moving,
            await moving.tasks.work("a", handle, concurrency=2, attempts=1),
        ):
            task = staying.tasks.submit("a", id="running", key=key)
            with pytest.raises(ringbolt.TaskFailedError, match="canceled: False"):
                await asyncio.to_thread(task.result, 60)
            await asyncio.to_thread(staying.tasks.get("unread").result, 60)
            assert await moving.tasks.call("a", id="later") == b""

    with ringbolt.connect(cluster[1].address) as staying:
        asyncio.run(main())
    assert runs == ["running", "unread", "later"]


@pytest.mark.parametrize(("looks", "result"), [(False, b"1"), (True, b"2")])
def test_late_result_with_a_key_counts_unless_its_handler_has_seen_the_loss(
    client: Client, server: Server, looks: bool, result: bytes
) -> None:
    def handle(job: ringbolt.Job) -> int:
        if job.attempt == 1:
            server.process.send_signal(signal.SIGSTOP)
            time.sleep(1.2 * LEASE)
            server.process.send_signal(signal.SIGCONT)
            assert not looks or job.canceled
        return job.attempt

    with client.tasks.work("a", handle, wait=LEASE, backoff=1):
        assert client.tasks.call("a", key="k") == result


WORKER = """
import asyncio, sys, time
from ringbolt import aio

if sys.argv[2] == "hung":
    from ringbolt import _standby
    _standby.BLOCKED_SECONDS_MAX = 1

async def handle(job):
    print(flush=True)
    time.sleep(600)

async def main():
    bus = await aio.connect(sys.argv[1])
    await (await bus.tasks.work("a", handle, wait=2, attempts=1)).wait()

asyncio.run(main())
"""


@pytest.mark.parametrize("fault", ["hung", "frozen"])
def test_worker_loses_its_job_when_it_is(client: Client, server: Server, fault: str) -> None:
    task = client.tasks.submit("a")
    with subprocess.Popen([sys.executable, "-c", WORKER, server.address, fault], stdout=-1) as worker:
        try:
            assert worker.stdout.readline()
            if fault == "frozen":
                worker.send_signal(signal.SIGSTOP)
            with pytest.raises(ringbolt.TaskFailedError):
                task.result(30)
        finally:
            worker.kill()
