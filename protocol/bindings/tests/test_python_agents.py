"""Agents and their callers."""

import asyncio
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
import ringbolt
from conftest import Server, wait_until
from ringbolt import Client, Message, aio

pytestmark = pytest.mark.both_wheels
TEXT, CODE = "Nats-Service-Error", "Nats-Service-Error-Code"


@pytest.mark.parametrize(
    ("headers", "code", "text"),
    [
        ({TEXT: "no", CODE: "400"}, 400, "no"),
        ({TEXT: "no"}, 500, "no"),
        ({CODE: "x"}, 500, "the call failed"),
    ],
)
def test_error_of_an_agent_is_raised(client: Client, headers: dict[str, str], code: int, text: str) -> None:
    with (
        client.registry.register("a", caps=["a"]) as agent,
        ThreadPoolExecutor() as pool,
    ):
        call = pool.submit(client.registry.call, "a")
        client.respond(agent.next(30), headers=headers)
        with pytest.raises(ringbolt.ApiError) as raised:
            call.result()
    assert (type(raised.value), raised.value.code, str(raised.value)) == (
        ringbolt.AgentError,
        code,
        text,
    )


def serve(client: Client, name: str, code: Callable[[], str | None], load: float = 0) -> None:
    """An agent that fails at once with the current code, and without one takes some time to say its name."""

    def answer() -> None:
        with suppress(ringbolt.Error):
            for call in agent:
                if failure := code():
                    client.respond(call, headers={TEXT: "broken", CODE: failure})
                else:
                    time.sleep(0.002)
                    client.respond(call, name)

    agent = client.registry.register(name, caps=["a"], load=load)
    threading.Thread(target=answer, daemon=True).start()


def outcome(client: Client) -> str:
    try:
        return client.registry.call("a").data.decode()
    except ringbolt.AgentError:
        return "error"


def test_failing_agent_is_avoided_until_it_recovers(unstarted: Server) -> None:
    unstarted.start(shards=2)
    code: str | None = "500"
    with (
        ringbolt.connect(unstarted.address) as agents,
        ringbolt.connect(unstarted.address) as client,
    ):
        serve(agents, "bad", lambda: code)
        for _ in range(4):
            serve(agents, "good", lambda: None)

        def outcomes(count: int) -> Counter[str]:
            with ThreadPoolExecutor(8) as pool:
                return Counter(pool.map(outcome, [client] * count))

        errors = outcomes(1000)["error"]
        assert 3 <= errors < 30
        [found] = client.registry.find(name="bad")["agents"]
        assert found["errors"] == errors and found["breaker"] != "closed"
        code = None
        wait_until(lambda: outcomes(50) and client.registry.get(found["id"])["breaker"] == "closed")
        assert outcomes(500)["bad"] > 50


@pytest.mark.parametrize(("code", "first"), [("500", "good"), ("400", "bad")])
def test_last_agent_is_called_despite_failures_and_rejections_are_none(
    client: Client, code: str, first: str
) -> None:
    serve(client, "bad", lambda: code)
    assert [outcome(client) for _ in range(10)] == ["error"] * 10
    serve(client, "good", lambda: None, load=5)

    def is_ranked() -> bool:
        # If the breaker has become half-open meanwhile, this call opens it again.
        outcome(client)
        return client.registry.find()["agents"][0]["name"] == first

    wait_until(is_ranked)
    assert client.registry.find(name="bad")["agents"][0]["errors"] >= 10


def test_agent_that_misses_deadlines_is_avoided(client: Client) -> None:
    def is_answered() -> bool:
        with suppress(TimeoutError):
            return client.registry.call("a", timeout=0.3, deadline=time.time() + 0.2).data == b"good"
        return False

    serve(client, "good", lambda: None, load=5)
    with client.registry.register("silent", caps=["a"]):
        assert any(is_answered() for _ in range(20))


