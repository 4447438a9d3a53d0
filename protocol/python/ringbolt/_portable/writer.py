"""Stores the output of one run. One write is in flight, and the chunks that come meanwhile form the next."""

import asyncio
from collections import deque

from ..errors import Error, InvalidError
from .delivery import Delivery

WRITE_CHUNKS_MAX = 4096
WRITE_BYTES_MAX = 64 << 10
# What a chunk can add to Task-Lengths, and the room for the other headers of a write or a viewer's answer.
LENGTH_BYTES = 6
HEADER_BYTES = 512
# With more unsent bytes, the handler waits.
BACKLOG_BYTES = 256 << 10


class Writer:
    def __init__(self, delivery: Delivery) -> None:
        self.cut: str | None = None
        # How many chunks have been accepted, and how many of them the server has taken before any cut.
        self.written = 0
        self.stored = 0
        self._delivery = delivery
        self._bytes_max = delivery.link.info["max_payload"] - HEADER_BYTES
        self._chunks: deque[bytes] = deque()
        self._backlog = 0
        self._confirmed = 0
        self._failure: Error | None = None
        self._advanced = asyncio.Event()

    def try_write(self, chunk: bytes) -> bool:
        self._check()
        if len(chunk) > self._bytes_max:
            raise InvalidError(f"a chunk has at most {self._bytes_max} bytes, not {len(chunk)}")
        if self._backlog > BACKLOG_BYTES:
            return False
        if chunk and not self.cut:
            self._add(chunk)
        return True

    def begin(self) -> None:
        """Gives the run a chunk, without which viewers would not learn which earlier ones remain valid."""
        if not self.written:
            self._add(b"")

    async def flush(self) -> None:
        written = self.written
        while self._confirmed < written:
            self._check()
            self._advanced.clear()
            await self._advanced.wait()

    def _add(self, chunk: bytes) -> None:
        if self._confirmed == self.written:
            self._delivery.link.spawn(self._store()).add_done_callback(lambda _: self._advanced.set())
        self._chunks.append(chunk)
        self._backlog += len(chunk) + LENGTH_BYTES
        self.written += 1

    def _check(self) -> None:
        self._delivery.check_running()
        if self._failure:
            raise self._failure

    def _take(self) -> list[bytes]:
        batch: list[bytes] = []
        room = min(WRITE_BYTES_MAX, self._bytes_max)
        while self._chunks and len(batch) < WRITE_CHUNKS_MAX:
            size = len(self._chunks[0]) + LENGTH_BYTES
            if batch and size > room:
                break
            batch.append(self._chunks.popleft())
            room -= size
            self._backlog -= size
        return batch

    async def _store(self) -> None:
        try:
            while batch := self._take():
                if not self.cut:
                    answer = await self._delivery.write(self._confirmed, batch)
                    self.cut = answer.headers.get("Task-Cut")
                    self.stored += len(batch)
                self._confirmed += len(batch)
                self._advanced.set()
        except Error as error:
            self._failure = error
