"""Answers an agent's calls with a handler.

A call is taken only when a slot is free. The others stay in the agent's queue, which already has a bound, and
which applies their priorities and deadlines.
"""

import asyncio
from contextlib import suppress
from functools import partial

from .. import _native
from .._convert import describe, text_of, verdict_of
from .._fields import one_line
from .._lifetime import LOG, is_interrupt
from .._native import Message
from .._values import encode
from ..errors import ClosedError, Error, InvalidError, RejectTask, SlowConsumerError
from ._runner import Activity, Handler, Runner, Slots
from ._sources import Subscription

# The error headers of the NATS services API.
ERROR = "Nats-Service-Error"
ERROR_CODE = "Nats-Service-Error-Code"


class Responder:
    def __init__(
        self,
        runner: Runner,
        client: _native.Client,
        calls: Subscription,
        handler: Handler[Message],
        concurrency: int,
    ) -> None:
        self._runner = runner
        self._client = client
        self._calls = calls
        self._handler = handler
        self._concurrency = concurrency
        self._free_slots = asyncio.Semaphore(concurrency)
        self.failure: Error | None = None
        self.activity = Activity(self._serve)

    async def _serve(self) -> None:
        slots = Slots(self._concurrency)
        try:
            while call := await self._take_call():
                slots.start(partial(self._handle, call))
        finally:
            slots.close()
        # The last wait for a call holds one slot already.
        for _ in range(self._concurrency - 1):
            await self._free_slots.acquire()

    async def _take_call(self) -> Message | None:
        await self._free_slots.acquire()
        while True:
            try:
                return await self._calls.next()
            except SlowConsumerError as error:
                LOG.warning("an agent has too many waiting calls: %s", error)
            except ClosedError:
                return None
            except Error as error:
                LOG.warning("an agent has ended: %s", error)
                self.failure = error
                return None

    async def _handle(self, call: Message) -> None:
        try:
            answer = encode(await self._handler(call))
            await self._respond(call, answer, {})
        except BaseException as error:
            if not self._runner.has_thread and self._is_program_ending(error):
                raise
            await self._refuse(call, error)
        finally:
            self._free_slots.release()

    def _is_program_ending(self, error: BaseException) -> bool:
        """A cancellation of the handler alone is an error like any other."""
        return isinstance(error, KeyboardInterrupt) or (is_interrupt(error) and self.activity.is_cancelled)

    async def _refuse(self, call: Message, error: BaseException) -> None:
        if isinstance(verdict := verdict_of(error), RejectTask):
            code, text = "400", text_of(verdict)
        else:
            code, text = "500", describe(error)
            LOG.warning("a call on %s failed", call.subject, exc_info=error)
        with suppress(InvalidError):
            await self._respond(
                call, b"", {ERROR: one_line(text).strip() or "the call failed", ERROR_CODE: code}
            )

    async def _respond(self, call: Message, data: bytes | str | memoryview, headers: dict[str, str]) -> None:
        """Raises InvalidError if the answer is too large."""
        if call.reply is None:
            return
        try:
            await self._runner.run(self._client.respond(call, data, {"headers": headers}))
        except InvalidError:
            raise
        except Error as error:
            LOG.warning("cannot answer a call on %s: %s", call.subject, error)
