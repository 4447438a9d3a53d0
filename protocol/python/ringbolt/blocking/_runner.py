"""Runs operations by blocking, while a native thread does the client's I/O."""

import threading
import weakref
from collections.abc import Callable, Coroutine
from contextlib import AbstractContextManager, nullcontext
from typing import ClassVar, TypeVar

from .. import _native
from .._lifetime import Connection, log_loss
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


class Activity:
    """Runs a function in the background, on a thread that does not keep the program from exiting."""

    def __init__(self, function: Callable[[], None]) -> None:
        # Ctrl-C during Thread.join() can make a running thread count as finished.
        self._done = threading.Event()
        threading.Thread(target=self._run, args=[function], name="ringbolt-worker", daemon=True).start()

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
