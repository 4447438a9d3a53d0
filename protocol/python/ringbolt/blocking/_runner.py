"""Runs operations by blocking, while a native thread does the client's I/O."""

import contextvars
import queue
import threading
import weakref
from collections.abc import Callable, Coroutine
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import ClassVar, TypeVar

from .. import _native
from .._lifetime import LOG, Connection, log_loss
from ..errors import Error, RejectTask, _Interrupted
from ..types import Suspension, Value

T = TypeVar("T")
Handler = Callable[[T], Value | Suspension]


class Runner:
    # Whether the client's I/O goes on while the program blocks.
    has_thread: ClassVar[bool] = True

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        connection.driver.spawn()
        # Everything that uses the client holds its runner.
        weakref.finalize(self, connection.release).atexit = False

    def run(self, operation: _native.Operation[T], timeout: float | None = None) -> T:
        return operation.wait(timeout)

    def pause(self) -> None:
        """Does nothing, because threads are preempted."""

    def standing_by(self) -> AbstractContextManager[None]:
        """Does nothing, because the client's I/O has its own thread."""
        return nullcontext()

    def note_progress(self) -> None:
        """Does nothing, as standing_by()."""

    def time_limit(self, _seconds: float | None) -> AbstractContextManager[object]:
        """Does nothing, because a thread cannot be interrupted."""
        return nullcontext()

    def interrupt_on(self, _canceled: _native.Operation[object]) -> AbstractContextManager[object]:
        """Does nothing. Tasks.work() refuses the option that needs it."""
        return nullcontext()

    def start_closing(self) -> None:
        Activity(self._close)

    def _close(self) -> None:
        try:
            self.run(self.connection.client.close())
        except Error as error:
            log_loss(error)


def call_handler(handler: Handler[T], job: T) -> Value | Suspension:
    result = handler(job)
    if isinstance(result, Coroutine):
        result.close()
        raise RejectTask("a handler with async def needs a worker of ringbolt.aio")
    return result


class Interrupts:
    """Makes the `with` blocks of this object raise _Interrupted, but only at their start or end."""

    def __init__(self) -> None:
        self._is_sent = False

    def send(self) -> None:
        self._is_sent = True

    def __enter__(self) -> None:
        if self._is_sent:
            raise _Interrupted

    def __exit__(self, *_: object) -> None:
        if self._is_sent:
            raise _Interrupted


def _start_thread(function: Callable[[], None]) -> None:
    threading.Thread(target=function, name="ringbolt-worker", daemon=True).start()


class Activity:
    """Runs a function in the background, on a thread that does not keep the program from exiting."""

    def __init__(
        self, function: Callable[[], None], start: Callable[[Callable[[], None]], None] = _start_thread
    ) -> None:
        # Ctrl-C during Thread.join() can make a running thread count as finished.
        self._done = threading.Event()
        start(partial(self._run, function))

    @property
    def is_done(self) -> bool:
        return self._done.is_set()

    @property
    def is_cancelled(self) -> bool:
        return False

    def join(self, timeout: float | None = None) -> None:
        self._done.wait(timeout)

    def _run(self, function: Callable[[], None]) -> None:
        try:
            function()
        finally:
            self._done.set()


class Slots:
    """Runs handlers on one thread per slot, because libraries such as Django keep a connection per thread.

    A ThreadPoolExecutor would keep the program from exiting. Only one thread may call the methods.
    """

    def __init__(self, count: int) -> None:
        self._count = count
        self._threads = 0
        self._idle = threading.Semaphore(0)
        self._functions: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()

    def start(self, function: Callable[[], None]) -> Activity:
        return Activity(function, self._assign)

    def close(self) -> None:
        """The threads end after the functions that were started."""
        for _ in range(self._threads):
            self._functions.put(None)

    def _assign(self, function: Callable[[], None]) -> None:
        if self._threads < self._count and not self._idle.acquire(blocking=False):
            _start_thread(self._serve)
            self._threads += 1
        self._functions.put(function)

    def _serve(self) -> None:
        while function := self._functions.get():
            try:
                # The context variables of one job must not reach the next.
                contextvars.Context().run(function)
            except Exception:  # noqa: BLE001
                LOG.exception("a worker could not run a job")
            # An idle thread must not keep the job's data.
            del function
            self._idle.release()
