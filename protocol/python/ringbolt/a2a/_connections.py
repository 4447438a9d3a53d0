"""Closes silent connections. uvicorn would count them against its limit for as long as they stay open."""

import asyncio
from typing import ClassVar

from uvicorn.protocols.http.h11_impl import H11Protocol

from ._guard import ON_ADMISSION

CONNECTIONS_MAX = 1000
# For the head of a request, from the start of the connection or from the last response.
HEAD_SECONDS = 10


class Connection(H11Protocol):
    # The connections on which the guard has admitted no call, oldest first.
    _strangers: ClassVar[dict["Connection", None]] = {}
    _head_timer: asyncio.TimerHandle

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        # A timeout alone would let anybody without the token keep every place taken.
        while len(self.connections) >= CONNECTIONS_MAX and self._strangers:
            next(iter(self._strangers))._evict()
        self._strangers[self] = None
        self.app_state = self.app_state | {ON_ADMISSION: self._on_admission}
        self._head_timer = self.loop.call_later(HEAD_SECONDS, self._on_silence)

    def connection_lost(self, exc: Exception | None) -> None:
        self._strangers.pop(self, None)
        self._head_timer.cancel()
        super().connection_lost(exc)

    def on_response_complete(self) -> None:
        if not self.transport.is_closing():
            self._head_timer.cancel()
            self._head_timer = self.loop.call_later(HEAD_SECONDS, self._on_silence)
        super().on_response_complete()

    def _on_admission(self) -> None:
        self._strangers.pop(self, None)
        self._head_timer.cancel()

    def _on_silence(self) -> None:
        if self in self._strangers:
            self._evict()
        else:
            # A slow caller still gets the rest of its last response.
            self.transport.close()

    def _evict(self) -> None:
        del self._strangers[self]
        self.connections.discard(self)
        self.transport.abort()
