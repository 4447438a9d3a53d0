"""Ends the connections of this process when it exits, is interrupted or forks."""

import atexit
import logging
import os
import sys
import threading
import warnings
from contextlib import suppress

from . import _native
from .errors import Error, UnsupportedError

LOG = logging.getLogger("ringbolt")

# How long an interrupted program waits for a server that is connected but does not answer.
GRACE_SECONDS = 2.0


class Connection:
    """A native client and its driver. It is kept until release(), so that no exit can skip its flush."""

    def __init__(self, client: _native.Client, driver: _native.Driver) -> None:
        self.client = client
        self.driver = driver
        # The close of an abandoned or cancelled client, which its event loop may leave unfinished.
        self.closing: _native.Operation[object] | None = None
        self.is_cancelled = False
        _connections.add(self)
        _multiprocessing_exit.install()

    @property
    def is_released(self) -> bool:
        return self not in _connections

    @property
    def grace(self) -> float:
        """The timeout of a cleanup step after an interrupt."""
        return GRACE_SECONDS if self.client.is_connected() else 0

    def abort(self) -> None:
        """Closes without waiting. A loss is logged, because programs discard the interrupt's exception."""
        try:
            self.client.abort()
        except Error as error:
            log_loss(error)

    def release(self) -> None:
        """Flushes and closes the client unless the program has done so. This blocks."""
        if self.is_released:
            return
        # The cancellation may have been Ctrl-C, even if the program has caught the KeyboardInterrupt.
        if self.is_cancelled and not self.client.is_connected():
            self.abort()
        # An interactive session goes on after an uncaught exception.
        uncaught = None if hasattr(sys, "ps1") else getattr(sys, "last_value", None)
        closing, self.closing = self.closing or self.client.close(), None
        try:
            self.driver.spawn()
            closing.wait(self.grace if isinstance(uncaught, KeyboardInterrupt) else None)
        except Error as error:
            warn_of_loss(error)
        finally:
            self.forget()

    def forget(self) -> None:
        """Leaves the client alone at exits and forks."""
        _connections.discard(self)


def check_threads() -> None:
    """The extension waits in native code, where no other greenlet can run, so a handler would never start."""
    gevent = sys.modules.get("gevent.monkey")
    if gevent and gevent.is_module_patched("threading") and "ringbolt._portable" not in sys.modules:
        raise UnsupportedError(
            "the native wheel of ringbolt would block all greenlets after gevent's patch_all(); "
            "install the portable wheel, ringbolt-VERSION-py3-none-any.whl"
        )


def log_loss(error: BaseException) -> None:
    LOG.warning("an interrupted ringbolt client may have lost messages: %s", error)


def warn_of_loss(error: BaseException) -> None:
    warnings.warn(f"an unclosed ringbolt client may have lost messages: {error}", stacklevel=1)


def is_interrupt(cause: object) -> bool:
    """Whether an exception is Ctrl-C or a cancellation, which is also how asyncio delivers Ctrl-C."""
    asyncio = sys.modules.get("asyncio")
    return isinstance(cause, (KeyboardInterrupt, asyncio.CancelledError) if asyncio else KeyboardInterrupt)


class _MultiprocessingExit:
    """A child of multiprocessing ends with os._exit(), and runs only the finalizers of that package."""

    def __init__(self) -> None:
        self._is_installed = False

    def install(self) -> None:
        if self._is_installed or "multiprocessing.util" not in sys.modules:
            return
        from multiprocessing.util import register_after_fork

        self._is_installed = True
        self._add_finalizer()
        # Each child starts by clearing the finalizers, even those that its own imports have added.
        register_after_fork(self, _MultiprocessingExit._add_finalizer)

    def _add_finalizer(self) -> None:
        from multiprocessing.util import Finalize

        Finalize(None, self._finalize, exitpriority=-1000)

    def _finalize(self) -> None:
        from multiprocessing import parent_process

        if parent_process() is None:
            return
        if _other_threads():
            # The child joins its threads after the finalizers, and they may still publish.
            with suppress(RuntimeError):
                threading.Thread(target=self._release_last, name="ringbolt-exit", daemon=False).start()
                return
        _release_all()

    def _release_last(self) -> None:
        while threads := _other_threads():
            threads[0].join()
        _release_all()


def _other_threads() -> list[threading.Thread]:
    """The threads that the process will wait for."""
    skipped = threading.current_thread(), threading.main_thread()
    running = [thread for thread in threading.enumerate() if not thread.daemon and thread.is_alive()]
    return [thread for thread in running if thread not in skipped]


def _release_all() -> None:
    for connection in list(_connections):
        connection.release()


def _disown_all() -> None:
    """Closes a forked child's copies of the sockets, which would keep a dead parent's connections open."""
    try:
        for connection in list(_connections):
            if (socket := connection.driver.socket_number()) is not None:
                # The child never drops an inherited driver, so nothing closes this number again.
                with suppress(OSError):
                    os.close(socket)
    finally:
        _native.after_fork()
        _connections.clear()


_connections: set[Connection] = set()
_multiprocessing_exit = _MultiprocessingExit()

atexit.register(_release_all)
if sys.platform != "win32" and hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_disown_all)
