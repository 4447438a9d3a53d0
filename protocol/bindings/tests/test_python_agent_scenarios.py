"""The rules of an agent's handler in protocol/scenarios/agents."""

import asyncio
import inspect
import json
import threading
import time
from typing import Any

import pytest
import ringbolt
from conftest import ROOT, Server
from ringbolt import Message, aio

pytestmark = [pytest.mark.both_wheels, pytest.mark.parametrize("flavor", ["aio", "blocking"])]

SCENARIOS = json.loads((ROOT / "protocol/scenarios/agents/rules.json").read_text())
# pytest would skip a test that has no parameters.
assert SCENARIOS


async def done(result: Any) -> Any:
    """The result of a call of either client."""
    return await result if inspect.isawaitable(result) else result


class Stage:
    def __init__(self, server: Server, client: Any) -> None:
        self.server = server
        self.client = client
        self.watch: Any = None
        self.started: list[str] = []
        self.released = threading.Event()

    def blocking(self, call: Message) -> bytes:
        self.started.append(call.data.decode())
        if call.data == b"hold":
            self.released.wait()
        return answer(call.data)

    async def aio(self, call: Message) -> bytes:
        self.started.append(call.data.decode())
        while call.data == b"hold" and not self.released.is_set():
            await asyncio.sleep(0.005)
        return answer(call.data)

    async def perform(self, step: dict[str, Any]) -> None:
        registry = self.client.registry
        match step["do"]:
            case "call":
                assert (await done(registry.call("scenario", step["input"]))).data.decode() == step["input"]
            case "fail":
                with pytest.raises(ringbolt.AgentError) as raised:
                    await done(registry.call("scenario", step["input"]))
                assert raised.value.code == step["code"] and step["text"] in str(raised.value)
            case "send":
                deadline = time.time() + step["deadline"] / 1000 if "deadline" in step else None
                options = {"priority": step["priority"], "deadline": deadline}
                await done(self.client.publish("$REG.call.scenario", step["input"], **options))
                await done(registry.list_agents())
            case "started":
                async with asyncio.timeout(60):
                    while len(self.started) < len(step["inputs"]):
                        await asyncio.sleep(0.005)
                assert self.started == step["inputs"]
            case "watch":
                assert (await done(self.watch.next(60)))["event"] == step["event"]
            case "release":
                self.released.set()
            case "sleep":
                await asyncio.sleep(step["time"] / 1000)
            case "restart":
                self.server.kill()
                self.server.start()
            case unknown:
                pytest.fail(f"unknown step {unknown}")


def answer(data: bytes) -> bytes:
    if data == b"throw":
        raise RuntimeError("out of\norder")
    if data == b"reject":
        raise ringbolt.RejectTask("bad input")
    return bytes(20_000_000) if data == b"large" else data


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario["rule"][:40])
def test_agent(server: Server, scenario: dict[str, Any], flavor: str) -> None:
    async def main() -> None:
        connect = aio.connect if flavor == "aio" else ringbolt.connect
        client = await done(connect(server.stable, reconnect_delay_max=0.05, request_timeout=60))
        stage = Stage(server, client)
        try:
            options = {"caps": ["scenario"], "concurrency": scenario["concurrency"]}
            agent = await done(client.registry.register("a", getattr(stage, flavor), **options))
            stage.watch = await done(client.registry.watch())
            for step in scenario["steps"]:
                await stage.perform(step)
        finally:
            stage.released.set()
            await done(client.close())
        await done(agent.wait())

    asyncio.run(main())
