"""The one thread of the portable wheel, whose event loop has all sockets and runs the blocking clients.

An asyncio transport may be used only by its own loop, so a socket on the program's loop would be out of reach
while a handler blocks that.
"""

import asyncio
import threading


class SharedThread:
    def __init__(self) -> None:
        self._thread: threading.Thread | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._lock = threading.Lock()

    @property
    def is_current(self) -> bool:
        return threading.current_thread() is self._thread

    def start(self) -> asyncio.AbstractEventLoop:
        with self._lock:
            if self._loop is None:
                # The default loop of Windows would take over the main thread's wake-up for signals.
                self._loop = asyncio.SelectorEventLoop()
                self._thread = threading.Thread(target=self._loop.run_forever, name="ringbolt", daemon=True)
                self._thread.start()
            return self._loop

    def forget(self) -> None:
        """A forked child does not have its parent's thread."""
        self._thread = self._loop = None
        self._lock = threading.Lock()


shared_thread = SharedThread()
