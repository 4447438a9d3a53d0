# Generated from aio/_registry.py by unasync.py. Do not edit.
"""The agent registry."""

import json
from contextlib import suppress
from typing import Unpack, cast

from .. import _native
from .._native import Message
from ..errors import ClosedError, Error
from ..types import AgentChange, AgentInfo, Found, MessageOptions, Payload, Query, Registration
from ._runner import Runner
from ._sources import Reader, Subscription


class Agent(Subscription):
    """Yields calls, for Client.respond(). It stays registered until it leaves or is garbage-collected."""

    @property
    def id(self) -> str:
        """Changes whenever the client has to register the agent again."""
        return self._source.agent_id()

    @property
    def last_error(self) -> Error | None:
        """Why the last automatic renewal failed, if it did. The client keeps trying."""
        return self._source.agent_error()

    def report(self, load: float, healthy: bool = True) -> None:
        self._runner.run(self._source.report(load, healthy))

    def leave(self) -> None:
        """Leaves the registry. The calls in transit can still be read."""
        self._runner.run(self._source.leave())

    def __exit__(self, *_: object) -> None:
        with suppress(ClosedError):
            self.leave()


class Registry:
    """Registers, finds and calls agents by capability."""

    def __init__(self, runner: Runner, client: _native.Client) -> None:
        self._runner = runner
        self._client = client

    def register(self, name: str, **registration: Unpack[Registration]) -> Agent:
        operation = self._client.register(json.dumps({"name": name, **registration}))
        return Agent(self._runner, self._runner.run(operation))

    def find(self, **query: Unpack[Query]) -> Found:
        return cast(Found, json.loads(self._runner.run(self._client.find_agents(json.dumps(query)))))

    def list_agents(self) -> list[AgentInfo]:
        """Returns all agents, healthy or not."""
        return cast(list[AgentInfo], json.loads(self._runner.run(self._client.list_agents())))

    def get(self, agent_id: str) -> AgentInfo | None:
        return cast("AgentInfo | None", json.loads(self._runner.run(self._client.get_agent(agent_id))))

    def call(
        self,
        capability: str,
        data: Payload = b"",
        timeout: float | None = None,
        **options: Unpack[MessageOptions],
    ) -> Message:
        """Sends a request to the best agent that has the capability.

        Raises ApiError with code 502 if the agent goes away before it answers.
        """
        return self._runner.run(self._client.request(f"$REG.call.{capability}", data, options, timeout))

    def watch(self) -> Reader[AgentChange]:
        """Yields changes. They are not stored, so list the agents again after a reconnect."""
        source = self._runner.run(self._client.watch_agents())
        return Reader(self._runner, source, lambda message: json.loads(message.data))
