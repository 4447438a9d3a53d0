"""Runners without a connection. The operations of a fake backend are futures, most of them done already."""

import asyncio
from concurrent.futures import Future
from typing import TypeVar

from .._fields import check_timeout
from ..errors import TimedOutError

T = TypeVar("T")


def done(value: T) -> Future[T]:
    future: Future[T] = Future()
    future.set_result(value)
    return future


class BlockingRunner:
    def run(self, operation: Future[T], timeout: float | None = None) -> T:
        try:
            return operation.result(check_timeout(timeout))
        except TimeoutError:
            raise TimedOutError("timed out") from None


class AsyncRunner:
    async def run(self, operation: Future[T], timeout: float | None = None) -> T:
        check_timeout(timeout)
        if operation.done():
            # A real operation lets other tasks run too.
            await asyncio.sleep(0)
        else:
            await asyncio.wait([asyncio.wrap_future(operation)], timeout=timeout)
        return BlockingRunner().run(operation, 0)
