# Generated from aio/_registry.py by unasync.py. Do not edit.
"""The agent registry."""

import inspect
import json
import threading
from contextlib import suppress
from typing import Unpack, cast

from .. import _native
from .._fields import count
from .._lifetime import is_interrupt
from .._native import Message
from .._values import encode
from ..errors import AgentError, ApiError, ClosedError, Error, InvalidError, NoRespondersError
from ..types import AgentChange, AgentInfo, Found, MessageOptions, Query, Registration, Value
from ._responder import ERROR, ERROR_CODE, Responder
from ._runner import Handler, Runner
from ._sources import Reader, Subscription

CONCURRENCY_MAX = 1 << 20
# The code of a call to a capability that only task workers have.
ONLY_WORKERS = 501


class Agent(Subscription):
    """A registered agent. With a handler, it answers calls in the background until it leaves.

    Without one, it yields calls for Client.respond(), and also ends when it is garbage-collected.

    A blocking agent that has taken a call must ask for the next one, or report(), within its TTL. Otherwise
    it is unhealthy until it does. A handler asks whenever it has a free slot. An asyncio agent is renewed for
    as long as its event loop runs.
    """

    def __init__(self, runner: Runner, source: _native.Source) -> None:
        super().__init__(runner, source)
        self._responder: Responder | None = None
        self._lock = threading.Lock()
        self._readers = 0

    def next(self, timeout: float | None = None) -> Message:
        """Waits for a call."""
        return (self.next_many(1, timeout))[0]

    def next_many(self, count: int = 1024, timeout: float | None = None) -> list[Message]:
        """Like next(), but also takes the calls that are already queued, up to `count` in total."""
        calls: list[Message] = []
        with self._lock:
            self._source.set_busy(False)
            self._readers += 1
        try:
            queued = self._source.try_next() if count == 1 else None
            calls = [queued] if queued else super().next_many(count, timeout)
            return calls
        finally:
            with self._lock:
                self._readers -= 1
                if calls and self._readers == 0 and self._runner.has_thread:
                    self._source.set_busy(True)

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
        """Leaves the registry. The calls that wait or are in transit are still answered, or can be read."""
        self._runner.run(self._source.leave())

    def wait(self) -> None:
        """Waits until the agent has left or its client has closed, and its handlers have returned.

        Raises the error that ended the agent, if any.
        """
        if self._responder is None:
            raise InvalidError("only an agent with a handler can be waited for")
        self._responder.activity.join()
        if self._responder.failure is not None:
            raise self._responder.failure

    def __next__(self) -> Message:
        try:
            return self.next()
        except ClosedError:
            raise StopIteration from None

    def __exit__(self, *exception: object) -> None:
        connection = self._runner.connection
        if any(map(is_interrupt, exception)) or not connection.client.is_connected():
            # Renewals stop in any case, so the registration ends with its connection or its TTL.
            with suppress(Error):
                self._runner.run(self._source.leave(), connection.grace)
            self.unsubscribe()
            if self._responder:
                self._responder.activity.join(connection.grace)
        else:
            with suppress(ClosedError):
                self.leave()
            if self._responder:
                self.wait()


class Registry:
    """Registers, finds and calls agents by capability."""

    def __init__(self, runner: Runner, client: _native.Client) -> None:
        self._runner = runner
        self._client = client

    def register(
        self,
        name: str,
        handler: Handler[Message] | None = None,
        *,
        concurrency: int = 1,
        **registration: Unpack[Registration],
    ) -> Agent:
        """Registers an agent, and does so again after a reconnect.

        The handler runs for up to `concurrency` calls at once, the most urgent first. It returns the answer,
        which is encoded like a task's result. Its exception becomes the caller's AgentError, with code 400
        for RejectTask and otherwise 500.
        """
        self._check_handler(handler, concurrency)
        operation = self._client.register(json.dumps({"name": name, **registration}))
        agent = Agent(self._runner, self._runner.run(operation))
        if handler is not None:
            agent._responder = Responder(self._runner, self._client, agent, handler, concurrency)
        return agent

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
        data: Value = b"",
        timeout: float | None = None,
        **options: Unpack[MessageOptions],
    ) -> Message:
        """Sends a request to the best agent that has the capability. The data is encoded like a task's input.

        With a `deadline`, the call does not start after that time. The timeout only ends the caller's wait.
        Raises AgentError if it answers with an error, and ApiError with code 502 if it goes away first.
        """
        request = self._client.request(f"$REG.call.{capability}", encode(data), options, timeout)
        try:
            reply = self._runner.run(request)
        except ApiError as error:
            if error.code == ONLY_WORKERS:
                raise NoRespondersError(str(error)) from None
            raise
        if ERROR in reply.headers or ERROR_CODE in reply.headers:
            code = reply.headers.get(ERROR_CODE, "")
            is_valid = code.isdecimal() and len(code) <= 5
            raise AgentError(reply.headers.get(ERROR, "the call failed"), int(code) if is_valid else 500)
        return reply

    def watch(self) -> Reader[AgentChange]:
        """Yields "up" for each current agent, and then every change, including those during a reconnect."""
        source = self._runner.run(self._client.watch_agents())
        return Reader(self._runner, source, lambda message: json.loads(message.data))

    def _check_handler(self, handler: object, concurrency: int) -> None:
        count("concurrency", concurrency, 1, CONCURRENCY_MAX)
        if handler is None:
            if concurrency != 1:
                raise InvalidError("concurrency needs a handler")
        elif not callable(handler):
            raise TypeError(f"the handler must be callable, not {type(handler).__name__}")
        elif self._runner.has_thread and inspect.iscoroutinefunction(handler):
            raise TypeError("a handler that is a coroutine function needs a client of ringbolt.aio")
