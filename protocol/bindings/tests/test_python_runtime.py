"""How the Python clients behave with threads, signals, forks, exits and event loops."""

import asyncio
import gc
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from subprocess import PIPE

import nats
import pytest
import ringbolt
from conftest import PROGRAM, ROOT, TRANSPORTS, Server, run, wait_until
from ringbolt import Client, aio
from test_polling import REQUESTS, TIMED_CALLS_PER_SECOND_MAX, count_calls


def script(server: Server, code: str) -> list[str]:
    return [sys.executable, "-uc", f"import os, sys, ringbolt\naddress = {server.stable!r}\n{code}"]


@pytest.mark.both_wheels
def test_threads_share_a_client_and_close_wakes_them(client: Client) -> None:
    requests, payloads = client.subscribe("echo"), [b"%d" % number for number in range(100)]
    with ThreadPoolExecutor(6) as pool, client:
        workers = [pool.submit(lambda: [client.respond(call, call.data) for call in requests]) for _ in "ab"]
        assert list(pool.map(lambda data: client.request("echo", data).data, payloads)) == payloads
    assert sum(len(worker.result()) for worker in workers) == 100


@pytest.mark.parametrize(
    "call",
    [
        "subscription.next()",
        "client.request('b', timeout=1000)",
        "ringbolt.connect(address + '.absent', retry_on_initial_connect=True)",
    ],
)
def test_ctrl_c_interrupts_a_wait_and_the_client_goes_on(server: Server, call: str) -> None:
    code = f"""
import signal
signal.signal(signal.SIGINT, signal.default_int_handler)  # A background job inherits SIG_IGN.
client = ringbolt.connect(address)
subscription, silent = client.subscribe("a"), client.subscribe("b")
try:
    print("waiting")
    {call}
except KeyboardInterrupt:
    client.publish("a", "alive")
    print(subscription.next().data.decode())
"""
    with subprocess.Popen(script(server, code), stdout=PIPE, text=True) as process:
        try:
            assert process.stdout and process.stdout.readline() == "waiting\n"
            wait_until(lambda: ") S " in Path(f"/proc/{process.pid}/stat").read_text())
            process.send_signal(signal.SIGINT)
            assert process.communicate(timeout=60)[0] == "alive\n"
        finally:
            process.kill()


@pytest.mark.both_wheels
def test_exit_flushes_an_unclosed_client(server: Server, client: Client) -> None:
    code = """
import threading
client = ringbolt.connect(address)
threading.Thread(target=list, args=[client.subscribe("idle")], daemon=True).start()
client.publish_batch("a", [bytes(100_000)] * 50)
"""
    subscription = client.subscribe("a")
    run(*script(server, code))
    assert sum(len(subscription.next().data) for _ in range(50)) == 5_000_000


def test_garbage_collection_flushes_or_warns(server: Server) -> None:
    sender = ringbolt.connect(server.unix, request_timeout=0.05)
    server.kill()
    sender.publish("a")
    with pytest.warns(UserWarning, match="may have lost messages"):
        del sender
    server.start()
    with ringbolt.connect(server.unix) as client:
        subscription = client.subscribe("a")
        run(
            *script(
                server, 'ringbolt.connect(address).publish_batch("a", [bytes(100_000)] * 50); os._exit(0)'
            )
        )
        assert sum(len(subscription.next(30).data) for _ in range(50)) == 5_000_000


@pytest.mark.both_wheels
def test_asyncio_worker_that_never_yields_sends_its_reply(server: Server, client: Client) -> None:
    async def main() -> None:
        async with await aio.connect(server.address) as worker:
            jobs, replies = await worker.subscribe("jobs"), client.subscribe("replies")
            client.publish("jobs", reply="replies")
            await worker.respond(await jobs.next(), "done")
            assert replies.next(30).data == b"done"  # Blocks the event loop.

    asyncio.run(main())


def test_forked_child_must_connect_again_and_leaves_the_parent_alone(server: Server) -> None:
    code = """
client = ringbolt.connect(address)
subscription = client.subscribe("a")
if os.fork() == 0:
    try:
        client.publish("a", "inherited")
    except RuntimeError as error:
        del subscription
        client = ringbolt.connect(address)
        client.publish("a", str(error))
    sys.exit()
assert os.wait()[1] == 0
print(subscription.next().data, client.statistics["connects"])
"""
    assert run(*script(server, code)).endswith("connect again after a fork' 1\n")


