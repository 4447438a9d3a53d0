"""Runs operations: on the caller's event loop for asyncio, and on one shared thread for blocking clients."""

import asyncio
import functools
import os
import threading
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any, Concatenate, Generic, ParamSpec, Protocol, TypeVar

from .._fields import check_timeout
from ..errors import Error
from .link import LOG, Link, within
from .thread import shared_thread

# On Windows, Ctrl-C does not interrupt the wait for a lock.
WAKE_SECONDS = 0.2


class Linked(Protocol):
    link: Link


T = TypeVar("T")
L = TypeVar("L", bound=Linked)
P = ParamSpec("P")


class Operation(Generic[T]):
    """A call that has not started. Any thread may create it, and it runs on the loop of its link."""

    def __init__(self, link: Link, start: Callable[[], Awaitable[T]]) -> None:
        if link.is_inherited:
            raise RuntimeError("a client cannot be used after a fork; connect again in the child")
        self.link = link
        self.start = start

    async def run(self, timeout: float | None) -> T:
        return await (self.start() if timeout is None else within(check_timeout(timeout), self.start()))

    def wait(self, timeout: float | None) -> T:
        """A bare lock takes a fraction of the time that run_coroutine_threadsafe() does."""
        loop = self.link.loop
        started: list[asyncio.Task[T]] = []
        running = threading.Lock()

        def start() -> None:
            started.append(loop.create_task(self.run(timeout)))
            started[0].add_done_callback(lambda _: running.release())

        running.acquire()
        try:
            loop.call_soon_threadsafe(start)
            while not running.acquire(timeout=WAKE_SECONDS):
                pass
        except BaseException:
            loop.call_soon_threadsafe(lambda: started and started[0].cancel())
            raise
        return started.pop().result()


class Taking(Operation[T]):
    """A blocking caller first tries `take` on its own thread, which saves two switches of threads."""

    def __init__(self, link: Link, start: Callable[[], Awaitable[T]], take: Callable[[], T | None]) -> None:
        super().__init__(link, start)
        self._take = take

    def wait(self, timeout: float | None) -> T:
        return super().wait(timeout) if (item := self._take()) is None else item


class Closing(Operation[None]):
    def wait(self, timeout: float | None) -> None:
        # The garbage collector can close a client on the very thread that has to do the work.
        if shared_thread.is_current:
            self.detach()
        elif not self.link.is_closed:
            super().wait(timeout)

    def detach(self) -> None:
        async def close() -> None:
            try:
                await self.start()
            except Error as error:
                LOG.warning("an unclosed ringbolt client may have lost messages: %s", error)

        session = self.link.newest
        if session and self.link.loop.is_closed() and not self.link.is_inherited:
            session.wire.abort()
        self.link.call_soon(lambda: self.link.spawn(close()))


def operation(
    method: Callable[Concatenate[L, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[L, P], Operation[T]]:
    def defer(self: L, /, *arguments: P.args, **keywords: P.kwargs) -> Operation[T]:
        return Operation(self.link, functools.partial(method, self, *arguments, **keywords))

    return defer


class Driver:
    def __init__(self, closing: Closing) -> None:
        self._link = closing.link
        self.start_closing = self.abandon = closing.detach
        self.stand_in = self._link.stand_in
        _links.add(self._link)
        with suppress(RuntimeError):
            self._link.loop = asyncio.get_running_loop()

    def run(self, operation: Operation[T], timeout: float | None = None) -> Awaitable[T]:
        if asyncio.get_running_loop() is not self._link.loop:
            raise RuntimeError("this client belongs to another event loop")
        return operation.start() if timeout is None else operation.run(timeout)

    def spawn(self) -> None:
        if not self._link.has_thread:
            self._link.loop = shared_thread.start()
            self._link.has_thread = True

    def socket_number(self) -> None:
        """after_fork() releases the sockets, because Python would close their numbers a second time."""


def after_fork() -> None:
    """A child's copies of the sockets would keep a dead parent's connections open."""
    links = list(_links)
    _inherited.extend(links)
    _links.clear()
    shared_thread.forget()
    for link in links:
        link.is_inherited = True
        if link.newest and (socket := link.newest.wire.socket) and not socket.is_closing():
            with open(os.devnull, "rb") as nothing:
                os.dup2(nothing.fileno(), socket.get_extra_info("socket").fileno(), inheritable=False)


_links: weakref.WeakSet[Link] = weakref.WeakSet()
# A forked child never finalizes the tasks and the loops of its parent.
_inherited: list[Link] = []
