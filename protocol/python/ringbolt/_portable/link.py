"""Keeps a client connected, and its subscriptions alive. Each reconnect starts a new Session.

The shared thread dials, so that a worker gets a new connection even while a handler blocks the client's loop.
"""

import asyncio
import contextvars
import logging
import random
import threading
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, TypeVar

from .._fields import check_timeout
from .._values import HANDLER_STOP_SECONDS
from ..errors import (
    ClosedError,
    ConnectError,
    Error,
    InvalidError,
    TimedOutError,
    UnauthorizedError,
    UncertainError,
)
from .message import Message
from .options import Address, Options, parse_address
from .session import Receiver, Session
from .thread import shared_thread
from .wire import OldServerError

T = TypeVar("T")
LOG = logging.getLogger("ringbolt")

# How long a request that can be repeated first waits for its answer.
ATTEMPT_SECONDS = 2.5
# How long a link that closes waits for the server once the handlers have had their time.
OVERDUE_SECONDS = 2
REJOIN_SECONDS = 1


async def within(seconds: float | None, work: Awaitable[T]) -> T:
    try:
        async with asyncio.timeout(seconds):
            return await work
    except TimeoutError:
        raise TimedOutError("timed out") from None


async def wait_for(event: asyncio.Event, seconds: float | None) -> None:
    """Waits until the event is set or the time has passed."""
    with suppress(TimedOutError):
        await within(seconds, event.wait())


def _dialed(dialing: Future[Session]) -> Session | None:
    has_succeeded = dialing.done() and not dialing.cancelled() and dialing.exception() is None
    return dialing.result() if has_succeeded else None