def test_busy_agent_that_skips_expired_calls_is_not_avoided(client: Client) -> None:
    with client.registry.register("busy", caps=["a"]) as agent, ThreadPoolExecutor() as pool:
        call = pool.submit(client.registry.call, "a")
        client.respond(agent.next(30))
        call.result()
        for _ in range(5):
            with pytest.raises(TimeoutError):
                client.registry.call("a", timeout=0.1, deadline=time.time() + 0.05)
        # The server notices a deadline at its next tick.
        end = time.monotonic() + 2
        while time.monotonic() < end:
            assert "breaker" not in client.registry.find()["agents"][0]
            time.sleep(0.05)


def test_task_worker_is_marked_and_a_call_advises_a_task(client: Client) -> None:
    with client.tasks.work("work", lambda _: ""):
        assert client.registry.find()["agents"][0]["meta"] == {"task_worker": True}
        with pytest.raises(ringbolt.NoRespondersError, match="submit a task"):
            client.registry.call("work")
        with pytest.raises(ringbolt.NoRespondersError, match=r"^no responders$"):
            client.registry.call("other")


def test_busy_agent_reads_urgent_calls_first_and_expired_ones_never(server: Server) -> None:
    async def main() -> None:
        async with (
            await aio.connect(server.address) as bus,
            await bus.registry.register("a", caps=["a"]) as agent,
        ):
            soon = time.time() + 0.5
            wanted = [("late", "background", soon)] * 29 + [
                ("chore", "background", None),
                ("fix", "critical", None),
            ]
            calls = []
            for data, priority, deadline in wanted:
                calls.append(
                    asyncio.create_task(bus.registry.call("a", data, priority=priority, deadline=deadline))
                )
                # The server would rank the calls that it gets together.
                await bus.registry.list_agents()
            await asyncio.sleep(0.6)
            await bus.registry.list_agents()
            assert [call.data for call in await agent.next_many()] == [b"fix", b"chore"]
        await asyncio.gather(*calls, return_exceptions=True)

    asyncio.run(main())


def test_leaving_agent_answers_its_waiting_calls_on_one_thread_per_slot(client: Client) -> None:
    def handle(call: Message) -> object:
        wait_until(lambda: is_leaving)
        threads.add(threading.current_thread())
        return {"echo": call.data.decode()}

    is_leaving, threads, replies = False, set(), client.subscribe("replies")
    with client.registry.register("a", handle, caps=["a"], concurrency=2) as agent:
        client.publish_batch("$REG.call.a", ["x"] * 10, reply="replies")
        agent.leave()
        is_leaving = True
    assert len(threads) == 2
    assert [replies.next(30).data for _ in range(10)] == [b'{"echo":"x"}'] * 10


def test_no_failure_of_a_handler_leaves_its_caller_waiting(server: Server) -> None:
    async def handle(call: Message) -> object:
        if call.data == b"group":
            raise ExceptionGroup("tools", [ringbolt.RejectTask("no")])
        if call.data == b"cancel":
            raise asyncio.CancelledError
        if call.data == b"exit":
            raise SystemExit
        return object()

    async def main() -> None:
        async with (
            await aio.connect(server.address) as bus,
            await bus.registry.register("a", handle, caps=["a"]),
        ):
            for data, code in ("group", 400), ("cancel", 500), ("exit", 500), ({"no": "JSON"}, 500):
                with pytest.raises(ringbolt.AgentError) as raised:
                    await bus.registry.call("a", data)
                assert raised.value.code == code

    asyncio.run(main())


def test_polled_watch_recovers_from_a_restart(server: Server, client: Client) -> None:
    def has_all_events() -> bool:
        with suppress(TimeoutError):
            events.append(watch.next(0)["event"])
        return len(events) == 3

    events: list[str] = []
    with client.registry.register("a"):
        watch = client.registry.watch()
        server.kill()
        server.start()
        wait_until(has_all_events)
    assert events == ["up", "down", "up"]
