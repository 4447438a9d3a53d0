"""What happens to messages and agents when a Python program exits, forks, hangs or is interrupted."""

import asyncio
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from subprocess import PIPE

import pytest
import ringbolt
from conftest import Server, in_flavor, run, wait_until
from ringbolt import Client, aio

FLAVORS = pytest.mark.parametrize("flavor", ["blocking", "aio"])

CHILD = """
import asyncio, multiprocessing, sys, threading, ringbolt, ringbolt.aio

address, method, target = sys.argv[1:]
if target == "imported":
    client = ringbolt.connect(address)

def imported():
    for _ in range(5000):
        client.publish("a", bytes(1000))

def blocking():
    global client
    client = ringbolt.connect(address)
    imported()

def threaded():
    global client
    client = ringbolt.connect(address)
    threading.Timer(0.1, imported).start()

async def publish():
    client = await ringbolt.aio.connect(address)
    await client.publish_batch("a", [bytes(1000)] * 4999)
    await client.publish("a", bytes(1_000_000))
    return client

def aio_kept():
    global client
    client = asyncio.run(publish())

def aio_dropped():
    async def main():
        await publish()
    asyncio.run(main())

if __name__ == "__main__":
    multiprocessing.set_forkserver_preload([])  # Otherwise the fork server would own the client.
    child = multiprocessing.get_context(method).Process(target=globals()[target])
    child.start()
    child.join()
    sys.exit(child.exitcode)
"""


@contextmanager
def started(code: str, address: str) -> Iterator[subprocess.Popen[str]]:
    """Runs a program until it prints "ready". A background job inherits SIG_IGN, so it resets SIGINT."""
    prelude = "import os, signal, sys, time\nsignal.signal(signal.SIGINT, signal.default_int_handler)\n"
    command = [sys.executable, "-uc", prelude + code, address]
    with subprocess.Popen(command, stdin=PIPE, stdout=PIPE, stderr=PIPE, text=True) as process:
        try:
            assert process.stdout and process.stdout.readline() == "ready\n"
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize(
    ("method", "target"),
    [
        ("fork", "blocking"),
        ("fork", "threaded"),
        ("fork", "aio_kept"),
        ("fork", "aio_dropped"),
        ("forkserver", "imported"),
        ("spawn", "aio_kept"),
    ],
)
def test_multiprocessing_child_flushes(
    server: Server, client: Client, tmp_path: Path, method: str, target: str
) -> None:
    program = tmp_path / "program.py"
    program.write_text(CHILD)
    subscription = client.subscribe("a")
    run(sys.executable, program, server.unix, method, target)
    assert len([subscription.next(20) for _ in range(5000)]) == 5000


@FLAVORS
def test_multiprocessing_child_warns_if_it_cannot_flush(unstarted: Server, flavor: str) -> None:
    unstarted.start_with_access('users: [{user: u, password: p, permissions: {publish: {deny: ["a"]}}}]')
    code = """
import multiprocessing
async def main():
    global client
    client = await connect(sys.argv[1], user="u", password="p")
    await client.publish("a")
print("ready")
multiprocessing.get_context("fork").Process(target=lambda: run(main())).start()
"""
    with started(in_flavor(flavor, code), unstarted.unix) as process:
        assert "may have lost messages: refused" in process.communicate(timeout=60)[1]


@pytest.mark.parametrize(("flavor", "transport"), [("blocking", "tcp"), ("blocking", "shm"), ("aio", "unix")])
def test_killed_agent_is_gone_although_its_child_lives(
    unstarted: Server, flavor: str, transport: str
) -> None:
    address, _ = unstarted.start_with_transport(transport)
    code = """
async def main():
    client = await connect(sys.argv[1])
    agent = await client.registry.register("parent", caps=["echo"])
    if os.fork() == 0:
        print("ready")
        sys.stdin.read()
        os._exit(0)
    async for call in agent:
        await client.respond(call, str(client.statistics["connects"]))
run(main())
"""
    with ringbolt.connect(address) as client, started(in_flavor(flavor, code), address) as process:
        assert client.registry.call("echo").data == b"1"
        changes = client.registry.watch()
        assert changes.next(20)["event"] == "up"
        process.kill()
        assert changes.next(20)["reason"] == "disconnected"


def test_only_an_agent_that_hangs_in_a_call_is_unhealthy(client: Client) -> None:
    def health() -> dict[str, bool]:
        return {agent["name"]: agent["healthy"] for agent in client.registry.list_agents()}

    def serve(agent: ringbolt.Agent) -> None:
        for call in agent:
            if call.data == b"hang":
                release.wait()
            client.respond(call, "done")

    def work(_: ringbolt.Job) -> None:
        release.wait()

    release = threading.Event()
    names = ["hung", "idle", "passive", "reporting"]
    agents = {name: client.registry.register(name, caps=[name], ttl=1) for name in names}
    for name in "hung", "idle":
        threading.Thread(target=serve, args=[agents[name]], daemon=True).start()
    with client.tasks.work("worker", work, wait=1):
        try:
            task = client.tasks.submit("worker")
            wait_until(lambda: task.status().state == "working")
            client.registry.call("idle")
            client.publish("$REG.call.reporting", reply="ignored")
            agents["reporting"].next(30)
            client.publish("$REG.call.hung", "hang", reply="ignored")
            start = time.monotonic()
            while health() != {name: name != "hung" for name in [*names, "worker"]}:
                assert time.monotonic() - start < 20
                with suppress(ringbolt.NotFoundError):  # A stalled host can let the registration expire.
                    agents["reporting"].report(0.5)
                time.sleep(0.05)
            assert time.monotonic() - start > 0.9
            with pytest.raises(ringbolt.NoRespondersError):
                client.registry.call("hung")
        finally:
            release.set()
    wait_until(lambda: health().get("hung"))
    assert client.registry.call("hung").data == b"done"