def test_closed_failed_and_dropped_clients_release_their_descriptors(server: Server) -> None:
    async def main() -> None:
        gc.collect()
        before = len(os.listdir("/proc/self/fd"))
        for _ in range(5):
            ringbolt.connect(server.address).close()
            ringbolt.connect(server.address)
            await (await aio.connect(server.address)).close()
            await aio.connect(server.address)
            with pytest.raises(ConnectionError):
                await aio.connect(server.unix + ".absent")
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(
                    aio.connect(server.unix + ".absent", retry_on_initial_connect=True), 0.01
                )
        async with asyncio.timeout(60):
            while len(os.listdir("/proc/self/fd")) > before:
                gc.collect()
                await asyncio.sleep(0.01)

    asyncio.run(main())


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_asyncio_runs_concurrent_requests(unstarted: Server, transport: str) -> None:
    address, options = unstarted.start_with_transport(transport)

    async def serve(client: aio.Client, requests: aio.Subscription) -> None:
        async for request in requests:
            await client.respond(request, request.data)

    async def main() -> None:
        async with asyncio.TaskGroup() as tasks, await aio.connect(address, **options) as client:
            for _ in range(2):
                tasks.create_task(serve(client, await client.subscribe("echo")))
            calls = [client.request("echo", str(number), correlated=number < 50) for number in range(100)]
            assert [int(reply.data) for reply in await asyncio.gather(*calls)] == list(range(100))
            assert [reply.data for reply in await client.gather("echo", "x", count=2)] == [b"x", b"x"]
            async with await client.subscribe("silent"):
                with pytest.raises(ringbolt.TimedOutError):
                    await client.request("silent", timeout=0.01)
        with pytest.raises(ringbolt.ClosedError):
            await client.flush()

    asyncio.run(main())


def test_asyncio_cancellation_loses_no_message(server: Server) -> None:
    async def main() -> None:
        async with await aio.connect(server.address) as client:
            await client.streams.create("S", storage="memory")
            sources: list[aio.Subscription | aio.Reader[ringbolt.Message]]
            sources = [await client.subscribe("plain"), await client.streams.create_consumer("S")]
            for subject, source in zip(["plain", "S"], sources, strict=True):
                with pytest.raises(ringbolt.TimedOutError):
                    await source.next(0)
                for number in range(20):
                    await client.publish(subject, str(number))
                    message = None
                    while message is None:
                        task = asyncio.create_task(source.next())
                        for _ in range(1 + number % 4):
                            await asyncio.sleep(0)
                        task.cancel()
                        with suppress(asyncio.CancelledError):
                            message = await task
                    assert int(message.data) == number

    asyncio.run(main())


def test_asyncio_tasks_share_a_consumer(server: Server) -> None:
    async def main() -> None:
        async with await aio.connect(server.address) as client:
            await client.streams.create("S")
            consumer = await client.streams.create_consumer("S")
            reads = asyncio.gather(*(consumer.next() for _ in range(5)))
            await client.publish_batch("S", list("abcde"))
            assert sorted(message.sequence for message in await reads) == [1, 2, 3, 4, 5]
            unanswered = asyncio.gather(*(consumer.next() for _ in range(5)), return_exceptions=True)
            await client.flush()
        assert {type(error) for error in await unanswered} == {ringbolt.ClosedError}

    asyncio.run(main())


@pytest.mark.both_wheels
def test_asyncio_publisher_lets_a_nats_subscriber_run(server: Server) -> None:
    async def main() -> None:
        async with await aio.connect(server.address) as client, await nats.connect(server.nats) as peer:
            subscription = await peer.subscribe("a")
            while subscription.pending_msgs == 0:
                await client.publish("a", bytes(1000), headers={"Tag": "x"})
            assert (await subscription.next_msg(30)).headers == {"Tag": "x"}

    asyncio.run(main())


def test_polling_asyncio_client_makes_no_system_call_per_message(unstarted: Server, tmp_path: Path) -> None:
    code = f"""
import asyncio
from ringbolt import aio
# On a busy host, every round trip would outlast the time after which the loop gets a turn.
aio._runner.POLL_SECONDS = 1

async def main():
    async with await aio.connect(address.replace("unix", "shm", 1), spin=60) as client:
        echoes = await client.subscribe("echo")
        print("ready")
        for _ in range({REQUESTS}):
            await client.publish("echo", "ping")
            await echoes.next(60)
        print("done")
asyncio.run(main())
"""
    unstarted.start(wait="latency")
    run("strace", "-f", "-ttt", "-o", tmp_path / "trace", *script(unstarted, code))
    calls, seconds = count_calls(tmp_path / "trace")
    print(f"{dict(calls)} in {seconds:.2f} s")
    assert calls.total() < REQUESTS / 2 + TIMED_CALLS_PER_SECOND_MAX * seconds


def test_polling_asyncio_client_lets_timers_and_tasks_run(server: Server) -> None:
    async def main() -> None:
        async with await aio.connect(server.unix.replace("unix", "shm", 1), spin=1000) as client:
            requests = await client.subscribe("a")
            with pytest.raises(ringbolt.TimedOutError):
                await requests.next(0.01)
            call = asyncio.create_task(client.request("a", timeout=60))
            await client.respond(await requests.next(), "done")
            assert (await call).data == b"done"

    asyncio.run(main())


def test_benchmark_runs() -> None:
    flags = ["--server", PROGRAM, "--messages=200", "--rounds=1"]
    assert "| nats-py |" in run(sys.executable, ROOT / "benches/python_client.py", *flags)
