"""Keeps the concurrent requests of a job in order.

A repeated request would otherwise fall behind later ones, which permutes the children or brings back an older
checkpoint. A request waits until all earlier ones have ended. Only a child may follow the child before it at
once, because the server then checks their order.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import NamedTuple

# Of the children that are under way together.
BATCH_CHILDREN_MAX = 256
BATCH_BYTES_MAX = 1 << 20


class Batch(NamedTuple):
    """Children that were sent without waiting for each other. `last` is an encoded id."""

    last: str | None = None
    children: int = 0
    size: int = 0


class Turn:
    def __init__(self) -> None:
        self.earlier: Turn | None = None
        self.later: Turn | None = None
        self.changed = asyncio.Event()
        self._offered: Batch | None = None

    async def until_first(self) -> None:
        while self.earlier:
            await self._await_change()

    async def enter_batch(self, token: str | None, size: int) -> str | None:
        """Waits until a child can join a batch or begin one, and returns the child before it there.

        The caller must send its request before it next waits, because the next child then follows.
        """
        while (batch := self._find_batch(size)) is None:
            await self._await_change()
        self._offered = Batch(token, batch.children + 1, batch.size + size)
        if self.later:
            self.later.changed.set()
        return batch.last

    def _find_batch(self, size: int) -> Batch | None:
        if not self.earlier:
            return Batch()
        batch, self.earlier._offered = self.earlier._offered, None
        has_room = batch and batch.children < BATCH_CHILDREN_MAX and batch.size + size <= BATCH_BYTES_MAX
        return batch if has_room else None

    async def _await_change(self) -> None:
        self.changed.clear()
        await self.changed.wait()


class Turns:
    def __init__(self) -> None:
        self._last: Turn | None = None

    def is_busy(self) -> bool:
        return self._last is not None

    @asynccontextmanager
    async def take(self) -> AsyncIterator[None]:
        with self.join() as turn:
            await turn.until_first()
            yield

    @contextmanager
    def join(self) -> Iterator[Turn]:
        turn = Turn()
        turn.earlier, self._last = self._last, turn
        if turn.earlier:
            turn.earlier.later = turn
        try:
            yield turn
        finally:
            if turn.earlier:
                turn.earlier.later = turn.later
            if turn.later:
                turn.later.earlier = turn.earlier
                turn.later.changed.set()
            else:
                self._last = turn.earlier
