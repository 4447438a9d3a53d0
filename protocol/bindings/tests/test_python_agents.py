"""Agents and their callers."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import ringbolt
from ringbolt import Client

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
def test_error_of_an_agent_is_raised(
    client: Client, headers: dict[str, str], code: int, text: str
) -> None:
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
