"""Runs operations by blocking, while a native thread does the client's I/O."""

import atexit
import os
import warnings
import weakref
from typing import TypeVar

from .. import _native
from ..errors import Error

T = TypeVar("T")

_clients: weakref.WeakSet[_native.Client] = weakref.WeakSet()
os.register_at_fork(after_in_child=_clients.clear)


@atexit.register
def _close_clients() -> None:
    for client in list(_clients):
        try:
            client.close().wait(None)
        except Error as error:
            warnings.warn(f"an unclosed ringbolt client may have lost messages: {error}", stacklevel=1)


class Runner:
    def __init__(self, client: _native.Client, driver: _native.Driver) -> None:
        driver.spawn()
        _clients.add(client)

    def run(self, operation: _native.Operation[T], timeout: float | None = None) -> T:
        return operation.wait(timeout)

    def pause(self) -> None:
        """Does nothing, because threads are preempted."""
