"""Runs operations by blocking, while a native thread does the client's I/O."""

import os
import threading
import warnings
import weakref
from collections.abc import Callable
from typing import TypeVar

from .. import _native
from ..errors import Error
from ..types import Payload

T = TypeVar("T")
Handler = Callable[[T], Payload | None]


def _close(client: _native.Client, owner: int) -> None:
    if os.getpid() != owner:
        return
    try:
        client.close().wait(None)
    except Error as error:
        warnings.warn(f"an unclosed ringbolt client may have lost messages: {error}", stacklevel=1)


class Runner:
    def __init__(self, client: _native.Client, driver: _native.Driver) -> None:
        driver.spawn()
        # Everything that uses the client holds its runner. The finalizer also runs at exit.
        weakref.finalize(self, _close, client, os.getpid())

    def run(self, operation: _native.Operation[T], timeout: float | None = None) -> T:
        return operation.wait(timeout)

    def pause(self) -> None:
        """Does nothing, because threads are preempted."""


class Activity:
    """Runs a function in the background, on a thread that does not keep the program from exiting."""

    def __init__(self, function: Callable[[], None]) -> None:
        # Ctrl-C during Thread.join() can make a running thread count as finished.
        self._done = threading.Event()
        threading.Thread(target=self._run, args=[function], name="ringbolt-worker", daemon=True).start()

    @property
    def is_done(self) -> bool:
        return self._done.is_set()

    def join(self) -> None:
        self._done.wait()

    def _run(self, function: Callable[[], None]) -> None:
        try:
            function()
        finally:
            self._done.set()