class Link:
    loop: asyncio.AbstractEventLoop

    def __init__(self, addresses: list[Address], options: Options) -> None:
        self.options = options
        self.session: Session | None = None
        # The session that was dialed last. It may not be open yet, or the loop may not have taken it.
        self.newest: Session | None = None
        # That of the current or last server.
        self.info: dict[str, Any] = {}
        self.is_closed = False
        self.has_thread = False
        self.is_inherited = False
        self.has_task_answer = False
        # Called after each connect and disconnect, and at the close.
        self.listeners: set[Callable[[], None]] = set()
        # Awaited before the link closes because its event loop has cancelled all tasks.
        self.last_duties: set[Callable[[], Awaitable[None]]] = set()
        # Those duties must stop waiting for handlers.
        self.is_overdue = False
        # Called on another thread, several times a second, while the event loop is blocked.
        self.stand_ins: set[Callable[[Session], None]] = set()
        self._thread: int | None = None
        self._addresses = addresses
        self._discovered: list[Address] = []
        self._dialing: Future[Session] | None = None
        self._dialing_lock = threading.Lock()
        self._failure: Error | None = None
        self._settled = asyncio.Event()
        self._tasks: set[asyncio.Task[None]] = set()
        self._supervisor: asyncio.Task[None] | None = None

    async def start(self) -> None:
        self._thread = threading.get_ident()
        self._supervisor = self.spawn(self._stay_connected())
        await self._settled.wait()
        self.check_open()

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs in the background until the client closes."""
        task = self.loop.create_task(work, context=contextvars.Context())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        if self.is_closed:
            task.cancel()
        return task

    def call(self, function: Callable[[], object]) -> None:
        """Like call_soon(), but at once if this thread runs the loop."""
        if threading.get_ident() == self._thread and self.loop.is_running():
            function()
        else:
            self.call_soon(function)

    def call_soon(self, function: Callable[[], object]) -> None:
        """Any thread may call this, also after the loop has closed."""
        if not self.is_closed and not self.is_inherited:
            with suppress(RuntimeError):
                self.loop.call_soon_threadsafe(function)

    def check_open(self) -> None:
        if self.is_closed:
            raise self._failure or ClosedError("the client is closed")

    async def connected(self) -> Session:
        while self.session is None:
            self.check_open()
            await self._settled.wait()
        return self.session

    def stand_in(self) -> None:
        """Keeps the client connected from another thread, while its loop is blocked."""
        if session := _dialed(self._dial_if_needed()):
            session.wire.answer_ping()
            for stand_in in self.stand_ins.copy():
                stand_in(session)

    async def exchange(
        self, subject: str, data: bytes, block: bytes, timeout: float, grace: float = 0
    ) -> Message:
        """Sends a request once. The timeout includes the wait for a connection."""
        check_timeout(timeout)
        if (session := self.session) is None:
            deadline = self.loop.time() + timeout
            session = await within(timeout, self.connected())
            timeout = deadline - self.loop.time()
        return await session.exchange(subject, data, block, timeout, grace)

    def abort(self) -> None:
        if self.is_closed:
            return
        self.is_closed = True
        if self.session:
            self.session.end()
        with self._dialing_lock:
            if self._dialing:
                self._dialing.cancel()
        if self.newest:
            self.newest.wire.abort()
        self._change(None)
        for task in self._tasks - {asyncio.current_task()}:
            task.cancel()

    async def close(self) -> None:
        self.abort()
        if self._supervisor:
            await asyncio.wait([self._supervisor])
        if self.newest:
            await self.newest.wire.dispose()

    def _change(self, session: Session | None) -> None:
        self.session = session
        if session or self.is_closed:
            self._settled.set()
        else:
            self._settled.clear()
        for listener in list(self.listeners):
            listener()

    async def _stay_connected(self) -> None:
        try:
            while not self.is_closed:
                session = await asyncio.wrap_future(self._dial_if_needed())
                try:
                    if not self.is_closed and not session.ended.is_set():
                        session.on_end = lambda: self._change(None)
                        self.info = session.info
                        session.start_pinging()
                        self._change(session)
                        await session.ended.wait()
                except asyncio.CancelledError:
                    try:
                        await self._finish_duties()
                    finally:
                        self.abort()
                        await session.dispose()
                    raise
                await session.dispose()
        except Error as error:
            self._failure = error
        finally:
            self.abort()

    async def _finish_duties(self) -> None:
        if self.is_closed or not self.last_duties:
            return
        for seconds in (HANDLER_STOP_SECONDS, OVERDUE_SECONDS):
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    for duty in list(self.last_duties):
                        await duty()
                    return
            self.is_overdue = True

    def _dial_if_needed(self) -> Future[Session]:
        """Any thread may call this."""
        with self._dialing_lock:
            last = _dialed(self._dialing) if self._dialing else None
            if self._dialing is None or (last and last.wire.has_ended and not self.is_closed):
                self._dialing = asyncio.run_coroutine_threadsafe(self._dial(last), shared_thread.start())
            return self._dialing

    async def _dial(self, last: Session | None) -> Session:
        if last:
            last.wire.abort()
            self._discover(last)
        options = self.options
        is_first = not self.info
        addresses = list(dict.fromkeys(self._addresses + self._discovered))
        if not options.retain_servers_order:
            random.shuffle(addresses)
        failure: Error = ConnectError("the connection has ended, and max_reconnects is 0")
        delay = min(options.reconnect_delay_min, options.reconnect_delay_max)
        attempts = rejections = 0
        while attempts < options.max_reconnects or (is_first and attempts < len(addresses)):
            index = attempts % len(addresses)
            if index == 0 and (attempts or not is_first):
                # Waiting does not fix wrong credentials or files, unless a file has worked before.
                if is_first and not (options.retry_on_initial_connect and type(failure) is ConnectError):
                    break
                if rejections >= 2 * len(addresses) and not options.has_login_file:
                    break
                await asyncio.sleep(random.uniform(0, delay))
                delay = min(2 * delay, options.reconnect_delay_max)
            if self.is_closed or self.loop.is_closed():
                break
            try:
                return await self._open(addresses[index])
            except Error as error:
                attempts += 1
                rejections += isinstance(error, UnauthorizedError | OldServerError)
                if type(failure) is ConnectError:
                    failure = error
        raise failure

    async def _open(self, address: Address) -> Session:
        self.newest = session = Session(address, self.options, self.loop)
        try:
            await session.open()
        except BaseException:
            await session.wire.dispose()
            raise
        return session

    def _discover(self, session: Session) -> None:
        """Other nodes get the login and the TLS name of the address that led to them."""
        self._discovered = []
        if self.options.ignore_discovered_servers:
            return
        for text in session.info.get("connect_urls") or ():
            with suppress(InvalidError):
                found = parse_address(text)
                is_numeric = ":" in found.host or found.host.replace(".", "").isdecimal()
                name = session.address.tls_name if is_numeric else found.host
                self._discovered.append(
                    session.address._replace(host=found.host, port=found.port, tls_name=name)
                )


class Subscription:
    """A subscription that the server has confirmed, and that is repeated after each reconnect."""

    def __init__(self, link: Link, receiver: Receiver, group: str = "") -> None:
        self._link = link
        self._receiver = receiver
        self._group = group
        self._current: tuple[Session, int] | None = None
        self._keeper: asyncio.Task[None] | None = None

    async def start(self) -> None:
        try:
            session = await within(self._link.options.request_timeout, self._join())
        except BaseException:
            self.stop()
            raise
        self._keeper = self._link.spawn(self._keep(session))

    def stop(self) -> Awaitable[object] | None:
        if self._keeper:
            self._keeper.cancel()
        return self._leave()

    async def drain(self) -> None:
        """Stops after the messages in transit."""
        if drained := self.stop():
            with suppress(TimedOutError):
                await within(ATTEMPT_SECONDS, drained)

    def _leave(self) -> Awaitable[object] | None:
        if self._current is None:
            return None
        session, number = self._current
        self._current = None
        return session.stop_listening(number)

    async def _join(self) -> Session:
        while True:
            session = await self._link.connected()
            if ";" in self._group and "ringbolt" not in session.info:
                # nats-server would take the options for the name of a plain group, and lose its jobs.
                raise InvalidError("a worker needs a connection to a ringbolt server")
            # The server's error names no subscription, so this one gets a pair of pings to itself.
            session.ping()
            self._current = session, session.listen(self._receiver, self._group)
            if (error := await session.ping()) is None:
                return session
            self._leave()
            if not isinstance(error, UncertainError):
                raise error

    async def _keep(self, session: Session) -> None:
        reported = None
        while True:
            await session.ended.wait()
            try:
                session = await self._join()
                reported = None
            except Error as error:
                if reported != str(error):
                    LOG.warning("still trying to subscribe to %s: %s", self._receiver.pattern, error)
                reported = str(error)
                await asyncio.sleep(REJOIN_SECONDS)
