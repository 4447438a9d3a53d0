"""Timeouts that rarely expire. They share one timer, which is far cheaper than a timer of asyncio each."""

import asyncio
import math
from collections.abc import Callable, Hashable
from typing import Generic, TypeVar

T = TypeVar("T", bound=Hashable)

# Each expiry scans all entries, so the next comes no sooner than this.
SCAN_SECONDS = 0.05


class Alarms(Generic[T]):
    def __init__(self, loop: asyncio.AbstractEventLoop, expire: Callable[[T], None]) -> None:
        self._loop = loop
        self._expire = expire
        self._times: dict[T, float] = {}
        self._next = math.inf
        self._timer: asyncio.TimerHandle | None = None

    def add(self, item: T, seconds: float) -> None:
        self._times[item] = time = self._loop.time() + seconds
        if time < self._next:
            self._wake_at(time)

    def discard(self, item: T) -> None:
        self._times.pop(item, None)

    def _wake_at(self, time: float) -> None:
        if self._timer:
            self._timer.cancel()
        self._next = time
        self._timer = None if time == math.inf else self._loop.call_at(time, self._scan)

    def _scan(self) -> None:
        now = self._loop.time()
        for item in [item for item, time in self._times.items() if time <= now]:
            del self._times[item]
            self._expire(item)
        self._wake_at(max(now + SCAN_SECONDS, min(self._times.values(), default=math.inf)))
