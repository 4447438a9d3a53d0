"""What a program reads from: the queues of subscriptions and agents, and the base of watches.

The event loop never waits for a reader, because that would hold up the replies and the jobs of the same
connection. So a full queue drops messages, and tells its reader how many.
"""

import asyncio
import time
import weakref
from abc import ABC, abstractmethod
from collections import deque
from typing import get_args

from .._fields import count
from ..errors import ClosedError, Error, SlowConsumerError
from ..types import Priority
from .link import Link, Subscription
from .message import MESSAGE_BYTES, Message
from .runtime import operation
from .session import Receiver


class Mailbox:
    """The unread messages of a subscription. A number in the queue stands for that many dropped ones."""

    pending = 0

    def __init__(self, link: Link, pattern: str, group: str = "") -> None:
        self.link = link
        self._subscription = Subscription(link, Receiver(pattern, self._receive, self._end), group)
        self._queue: deque[Message | int] = deque()
        self._bytes = 0
        self._changed = asyncio.Event()
        self._ending: Error | None = None

    async def start(self) -> None:
        await self._subscription.start()
        self.link.listeners.add(self._changed.set)

    async def stop(self) -> None:
        try:
            await self._subscription.drain()
        finally:
            self._end(ClosedError("the subscription is closed"))

    async def take(self, most: int) -> list[Message]:
        while not (taken := self.pop(most)):
            await self.wait()
        return taken

    def pop(self, most: int) -> list[Message]:
        """Takes the messages before the next gap, or raises the error of that gap."""
        if self._queue and isinstance(dropped := self._queue[0], int):
            self._queue.popleft()
            raise SlowConsumerError(f"{dropped} messages were dropped because the buffer was full", dropped)
        taken: list[Message] = []
        while self._queue and len(taken) < most and isinstance(message := self._queue[0], Message):
            self._queue.popleft()
            self._bytes -= _size(message)
            taken.append(message)
        return taken

    def clear(self) -> None:
        self._queue.clear()
        self._bytes = 0

    async def wait(self) -> None:
        """Waits for the next message, connect or disconnect. Fails once the subscription has ended."""
        if self._ending:
            raise self._ending
        self.link.check_open()
        self._changed.clear()
        await self._changed.wait()

    def _receive(self, message: Message) -> None:
        if self._bytes < self.link.options.receive_buffer_bytes:
            self._bytes += _size(message)
            self._keep(message)
        elif self._queue and isinstance(dropped := self._queue[-1], int):
            self._queue[-1] = dropped + 1
        else:
            self._queue.append(1)
        self._changed.set()

    def _keep(self, message: Message) -> None:
        self._queue.append(message)

    def _end(self, error: Error) -> None:
        self._ending = self._ending or error
        self._subscription.stop()
        self.link.listeners.discard(self._changed.set)
        self._changed.set()


class Calls(Mailbox):
    """Yields an agent's most urgent call first, and none whose deadline has passed."""

    def __init__(self, link: Link, pattern: str) -> None:
        super().__init__(link, pattern)
        self._lanes: dict[str, deque[Message]] = {priority: deque() for priority in get_args(Priority)}

    def pop(self, most: int) -> list[Message]:
        taken: list[Message] = []
        for lane in self._lanes.values():
            while lane and len(taken) < most:
                call = lane.popleft()
                self._bytes -= _size(call)
                if (deadline := call.deadline) is None or deadline > time.time():
                    taken.append(call)
        return taken or super().pop(most)

    def _keep(self, message: Message) -> None:
        self._lanes.get(message.priority, self._lanes["normal"]).append(message)


class Follower(ABC):
    """Makes its items from a subscription and from requests.

    A step outlives the call that has started it. Recovery takes several round trips, so a reader that polls
    with short timeouts would otherwise restart it forever.
    """

    pending = 0

    def __init__(self, link: Link, pattern: str) -> None:
        self.link = link
        self._mailbox = Mailbox(link, pattern)
        self._ready: deque[Message] = deque()
        self._failure: Error | None = None
        self._advancing: asyncio.Task[None] | None = None

    async def start(self) -> None:
        await self._mailbox.start()
        try:
            await self._begin()
        except BaseException:
            self.link.spawn(self.stop())
            raise

    async def stop(self) -> None:
        if self._advancing:
            self._advancing.cancel()
        await self._mailbox.stop()

    async def take(self, _most: int) -> list[Message]:
        while not self._ready:
            if failure := self._failure:
                self._failure = None
                raise failure
            self.link.check_open()
            if self._advancing is None or self._advancing.done():
                self._advancing = self.link.spawn(self._advance())
            advancing = self._advancing
            await asyncio.wait([advancing])
            if not advancing.cancelled():
                advancing.result()
        return [self._ready.popleft()]

    async def _advance(self) -> None:
        try:
            while not self._ready:
                await self._step()
        except Error as error:
            self._failure = error

    @abstractmethod
    async def _begin(self) -> None:
        """Runs once the subscription is active."""

    @abstractmethod
    async def _step(self) -> None:
        """Makes progress, which may add to `_ready`."""


class Source:
    """Yields messages until it is garbage-collected."""

    def __init__(self, feed: Mailbox | Follower) -> None:
        self.link = link = feed.link
        self._feed = feed
        weakref.finalize(self, link.call_soon, lambda: link.spawn(feed.stop())).atexit = False

    def try_next(self) -> None:
        """Leaves every message to receive(), which runs on the event loop."""

    def pending(self) -> int:
        return self._feed.pending

    def subscription_id(self) -> int:
        return id(self._feed)

    @operation
    async def receive(self, most: int) -> list[Message]:
        count("count", most, 1)
        return await self._feed.take(most)

    @operation
    async def unsubscribe(self) -> None:
        await self._feed.stop()


def _size(message: Message) -> int:
    return (
        MESSAGE_BYTES + len(message.data) + sum(len(name) + len(text) for name, text in message.header_list)
    )
