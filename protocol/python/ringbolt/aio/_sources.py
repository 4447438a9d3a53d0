"""The objects that yield messages."""

from collections.abc import Callable
from typing import Generic, Self, TypeVar

from .. import _native
from .._native import Message
from ..errors import ClosedError
from ._runner import Runner

T = TypeVar("T")


class Subscription:
    """Yields messages, across reconnects, until it ends or is garbage-collected."""

    def __init__(self, runner: Runner, source: _native.Source) -> None:
        self._runner = runner
        self._source = source

    @property
    def subscription_id(self) -> int:
        """Identifies the subscription in events."""
        return self._source.subscription_id()

    async def next(self, timeout: float | None = None) -> Message:
        """Waits for a message. Raises TimedOutError, SlowConsumerError at a gap or ClosedError at the end."""
        return self._source.try_next() or (await self.next_many(1, timeout))[0]

    async def next_many(self, count: int = 1024, timeout: float | None = None) -> list[Message]:
        """Like next(), but also takes the messages that are already queued, up to `count` in total."""
        return await self._runner.run(self._source.receive(count), timeout)

    async def unsubscribe(self) -> None:
        """Ends the subscription. The messages that are queued or in transit can still be read."""
        await self._runner.run(self._source.unsubscribe())

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message:
        try:
            return self._source.try_next() or (await self.next_many(1))[0]
        except ClosedError:
            raise StopAsyncIteration from None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.unsubscribe()


class Reader(Generic[T]):
    """Yields the messages of a stream, or the changes of a watch, until it is garbage-collected."""

    def __init__(self, runner: Runner, source: _native.Source, convert: Callable[[Message], T]) -> None:
        self._runner = runner
        self._source = source
        self._convert = convert

    @property
    def pending(self) -> int:
        """How many stored items are left, as the server last reported."""
        return self._source.pending()

    async def next(self, timeout: float | None = None) -> T:
        """Waits for an item. A TimedOutError loses nothing."""
        [message] = await self._runner.run(self._source.receive(1), timeout)
        return self._convert(message)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        try:
            return await self.next()
        except ClosedError:
            raise StopAsyncIteration from None