def test_asyncio_agent_gets_calls_unless_its_loop_is_blocked(server: Server, client: Client) -> None:
    async def main() -> None:
        async with await aio.connect(server.unix) as own, asyncio.timeout(20):
            agent = await own.registry.register("slow", caps=["slow"], ttl=1)
            await own.publish("$REG.call.slow", reply="ignored")
            await agent.next()
            await asyncio.sleep(2)
            # A stalled host can let the registration expire for a moment.
            while not (await own.registry.find(all=["slow"]))["agents"]:
                pass
            await own.publish("$REG.call.slow", "second", reply="ignored")
            assert (await agent.next()).data == b"second"
            wait_until(lambda: not client.registry.find(all=["slow"])["agents"])

    asyncio.run(main())


@pytest.mark.parametrize(
    ("flavor", "form", "then"),
    [
        ("aio", "with", "runs"),
        ("aio", "with", "exits"),
        ("aio", "closing", "runs"),
        ("blocking", "with", "runs"),
    ],
)
@pytest.mark.both_wheels
def test_cancelled_client_flushes_to_a_stalled_server(
    server: Server, client: Client, flavor: str, form: str, then: str
) -> None:
    assert server.process
    publish = f"""
async def publish(client):
    os.kill({server.process.pid}, signal.SIGSTOP)
    await client.publish_batch("a", [bytes(100_000)] * 30)
"""
    code = f"""
import asyncio, contextlib, ringbolt._lifetime
ringbolt._lifetime.GRACE_SECONDS = 0.1

async def use_aio():
    async with await connect(sys.argv[1], request_timeout=60) as client:
        await publish(client)
        asyncio.current_task().cancel()
        if {form == "with"}:
            await asyncio.sleep(1000)

async def use_blocking():
    with connect(sys.argv[1], request_timeout=60) as client:
        publish(client)
        raise asyncio.CancelledError

async def main():
    with contextlib.suppress(asyncio.CancelledError):
        await asyncio.create_task(use_{flavor}())
    print("ready")
    if {then == "runs"}:
        await asyncio.to_thread(sys.stdin.read)
asyncio.run(main())
"""
    subscription = client.subscribe("a")
    with started(in_flavor(flavor, publish) + code, server.stable) as process:
        time.sleep(0.5)
        server.process.send_signal(signal.SIGCONT)
        assert len([subscription.next(20) for _ in range(30)]) == 30
        assert process.communicate(timeout=20) == ("", "")


@FLAVORS
@pytest.mark.parametrize("form", ["with", "caught", "unclosed", "closing"])
def test_ctrl_c_does_not_wait_for_a_dead_server(server: Server, flavor: str, form: str) -> None:
    code = f"""
async def lose_a_message(client):
    print("ready")
    while (await client.next_event()).kind != "disconnected":
        pass
    await client.publish("a")
    print("waiting")

async def handle(job):
    await sleep(1000)

async def main():
    client = await connect(sys.argv[1], request_timeout=1000)
    worker, task = await client.tasks.work("w", handle), await client.tasks.submit("w")
    while (await task.status()).state != "working":
        pass
    if {form in ("unclosed", "closing")}:
        await lose_a_message(client)
        await (client.close() if {form == "closing"} else sleep(1000))
    async with client, await client.registry.register("a") as agent, worker:
        await lose_a_message(client)
        await agent.next()
try:
    run(main())
except KeyboardInterrupt:
    if {form != "caught"}:
        raise
"""
    with started(in_flavor(flavor, code), server.unix) as process:
        server.kill()
        assert process.stdout and process.stdout.readline() == "waiting\n"
        wait_until(lambda: ") S " in Path(f"/proc/{process.pid}/stat").read_text())
        process.send_signal(signal.SIGINT)
        assert "may have lost messages" in process.communicate(timeout=20)[1]
        assert process.returncode == (0 if form == "caught" else -signal.SIGINT)


@pytest.mark.both_wheels
def test_ctrl_c_still_flushes_and_finishes_jobs_while_connected(server: Server, client: Client) -> None:
    def handle(_: ringbolt.Job) -> str:
        running.set()
        time.sleep(0.3)
        return "done"

    running, subscription, task = threading.Event(), client.subscribe("a"), client.tasks.submit("w")
    with pytest.raises(KeyboardInterrupt), ringbolt.connect(server.stable) as worker:
        try:
            with worker.tasks.work("w", handle):
                assert running.wait(30)
                raise KeyboardInterrupt
        finally:
            worker.publish("a", "last")
    assert (task.result(30), subscription.next(30).data) == (b"done", b"last")
