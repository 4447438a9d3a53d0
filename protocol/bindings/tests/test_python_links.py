"""Workers behind a slow or broken link."""

import asyncio
import math
import signal
import threading
import time
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress

import pytest
import ringbolt
from conftest import Server, wait_until
from ringbolt import OutputStart, UncertainError, aio

pytestmark = pytest.mark.both_wheels


class Proxy:
    def __init__(self, target: str, bytes_per_second: float) -> None:
        self.address = ""
        self.passed_bytes = 0
        self.relays: list[asyncio.Task] = []
        self._target = target
        self._rate = bytes_per_second
        self._writers: list[asyncio.StreamWriter] = []
        self._forgotten: list[asyncio.StreamWriter] = []

    def cut(self) -> None:
        for writer in self._writers:
            writer.transport.abort()

    def forget(self) -> None:
        """Drops all further data of the current connections, as a NAT does after their idle time."""
        self._forgotten += self._writers

    async def relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.relays.append(asyncio.current_task())
        far_reader, far_writer = await asyncio.open_connection(*self._target.split(":"))
        self._writers += writer, far_writer
        await asyncio.gather(self._copy(reader, far_writer), self._copy(far_reader, writer))

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while (data := await reader.read(16_384)) and not writer.is_closing():
                if writer in self._forgotten:
                    continue
                writer.write(data)
                self.passed_bytes += len(data)
                await asyncio.sleep(len(data) / self._rate)
        writer.close()


@asynccontextmanager
async def proxied(server: Server, bytes_per_second: float = math.inf) -> AsyncIterator[Proxy]:
    proxy = Proxy(server.address, bytes_per_second)
    async with await asyncio.start_server(proxy.relay, "127.0.0.1", 0) as listener:
        proxy.address = f"127.0.0.1:{listener.sockets[0].getsockname()[1]}"
        try:
            yield proxy
        finally:
            proxy.cut()
            await asyncio.gather(*proxy.relays)


def test_caller_leaves_a_forgotten_connection_within_one_submission(server: Server) -> None:
    async def main() -> None:
        async with proxied(server) as proxy, await aio.connect(proxy.address) as bus:
            await bus.tasks.submit("a")
            proxy.forget()
            await bus.tasks.submit("a")
            assert (len(await bus.tasks.list_tasks()), len(proxy.relays)) == (2, 2)

    asyncio.run(main())


def test_caller_checks_its_connection_after_a_freeze(server: Server) -> None:
    async def main() -> None:
        async with proxied(server) as proxy, await aio.connect(proxy.address, ping_interval=3) as bus:
            await bus.tasks.submit("a")
            proxy.forget()
            time.sleep(13.1)  # noqa: ASYNC251
            # This request is sent once. The regular pings would end its connection only after its timeout.
            with pytest.raises(UncertainError):
                await bus.request("$JS.API.INFO", timeout=5.5)
            await bus.tasks.submit("a")

    asyncio.run(main())


def test_subscriber_keeps_its_connection_while_the_server_stalls(server: Server) -> None:
    async def main() -> None:
        async with (
            proxied(server) as proxy,
            await aio.connect(proxy.address, request_timeout=60) as bus,
            await bus.tasks.work("a", lambda _: asyncio.sleep(0)),
        ):
            server.process.send_signal(signal.SIGSTOP)
            asyncio.get_running_loop().call_later(6, server.process.send_signal, signal.SIGCONT)
            await (await bus.tasks.submit("a")).result()
            assert len(proxy.relays) == 1

    asyncio.run(main())


def test_concurrent_spawns_are_sent_together_and_keep_their_order(server: Server) -> None:
    async def main() -> None:
        async with proxied(server) as proxy, await aio.connect(proxy.address, request_timeout=60) as bus:

            async def handle(job: aio.Job) -> object:
                if job.parent:
                    return None
                server.process.send_signal(signal.SIGSTOP)
                before = proxy.passed_bytes
                # The first child of a capability waits for its queue, and the next would overtake it.
                capabilities = ["new" if number == 20 else "work" for number in range(300)]
                spawns = asyncio.gather(*(job.spawn(name, bytes(1000)) for name in capabilities))
                while proxy.passed_bytes < before + 256_000:
                    await asyncio.sleep(0.01)
                server.process.send_signal(signal.SIGCONT)
                return [[child.id for child in await spawns], [child.id for child in await job.children()]]

            async with await bus.tasks.work("work", handle):
                spawned, listed = await bus.tasks.call_json("work")
            assert (len(listed), listed) == (300, spawned)

    asyncio.run(main())


