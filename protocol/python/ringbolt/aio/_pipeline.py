"""Stream publishes whose acknowledgements are collected later."""

from typing import Self, Unpack

from .. import _native
from .._lifetime import is_interrupt
from ..errors import Error
from ..types import MessageOptions, Payload, PublishAck
from ._runner import Runner


class PendingAck:
    """A message on its way to a stream."""

    def __init__(self, runner: Runner, pending: _native.PendingAck) -> None:
        self._runner = runner
        self._pending = pending

    async def result(self) -> PublishAck:
        """Waits until the message is stored, for up to request_timeout since it was queued."""
        return PublishAck(*await self._runner.run(self._pending.result()))


class Pipeline:
    """Publishes in order, sharing round trips and disk syncs. The end of `with` flushes it.

    It never sends a message again, and the messages after one that failed may still be stored. A reconnect
    leaves no gap: if it fails a message, the later ones are refused until flush() has raised the failure.
    """

    def __init__(self, runner: Runner, pipeline: _native.Pipeline) -> None:
        self._runner = runner
        self._pipeline = pipeline

    async def publish(self, subject: str, data: Payload = b"", **options: Unpack[MessageOptions]) -> None:
        """Queues a message. If the window is full, it first waits for the oldest one and raises its error.

        After any error, this message has not been sent.
        """
        await self._runner.run(self._pipeline.publish(subject, data, options))

    async def flush(self) -> int:
        """Waits for all messages, and raises the first error. Returns how many were acknowledged so far."""
        return await self._runner.run(self._pipeline.flush())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, _type: object, cause: BaseException | None, _traceback: object) -> None:
        timeout = self._runner.connection.grace if is_interrupt(cause) else None
        try:
            await self._runner.run(self._pipeline.flush(), timeout)
        except Error as error:
            if cause is None:
                raise
            cause.add_note(f"Flushing the pipeline also failed: {error}")
