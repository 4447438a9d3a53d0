"""Keeps the jobs and the connection of an asyncio client while a handler blocks its event loop.

A thread asks the loop for a sign of life, and stands in for it only while that is overdue. So a loop that
runs does all I/O itself, without locks or switches between threads. A process that is killed or frozen takes
the thread with it, and loses its jobs.
"""

import asyncio
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

CHECK_SECONDS = 0.2
# A handler that blocks for longer is taken to hang, and its job goes to another worker.
BLOCKED_SECONDS_MAX = 600.0


class Standby:
    def __init__(self, stand_in: Callable[[], None]) -> None:
        self._stand_in = stand_in
        self._users = 0
        self._ended = threading.Event()
        self._is_sign_due = False
        self._progress_time = 0.0

    @contextmanager
    def active(self) -> Iterator[None]:
        """The thread runs while any task of the loop is within such a block."""
        if self._users == 0:
            self._ended = threading.Event()
            self.note_progress()
            arguments = asyncio.get_running_loop(), self._ended
            threading.Thread(target=self._watch, args=arguments, name="ringbolt-standby", daemon=True).start()
        self._users += 1
        try:
            yield
        finally:
            self._users -= 1
            if self._users == 0:
                self._ended.set()

    def note_progress(self) -> None:
        """Restarts the limit. Several handlers can block one after the other in a single turn of the loop."""
        self._progress_time = time.monotonic()

    def _give_sign(self) -> None:
        self.note_progress()
        self._is_sign_due = False

    def _watch(self, loop: asyncio.AbstractEventLoop, ended: threading.Event) -> None:
        while not ended.wait(CHECK_SECONDS) and not loop.is_closed():
            if not self._is_sign_due:
                self._is_sign_due = True
                # The loop can close at any time.
                with suppress(RuntimeError):
                    loop.call_soon_threadsafe(self._give_sign)
            elif loop.is_running() and time.monotonic() - self._progress_time < BLOCKED_SECONDS_MAX:
                self._stand_in()