@pytest.mark.parametrize("kind", ["result", "suspension", "checkpoint", "write", "spawn"])
def test_payload_is_not_repeated_while_it_is_on_its_way(server: Server, kind: str) -> None:
    data = bytes(350_000)

    async def handle(job: aio.Job) -> object:
        if kind == "suspension":
            return job.suspend(data, signal="never")
        if kind == "checkpoint":
            await job.checkpoint(data)
        elif kind == "write":
            await job.write(data)
        elif kind == "spawn":
            await job.spawn("other", data)
        return data if kind == "result" else None

    async def main() -> None:
        async with (
            proxied(server, 100_000) as proxy,
            await aio.connect(proxy.address, request_timeout=60) as far,
            await aio.connect(server.address, request_timeout=60) as bus,
        ):
            async with await far.tasks.work("work", handle):
                task = await bus.tasks.submit("work")
                while (status := await task.status()).state != "completed" and not status.waiting:
                    await asyncio.sleep(0.05)
            await far.flush()
            assert len(data) < proxy.passed_bytes < 2 * len(data)

    asyncio.run(main())


@pytest.mark.parametrize("has_second_written", [False, True])
def test_first_result_wins_and_has_the_last_output(server: Server, has_second_written: bool) -> None:
    started = {1: asyncio.Event(), 2: asyncio.Event()}
    first_has_ended = asyncio.Event()

    async def handle(job: aio.Job) -> str:
        if job.attempt == 1 or has_second_written:
            await job.write(f"run {job.attempt}")
            await job.flush()
        started[job.attempt].set()
        await (started[2] if job.attempt == 1 else first_has_ended).wait()
        return f"run {job.attempt}"

    async def main() -> None:
        async with (
            proxied(server) as proxy,
            await aio.connect(proxy.address, request_timeout=60) as far,
            await aio.connect(server.address, request_timeout=60) as bus,
        ):
            first = await far.tasks.work("work", handle, backoff=0.01)
            task = await bus.tasks.submit("work")
            await started[1].wait()
            # A closing worker does not subscribe again, so the job cannot return to it.
            closing = asyncio.create_task(first.close())
            async with await bus.tasks.work("work", handle):
                proxy.cut()
                await closing
                first_has_ended.set()
            text = ""
            async for event in task.output():
                text = "" if isinstance(event, OutputStart) else text + event.text
            assert (await task.result()).decode() == text == "run 1"

    asyncio.run(main())


@pytest.mark.parametrize("state", ["working", "stopping"])
def test_worker_keeps_its_jobs_when_its_node_shuts_down(cluster: list[Server], state: str) -> None:
    runs: list[str] = []
    may_end = threading.Event()

    def handle(job: ringbolt.Job) -> None:
        runs.append(job.id)
        may_end.wait(60)
        raise ValueError(f"canceled: {job.canceled}")

    with (
        ringbolt.connect(cluster[0].address) as moving,
        ringbolt.connect(cluster[1].address) as staying,
        moving.tasks.work("a", handle, concurrency=2, attempts=1) as worker,
        ThreadPoolExecutor() as pool,
    ):
        tasks = [staying.tasks.submit("a"), staying.tasks.submit("a", key="k")]
        wait_until(lambda: len(runs) == 2)
        if state == "stopping":
            pool.submit(worker.close, 100)
            wait_until(lambda: not staying.registry.list_agents())
        with staying.tasks.work("a", handle, concurrency=2):
            cluster[0].process.terminate()
            cluster[0].process.wait(60)
            # Without a claim, the jobs would have gone to the other worker by now.
            time.sleep(7)
            may_end.set()
            for task in tasks:
                with pytest.raises(ringbolt.TaskFailedError, match="canceled: False"):
                    task.result(60)
    assert len(runs) == 2
