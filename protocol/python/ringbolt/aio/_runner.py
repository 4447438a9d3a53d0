"""Runs operations and the client's I/O on an asyncio event loop, for which a thread can stand in."""

import asyncio
import inspect
import threading
import time
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, AbstractContextManager, asynccontextmanager, suppress
from typing import ClassVar, Protocol, TypeVar, runtime_checkable

from .. import _native
from .._lifetime import Connection, log_loss, warn_of_loss
from .._standby import Standby
from ..errors import Error, InvalidError, RejectTask, TaskCanceledError, TimedOutError, _Interrupted
from ..types import Suspension, Value

T = TypeVar("T")
Handler = Callable[[T], Awaitable[Value | Suspension]]

# Up to this many operations per period do I/O without having to wait. Faster callers get batching instead.
EAGER_CALLS_MAX = 16
EAGER_SECONDS = 0.01

# The only task of a loop may poll shared memory for this long before the loop's callbacks run again.
POLL_SECONDS = 0.001
# How long a loop that had other tasks is assumed to still have them. Listing them can be slow.
SHARED_SECONDS = 0.1

# How often the standby thread drives the client at each check. A turn reads 64 KiB, or one large frame.
STAND_IN_TURNS = 32


@runtime_checkable
class _Driving(Protocol):
    async def run(self, operation: _native.Operation[T], timeout: float | None = None) -> T: ...
    def start_closing(self) -> None: ...
    def abandon(self) -> None: ...
    def stand_in(self) -> None: ...


class Runner:
    # Whether the client's I/O goes on while the program blocks.
    has_thread: ClassVar[bool] = False

    def __init__(self, connection: Connection) -> None:
        # The driver of the portable wheel is asyncio code already.
        given: object = connection.driver
        driver: _Driving = given if isinstance(given, _Driving) else _LoopDriver(connection)
        if driver is given:
            connection.forget()
        self.connection = connection
        self.run = driver.run
        self.start_closing = driver.start_closing
        self._standby = Standby(driver.stand_in)
        # Everything that uses the client holds its runner, but the loop holds only the driver.
        weakref.finalize(self, driver.abandon).atexit = False

    async def pause(self) -> None:
        """Lets other tasks and the client's I/O run."""
        await asyncio.sleep(0)

    def standing_by(self) -> AbstractContextManager[None]:
        """Within the block, the client keeps its jobs and its connection while the loop is blocked."""
        return self._standby.active()

    def note_progress(self) -> None:
        """Tells that the loop does not hang."""
        self._standby.note_progress()

    def time_limit(self, seconds: float | None) -> AbstractAsyncContextManager[object]:
        """Cancels the block after this time, which then raises TimeoutError."""
        return asyncio.timeout(seconds)

    @asynccontextmanager
    async def interrupt_on(self, canceled: _native.Operation[object]) -> AsyncIterator[None]:
        """Cancels the block when the operation ends. The block then raises TaskCanceledError."""

        async def watch() -> None:
            await self.run(canceled)
            limit.reschedule(0)

        # A timeout tells its own cancellation from others, such as that of Ctrl-C.
        limit = asyncio.timeout(None)
        watcher = asyncio.create_task(watch())
        try:
            async with limit:
                yield
        except TimeoutError as error:
            if limit.expired():
                raise TaskCanceledError("the job was canceled") from error.__cause__
            raise
        finally:
            watcher.cancel()


