"""Workers and agents through lost connections, elections, refusals and interrupts."""

import asyncio
import signal
import subprocess
import sys
import threading
from types import SimpleNamespace

import pytest
import ringbolt
from conftest import IS_PORTABLE, ROOT, Server, in_flavor, run, stream_info, wait_until
from ringbolt import Client, Job, aio

pytestmark = pytest.mark.both_wheels


def test_closing_worker_notices_a_cancellation(client: Client) -> None:
    started, ends = threading.Event(), []

    def handle(job: Job) -> None:
        started.set()
        wait_until(lambda: not client.registry.list_agents())
        client.tasks.get(job.id).cancel()
        ends.append(job.wait_canceled(60))

    with client.tasks.work("work", handle, wait=3600):
        client.tasks.submit("work")
        assert started.wait(60)
    assert ends == [True]


def test_families_finish_when_the_leader_and_its_connection_die(cluster: list[Server]) -> None:
    with ringbolt.connect(cluster[0].address, request_timeout=60) as client:
        client.tasks.setup(replicas=3)
        leader = cluster[int(stream_info(client, "TASKS")["cluster"]["leader"][-1])]

    async def handle(job: aio.Job) -> object:
        if job.parent:
            if job.json() == 5:
                leader.kill()
            return job.data
        if job.woken:
            return [child.json() for child in await job.children()]
        await job.write("started")
        await job.spawn("work", job.data)
        return job.suspend(children=True)

    async def main() -> list[object]:
        # The client must discover the other nodes.
        async with (
            await aio.connect(leader.address, request_timeout=60) as bus,
            await bus.tasks.work("work", handle, concurrency=4, wait=5),
        ):
            return await asyncio.gather(*(bus.tasks.call_json("work", number) for number in range(20)))

    assert asyncio.run(main()) == [[number] for number in range(20)]


def test_agent_registers_again_and_ends_with_its_last_reference(server: Server, client: Client) -> None:
    agent = client.registry.register("echo", caps=["echo"])
    agent.report(0.5)
    server.kill()
    server.start()
    wait_until(lambda: [found["load"] for found in client.registry.list_agents()] == [0.5])
    with pytest.raises(TimeoutError):
        client.registry.call("echo", "hello", timeout=0.05, headers=[("Status", "500"), ("Status", "é")])
    call = agent.next(30)
    assert (call.data, call.status, call.header_list) == (
        b"hello",
        None,
        [("Status", "500"), ("Status", "é")],
    )
    del agent
    wait_until(lambda: not client.registry.list_agents())


def test_agents_example(server: Server) -> None:
    assert (
        run(sys.executable, ROOT / "protocol/python/examples/agents.py", server.address)
        == "idle translated hello\n"
    )


def test_denied_requests_fail_and_leave_the_connection_usable(unstarted: Server) -> None:
    rules = 'publish: ["$TASKAPI.*.Mine", "$JS.ACK.>"], subscribe: ["_INBOX.>", "$TASK.job.Mine"]'
    unstarted.start_with_access(f"users: [{{user: a, password: b, permissions: {{ {rules} }} }}]")
    with pytest.raises(ringbolt.UnauthorizedError):
        ringbolt.connect(unstarted.address, user="a", password="c", retry_on_initial_connect=True)
    with ringbolt.connect(unstarted.address, user="a", password="b", request_timeout=60) as client:
        for denied in lambda: client.tasks.submit("Other"), lambda: client.tasks.work("Other", print):
            with pytest.raises(ringbolt.RefusedError) as refusal:
                denied()
            assert refusal.value.code == "NotPermitted"
        with client.tasks.work("Mine", lambda job: job.data):
            assert client.tasks.call("Mine", "a") == b"a"


def test_tasks_run_over_tls_with_a_verified_server(unstarted: Server) -> None:
    address, options = unstarted.start_with_transport("tls")
    with pytest.raises(ringbolt.ConnectError):
        ringbolt.connect(address, **options | {"tls_server_name": "other.invalid"})
    with ringbolt.connect(address, **options) as client, client.tasks.work("work", lambda job: job.data):
        assert client.tasks.call("work", bytes(500_000)) == bytes(500_000)


def test_only_the_portable_wheel_blocks_under_gevent(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "gevent.monkey", SimpleNamespace(is_module_patched=lambda _: True))
    if IS_PORTABLE:
        with ringbolt.connect(server.address) as client:
            assert client.is_connected
    else:
        with pytest.raises(ringbolt.UnsupportedError, match="gevent.*portable wheel"):
            ringbolt.connect(server.address)


def test_tls_address_never_falls_back_to_plain_text(server: Server) -> None:
    with pytest.raises(ringbolt.ConnectError):
        ringbolt.connect(f"tls://{server.address}", token="secret")


def test_client_leaves_a_silent_server_and_gives_up_on_a_dead_one(server: Server) -> None:
    client = ringbolt.connect(server.address, ping_interval=0.5, max_reconnects=2)
    worker = client.tasks.work("work", print)
    server.process.send_signal(signal.SIGSTOP)
    wait_until(lambda: not client.is_connected)
    server.kill()
    with pytest.raises(ringbolt.Error):
        worker.wait()


@pytest.mark.parametrize("flavor", ["aio", "blocking"])
@pytest.mark.parametrize("is_server_dead", [False, True])
def test_ctrl_c_finishes_a_job_only_while_connected(
    server: Server, client: Client, flavor: str, is_server_dead: bool
) -> None:
    code = f"""
async def handle(job):
    await sleep(0.3)
    print("running", flush=True)
    await sleep({1000 if is_server_dead else 0.3})
    return "done"

async def main():
    async with await connect({server.stable!r}) as bus, await bus.tasks.work("work", handle) as worker:
        await worker.wait()

import signal
signal.signal(signal.SIGINT, signal.default_int_handler)
run(main())
"""
    task = client.tasks.submit("work")
    with subprocess.Popen([sys.executable, "-c", in_flavor(flavor, code)], stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline() == b"running\n"
            if is_server_dead:
                client.close()
                server.kill()
            process.send_signal(signal.SIGINT)
            assert process.wait(20) == -signal.SIGINT
        finally:
            process.kill()
    assert is_server_dead or task.result(30) == b"done"


def test_ids_of_children_are_those_of_the_rust_client(client: Client) -> None:
    inputs = [
        '{"\uff00":1,"\U0001f600":2}',
        "[-0]",
        "[9007199254740993]",
        "[NaN]",
        '["\\ud800"]',
        '["\\u007f\\u0001/"]',
        b"[\xff]",
    ]

    def handle(job: Job) -> list[str]:
        return [job.spawn("part", data, key="é").id[4:10] for data in inputs] + [
            job.spawn("part", name="." * 99).id
        ]

    with client.tasks.work("work", handle):
        assert (
            " ".join(client.tasks.call_json("work", id="t"))
            == "902734 96beb0 222bf5 fe30bb 657bf2 e29385 b69b10 59a94211f517f2000cf1410c6b0b6424"
        )
