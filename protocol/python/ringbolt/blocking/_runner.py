"""Runs operations by blocking, while a native thread does the client's I/O."""

import os
import warnings
import weakref
from typing import TypeVar

from .. import _native
from ..errors import Error

T = TypeVar("T")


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
