"""Runs operations: on the caller's event loop for asyncio, and on one shared thread for blocking clients."""

import asyncio
import concurrent.futures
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
        return await within(check_timeout(timeout), self.start())

    def wait(self, timeout: float | None) -> T:
        future = asyncio.run_coroutine_threadsafe(self.run(timeout), self.link.loop)
        try:
            while not future.done():
                concurrent.futures.wait([future], WAKE_SECONDS)
            return future.result()
        finally:
            future.cancel()


class Closing(Operation[None]):
    def wait(self, timeout: float | None) -> None:
        # The garbage collector can close a client on the very thread that has to do the work.
        if threading.current_thread() is _shared.thread:
            self.detach()
        elif not self.link.is_closed:
            super().wait(timeout)

    def detach(self) -> None:
        async def close() -> None:
            try:
                await self.start()
            except Error as error:
                LOG.warning("an unclosed ringbolt client may have lost messages: %s", error)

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
        _shared.links.add(self._link)
        with suppress(RuntimeError):
            self._link.loop = asyncio.get_running_loop()

    def run(self, operation: Operation[T], timeout: float | None = None) -> Awaitable[T]:
        if asyncio.get_running_loop() is not self._link.loop:
            raise RuntimeError("this client belongs to another event loop")
        return operation.start() if timeout is None else operation.run(timeout)

    def spawn(self) -> None:
        if not self._link.has_thread:
            self._link.loop = _shared.start()
            self._link.has_thread = True

    def socket_number(self) -> None:
        """after_fork() releases the sockets, because Python would close their numbers a second time."""


class _Shared:
    """What the clients of one process share."""

    def __init__(self) -> None:
        self.links: weakref.WeakSet[Link] = weakref.WeakSet()
        self.thread: threading.Thread | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._lock = threading.Lock()

    def start(self) -> asyncio.AbstractEventLoop:
        with self._lock:
            if self._loop is None:
                # The default loop of Windows would take over the main thread's wake-up for signals.
                self._loop = asyncio.SelectorEventLoop()
                self.thread = threading.Thread(target=self._loop.run_forever, name="ringbolt", daemon=True)
                self.thread.start()
            return self._loop


def after_fork() -> None:
    """A child's copies of the sockets would keep a dead parent's connections open."""
    global _shared
    links = list(_shared.links)
    _inherited.extend(links)
    _shared = _Shared()
    for link in links:
        link.is_inherited = True
        if link.session and (socket := link.session.socket) and not socket.is_closing():
            with open(os.devnull, "rb") as nothing:
                os.dup2(nothing.fileno(), socket.get_extra_info("socket").fileno(), inheritable=False)


_shared = _Shared()
# A forked child never finalizes the tasks and the loops of its parent.
_inherited: list[Link] = []