class _LoopDriver:
    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._driver = driver = connection.driver
        self._loop = asyncio.get_running_loop()
        self._waiters: dict[int, asyncio.Future[None]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = 0.0
        self._is_closed = False
        self._is_abandoned = False
        self._eager_until = 0.0
        self._eager_calls = 0
        self._is_polling = driver.is_polling
        self._poll_thread: int | None = None
        self._poll_until = 0.0
        self._shared_until = 0.0
        # The tokens that stand_in() has got, and whether the loop knows that it must catch up.
        self._missed: list[int] = []
        self._is_catching_up = False
        # A loop that is closed drops its readers, and with them this object.
        weakref.finalize(self, connection.release).atexit = False
        for descriptor in driver.descriptors():
            self._loop.add_reader(descriptor, self._drive)

    async def run(self, operation: _native.Operation[T], timeout: float | None = None) -> T:
        """The calling task polls the operation itself, so cancelling the task cannot discard a result."""
        # In Python 3.11, get_running_loop() makes a system call. A thread that is polling runs this loop.
        if self._poll_thread != threading.get_ident() and asyncio.get_running_loop() is not self._loop:
            raise RuntimeError("this client belongs to another event loop")
        if timeout is not None and not timeout >= 0:
            raise InvalidError(f"timeout must be 0 or more seconds, not {timeout}")
        token = id(operation)
        is_expired = False

        def expire() -> None:
            nonlocal is_expired
            is_expired = True
            self._wake(token)

        timer = None
        try:
            while (result := self._driver.poll(operation, token)) is None:
                if is_expired:
                    raise TimedOutError("timed out")
                if timer is None and timeout is not None:
                    timer = self._loop.call_later(timeout, expire)
                self._waiters[token] = waiter = self._loop.create_future()
                if self._is_closed:
                    # The loop no longer watches the driver, and the operation is about to fail.
                    self._loop.call_soon(self._drive)
                elif self._is_polling and (timeout is None or timeout >= POLL_SECONDS):
                    self._poll(waiter)
                await waiter
            if token not in self._waiters:
                self._keep_up()
            return result[0]
        finally:
            operation.cancel()
            self._waiters.pop(token, None)
            if timer is not None:
                timer.cancel()

    def abandon(self) -> None:
        """Closes a client that is garbage, on any thread. A running loop must not wait for the server."""
        if self._connection.is_released:
            return
        self._is_abandoned = True
        if self._loop.is_running() and not self._is_closed:
            self._loop.call_soon_threadsafe(self.start_closing)
        else:
            self._connection.release()

    def start_closing(self) -> None:
        """Uses no task, which a loop that is about to end would cancel or leave pending."""
        if self._connection.is_released:
            return
        self._connection.closing = self._connection.closing or self._connection.client.close()
        self._drive()

    def stand_in(self) -> None:
        """Does the client's I/O on another thread. The loop wakes the waiting tasks when it runs again."""
        # A message that one turn queues is written by the next.
        for _ in range(STAND_IN_TURNS):
            self._missed.extend(self._driver.drive()[1])
        if not self._is_catching_up:
            self._is_catching_up = True
            # The loop can close at any time.
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._catch_up)

    def _catch_up(self) -> None:
        self._is_catching_up = False
        while self._missed:
            self._wake(self._missed.pop(0))
        self._drive()

    def _continue_closing(self, closing: _native.Operation[object]) -> None:
        try:
            if self._driver.poll(closing, id(closing)) is None:
                return
        except Error as error:
            report = log_loss if self._connection.is_cancelled else warn_of_loss
            report(error)
        self._connection.closing = None
        if self._is_abandoned:
            self._connection.release()

    def _poll(self, waiter: asyncio.Future[None]) -> None:
        """Drives the client without the loop, each iteration of which makes a system call."""
        if self._poll_thread is None:
            now = time.monotonic()
            if now < self._shared_until:
                return
            if len(asyncio.all_tasks()) > 1:
                self._shared_until = now + SHARED_SECONDS
                return
            self._poll_thread, self._poll_until = threading.get_ident(), now + POLL_SECONDS
            self._loop.call_soon(self._end_polling)
        while not waiter.done() and time.monotonic() < self._poll_until:
            if self._drive() != 0:
                break

    def _end_polling(self) -> None:
        self._poll_thread = None

    def _keep_up(self) -> None:
        """A worker with a backlog may never yield, but its replies and acknowledgements must go out."""
        if (now := time.monotonic()) >= self._eager_until:
            self._eager_until, self._eager_calls = now + EAGER_SECONDS, 0
        self._eager_calls += 1
        if self._eager_calls <= EAGER_CALLS_MAX or self._is_polling:
            self._drive()

    def _wake(self, token: int) -> None:
        waiter = self._waiters.get(token)
        if waiter is not None and not waiter.done():
            waiter.set_result(None)

    def _drive(self) -> float | None:
        delay, tokens = self._driver.drive()
        if delay is None:
            self._is_closed = True
            self._cancel_timer()
            for descriptor in self._driver.descriptors():
                self._loop.remove_reader(descriptor)
            tokens = list(self._waiters)
        elif (due := self._loop.time() + delay) < self._timer_due or self._timer is None:
            self._cancel_timer()
            self._timer, self._timer_due = self._loop.call_at(due, self._on_timer), due
        for token in tokens:
            self._wake(token)
        if self._connection.closing is not None:
            self._continue_closing(self._connection.closing)
        return delay

    def _on_timer(self) -> None:
        self._timer = None
        self._drive()

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


def call_handler(handler: Handler[T], job: T) -> Awaitable[Value | Suspension]:
    """Only its result tells a plain function from one that returns a coroutine, such as a lambda."""
    result = handler(job)
    if not inspect.isawaitable(result):
        kind = type(result).__name__
        raise RejectTask(
            f"an asyncio worker needs a handler with async def, but this one has returned {kind}"
        )
    return result


class Interrupts:
    """Cancels the tasks that are within a `with` block of this object. The block raises _Interrupted."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[object] | None] = set()
        self._is_sent = False

    def send(self) -> None:
        if not self._is_sent:
            self._is_sent = True
            for task in filter(None, self._tasks):
                task.cancel()

    def __enter__(self) -> None:
        if self._is_sent:
            raise _Interrupted
        self._tasks.add(asyncio.current_task())

    def __exit__(self, _type: object, cause: BaseException | None, _traceback: object) -> None:
        task = asyncio.current_task()
        self._tasks.discard(task)
        # Ctrl-C passes, also as a further cancellation.
        if self._is_sent and task and task.uncancel() == 0 and not isinstance(cause, KeyboardInterrupt):
            raise _Interrupted


class Activity:
    """Runs a function in the background, as a task of the event loop."""

    # The loop holds only weak references to its tasks.
    _running: ClassVar[set[asyncio.Task[None]]] = set()

    def __init__(self, function: Callable[[], Coroutine[None, None, None]]) -> None:
        self._task = asyncio.create_task(function())
        self._running.add(self._task)
        self._task.add_done_callback(self._running.discard)

    @property
    def is_done(self) -> bool:
        return self._task.done()

    @property
    def is_cancelled(self) -> bool:
        return self._task.cancelling() > 0

    async def join(self, timeout: float | None = None) -> None:
        """Cancelling the wait leaves the function running."""
        await asyncio.wait([self._task], timeout=timeout)


class Slots:
    """Runs each handler as a task of its own. The worker gets no more jobs than it has slots."""

    def __init__(self, _count: int) -> None:
        pass

    def start(self, function: Callable[[], Coroutine[None, None, None]]) -> Activity:
        return Activity(function)

    def close(self) -> None:
        """Does nothing, because a task ends with its function."""
